//! Readers of a whole row share its scan, and a reader without room for its response causes no scan.
//!
//! Only a scan tells a row's size, so readers share unless the row is known to be small. A known size decides
//! whether a read is shared or gets 429, and never what a reader sees.

use std::{sync::Arc, time::Duration};

use quoring_api::{command::Missing, error::Error};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    known_sizes::{KnownSize, KnownSizes},
    single_flight::SingleFlight,
};
use crate::{
    cluster::{
        router::{Consistency, QueryResponse},
        rpc::shard::RowReply,
    },
    runtime::{
        clock::Moment,
        memory::{MEDIUM_BODY_BYTES, MemoryBudget},
        read_cell::ReadCell,
    },
};

/// The longest time for which a row's size is known. A row may grow or shrink through any other node.
const ROW_SIZE_LIFE: Duration = Duration::from_secs(10);

/// The reply to a read of a whole row.
pub(crate) struct WholeRow {
    pub(crate) columns: Result<Vec<(String, ReadCell)>, NoColumns>,
    /// See [`QueryResponse::as_of`].
    pub(crate) as_of: Option<Moment>,
    /// The size of its names and values in JSON.
    pub(crate) json_bytes: usize,
}

pub(crate) enum NoColumns {
    Missing(Missing),
    /// The row can be read only in pages.
    TooLarge,
}

/// The table, the row, and whether the read is stale. A linearizable reader must not get a stale reply.
type Question = ([String; 2], bool);

pub(crate) struct RowReads {
    scans: SingleFlight<Question, Result<Arc<WholeRow>, Error>>,
    sizes: KnownSizes,
    began: Instant,
}

impl RowReads {
    pub(crate) fn new() -> Self {
        Self { scans: SingleFlight::new(), sizes: KnownSizes::new(), began: Instant::now() }
    }

    /// The hash covers the current period, so all sizes are forgotten when the next period begins.
    fn size_of(&self, names: [&str; 2]) -> KnownSize<'_> {
        let period = self.began.elapsed().as_secs() / ROW_SIZE_LIFE.as_secs();
        self.sizes.of(names.iter().fold(period, |seed, name| xxh3_64_with_seed(name.as_bytes(), seed)))
    }

    /// Forgets the size of a row that has changed.
    pub(crate) fn forget(&self, table: &str, row: &str) {
        self.size_of([table, row]).set(0);
    }

    /// Returns the reply to `scan`, or to the scan of another reader of this table and row. `shared_as` is
    /// the consistency of `scan`, or `None` if the reader needs a scan of its own, as a session does.
    pub(crate) async fn read(
        &self,
        names: [&str; 2],
        shared_as: Option<Consistency>,
        scan: impl Future<Output = Result<QueryResponse<RowReply>, Error>> + Unpin,
        (memory, deadline): (&MemoryBudget, Instant),
    ) -> Result<Arc<WholeRow>, Error> {
        let is_small = (1..=MEDIUM_BODY_BYTES as u64).contains(&self.size_of(names).get());
        let read = async {
            // The row may have shrunk since, so only a refusal that clients retry may replace the scan.
            if !is_small
                && let Err(full @ Error::Busy(_)) =
                    memory.nothing().grow_to(self.size_of(names).get() as usize)
            {
                return Err(full);
            }
            let reply = scan.await?;
            let (json_bytes, columns) = match reply.result {
                RowReply::Found(columns) => {
                    let columns = ReadCell::decode_columns(columns);
                    (ReadCell::json_bytes_of_columns(&columns), Ok(columns))
                }
                RowReply::Missing(missing) => (1, Err(NoColumns::Missing(missing))),
                // The size stays unknown: the scan is long, but its 413 needs no memory.
                RowReply::TooLarge => (0, Err(NoColumns::TooLarge)),
            };
            self.size_of(names).set(json_bytes as u64);
            Ok(Arc::new(WholeRow { columns, as_of: reply.as_of, json_bytes }))
        };
        let Some(consistency) = shared_as.filter(|_| !is_small) else { return read.await };
        let read = async {
            match read.await {
                // A replica may run out of memory late in its scan, so readers share a refusal too.
                shared @ (Ok(_) | Err(Error::Busy(_) | Error::Refused(_))) => Ok(shared),
                Err(error) => Err(error),
            }
        };
        self.scans.read((names.map(str::to_owned), consistency == Consistency::Stale), read, deadline).await?
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell as Counter, pin::pin};

    use futures_util::future::join_all;
    use metrics::Gauge;
    use quoring_api::command::{Cell, Timestamp};
    use tokio::{task::yield_now, time::advance};

    use super::{Consistency::*, *};

    /// A row whose version is the number of the scan that has found it.
    struct Row {
        bytes: usize,
        scans: Counter<u64>,
        reads: RowReads,
        memory: MemoryBudget,
    }

    impl Row {
        fn of(bytes: usize) -> Self {
            let memory = MemoryBudget::new(4 << 20, "responses", Gauge::noop());
            Self { bytes, scans: Counter::new(0), reads: RowReads::new(), memory }
        }

        /// Returns the version that a reader sees, or 0 for a refusal.
        async fn read(&self, shared_as: Option<Consistency>) -> u64 {
            let scan = pin!(async {
                let (version, bytes) = (self.scans.get() + 1, vec![b'v'; self.bytes].into());
                self.scans.set(version);
                yield_now().await;
                let cell =
                    Cell { version, written_at: Timestamp(0), expires_at: None, content_type: None, bytes };
                Ok(QueryResponse { result: RowReply::Found(vec![("c".into(), cell)]), as_of: None })
            });
            let limits = (&self.memory, Instant::now() + ROW_SIZE_LIFE);
            match self.reads.read(["t", "r"], shared_as, scan, limits).await.as_ref().map(|it| &it.columns) {
                Ok(Ok(columns)) => columns[0].1.cell.version,
                _ => 0,
            }
        }

        async fn read_together(&self, readers: &[Option<Consistency>]) -> Vec<u64> {
            join_all(readers.iter().map(|shared_as| self.read(*shared_as))).await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn readers_of_one_kind_share_the_scan_that_begins_after_they_arrived() {
        let row = Row::of(1 << 20);
        assert_eq!(row.read_together(&[Some(Linearizable); 5]).await, [1, 2, 2, 2, 2]);
        let mixed = [Some(Stale), Some(Stale), Some(Linearizable), None, Some(Stale)];
        assert_eq!(row.read_together(&mixed).await, [3, 6, 4, 5, 6]);
        assert!(row.reads.scans.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn readers_of_a_small_row_do_not_wait_for_each_other() {
        let row = Row::of(100);
        row.read(None).await;
        assert_eq!(row.read_together(&[Some(Linearizable); 3]).await, [2, 3, 4]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_reader_without_room_causes_no_scan_while_the_size_is_known() {
        let row = Row::of(1 << 20);
        row.read(None).await;
        let _full = row.memory.reserve(4 << 20).unwrap();
        for shared_as in [Some(Linearizable), Some(Stale), None] {
            assert_eq!((row.read(shared_as).await, row.scans.get()), (0, 1));
        }
        advance(ROW_SIZE_LIFE).await;
        assert_eq!(row.read(None).await, 2);
    }
}
