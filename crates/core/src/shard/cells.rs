//! The one way in which a cell is stored or removed. It keeps the cell's entries in the expiry index and in
//! the name index equal to the cell, in the same batch.

use bytes::Bytes;
use quoring_api::{
    command::Timestamp,
    ids::{GroupId, Position},
};

use super::{
    cell, keys, leases,
    meta::{Index, Meta},
    view::{Fatal, State},
};

/// The cells of a shard, for changing them.
pub(super) struct Cells<'a, S: ?Sized> {
    pub(super) state: &'a mut S,
    pub(super) meta: &'a mut Meta,
    pub(super) group: GroupId,
}

impl<S: State + ?Sized> Cells<'_, S> {
    /// Stores an encoded cell, or removes the cell if `new` is `None`, whatever was there.
    pub(super) fn replace(
        &mut self,
        position: Position,
        key: Vec<u8>,
        new: Option<Bytes>,
    ) -> Result<(), Fatal> {
        // In a shard without TTLs, a write reads nothing.
        if self.meta.expiry_entries > 0
            && let Some(old) = self.state.get(&key)?
        {
            self.remove_expiry_entry(position, &key, cell::read(&old)?.0.expires_at);
        }
        match new {
            Some(new) => self.store(position, key, new),
            None => self.remove(key),
        }
    }

    /// Stores an encoded cell, which must have no entry in the expiry index.
    pub(super) fn store(&mut self, position: Position, key: Vec<u8>, encoded: Bytes) -> Result<(), Fatal> {
        let (header, value) = cell::read(&encoded)?;
        if let Some(expires_at) = header.expires_at {
            self.state.put(keys::expiry(expires_at, position, &key), Bytes::new());
            self.meta.add_expiry_entry(expires_at, position);
        }
        if self.meta.txn_and_index.index != Index::Off && keys::is_indexed(&key) {
            let without_value = encoded.slice(..encoded.len() - value.len());
            self.state.put(keys::name_of_cell(self.group, &key)?, without_value);
        }
        if self.meta.revised.is_on && keys::is_of_leases(&key) {
            leases::note_leased_table(self.meta, &key)?;
        }
        self.state.put(key, encoded);
        Ok(())
    }

    /// Removes a cell, which must have no entry in the expiry index.
    pub(super) fn remove(&mut self, key: Vec<u8>) -> Result<(), Fatal> {
        if self.meta.txn_and_index.index != Index::Off && keys::is_indexed(&key) {
            self.state.delete(keys::name_of_cell(self.group, &key)?);
        }
        self.state.delete(key);
        Ok(())
    }

    /// Removes a cell's entry from the expiry index, if the cell has one.
    pub(super) fn remove_expiry_entry(
        &mut self,
        position: Position,
        key: &[u8],
        expires_at: Option<Timestamp>,
    ) {
        if let Some(expires_at) = expires_at {
            self.state.delete(keys::expiry(expires_at, position, key));
            self.meta.expiry_entries = self.meta.expiry_entries.saturating_sub(1);
        }
    }
}
