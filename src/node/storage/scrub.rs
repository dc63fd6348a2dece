//! Reads all that a node has stored, slowly, to find damage while other nodes can still repair it.

use std::{sync::Arc, time::Duration};

use raft_store::ScrubCursor;
use tokio::time::sleep;

use crate::{
    node::state::Node,
    runtime::{metrics as name, tasks::spawn_blocking},
};

/// The whole state is read once in this time, if [`SCRUB_MAX_BYTES_PER_SECOND`] allows it.
const SCRUB_PERIOD: Duration = Duration::from_secs(7 * 24 * 3600);

/// Maximum read rate of a scrub, bytes per second.
const SCRUB_MAX_BYTES_PER_SECOND: u64 = 16 << 20;

/// Minimum read rate of a scrub, bytes per second; it applies if there is little data.
const SCRUB_MIN_BYTES_PER_SECOND: u64 = 512 << 10;

/// Interval between scrubs of the log, which is short.
const LOG_SCRUB_INTERVAL: Duration = Duration::from_secs(3600);

/// Size of one scrub step, bytes.
const SCRUB_STEP_BYTES: u64 = 1 << 20;

/// Reads the whole state periodically, to find corruption while the other replicas can still repair it.
pub(in crate::node) async fn state(node: Arc<Node>) {
    let mut at = ScrubCursor::default();
    while !node.is_stopping() {
        let store = node.host.store().clone();
        let per_second = (store.stats().data_file_bytes / SCRUB_PERIOD.as_secs())
            .clamp(SCRUB_MIN_BYTES_PER_SECOND, SCRUB_MAX_BYTES_PER_SECOND);
        let read = spawn_blocking(move || {
            let mut at = at;
            let read = store.scrub(&mut at, SCRUB_STEP_BYTES);
            (at, read)
        });
        let Ok((next, read)) = read.await else { return };
        at = next;
        let mut bytes = SCRUB_STEP_BYTES;
        match read {
            Ok(step) => {
                bytes = step.bytes;
                metrics::counter!(name::STORE_SCRUBBED_BYTES_TOTAL).increment(step.bytes);
                if step.ends_pass {
                    metrics::counter!(name::STORE_SCRUBS_TOTAL).increment(1);
                }
            }
            // The store has recorded the corruption, and finding more of it changes nothing.
            Err(_) if node.host.store().is_corrupted() => return,
            Err(error) => tracing::warn!(%error, "scrub the state"),
        }
        sleep(Duration::from_secs_f64(bytes.max(SCRUB_STEP_BYTES) as f64 / per_second as f64)).await;
    }
}

/// Reads the whole log periodically. Otherwise damage to it would show only at the next start, and perhaps on
/// several nodes at once.
pub(in crate::node) async fn log(node: Arc<Node>) {
    let step_time = Duration::from_secs_f64(SCRUB_STEP_BYTES as f64 / SCRUB_MAX_BYTES_PER_SECOND as f64);
    let mut at = ScrubCursor::default();
    while !node.is_stopping() {
        let store = node.host.store().clone();
        let read = spawn_blocking(move || (store.scrub_log(&mut at, SCRUB_STEP_BYTES), at));
        let Ok((read, next)) = read.await else { return };
        at = next;
        // The store records a corruption by itself.
        sleep(if read.is_ok_and(|step| !step.ends_pass) { step_time } else { LOG_SCRUB_INTERVAL }).await;
    }
}
