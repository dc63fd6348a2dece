//! Ends the transactions that their gateways have left open in the shards led here.

use quoring_api::{error::Error, transaction::TxnId};

use super::runner::{Job, Led};
use crate::{cluster::router::across::txn, runtime::metrics::LOCKED_ROWS};

/// The most transactions of one shard that one search takes on.
const MAX_SETTLES_PER_ROUND: usize = 1_024;

/// Each transaction has a job of its own, so that a home that is unavailable delays no other.
struct Settle {
    id: TxnId,
    rows: Vec<String>,
}

pub(super) fn offer(shards: &[Led]) {
    let mut locked_rows = 0;
    for shard in shards {
        locked_rows += shard.group.locks().locked_rows();
        for (id, rows) in shard.group.locks().take_overdue(MAX_SETTLES_PER_ROUND) {
            shard.offer(Settle { id, rows });
        }
    }
    metrics::gauge!(LOCKED_ROWS).set(locked_rows as f64);
}

impl Job for Settle {
    const NAME: &str = "settle a transaction";

    fn subject(&self) -> String {
        format!("{:?}", self.id)
    }

    async fn step(&mut self, shard: &Led) -> Result<bool, Error> {
        let locked =
            txn::Locked { rows: std::mem::take(&mut self.rows), arcs: shard.group.locks().arcs_of(self.id) };
        // A `Settle` would also refuse every older attempt that this shard is the home of.
        if shard.group.locks().is_read(self.id, &locked.rows) {
            return txn::conclude(shard.router(), self.id, locked, false).await.map(|()| false);
        }
        txn::settle_locked(shard.router(), self.id, locked).await.map(|()| false)
    }
}
