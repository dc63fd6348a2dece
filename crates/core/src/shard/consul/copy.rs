//! Finds the keys of a datacenter in a copy of its cells that can only be read in order, such as a backup.

use std::collections::BTreeSet;

use super::{
    layout::{self, KeyRecord, Kind, SessionRecord},
    sweep::DeletedTree,
};
use crate::shard::view::Fatal;

/// What a first pass over the cells has learned. It holds at most [`super::MAX_CONSUL_SESSIONS`] ids.
#[derive(Default)]
pub struct CopiedDatacenter {
    deleted_tree: Option<DeletedTree>,
    /// The sessions whose end deletes their keys.
    deleting_sessions: BTreeSet<String>,
}

/// A key that a read would have shown at the moment of the copy.
#[non_exhaustive]
pub struct CopiedKey<'c> {
    /// The key's name.
    pub name: &'c str,
    /// The number that the client has stored with the value.
    pub flags: u64,
    /// Whether the key was to be deleted at the end of a session.
    pub is_ephemeral: bool,
    /// The column of the value. These columns have the order of their keys.
    pub value_column: String,
}

fn name_in(column: &str, kind: Kind) -> Option<&str> {
    column.strip_prefix(char::from(kind as u8))
}

impl CopiedDatacenter {
    /// Takes note of a cell in the first pass.
    pub fn note(&mut self, column: &str, value: &[u8]) -> Result<(), Fatal> {
        if name_in(column, Kind::DeletedTree).is_some() {
            self.deleted_tree = Some(layout::decode(value)?);
        } else if let Some(id) = name_in(column, Kind::Session)
            && layout::decode::<SessionRecord>(value)?.spec.deletes
        {
            self.deleting_sessions.insert(id.to_owned());
        }
        Ok(())
    }

    /// Returns the key whose record a cell is, unless the key was deleted and only awaited its sweep.
    pub fn key<'c>(&self, column: &'c str, value: &[u8]) -> Result<Option<CopiedKey<'c>>, Fatal> {
        let is_live = |name: &&str| !self.deleted_tree.as_ref().is_some_and(|tree| tree.has(name));
        let Some(name) = name_in(column, Kind::Key).filter(is_live) else { return Ok(None) };
        let KeyRecord { flags, session, .. } = layout::decode(value)?;
        let is_ephemeral = session.is_some_and(|id| self.deleting_sessions.contains(&id));
        let value_column = format!("{}{name}", char::from(Kind::Value as u8));
        Ok(Some(CopiedKey { name, flags, is_ephemeral, value_column }))
    }
}
