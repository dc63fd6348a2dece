//! The operations on the log instance, as they wait for the writer: what each puts into a batch, and what
//! follows once that is durable.

use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use openraft::storage::IOFlushed;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::{
    codec::{
        entry,
        keys::{LogKey, TOMBSTONE_DONE, TOMBSTONE_PENDING},
    },
    error::StoreError,
    log::{batch::Batch, group::LogGroup},
    types::{LogId, TypeConfig, Vote},
};

/// Size that an operation counts for in addition to its entries, in bytes.
const OP_BYTES: usize = 64;

/// Is called on the writer's thread once some entries are durable, so it must not block.
pub(crate) type OnSynced = Box<dyn FnOnce() + Send + Sync>;

/// Receives the result of an operation.
pub(crate) enum Completion {
    /// The callback of an openraft append, and that of an observer.
    Flushed(IOFlushed<TypeConfig>, Option<OnSynced>),
    /// An async caller that waits.
    Task(oneshot::Sender<Result<(), StoreError>>),
    /// A blocking caller that waits.
    Thread(std::sync::mpsc::SyncSender<Result<(), StoreError>>),
    /// No caller waits: the operation needs no sync of its own.
    Lazy,
}

impl Completion {
    fn complete(self, result: Result<(), StoreError>) {
        match self {
            Completion::Flushed(callback, on_synced) => {
                if let Some(on_synced) = on_synced.filter(|_| result.is_ok()) {
                    on_synced();
                }
                callback.io_completed(result.map_err(Into::into));
            }
            // The caller may have stopped waiting.
            Completion::Task(sender) => drop(sender.send(result)),
            Completion::Thread(sender) => drop(sender.send(result)),
            Completion::Lazy => {}
        }
    }
}

/// A change to the log instance.
pub(super) enum Change {
    /// Appends encoded entries from index `first` on. `_permit` is their share of the queue's capacity.
    Append {
        first: u64,
        entries: Vec<Bytes>,
        generation: u64,
        _permit: OwnedSemaphorePermit,
    },
    Vote(Vote),
    /// Deletes the entries `from..to` at the end of the log.
    Truncate {
        from: u64,
        to: u64,
        generation: u64,
    },
    /// Moves the purge point.
    Purged(LogId),
    /// Deletes the entries `from..to` at the start of the log.
    Delete {
        from: u64,
        to: u64,
    },
    /// Drops the replica: only the vote, a tombstone and this floor remain.
    Drop(Option<LogId>),
    /// Marks the drop of a replica as complete.
    Dropped,
    /// Sets a record of the program.
    Meta {
        name: String,
        value: Vec<u8>,
    },
    /// Changes nothing, and makes all earlier changes durable.
    Sync,
}

/// A change, its group, and the receiver of its result.
pub(super) struct Op {
    /// `None` only for [`Change::Meta`] and [`Change::Sync`].
    pub(super) group: Option<Arc<LogGroup>>,
    pub(super) change: Change,
    pub(super) done: Completion,
}

impl Op {
    /// Returns whether no caller waits for the operation.
    pub(super) fn is_lazy(&self) -> bool {
        matches!(self.done, Completion::Lazy)
    }

    /// Returns about how much the operation adds to a batch, in bytes.
    pub(super) fn bytes(&self) -> usize {
        OP_BYTES
            + match &self.change {
                Change::Append { entries, .. } => entries.iter().map(|entry| entry.len() + OP_BYTES).sum(),
                Change::Meta { value, .. } => value.len(),
                _ => 0,
            }
    }

    /// Adds the change to the batch.
    pub(super) fn put<'a>(&'a self, batch: &mut Batch<'a>) {
        let Some(group) = &self.group else {
            if let Change::Meta { name, value } = &self.change {
                batch.put(LogKey::Meta(name), value);
            }
            return;
        };
        let id = group.id;
        // Re-creating a dropped replica removes its tombstone in the same batch.
        if matches!(self.change, Change::Append { .. } | Change::Vote(_) | Change::Purged(_))
            && group.undelete()
        {
            batch.delete(LogKey::Tombstone(id));
        }
        let mut value = Vec::new();
        match &self.change {
            Change::Append { first, entries, .. } => {
                for (index, entry) in (*first..).zip(entries) {
                    batch.put_entry(id, index, entry);
                }
                group.mark_written(first + entries.len() as u64);
            }
            Change::Vote(vote) => {
                entry::encode_vote(vote, &mut value);
                batch.put(LogKey::Vote(id), &value);
            }
            Change::Truncate { from, to, .. } => {
                batch.remove_entries(id, *from, *to);
                group.mark_written(*from);
            }
            Change::Purged(last) => {
                entry::encode_log_id(last, &mut value);
                batch.put(LogKey::Purged(id), &value);
                group.mark_purged(last.index + 1);
            }
            Change::Delete { from, to } => batch.remove_entries(id, *from, *to),
            Change::Drop(floor) => {
                batch.put(LogKey::Tombstone(id), TOMBSTONE_PENDING);
                if let Some(floor) = floor {
                    entry::encode_log_id(floor, &mut value);
                    batch.put(LogKey::Floor(id), &value);
                }
                batch.delete(LogKey::Committed(id));
                batch.delete(LogKey::Purged(id));
            }
            Change::Dropped => batch.put(LogKey::Tombstone(id), TOMBSTONE_DONE),
            Change::Meta { .. } | Change::Sync => {}
        }
    }

    /// Calls back an openraft append; [`Op::complete`] then tells only the group. Called as soon as the
    /// entries are durable: they are read from the log's tail until the index has them.
    pub(super) fn complete_append(&mut self, sync: Range<Instant>) {
        if let Completion::Flushed(..) = self.done {
            if let Some(group) = &self.group {
                group.mark_synced(sync);
            }
            std::mem::replace(&mut self.done, Completion::Lazy).complete(Ok(()));
        }
    }

    /// Reports the result: to the group if the change is stored, then to the caller.
    pub(super) fn complete(self, result: Result<(), StoreError>) {
        if result.is_ok()
            && let Some(group) = &self.group
        {
            match &self.change {
                Change::Append { first, entries, generation, .. } => {
                    group.mark_stored(*generation, first + entries.len() as u64);
                }
                Change::Truncate { from, generation, .. } => group.mark_stored(*generation, *from),
                Change::Vote(vote) => group.set_vote(*vote),
                _ => {}
            }
        }
        self.done.complete(result);
    }
}
