//! Reads keys and sessions. A read adds up its size from the records, so one that has too little room, or is
//! too large, has touched no value.

use std::ops::ControlFlow::{self, Break, Continue};

use bytes::Bytes;
use quoring_api::{
    command::{MAX_READ_BYTES, MAX_READ_CELLS, Timestamp, Version},
    names::{Fold, NameRange},
};

use super::{
    layout::{self, KeyRecord, Kind, Row, SessionRecord},
    request::{Access, Answer, Entry, Limit, Session, SessionSpec},
};
use crate::shard::{
    AnyShard, cell,
    meta::Meta,
    view::{Fatal, View},
};

/// What the numbers of an entry count against [`MAX_READ_BYTES`]. The longest answer then fits into a
/// message between nodes.
const ENTRY_BYTES: u64 = 16;
/// The memory of an entry, besides what it counts for there.
const ENTRY_MEMORY_BYTES: u64 = 112;

/// The size of an answer so far.
pub(super) struct Tally {
    room: u64,
    bytes: u64,
    entries: u64,
}

impl Tally {
    pub(super) fn new(access: &Access) -> Self {
        Self { room: access.room, bytes: 0, entries: 0 }
    }

    /// Counts an entry, and returns whether there is room for it.
    pub(super) fn add(&mut self, bytes: u64) -> bool {
        (self.bytes, self.entries) = (self.bytes + bytes + ENTRY_BYTES, self.entries + 1);
        self.refusal().is_none()
    }

    fn flow(&self) -> ControlFlow<()> {
        let is_too_large = self.bytes > MAX_READ_BYTES as u64 || self.entries > MAX_READ_CELLS as u64;
        if is_too_large { Break(()) } else { Continue(()) }
    }

    /// Returns the answer in place of one that does not fit.
    pub(super) fn refusal(&self) -> Option<Answer> {
        let memory = self.bytes + self.entries * ENTRY_MEMORY_BYTES;
        match self.flow() {
            Break(()) => Some(Answer::Exceeds(Limit::Answer)),
            Continue(()) => (memory > self.room).then_some(Answer::NeedsRoom(memory)),
        }
    }
}

impl Answer {
    /// Returns the [`Access::room`] that the answer has needed.
    pub fn room(&self) -> u64 {
        let (entries, bytes) = match self {
            Self::Entries(_, all) => {
                let bytes =
                    |it: &Entry| it.key.len() + it.value.len() + it.session.as_ref().map_or(0, String::len);
                (all.len(), all.iter().map(bytes).sum())
            }
            Self::Names(_, all) => (all.len(), all.iter().map(String::len).sum()),
            Self::Sessions(_, all) => (all.len(), all.iter().map(|it| it.spec.answer_bytes(&it.id)).sum()),
            _ => (0, 0),
        };
        bytes as u64 + entries as u64 * (ENTRY_BYTES + ENTRY_MEMORY_BYTES)
    }
}

impl SessionSpec {
    fn answer_bytes(&self, id: &str) -> usize {
        id.len() + self.name.len() + self.ttl.len()
    }
}

impl KeyRecord {
    /// Returns the entry of a key, without its value.
    pub(super) fn into_entry(self, key: &str, modify_index: Version) -> Entry {
        let Self { flags, create_index, lock_index, session, .. } = self;
        let (key, value) = (key.to_owned(), Bytes::new());
        Entry { key, value, flags, create_index, modify_index, lock_index, session }
    }

    pub(super) fn answer_bytes(&self, key: &str) -> u64 {
        self.value_bytes + (key.len() + self.session.as_ref().map_or(0, String::len)) as u64
    }
}

impl SessionRecord {
    pub(super) fn into_session(self, id: &str) -> Session {
        Session { id: id.to_owned(), spec: self.spec, create_index: self.create_index }
    }
}

impl Access {
    /// Returns the visible keys with a prefix.
    pub(super) fn ranges(&self, prefix: &str) -> Vec<NameRange> {
        let all = NameRange::of_prefix(prefix);
        match &self.visible {
            Some(visible) => visible.iter().filter_map(|range| range.intersect(&all)).collect(),
            None => vec![all],
        }
    }

    /// A session from before the cluster asked for tokens has no owner, and its holder must keep its locks.
    pub(super) fn allows(&self, session: &SessionRecord) -> bool {
        self.sessions_of.zip(session.spec.owner).is_none_or(|(token, owner)| token == owner)
    }
}

/// A datacenter in one state.
pub(super) struct Reader<'a, V: ?Sized> {
    pub(super) view: &'a V,
    pub(super) row: &'a Row,
}

