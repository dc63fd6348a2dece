//! The rates and latencies of the last hour, added up over the nodes that answer. Each node keeps its own in
//! memory, so the part of a node that restarts is lost.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use quoring_api::{error::Error, time::rfc3339};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::{Instant, timeout_at};

use super::{latest::Latest, survey::report_call_time};
use crate::{
    cluster::{
        peer::Peer,
        router::Router,
        rpc::monitoring::{Interval, ReadHistory},
    },
    runtime::metrics::LATENCY_BUCKETS_SECONDS,
};

/// The length of an interval.
pub(crate) const HISTORY_INTERVAL: Duration = Duration::from_secs(10);

/// The intervals that a node keeps: an hour.
pub(crate) const MAX_HISTORY_INTERVALS: usize = 360;

/// The requests for data of all nodes. Each list has one item for each interval, the oldest first.
#[derive(Debug, Default, PartialEq, Serialize, JsonSchema)]
#[schemars(rename = "RequestHistory", transform = quoring_api::schema::open)]
pub(crate) struct History {
    /// About when the last interval ended, RFC 3339.
    at: String,
    /// The length of an interval.
    interval_ms: u64,
    /// The answered requests.
    requests_per_second: Vec<f64>,
    /// The requests that got 503, 504 or 507.
    errors_per_second: Vec<f64>,
    /// The median of their latency, estimated from a histogram; null for an interval without requests.
    p50_ms: Vec<Option<f64>>,
    /// The 99th percentile of their latency.
    p99_ms: Vec<Option<f64>>,
    /// `host:port` of the nodes that did not answer, and whose requests are missing.
    unreached: Vec<String>,
}

/// Collects the history at this node.
pub(crate) struct Historian {
    router: Router,
    latest: Latest<History>,
}

impl Historian {
    pub(crate) fn new(router: Router) -> Self {
        Self { router, latest: Latest::default() }
    }

    pub(crate) async fn history(&self) -> Result<Arc<History>, Error> {
        self.latest.get(&self.router, || collect(self.router.clone())).await
    }
}

async fn collect(router: Router) -> History {
    let mut nodes = router.map().map(|map| map.members()).unwrap_or_default();
    nodes.entry(router.me()).or_default();
    let deadline = Instant::now() + report_call_time(&router);
    let ask =
        async |node| timeout_at(deadline, router.call_node(&Peer::Node(node), &ReadHistory, deadline)).await;
    let answers = join_all(nodes.keys().copied().map(&ask)).await;
    let (mut answered, mut unreached) = (Vec::new(), Vec::new());
    for (addr, answer) in nodes.into_values().zip(answers) {
        match answer {
            Ok(Ok(intervals)) => answered.push(intervals),
            _ => unreached.push(addr),
        }
    }
    History { at: rfc3339(router.clock().now()), unreached, ..add_up(&answered) }
}

/// Adds up the intervals of several nodes, whose lists begin with the newest.
fn add_up(nodes: &[Vec<Interval>]) -> History {
    let length = nodes.iter().map(Vec::len).max().unwrap_or(0).min(MAX_HISTORY_INTERVALS);
    let mut history = History { interval_ms: HISTORY_INTERVAL.as_millis() as u64, ..History::default() };
    for age in (0..length).rev() {
        let mut sum = Interval { within: vec![0; LATENCY_BUCKETS_SECONDS.len()], ..Interval::default() };
        for interval in nodes.iter().filter_map(|intervals| intervals.get(age)) {
            sum.requests += interval.requests;
            sum.errors += interval.errors;
            sum.within.iter_mut().zip(&interval.within).for_each(|(sum, count)| *sum += count);
        }
        history.requests_per_second.push(sum.requests as f64 / HISTORY_INTERVAL.as_secs_f64());
        history.errors_per_second.push(sum.errors as f64 / HISTORY_INTERVAL.as_secs_f64());
        history.p50_ms.push(quantile_ms(&sum, 0.5));
        history.p99_ms.push(quantile_ms(&sum, 0.99));
    }
    history
}

/// Estimates a quantile, as if the requests of each bucket were spread evenly over it.
fn quantile_ms(interval: &Interval, share: f64) -> Option<f64> {
    let rank = (interval.requests > 0).then_some(interval.requests as f64 * share)?;
    let (mut seconds, mut below) = (0.0, 0.0);
    for (bound, within) in LATENCY_BUCKETS_SECONDS.iter().zip(&interval.within) {
        let within = *within as f64;
        if within >= rank {
            seconds += (bound - seconds) * (rank - below) / (within - below);
            break;
        }
        (seconds, below) = (*bound, within);
    }
    Some((seconds * 1e5).round() / 100.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an interval whose requests all took more than the bound before this one.
    fn interval(requests: u64, errors: u64, bound: f64) -> Interval {
        let within = LATENCY_BUCKETS_SECONDS.iter().map(|it| if *it >= bound { requests } else { 0 });
        Interval { requests, errors, within: within.collect() }
    }

    #[test]
    fn nodes_are_added_up_from_their_newest_intervals() {
        let old = vec![interval(90, 0, 0.002), interval(0, 0, 0.002), interval(10, 10, 99.0)];
        let history = add_up(&[old, vec![interval(10, 5, 1.0)]]);
        assert_eq!(history.requests_per_second, [1.0, 0.0, 10.0]);
        assert_eq!(history.errors_per_second, [1.0, 0.0, 0.5]);
        assert_eq!(history.p50_ms, [Some(10_000.0), None, Some(1.56)]);
        assert_eq!(history.p99_ms, [Some(10_000.0), None, Some(950.0)]);
    }
}
