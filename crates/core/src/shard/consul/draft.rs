//! The changes of one request to a datacenter, which it sees itself and which are not applied yet. Only this
//! file changes a key, so a key, its value, its holder's cells and its tombstone always agree.

use std::{collections::BTreeMap, ops::ControlFlow};

use quoring_api::{
    command::{Timestamp, Version},
    names::NameRange,
};
use serde::Serialize;

use super::{
    layout::{self, Floor, KeyRecord, Kind, Row, SessionRecord},
    read::Reader,
    request::Content,
};
use crate::shard::{
    cell::{self, Header},
    view::{Fatal, Overlay, State as _, View, Writes},
};

/// The most tombstones of a datacenter. Removing them costs every waiting read one needless answer.
pub(super) const MAX_TOMBSTONES: u32 = 1_024;

/// Whether a key has existed before the request, and whether it exists now.
struct Existence {
    before: bool,
    now: bool,
}

pub(super) struct Draft<'a, V: ?Sized> {
    pub(super) cells: Overlay<'a, V>,
    pub(super) row: &'a Row,
    /// The version of all changes.
    pub(super) version: Version,
    pub(super) now: Timestamp,
    /// The bytes of keys and values that the request adds; negative if it frees some.
    pub(super) growth: i64,
    /// The keys that the request has created or deleted.
    existence: BTreeMap<String, Existence>,
}

impl<'a, V: View + ?Sized> Draft<'a, V> {
    pub(super) fn new(view: &'a V, row: &'a Row, version: Version, now: Timestamp) -> Self {
        Self { cells: Overlay::new(view), row, version, now, growth: 0, existence: BTreeMap::new() }
    }

    pub(super) fn reader(&self) -> Reader<'_, Overlay<'a, V>> {
        Reader { view: &self.cells, row: self.row }
    }

    pub(super) fn key(&self, key: &str) -> Result<Option<(Version, KeyRecord)>, Fatal> {
        self.row.get(&self.cells, Kind::Key, key)
    }

    pub(super) fn session(&self, id: &str) -> Result<Option<SessionRecord>, Fatal> {
        Ok(self.row.get(&self.cells, Kind::Session, id)?.map(|(_, record)| record))
    }

    /// Returns the number of keys with a prefix that the request has deleted. A scan still steps over them.
    pub(super) fn deleted_keys(&self, prefix: &str) -> usize {
        let touched =
            self.existence.range(prefix.to_owned()..).take_while(|(key, _)| key.starts_with(prefix));
        touched.filter(|(_, existence)| !existence.now).count()
    }

    pub(super) fn put(&mut self, kind: Kind, name: &str, record: &impl Serialize) {
        self.put_bytes(kind, name, &layout::encode(record), None);
    }

    pub(super) fn put_bytes(&mut self, kind: Kind, name: &str, value: &[u8], expires_at: Option<Timestamp>) {
        let header = Header { version: self.version, written_at: self.now, expires_at, content_type: None };
        self.cells.put(self.row.key(kind, name), cell::encode(&header, value));
    }

    pub(super) fn remove(&mut self, kind: Kind, name: &str) {
        self.cells.delete(self.row.key(kind, name));
    }