/// The records in some ranges.
#[derive(Default)]
pub(super) struct Listed {
    /// The entries for which there was room, without their values.
    pub(super) entries: Vec<Entry>,
    pub(super) keys: usize,
    pub(super) newest: Version,
}

impl<V: View + ?Sized> Reader<'_, V> {
    pub(super) fn value(&self, key: &str) -> Result<Bytes, Fatal> {
        let bytes = self.view.get(&self.row.key(Kind::Value, key))?.ok_or_else(no_value)?;
        Ok(bytes.slice_ref(cell::read(&bytes)?.1))
    }

    /// Returns the entry of a key, with its value if there is room.
    pub(super) fn entry(
        &self,
        key: &str,
        (version, record): (Version, KeyRecord),
        tally: &mut Tally,
    ) -> Result<Entry, Fatal> {
        let value = if tally.add(record.answer_bytes(key)) { self.value(key)? } else { Bytes::new() };
        Ok(Entry { value, ..record.into_entry(key, version) })
    }

    /// Lists keys, until they are more than `most_keys` or too many for any answer.
    pub(super) fn list(
        &self,
        ranges: &[NameRange],
        most_keys: usize,
        tally: &mut Tally,
    ) -> Result<Listed, Fatal> {
        let mut listed = Listed::default();
        self.row.scan(self.view, Kind::Key, ranges, |key, header, record| {
            let record: KeyRecord = layout::decode(record)?;
            (listed.keys, listed.newest) = (listed.keys + 1, listed.newest.max(header.version));
            if tally.add(record.answer_bytes(key)) {
                listed.entries.push(record.into_entry(key, header.version));
            }
            Ok(if listed.keys > most_keys { Break(()) } else { tally.flow() })
        })?;
        Ok(listed)
    }

    /// Gives the entries of a whole list their values.
    pub(super) fn fill(&self, ranges: &[NameRange], entries: &mut [Entry]) -> Result<(), Fatal> {
        let mut unfilled = entries.iter_mut().peekable();
        if unfilled.peek().is_some() {
            self.row.scan(self.view, Kind::Value, ranges, |key, _, value| {
                unfilled.next_if(|entry| entry.key == key).ok_or_else(no_value)?.value =
                    Bytes::copy_from_slice(value);
                Ok(if unfilled.peek().is_some() { Continue(()) } else { Break(()) })
            })?;
        }
        unfilled.next().map_or(Ok(()), |_| Err(no_value()))
    }

    /// Returns the index of ranges whose newest key has this version.
    pub(super) fn index(&self, ranges: &[NameRange], newest: Version) -> Result<Version, Fatal> {
        let floor = self.row.floor(self.view)?;
        let mut index = newest.max(floor.index);
        if floor.tombstones > 0 {
            self.row.scan(self.view, Kind::Tombstone, ranges, |_, header, _| {
                index = index.max(header.version);
                Ok(Continue(()))
            })?;
        }
        Ok(index)
    }

    pub(super) fn key(&self, key: &str, access: &Access, known: Version) -> Result<Answer, Fatal> {
        let found = self.row.get::<KeyRecord>(self.view, Kind::Key, key)?;
        let is_deleted = found.is_some() && self.deleted_tree()?.is_some_and(|tree| tree.has(key));
        let found = found.filter(|_| !is_deleted);
        let index = match &found {
            Some((version, _)) => *version,
            None => {
                let tombstone = self.row.get::<()>(self.view, Kind::Tombstone, key)?;
                self.row.floor(self.view)?.index.max(tombstone.map_or(0, |(version, ())| version))
            }
        };
        if index <= known {
            return Ok(Answer::Unchanged);
        }
        let mut tally = Tally::new(access);
        let entry = found.map(|found| self.entry(key, found, &mut tally)).transpose()?;
        Ok(tally.refusal().unwrap_or(Answer::Entries(index, entry.into_iter().collect())))
    }

    /// Lists entries, unless they are more than `most_keys`.
    pub(super) fn tree(
        &self,
        prefix: &str,
        access: &Access,
        known: Version,
        most_keys: usize,
    ) -> Result<Answer, Fatal> {
        let (ranges, mut tally) = (self.live_ranges(prefix, access)?, Tally::new(access));
        let Listed { mut entries, newest, keys } = self.list(&ranges, most_keys, &mut tally)?;
        if keys > most_keys {
            return Ok(Answer::Exceeds(Limit::Answer));
        }
        let index = self.index(&ranges, newest)?;
        if let Some(answer) = instead(&tally, index, known) {
            return Ok(answer);
        }
        self.fill(&ranges, &mut entries)?;
        Ok(Answer::Entries(index, entries))
    }

    /// Lists names. It visits the keys inside a folded name too, because they count for the index.
    pub(super) fn names(
        &self,
        (prefix, separator): (&str, &str),
        access: &Access,
        known: Version,
        most_keys: usize,
    ) -> Result<Answer, Fatal> {
        let (ranges, mut tally) = (self.live_ranges(prefix, access)?, Tally::new(access));
        let fold = Fold { prefix: prefix.to_owned(), delimiter: separator.to_owned() };
        let (mut names, mut last, mut newest, mut keys) = (Vec::new(), String::new(), 0, 0);
        self.row.scan(self.view, Kind::Key, &ranges, |key, header, _| {
            (newest, keys) = (newest.max(header.version), keys + 1);
            let name = folder_of(&fold, key).unwrap_or(key);
            if name != last {
                name.clone_into(&mut last);
                names.extend(tally.add(name.len() as u64).then(|| name.to_owned()));
            }
            Ok(if keys > most_keys { Break(()) } else { tally.flow() })
        })?;
        if keys > most_keys {
            return Ok(Answer::Exceeds(Limit::Answer));
        }
        let index = self.index(&ranges, newest)?;
        Ok(instead(&tally, index, known).unwrap_or(Answer::Names(index, names)))
    }

    pub(super) fn held_keys(&self, id: &str, access: &Access) -> Result<Answer, Fatal> {
        let (prefix, mut keys, mut tally) = (layout::holding(id, ""), Vec::new(), Tally::new(access));
        self.row.scan(self.view, Kind::Holding, &[NameRange::of_prefix(&prefix)], |name, _, _| {
            keys.extend(tally.add(name.len() as u64).then(|| name[prefix.len()..].to_owned()));
            Ok(tally.flow())
        })?;
        Ok(tally.refusal().unwrap_or(Answer::Names(0, keys)))
    }

    pub(super) fn sessions(&self, ids: &NameRange, access: &Access, known: Version) -> Result<Answer, Fatal> {
        let (index, _) = self.row.session_count(self.view)?;
        if index <= known {
            return Ok(Answer::Unchanged);
        }
        let (mut sessions, mut tally) = (Vec::new(), Tally::new(access));
        self.row.scan(self.view, Kind::Session, std::slice::from_ref(ids), |id, _, bytes| {
            let record: SessionRecord = layout::decode(bytes)?;
            if access.allows(&record) && tally.add(record.spec.answer_bytes(id) as u64) {
                sessions.push(record.into_session(id));
            }
            Ok(tally.flow())
        })?;
        // The reader of one session sleeps through the beginnings and ends of all others.
        if matches!(&sessions[..], [only] if only.create_index <= known && *ids == NameRange::of_name(&only.id))
        {
            return Ok(Answer::Unchanged);
        }
        Ok(tally.refusal().unwrap_or(Answer::Sessions(index, sessions)))
    }
}

