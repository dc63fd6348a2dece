//! Ends the transactions that their gateways have left open in the shards led here.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;

use super::state::Worker;
use crate::{
    cluster::{replica::ShardReplica, router::across::txn},
    runtime::metrics::LOCKED_ROWS,
};

/// Interval between the searches for overdue transactions.
const SETTLE_INTERVAL: Duration = Duration::from_millis(250);

/// The most transactions of one shard that one search takes on.
const MAX_SETTLES_PER_ROUND: usize = 1_024;

/// Settles overdue transactions as long as the node runs. Each has a task of its own, so that a home that is
/// unavailable delays no other.
pub(super) async fn run(worker: Arc<Worker>) {
    let (node, gauge) = (&worker.node, metrics::gauge!(LOCKED_ROWS));
    loop {
        let mut locked_rows = 0;
        for group in ShardReplica::all(&node.host).into_iter().filter(|group| group.is_leader()) {
            locked_rows += group.locks().locked_rows();
            for (id, rows) in group.locks().take_overdue(MAX_SETTLES_PER_ROUND) {
                let (router, arcs) = (node.router.clone(), group.locks().arcs_of(id));
                worker.tasks.spawn("settle a transaction", async move {
                    if let Err(error) = txn::settle_locked(&router, id, txn::Locked { rows, arcs }).await {
                        tracing::debug!(%error, "settle a transaction");
                    }
                });
            }
        }
        gauge.set(locked_rows as f64);
        sleep(SETTLE_INTERVAL).await;
    }
}
