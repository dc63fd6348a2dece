//! The columns of the row `consul/DATACENTER`. They begin with a capital letter, and those of leases never
//! do.
//!
//! ```text
//! D KEY       the value, apart, so that a list of names and the end of a session never touch it
//! F           the floor, and the number of tombstones
//! G           a large tree that was deleted, and whose cells are being removed
//! I           the number of sessions; its version is the index of the reads of sessions
//! K KEY       the key's record; its version is the key's ModifyIndex
//! L KEY       a lock delay, which has a TTL
//! O ID / KEY  the session holds this key
//! R ID        the TTL of a session that has one; its version and its time are those of the last renewal
//! S ID        the session's record
//! X KEY       a tombstone; its version is that of the delete
//! ```

use std::ops::ControlFlow;

use quoring_api::{command::Version, format, ids::Position, lease::LEASE_TABLE, names::NameRange};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::request::SessionSpec;
use crate::shard::{
    AnyShard,
    cell::{self, Header},
    keys,
    view::{Fatal, View, try_scan},
};

const FORMAT: u8 = 1;

/// The beginning of the rows of datacenters.
const ROWS: &str = "consul/";

/// The column that changes when a session begins or ends.
pub const SESSIONS_COLUMN: &str = "I";

/// The beginning of the columns of [`Kind::Renewal`].
pub(in crate::shard) const RENEWAL_COLUMNS: &str = "R";

/// The lowest column after all of a datacenter.
pub(in crate::shard) const AFTER_COLUMNS: &str = "[";

/// The index of a datacenter that was never written. Every write takes a higher version.
pub(super) const FIRST_INDEX: Version = 1;

/// The first letter of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Kind {
    Value = b'D',
    Floor = b'F',
    DeletedTree = b'G',
    SessionCount = b'I',
    Key = b'K',
    Delay = b'L',
    Holding = b'O',
    Renewal = b'R',
    Session = b'S',
    Tombstone = b'X',
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeyRecord {
    pub(super) flags: u64,
    pub(super) create_index: Version,
    pub(super) lock_index: u64,
    pub(super) session: Option<String>,
    /// With this, a read knows its size before it touches a value.
    pub(super) value_bytes: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SessionRecord {
    pub(super) spec: SessionSpec,
    pub(super) create_index: Version,
    pub(super) held_keys: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Floor {
    /// No tombstone that was removed had a higher version.
    pub(super) index: Version,
    pub(super) tombstones: u32,
}

/// Returns the row of a datacenter. The rights to a datacenter are those of the table with this name.
pub fn row(datacenter: &str) -> String {
    [ROWS, datacenter].concat()
}

/// Returns the datacenter that the cell with this key belongs to, if there is one.
pub fn datacenter_of(key: &[u8]) -> Option<String> {
    let name = keys::is_of_leases(key).then(|| keys::read_cell(key))?.ok()?;
    name.row.strip_prefix(ROWS).filter(|_| is_column(name.column)).map(str::to_owned)
}

/// Returns the column that changes with a key.
pub fn key_column(key: &str) -> String {
    format!("{}{key}", char::from(Kind::Key as u8))
}

/// Returns whether a column of the hidden table belongs to a datacenter.
pub(in crate::shard) fn is_column(column: &str) -> bool {
    column.starts_with(|first: char| first.is_ascii_uppercase())
}

/// Returns whether a blocking read may wait for a change of this column.
pub(in crate::shard) fn is_logged(column: &str) -> bool {
    column == SESSIONS_COLUMN || column.as_bytes().first() == Some(&(Kind::Key as u8))
}

/// Returns the name of the cell which says that a session holds a key.
pub(super) fn holding(session: &str, key: &str) -> String {
    [session, "/", key].concat()
}

pub(super) fn encode(record: &impl Serialize) -> Vec<u8> {
    format::encode::<FORMAT>(record)
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Fatal> {
    format::decode::<FORMAT, _>(bytes).map_err(|error| Fatal(format!("read a Consul record: {error}")))
}

/// Decodes the value of a session's renewal.
pub(in crate::shard) fn renewal_ttl_ms(value: &[u8]) -> Result<u64, Fatal> {
    decode(value)
}

/// The place of a datacenter's cells.
pub(super) struct Row {
    pub(super) position: Position,
    /// The key of the empty column.
    start: Vec<u8>,
}

impl Row {
    pub(super) fn new(shard: AnyShard, datacenter: &str) -> Self {
        let name = row(datacenter);
        let position = shard.partitioner.position(&name);
        Self { position, start: keys::cell(LEASE_TABLE, position, &name, "") }
    }

    /// Returns the key of a cell.
    pub(super) fn key(&self, kind: Kind, name: &str) -> Vec<u8> {
        [&self.start[..], &[kind as u8], name.as_bytes()].concat()
    }

    /// Returns whether one of the row's keys is of a kind.
    pub(super) fn is_of(&self, kind: Kind, key: &[u8]) -> bool {
        key.get(self.start.len()) == Some(&(kind as u8))
    }

    /// Returns the version and the record of a cell.
    pub(super) fn get<T: DeserializeOwned>(
        &self,
        view: &(impl View + ?Sized),
        kind: Kind,
        name: &str,
    ) -> Result<Option<(Version, T)>, Fatal> {
        let Some(bytes) = view.get(&self.key(kind, name))? else { return Ok(None) };
        let (header, record) = cell::read(&bytes)?;
        Ok(Some((header.version, decode(record)?)))
    }

    pub(super) fn floor(&self, view: &(impl View + ?Sized)) -> Result<Floor, Fatal> {
        let stored = self.get(view, Kind::Floor, "")?;
        Ok(stored.map_or(Floor { index: FIRST_INDEX, tombstones: 0 }, |(_, floor)| floor))
    }

    /// Returns the index of the reads of sessions, and the number of sessions.
    pub(super) fn session_count(&self, view: &(impl View + ?Sized)) -> Result<(Version, u32), Fatal> {
        Ok(self.get(view, Kind::SessionCount, "")?.unwrap_or((FIRST_INDEX, 0)))
    }

    /// Visits the cells of a kind whose names are in some ranges, each with its name, header and value.
    pub(super) fn scan(
        &self,
        view: &(impl View + ?Sized),
        kind: Kind,
        ranges: &[NameRange],
        mut visit: impl FnMut(&str, Header<'_>, &[u8]) -> Result<ControlFlow<()>, Fatal>,
    ) -> Result<(), Fatal> {
        let mut flow = ControlFlow::Continue(());
        for NameRange { from, to } in ranges {
            let to = match to {
                Some(to) => self.key(kind, to),
                None => [&self.start[..], &[kind as u8 + 1]].concat(),
            };
            try_scan(view, (&self.key(kind, from), &to), false, |key, bytes| {
                let name = str::from_utf8(&key[self.start.len() + 1..]);
                let name = name.map_err(|error| Fatal(format!("read a Consul key: {error}")))?;
                let (header, value) = cell::read(bytes)?;
                flow = visit(name, header, value)?;
                Ok(flow)
            })?;
            if flow.is_break() {
                break;
            }
        }
        Ok(())
    }
}