    /// Gives a key its content and its holder, and returns its version and its record. A write that changes
    /// nothing keeps the version.
    pub(super) fn write_key(
        &mut self,
        key: &str,
        old: Option<(Version, KeyRecord)>,
        Content { value, flags }: &Content,
        session: Option<String>,
    ) -> Result<(Version, KeyRecord), Fatal> {
        let (before, value_bytes) = (old.as_ref().map(|(_, record)| record), value.len() as u64);
        let holder = before.and_then(|before| before.session.as_deref());
        let is_acquired = session.is_some() && session.as_deref() != holder;
        if session.as_deref() != holder {
            self.pass_key(key, holder, session.as_deref())?;
        }
        let record = KeyRecord {
            flags: *flags,
            create_index: before.map_or(self.version, |before| before.create_index),
            lock_index: before.map_or(0, |before| before.lock_index) + u64::from(is_acquired),
            session,
            value_bytes,
        };
        let has_value = before.is_some_and(|before| before.value_bytes == value_bytes)
            && self.reader().value(key)? == *value;
        if !has_value {
            self.put_bytes(Kind::Value, key, value, None);
        }
        match old {
            Some((version, before)) if has_value && before == record => return Ok((version, record)),
            Some((_, before)) => self.growth -= before.value_bytes as i64,
            None => self.note_existence(key, true),
        }
        self.growth += value_bytes as i64;
        self.put(Kind::Key, key, &record);
        Ok((self.version, record))
    }

    /// Takes a key from its holder, and leaves its content.
    pub(super) fn release_key(&mut self, key: &str, mut record: KeyRecord) -> Result<(), Fatal> {
        self.pass_key(key, record.session.take().as_deref(), None)?;
        self.put(Kind::Key, key, &record);
        Ok(())
    }

    pub(super) fn delete_key(&mut self, key: &str, record: &KeyRecord) -> Result<(), Fatal> {
        self.pass_key(key, record.session.as_deref(), None)?;
        self.remove(Kind::Key, key);
        self.remove(Kind::Value, key);
        self.growth -= record.value_bytes as i64;
        self.note_existence(key, false);
        Ok(())
    }

    fn pass_key(&mut self, key: &str, from: Option<&str>, to: Option<&str>) -> Result<(), Fatal> {
        for (id, change) in [(from, -1), (to, 1)] {
            let Some(id) = id else { continue };
            match change {
                1 => self.put(Kind::Holding, &layout::holding(id, key), &()),
                _ => self.remove(Kind::Holding, &layout::holding(id, key)),
            }
            // A session that is ending has no record any more.
            if let Some(mut session) = self.session(id)? {
                session.held_keys = session.held_keys.saturating_add_signed(change);
                self.put(Kind::Session, id, &session);
            }
        }
        Ok(())
    }

    fn note_existence(&mut self, key: &str, now: bool) {
        self.growth += if now { key.len() as i64 } else { -(key.len() as i64) };
        self.existence.entry(key.to_owned()).or_insert(Existence { before: !now, now }).now = now;
    }

    /// Brings the tombstones up to date, and returns all changes.
    pub(super) fn finish(mut self) -> Result<Writes, Fatal> {
        let existence = std::mem::take(&mut self.existence);
        if existence.is_empty() {
            return Ok(self.cells.into_writes());
        }
        let (before, mut deleted) = (self.row.floor(&self.cells)?, Vec::new());
        let mut floor = before;
        for (key, existence) in &existence {
            match existence {
                Existence { before: true, now: false } => deleted.push(key),
                Existence { before: false, now: true }
                    if floor.tombstones > 0
                        && self.cells.get(&self.row.key(Kind::Tombstone, key))?.is_some() =>
                {
                    floor.tombstones -= 1;
                    self.remove(Kind::Tombstone, key);
                }
                _ => {}
            }
        }
        floor.tombstones += deleted.len() as u32;
        if floor.tombstones > MAX_TOMBSTONES {
            let mut stored = Vec::new();
            self.row.scan(&self.cells, Kind::Tombstone, &[NameRange::of_prefix("")], |key, _, _| {
                stored.push(key.to_owned());
                Ok(ControlFlow::Continue(()))
            })?;
            stored.iter().for_each(|key| self.remove(Kind::Tombstone, key));
            floor = Floor { index: self.version, tombstones: 0 };
        } else {
            deleted.into_iter().for_each(|key| self.put(Kind::Tombstone, key, &()));
        }
        if floor != before {
            self.put(Kind::Floor, "", &floor);
        }
        Ok(self.cells.into_writes())
    }
}
