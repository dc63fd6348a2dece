//! Samples of this node's own metrics. They are read from the text that Prometheus gets, so the findings and
//! the alerts rest on the same numbers.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

use crate::{
    cluster::{diagnosis::history::MAX_HISTORY_INTERVALS, rpc::monitoring::Interval},
    runtime::metrics::{self as name, LATENCY_BUCKETS_SECONDS},
};

/// The routes of requests for data begin with these paths, as in the alert `QuoringRequestsFailing`.
const DATA_PATHS: [&str; 10] =
    ["/kv", "/data", "/batch", "/txn", "/message", "/watch", "/leases", "/locks", "/v1/", "/etcdserverpb."];

/// The series of a text in the format of Prometheus: name, labels and value.
pub(super) struct Exposition<'a>(Vec<(&'a str, &'a str, f64)>);

impl<'a> Exposition<'a> {
    pub(super) fn parse(text: &'a str) -> Self {
        let series = |line: &'a str| {
            let (series, value) = line.rsplit_once(' ').filter(|_| !line.starts_with('#'))?;
            let (name, labels) = series.split_once('{').unwrap_or((series, ""));
            Some((name, labels, value.parse().ok()?))
        };
        Self(text.lines().filter_map(series).collect())
    }

    /// Returns the sum over all series of a metric.
    pub(super) fn sum(&self, metric: &str) -> f64 {
        self.series(metric, "").map(|(_, value)| value).sum()
    }

    fn series(&self, metric: &str, suffix: &str) -> impl Iterator<Item = (&'a str, f64)> {
        let is_named = move |name: &str| name.strip_suffix(suffix) == Some(metric);
        self.0.iter().filter(move |(name, ..)| is_named(name)).map(|(_, labels, value)| (*labels, *value))
    }

    /// Returns the histogram of the series whose labels meet a condition.
    fn histogram(&self, metric: &str, counts: impl Fn(&str) -> bool) -> Histogram {
        let mut histogram = Histogram::default();
        for (labels, count) in self.series(metric, "_bucket").filter(|(labels, _)| counts(labels)) {
            let bound = label(labels, "le").parse().unwrap_or(f64::INFINITY);
            match LATENCY_BUCKETS_SECONDS.iter().position(|known| *known == bound) {
                Some(bucket) => histogram.within[bucket] += count as u64,
                None => histogram.all += count as u64,
            }
        }
        histogram
    }
}

/// Returns the value of a label. No value that this program gives a label has a quotation mark.
fn label<'a>(labels: &'a str, name: &str) -> &'a str {
    let mut parts = labels.split('"');
    parts.find(|part| part.trim_start_matches(',').strip_suffix('=') == Some(name));
    parts.next().unwrap_or_default()
}

#[derive(Debug, Clone, Copy, Default)]
struct Histogram {
    all: u64,
    within: [u64; LATENCY_BUCKETS_SECONDS.len()],
}

impl Histogram {
    /// Returns all observations, and those above a bound.
    fn above(&self, seconds: f64) -> [u64; 2] {
        let bucket = LATENCY_BUCKETS_SECONDS.iter().position(|bound| *bound >= seconds);
        [self.all, self.all.saturating_sub(bucket.map_or(self.all, |bucket| self.within[bucket]))]
    }
}

/// A sync or a commit is slow above these times, in seconds.
pub(super) const SLOW_SYNC_SECONDS: f64 = 0.25;
pub(super) const SLOW_COMMIT_SECONDS: f64 = 0.5;

/// The counters of the node at one moment.
#[derive(Debug, Clone, Default)]
pub(super) struct Counters {
    requests: Histogram,
    /// Requests for data that got 503 or 504, and those that got 507.
    pub(super) failed: u64,
    no_room: u64,
    /// All syncs, and the slow ones; the same for commits.
    pub(super) syncs: [u64; 2],
    pub(super) commits: [u64; 2],
    pub(super) leader_changes: u64,
    pub(super) snapshot_bytes: u64,
    pub(super) snapshot_failures: u64,
    pub(super) watch_resets: u64,
    pub(super) refused_connections: u64,
    pub(super) audit_failures: u64,
    pub(super) dropped_lines: u64,
    pub(super) diverged: u64,
    pub(super) epoch: u64,
    pub(super) cpu_ms: u64,
}

