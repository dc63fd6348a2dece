//! Entries whose commands stay in the log until they are applied.
//!
//! openraft reads all that it hands to the state machine into memory first, and a thousand entries beyond. It
//! counts no bytes, so a replica that lags behind large commands would hold gigabytes. It therefore gets a
//! mark in place of each command, and the state machine reads the commands in bounded steps.

use std::vec;

use bytes::Bytes;
use openraft::EntryPayload;

use crate::{
    error::StoreError,
    log::{Logs, read},
    types::{Command, Entry},
};

/// The address identifies the mark, so no command can be taken for it.
static MARK: [u8; 1] = [0];

/// Replaces an entry's command by the mark.
pub(crate) fn defer(mut entry: Entry) -> Entry {
    if let EntryPayload::Normal(command) = &mut entry.payload {
        *command = Command(Bytes::from_static(&MARK));
    }
    entry
}

/// Gives committed entries their commands back, in the order of the log.
#[derive(Default)]
pub(crate) struct Commands {
    /// The rest of the last read.
    ahead: vec::IntoIter<Entry>,
}

impl Commands {
    /// Returns an entry with its command. At least `more` committed entries follow it.
    pub(crate) async fn restore(
        &mut self,
        logs: &Logs,
        group: u64,
        entry: Entry,
        more: usize,
    ) -> Result<Entry, StoreError> {
        if !matches!(&entry.payload, EntryPayload::Normal(command) if command.0.as_ptr() == MARK.as_ptr()) {
            return Ok(entry);
        }
        let is_wanted = |read: &Entry| read.log_id == entry.log_id;
        if let Some(whole) = self.ahead.find(is_wanted) {
            return Ok(whole);
        }
        let start = entry.log_id.index;
        let read = read::entries(&logs.stored, &logs.open(group), start, start + 1 + more as u64, true).await;
        self.ahead = read.map_err(|error| logs.read_error(error))?.into_iter();
        let missing = || StoreError::Engine { verb: "apply an entry", reason: "the log has lost it".into() };
        self.ahead.find(is_wanted).ok_or_else(missing)
    }
}