/// Returns the name that stands for a key and its neighbors in a list with a separator.
pub(super) fn folder_of<'k>(fold: &Fold, key: &'k str) -> Option<&'k str> {
    if fold.delimiter.is_empty() { None } else { fold.apply(key) }
}

/// Returns the answer in place of a list. A list that has ended early has no true index.
fn instead(tally: &Tally, index: Version, known: Version) -> Option<Answer> {
    if tally.flow().is_continue() && index <= known { Some(Answer::Unchanged) } else { tally.refusal() }
}

fn no_value() -> Fatal {
    Fatal("the keys and the values of a Consul datacenter do not match".into())
}

/// The last renewal of a session that has a TTL.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Renewal {
    pub id: String,
    pub version: Version,
    pub ttl_ms: u64,
}

/// Returns whether a datacenter has any session.
pub fn has_sessions(view: &impl View, shard: impl Into<AnyShard>, datacenter: &str) -> Result<bool, Fatal> {
    let shard = shard.into();
    Ok(Row::new(shard, datacenter).session_count(view)?.1 > 0)
}

/// Returns the last renewal of each session in a datacenter, by ascending ids. The time beside a renewal is
/// moved on by the time that the shard has not served. A shard that lacks the datacenter returns none.
pub fn timers(
    view: &impl View,
    shard: AnyShard,
    datacenter: &str,
) -> Result<Vec<(Renewal, Timestamp)>, Fatal> {
    let (meta, row, mut timers) = (Meta::read(view, shard)?, Row::new(shard, datacenter), Vec::new());
    if meta.owns(row.position) && meta.frozen.is_none() {
        row.scan(view, Kind::Renewal, &[NameRange::of_prefix("")], |id, header, ttl_ms| {
            let renewal =
                Renewal { id: id.to_owned(), version: header.version, ttl_ms: layout::decode(ttl_ms)? };
            timers.push((renewal, header.written_at));
            Ok(Continue(()))
        })?;
    }
    Ok(timers)
}
