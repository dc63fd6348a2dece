//! The turns of watchers that read from the shards, for a snapshot or to catch up. What they read has no
//! memory reserved until its size is known, so their number is bounded.

use std::sync::Arc;

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout_at},
};

use super::{
    error::{Kind, Problem},
    limits::{MAX_BACKLOG_READS, MAX_EVENT_PAGE_BYTES},
};
use crate::{
    cluster::router::watch::{Rows, Selection},
    runtime::memory::budgets::EVENT_BUDGET,
};

/// The turns of a node. Watchers of one row have their own, because an unavailable shard holds up all the
/// others.
pub(crate) struct BacklogTurns {
    of_prefixes: Arc<Semaphore>,
    of_rows: Arc<Semaphore>,
}

impl BacklogTurns {
    pub(crate) fn new() -> Self {
        let count = MAX_BACKLOG_READS.min(EVENT_BUDGET.bytes() / MAX_EVENT_PAGE_BYTES);
        let turns = || Arc::new(Semaphore::new(count));
        Self { of_prefixes: turns(), of_rows: turns() }
    }

    /// Waits for a turn, which lasts until the permit is dropped.
    pub(crate) async fn take(
        &self,
        selection: &Selection,
        deadline: Option<Instant>,
    ) -> Result<OwnedSemaphorePermit, Problem> {
        let turns = match selection.rows {
            Rows::Prefix(_) => &self.of_prefixes,
            Rows::One(_) => &self.of_rows,
        };
        let turn = async { turns.clone().acquire_owned().await.ok() };
        let turn = match deadline {
            Some(deadline) => timeout_at(deadline, turn).await.ok().flatten(),
            None => turn.await,
        };
        turn.ok_or_else(|| Problem::new(Kind::Busy, "too many watchers are catching up at this node"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn watchers_of_prefixes_hold_up_no_watcher_of_a_row() {
        let (turns, now) = (BacklogTurns::new(), Some(Instant::now()));
        let [prefix, row] = [Rows::Prefix, Rows::One].map(|rows| Selection::new("t", rows("a".into()), None));
        let mut taken = Vec::new();
        for _ in 0..MAX_BACKLOG_READS {
            taken.push(turns.take(&prefix, None).await.unwrap());
        }
        assert_eq!(turns.take(&prefix, now).await.unwrap_err().kind, Kind::Busy);
        assert!(turns.take(&row, now).await.is_ok());
    }
}
