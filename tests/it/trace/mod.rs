//! Why a request was slow: `Server-Timing`, request ids, the slow log, and spans.

mod ids;
mod phases;
mod spans;

use crate::harness::Call;

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const PARENT: &str = "00f067aa0ba902b7";

/// Returns the value of a node's counter.
async fn counter(metrics: Call, name: &str) -> u64 {
    let metrics = metrics.await.is(200).text();
    metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap_or(0)
}
