//! Readers of one cell share a read, and the memory of its value. That goes for readers that have waited for
//! a change, which all wake at once, and for those of a cell whose value was large lately. Watchers of the
//! same large events share their text in the same way.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use quoring_api::{
    command::{Cell, Missing},
    error::Error,
};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::single_flight::SingleFlight;
use crate::{
    cluster::{router::QueryResponse, rpc::shard::GetCell},
    runtime::memory::{self, MEDIUM_BODY_BYTES, MemoryBudget, Reservation, SMALL_BODY_BYTES},
};

/// The most large cells that a node knows of. One may push out another, which then only costs a read.
const LARGE_CELL_SLOTS: usize = 1_024;

pub(crate) type CellReply = QueryResponse<Result<Cell, Missing>>;

/// The reply to a read, and the memory of its value if that is reserved.
pub(crate) type SharedReply = (CellReply, Option<Arc<Reservation>>);

type Name = [String; 3];

pub(crate) struct SharedReads {
    /// The hashes of cells whose last read found a large value.
    large: Box<[AtomicU64]>,
    cells: SingleFlight<Name, SharedReply>,
    event_texts: SingleFlight<Arc<[u8]>, EventText>,
}

/// Events as a client gets them.
#[derive(Clone)]
pub(crate) struct EventText {
    pub(crate) bytes: Bytes,
    pub(crate) events: u64,
    pub(crate) memory: Option<Arc<Reservation>>,
    /// In a stream, the length of the last event from its `data` line on. A watcher's `id` goes before that.
    pub(crate) last_data_bytes: usize,
}

/// The place where a cell is noted as large.
pub(crate) struct Mark<'a>(&'a AtomicU64, u64);

impl Mark<'_> {
    pub(crate) fn is_large(&self) -> bool {
        self.0.load(Ordering::Relaxed) == self.1
    }

    /// Notes the size of the value that a read has found.
    pub(crate) fn note(&self, reply: &CellReply) {
        let is_large = value_bytes(reply) > MEDIUM_BODY_BYTES;
        if is_large != self.is_large() {
            self.0.store(if is_large { self.1 } else { 0 }, Ordering::Relaxed);
        }
    }
}

fn value_bytes(reply: &CellReply) -> usize {
    reply.result.as_ref().map_or(0, |cell| cell.bytes.len())
}

impl SharedReads {
    pub(crate) fn new() -> Self {
        Self {
            large: (0..LARGE_CELL_SLOTS).map(|_| AtomicU64::new(0)).collect(),
            cells: SingleFlight::new(),
            event_texts: SingleFlight::new(),
        }
    }

    pub(crate) fn mark(&self, GetCell { table, row, column }: &GetCell) -> Mark<'_> {
        let hash = [table, row, column].iter().fold(0, |seed, name| xxh3_64_with_seed(name.as_bytes(), seed));
        Mark(&self.large[hash as usize % LARGE_CELL_SLOTS], hash)
    }

    /// Returns the text that another watcher holds under this key, or else renders it. The text is kept, and
    /// its memory counted once, until the last watcher has dropped its bytes.
    pub(crate) async fn event_text(
        &self,
        key: Arc<[u8]>,
        render: impl Future<Output = Result<EventText, Error>>,
    ) -> Result<EventText, Error> {
        let (text, reader) = self.event_texts.read_once(key, render).await?;
        Ok(EventText { bytes: memory::attach(text.bytes, reader), ..text })
    }

    /// Returns the reply to `read`, or to a later linearizable read of the cell by another reader.
    pub(crate) async fn read(
        &self,
        GetCell { table, row, column }: &GetCell,
        read: impl Future<Output = Result<CellReply, Error>>,
        (memory, deadline): (&MemoryBudget, Instant),
    ) -> Result<SharedReply, Error> {
        // Pinned here, so that the futures below do not each hold a copy.
        let read = pin!(read);
        let read = async {
            let reply = read.await?;
            // A lack of memory refuses only those readers whose responses have the value.
            let bytes = Some(value_bytes(&reply)).filter(|bytes| *bytes > SMALL_BODY_BYTES);
            Ok((reply, bytes.and_then(|bytes| memory.reserve(bytes).ok()).map(Arc::new)))
        };
        self.cells.read([table, row, column].map(String::clone), read, deadline).await
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::future::join_all;
    use metrics::Gauge;
    use quoring_api::command::Timestamp;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn readers_share_only_a_read_that_began_after_they_arrived() {
        let (shared, memory) = (SharedReads::new(), MemoryBudget::new(8 << 20, "responses", Gauge::noop()));
        let cell = GetCell { table: "t".into(), row: "r".into(), column: "c".into() };
        let start = Instant::now();
        // A read takes 10 ms, and the version that it finds is the time at which it began.
        let read = || async {
            let (version, bytes) = (start.elapsed().as_millis() as u64, vec![0; 1 << 20].into());
            sleep(Duration::from_millis(10)).await;
            let cell =
                Cell { version, written_at: Timestamp(0), expires_at: None, content_type: None, bytes };
            Ok(QueryResponse { result: Ok(cell), as_of: None })
        };
        let reader = async |arrives_ms| {
            sleep(Duration::from_millis(arrives_ms)).await;
            shared.read(&cell, read(), (&memory, start + Duration::from_secs(1))).await.unwrap()
        };
        let replies = join_all([0, 1, 5, 9, 11, 19].map(&reader)).await;
        let versions: Vec<_> =
            replies.iter().map(|(reply, _)| reply.result.as_ref().unwrap().version).collect();
        assert_eq!(versions, [0, 10, 10, 10, 20, 20]);
        assert_eq!(memory.free(), 5 << 20);
        assert!(shared.cells.is_empty());
    }
}
