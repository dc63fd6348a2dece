//! [`RaftLog`], a group's log as openraft uses it: both its `RaftLogStorage` and its `RaftLogReader`.
//!
//! It is above both wings of the store, as a log may be purged only up to what the applied state has durably.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend};
use tokio::sync::oneshot;

use crate::{
    codec::entry::{self, ENTRY_OVERHEAD_BYTES},
    error::StoreError,
    log::{
        Logs, deferred,
        group::LogGroup,
        op::{Completion, OnSynced},
        read,
    },
    state::engine::Data,
    types::{Entry, LogId, TypeConfig, Vote},
    version::READS_AHEAD,
};

/// Sees the entries of each append before they are stored, and may ask to be told of their sync.
type AppendObserver = Arc<dyn Fn(&[Entry]) -> Option<OnSynced> + Send + Sync>;

/// One group's log. Clones share the same log; only one of them may write.
#[derive(Clone)]
pub struct RaftLog {
    logs: Arc<Logs>,
    data: Arc<Data>,
    group: Arc<LogGroup>,
    defers_commands: bool,
    observer: Option<AppendObserver>,
}

impl RaftLog {
    pub(crate) fn new(logs: Arc<Logs>, data: Arc<Data>, group: Arc<LogGroup>) -> RaftLog {
        RaftLog { logs, data, group, defers_commands: false, observer: None }
    }

    /// Lets `entries_stream` leave the commands in the log, where [`crate::StateMachine`] reads them. No
    /// other state machine can apply such entries, so this is not for programs.
    #[doc(hidden)]
    pub fn deferring_commands(self) -> RaftLog {
        RaftLog { defers_commands: READS_AHEAD, ..self }
    }

    /// Shows all appends to an observer, because openraft tells a proposer no index before the commit. This
    /// is not for programs.
    #[doc(hidden)]
    pub fn observed_by(self, observer: AppendObserver) -> RaftLog {
        RaftLog { observer: Some(observer), ..self }
    }

    /// The group's number.
    pub fn group(&self) -> u64 {
        self.group.id
    }

    async fn entries(&self, start: u64, end: u64, bounded: bool) -> Result<Vec<Entry>, StoreError> {
        let read = read::entries(&self.logs.stored, &self.group, start, end, bounded).await;
        read.map_err(|error| self.logs.read_error(error))
    }
}

/// Encodes entries into one buffer, shared by the writer and the tail. The memory they take is then counted
/// exactly, and they never pin the network buffer that a command arrived in.
fn encode_all(entries: Vec<Entry>) -> Vec<(LogId, Bytes)> {
    let command_bytes = |entry: &Entry| match &entry.payload {
        EntryPayload::Normal(command) => command.0.len(),
        _ => 0,
    };
    let size = entries.iter().map(|entry| command_bytes(entry) + ENTRY_OVERHEAD_BYTES).sum();
    let mut buffer = Vec::with_capacity(size);
    let mut ends = Vec::with_capacity(entries.len());
    for entry in entries {
        entry::encode(&entry, &mut buffer);
        ends.push((entry.log_id, buffer.len()));
    }
    let buffer = Bytes::from(buffer);
    let mut start = 0;
    let slice = |(id, end)| {
        let bytes = buffer.slice(start..end);
        start = end;
        (id, bytes)
    };
    ends.into_iter().map(slice).collect()
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<TypeConfig> for RaftLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (start, end) = bounds(&range);
        Ok(self.entries(start, end, false).await?)
    }

    /// Returns nothing if the first entry is purged. openraft's alpha may purge while a stream that it has
    /// given up still reads, and that stream would send the later entries as if they began at `start`.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        let entries = self.entries(start, end, true).await?;
        let has_start = entries.first().is_some_and(|first| first.log_id.index == start);
        Ok(if has_start { entries } else { Vec::new() })
    }

    /// Reads in bounded steps, so that replaying a long log does not hold it in memory.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = bounds(&range);
        let step = move |(log, next): (RaftLog, u64)| async move {
            if next >= end {
                return None;
            }
            let (entries, next) = match log.entries(next, end, true).await {
                // The end of the log, or of the range.
                Ok(entries) if entries.is_empty() => return None,
                Ok(entries) => {
                    let next = entries.last().map_or(end, |entry| entry.log_id.index + 1);
                    let show = |entry| Ok(if log.defers_commands { deferred::defer(entry) } else { entry });
                    (entries.into_iter().map(show).collect(), next)
                }
                Err(error) => (vec![Err(io::Error::from(error))], end),
            };
            Some((stream::iter(entries), (log, next)))
        };
        stream::unfold((self.clone(), start), step).flatten().boxed()
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.group.vote())
    }
}

impl RaftLogStorage<TypeConfig> for RaftLog {
    type LogReader = RaftLog;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let state =
            self.group.read(|state| LogState { last_purged_log_id: state.purged, last_log_id: state.last });
        Ok(state?)
    }

    async fn get_log_reader(&mut self) -> RaftLog {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let (sender, receiver) = oneshot::channel();
        self.group.save_vote(&self.logs.writer, *vote, Completion::Task(sender))?;
        Ok(receiver.await.unwrap_or(Err(StoreError::Closed))?)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        Ok(self.group.save_committed(&self.logs.writer, committed)?)
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.group.read(|state| state.committed)?)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let on_synced = self.observer.as_ref().and_then(|observer| observer(&entries));
        let entries = encode_all(entries);
        let bytes = entries.iter().map(|(_, bytes)| bytes.len()).sum();
        let permit = self.logs.writer.reserve(bytes).await?;
        Ok(self.group.append(&self.logs.writer, entries, permit, Completion::Flushed(callback, on_synced))?)
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let (sender, receiver) = oneshot::channel();
        if self.group.truncate(&self.logs.writer, last_log_id, Completion::Task(sender))? {
            receiver.await.unwrap_or(Err(StoreError::Closed))?;
        }
        Ok(())
    }

    /// Purges only what the state machine has applied and made durable; flushes the state first if only that
    /// is missing. Returns an error if an entry is not applied yet.
    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        self.data.make_durable(self.group.id, log_id.index).await?;
        Ok(self.group.purge(&self.logs.writer, log_id)?)
    }
}