impl Counters {
    pub(super) fn of(metrics: &Exposition<'_>) -> Self {
        let is_data = |labels: &str| DATA_PATHS.iter().any(|path| label(labels, "route").starts_with(path));
        let answered = |statuses: &[&str]| {
            let counts = |labels: &str| is_data(labels) && statuses.contains(&label(labels, "status"));
            let series = metrics.series(name::HTTP_REQUESTS_TOTAL, "");
            series.filter(|(labels, _)| counts(labels)).map(|(_, count)| count as u64).sum()
        };
        let total = |metric| metrics.sum(metric) as u64;
        Self {
            requests: metrics.histogram(name::HTTP_REQUEST_SECONDS, is_data),
            failed: answered(&["503", "504"]),
            no_room: answered(&["507"]),
            syncs: metrics.histogram(name::STORE_SYNC_SECONDS, |_| true).above(SLOW_SYNC_SECONDS),
            commits: metrics.histogram(name::RAFT_COMMIT_SECONDS, |_| true).above(SLOW_COMMIT_SECONDS),
            leader_changes: total(name::RAFT_LEADER_CHANGES_TOTAL),
            snapshot_bytes: total(name::SNAPSHOT_SENT_BYTES_TOTAL),
            snapshot_failures: total(name::SNAPSHOT_FAILURES_TOTAL),
            watch_resets: total(name::WATCH_RESETS_TOTAL),
            refused_connections: total(name::HTTP_CONNECTIONS_REFUSED_TOTAL),
            audit_failures: total(name::AUDIT_FAILURES_TOTAL),
            dropped_lines: total(name::LOG_LINES_DROPPED_TOTAL),
            diverged: total(name::VERIFY_DIVERGED_TOTAL),
            epoch: total(name::MAP_EPOCH),
            cpu_ms: (metrics.sum(name::PROCESS_CPU_SECONDS_TOTAL) * 1e3) as u64,
        }
    }

    pub(super) fn requests(&self) -> u64 {
        self.requests.all
    }
}

/// The counters at the end of each interval of the last hour, the oldest first. It begins with zeros.
pub(super) struct Samples(VecDeque<(Instant, Counters)>);

impl Samples {
    pub(super) fn new(started: Instant) -> Self {
        Self([(started, Counters::default())].into())
    }

    pub(super) fn push(&mut self, at: Instant, counters: Counters) {
        if self.0.len() > MAX_HISTORY_INTERVALS {
            self.0.pop_front();
        }
        self.0.push_back((at, counters));
    }

    /// Returns the newest sample that has at least this age, or else the oldest.
    pub(super) fn before(&self, age: Duration) -> &(Instant, Counters) {
        self.0.iter().rfind(|(at, _)| at.elapsed() >= age).unwrap_or(&self.0[0])
    }

    /// Returns the requests of each interval, the newest first.
    pub(super) fn intervals(&self) -> Vec<Interval> {
        let between = |((_, old), (_, new)): (&(Instant, Counters), &(Instant, Counters))| {
            let within = new.requests.within.iter().zip(old.requests.within);
            Interval {
                requests: new.requests.all.saturating_sub(old.requests.all),
                errors: (new.failed + new.no_room).saturating_sub(old.failed + old.no_room),
                within: within.map(|(new, old)| new.saturating_sub(old)).collect(),
            }
        };
        self.0.iter().zip(self.0.iter().skip(1)).map(between).rev().collect()
    }
}

#[cfg(test)]
mod tests {
    use metrics::{counter, histogram};
    use metrics_exporter_prometheus::PrometheusBuilder;

    use super::*;

    #[test]
    fn the_exporters_text_gives_the_requests_for_data_of_an_hour() {
        let recorder =
            PrometheusBuilder::new().set_buckets(LATENCY_BUCKETS_SECONDS).unwrap().build_recorder();
        metrics::with_local_recorder(&recorder, || {
            for (route, status, seconds) in [
                ("/kv/{key}", "200", 0.000_2),
                ("/v1/txn", "503", 5.5),
                ("/txn", "507", 60.0),
                ("/readyz", "503", 1.0),
            ] {
                histogram!(name::HTTP_REQUEST_SECONDS, "method" => "GET", "route" => route).record(seconds);
                counter!(name::HTTP_REQUESTS_TOTAL, "route" => route, "status" => status).increment(1);
            }
            [0.25, 0.3].into_iter().for_each(|seconds| histogram!(name::STORE_SYNC_SECONDS).record(seconds));
        });
        let counters = Counters::of(&Exposition::parse(&recorder.handle().render()));
        assert_eq!((counters.failed, counters.syncs), (1, [2, 1]));

        let mut samples = Samples::new(Instant::now());
        (0..1_000).for_each(|_| samples.push(Instant::now(), Counters::default()));
        samples.push(Instant::now(), counters);
        let intervals = samples.intervals();
        let Interval { requests, errors, within } = &intervals[0];
        assert_eq!((intervals.len(), *requests, *errors), (MAX_HISTORY_INTERVALS, 3, 2));
        assert_eq!((&within[..2], within.last()), (&[0, 1][..], Some(&2)));
    }
}
