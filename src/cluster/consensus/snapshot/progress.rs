//! How far the transfers are that this node sends, for operators.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use quoring_api::ids::{GroupId, NodeId};
use raft_store::Chunk;
use tokio::time::Instant;

/// A transfer is shown until it has sent nothing for this long.
const TRANSFER_SHOWN_IDLE: Duration = Duration::from_secs(10);

/// It is forgotten after this time, in which it may still resume.
const TRANSFER_KEPT_IDLE: Duration = Duration::from_secs(120);

/// The rate is that of about this much of the recent past, because the setting may have changed.
const TRANSFER_RATE_WINDOW: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Transfers(Mutex<BTreeMap<(GroupId, NodeId), Progress>>);

#[derive(Clone)]
pub(crate) struct Progress {
    /// The last key before the newest chunk, and the bytes up to there.
    pub(crate) after: Bytes,
    pub(crate) sent_bytes: u64,
    pub(crate) began: Instant,
    chunk_bytes: u64,
    touched: Instant,
    /// Bytes and seconds, in which the past counts less and less.
    recent: (f64, f64),
}

impl Progress {
    pub(crate) fn bytes_per_second(&self) -> f64 {
        self.recent.0 / self.recent.1
    }
}

impl Transfers {
    /// Records a chunk that follows the key `after`.
    pub(crate) fn note(&self, group: GroupId, to: NodeId, after: Option<Bytes>, chunk: &Chunk) {
        let (mut all, now) = (self.0.lock(), Instant::now());
        all.retain(|_, progress| now - progress.touched < TRANSFER_KEPT_IDLE);
        let (began, sent_bytes, recent) = match all.remove(&(group, to)).filter(|_| after.is_some()) {
            _ if chunk.last => return,
            Some(Progress { began, sent_bytes, chunk_bytes, touched, recent: (bytes, seconds), .. }) => {
                let passed = (now - touched).as_secs_f64();
                let weight = (-passed / TRANSFER_RATE_WINDOW.as_secs_f64()).exp();
                (
                    began,
                    sent_bytes + chunk_bytes,
                    (bytes * weight + chunk_bytes as f64, seconds * weight + passed),
                )
            }
            None => (now, 0, (0.0, 0.0)),
        };
        let (after, chunk_bytes) = (after.unwrap_or_default(), chunk.body.len() as u64);
        all.insert((group, to), Progress { after, sent_bytes, began, chunk_bytes, touched: now, recent });
    }

    pub(crate) fn running(&self) -> BTreeMap<(GroupId, NodeId), Progress> {
        let mut all = self.0.lock().clone();
        all.retain(|_, progress| progress.sent_bytes > 0 && progress.touched.elapsed() < TRANSFER_SHOWN_IDLE);
        all
    }
}
