//! Measurements: latencies by kind of operation, and failures by cause and outcome.
//!
//! Only successful operations have latencies. Failures are counted by cause and outcome instead, so that
//! quick rejections do not look like speed.

use std::{
    collections::BTreeMap,
    fmt,
    time::{Duration, Instant},
};

use hdrhistogram::Histogram;
use quoring_api::error::Outcome;

use super::workload::Kind;

/// Maximum timeout of an operation, and so the longest latency of the histograms.
pub(crate) const MAX_TIMEOUT: Duration = Duration::from_secs(3600);

/// Significant decimal digits of a latency.
const LATENCY_DIGITS: u8 = 3;

/// Maximum length of a failure's text, in characters.
const MAX_EXAMPLE_CHARS: usize = 200;

/// The cause of a failed operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    /// No connection could be made.
    Connect,
    /// The connection broke, or the response could not be parsed.
    Broken,
    /// No response within `--timeout`.
    TimedOut,
    /// An HTTP status.
    Status(u16),
    /// A gRPC status, by its number.
    Grpc(u16),
    /// An error code of ZooKeeper.
    ZooKeeper(i32),
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cause::Connect => f.write_str("no connection"),
            Cause::Broken => f.write_str("connection broken"),
            Cause::TimedOut => f.write_str("timed out"),
            Cause::Status(status) => write!(f, "{status}"),
            Cause::Grpc(status) => write!(f, "grpc {status}"),
            Cause::ZooKeeper(code) => write!(f, "zookeeper {code}"),
        }
    }
}

/// A failed operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) cause: Cause,
    pub(super) outcome: Outcome,
    /// Details, for display.
    pub(super) detail: String,
}

impl Failure {
    pub(super) fn no_balance() -> Self {
        let detail = "the response lacks the balance of an account".to_owned();
        Self { cause: Cause::Broken, outcome: Outcome::None, detail }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.cause, self.detail)
    }
}

/// A successful operation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Success {
    /// Whether it read a missing value.
    pub(super) absent: bool,
    /// Cells written by a batch, rows found by a scan or a list.
    pub(crate) cells: u64,
}

/// Bytes sent and received over a connection, or in its messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Traffic {
    pub(crate) sent_bytes: u64,
    pub(crate) received_bytes: u64,
}

/// Creates a histogram of latencies in µs.
pub(crate) fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, micros(MAX_TIMEOUT), LATENCY_DIGITS)
        .expect("1 to more than 2, with at most 5 digits")
}

/// The successful operations of one kind.
#[derive(Debug)]
pub(crate) struct Successes {
    pub(crate) latency_us: Histogram<u64>,
    pub(crate) absent: u64,
    pub(crate) cells: u64,
}

/// The failures of one cause and outcome.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Failures {
    pub(crate) count: u64,
    /// The text of the first one.
    pub(crate) example: String,
}

/// The operations since the last line of progress.
#[derive(Debug)]
pub(crate) struct IntervalStats {
    pub(crate) latency_us: Histogram<u64>,
    pub(crate) failed: u64,
}

impl IntervalStats {
    pub(super) fn new() -> Self {
        Self { latency_us: histogram(), failed: 0 }
    }

    /// Adds the counts of `other` and resets them.
    pub(super) fn drain_from(&mut self, other: &mut IntervalStats) {
        self.latency_us.add(&other.latency_us).expect("both have the same bounds");
        self.failed += other.failed;
        other.latency_us.reset();
        other.failed = 0;
    }
}

/// All measurements of one thread.
#[derive(Debug)]
pub(crate) struct Stats {
    pub(crate) successes: BTreeMap<Kind, Successes>,
    /// The failures by cause, and by whether the outcome is unknown.
    pub(crate) failures: BTreeMap<(Cause, bool), Failures>,
    pub(crate) traffic: Traffic,
    /// When the last operation ended.
    pub(super) last_end: Option<Instant>,
    /// The longest time of a session from the start of a failed operation to its next success, or to the
    /// end of the run.
    pub(crate) longest_outage: Duration,
    /// The longest latency of any operation that ended after the warm-up, even if it began in it or failed.
    pub(crate) longest_wait: Duration,
    /// The successful operations of each session that has ended.
    pub(crate) session_ops: Vec<u64>,
    pub(super) interval_stats: IntervalStats,
}

impl Stats {
    pub(super) fn new() -> Self {
        Self {
            successes: BTreeMap::new(),
            failures: BTreeMap::new(),
            traffic: Traffic::default(),
            last_end: None,
            longest_outage: Duration::ZERO,
            longest_wait: Duration::ZERO,
            session_ops: Vec::new(),
            interval_stats: IntervalStats::new(),
        }
    }

    /// Records an operation for the line of progress only.
    pub(super) fn record_interval(&mut self, latency: Duration, succeeded: bool) {
        if succeeded {
            self.interval_stats.latency_us.saturating_record(micros(latency));
        } else {
            self.interval_stats.failed += 1;
        }
    }

    /// Records an operation of the measured phase.
    pub(super) fn record(
        &mut self,
        kind: Kind,
        latency: Duration,
        end: Instant,
        result: Result<Success, Failure>,
        traffic: Traffic,
    ) {
        self.traffic.sent_bytes += traffic.sent_bytes;
        self.traffic.received_bytes += traffic.received_bytes;
        self.last_end = self.last_end.max(Some(end));
        match result {
            Ok(done) => {
                let successes = self.successes.entry(kind).or_insert_with(|| Successes {
                    latency_us: histogram(),
                    absent: 0,
                    cells: 0,
                });
                successes.latency_us.saturating_record(micros(latency));
                successes.absent += u64::from(done.absent);
                successes.cells += done.cells;
            }
            Err(failure) => {
                let key = (failure.cause, failure.outcome == Outcome::Unknown);
                let failures = self.failures.entry(key).or_insert_with(|| Failures {
                    count: 0,
                    example: failure.detail.chars().take(MAX_EXAMPLE_CHARS).collect(),
                });
                failures.count += 1;
            }
        }
    }

    /// Adds the measurements of another thread.
    pub(super) fn merge(&mut self, other: Stats) {
        for (kind, more) in other.successes {
            match self.successes.get_mut(&kind) {
                None => drop(self.successes.insert(kind, more)),
                Some(successes) => {
                    successes.latency_us.add(&more.latency_us).expect("both have the same bounds");
                    successes.absent += more.absent;
                    successes.cells += more.cells;
                }
            }
        }
        for (key, more) in other.failures {
            match self.failures.get_mut(&key) {
                None => drop(self.failures.insert(key, more)),
                Some(failures) => failures.count += more.count,
            }
        }
        self.traffic.sent_bytes += other.traffic.sent_bytes;
        self.traffic.received_bytes += other.traffic.received_bytes;
        self.last_end = self.last_end.max(other.last_end);
        self.longest_outage = self.longest_outage.max(other.longest_outage);
        self.longest_wait = self.longest_wait.max(other.longest_wait);
        self.session_ops.extend(other.session_ops);
    }
}

fn micros(latency: Duration) -> u64 {
    u64::try_from(latency.as_micros()).unwrap_or(u64::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(cause: Cause, outcome: Outcome, detail: &str) -> Result<Success, Failure> {
        Err(Failure { cause, outcome, detail: detail.to_owned() })
    }

    #[test]
    fn threads_add_up() {
        let begin = Instant::now();
        let at = |ms| begin + Duration::from_millis(ms);
        let traffic = Traffic { sent_bytes: 10, received_bytes: 1 };
        let ms = Duration::from_millis;
        let mut all = Stats::new();
        for thread in 0..2 {
            let mut stats = Stats::new();
            for latency in 1..=100 {
                let done = Success { absent: latency == 1, cells: 2 };
                stats.record(Kind::Read, ms(latency), at(latency + thread), Ok(done), traffic);
            }
            let unknown = failure(Cause::Status(504), Outcome::Unknown, &format!("thread {thread}"));
            stats.record(Kind::Update, ms(9), at(200 + thread), unknown, traffic);
            let refused = failure(Cause::Status(503), Outcome::None, "later");
            stats.record(Kind::Update, ms(9), at(100), refused, traffic);
            stats.longest_outage = ms(5 + thread);
            all.merge(stats);
        }
        let reads = &all.successes[&Kind::Read];
        assert_eq!((reads.latency_us.len(), reads.absent, reads.cells), (200, 2, 400));
        let median = reads.latency_us.value_at_quantile(0.5);
        assert!((49_900..=50_100).contains(&median), "{median}");
        assert_eq!(all.successes.len(), 1, "failures have no latency");
        let unknown = &all.failures[&(Cause::Status(504), true)];
        assert_eq!(*unknown, Failures { count: 2, example: "thread 0".to_owned() });
        assert_eq!(all.failures[&(Cause::Status(503), false)].count, 2);
        assert_eq!(all.traffic, Traffic { sent_bytes: 2_040, received_bytes: 204 });
        assert_eq!(all.last_end, Some(at(201)));
        assert_eq!(all.longest_outage, ms(6));
    }

    #[test]
    fn interval_stats_are_drained() {
        let mut stats = Stats::new();
        stats.record_interval(Duration::from_millis(3), true);
        stats.record_interval(Duration::from_millis(3), false);
        let mut interval_stats = IntervalStats::new();
        interval_stats.drain_from(&mut stats.interval_stats);
        interval_stats.drain_from(&mut stats.interval_stats);
        assert_eq!((interval_stats.latency_us.len(), interval_stats.failed), (1, 1));
        assert!(stats.successes.is_empty() && stats.failures.is_empty());
    }

    #[test]
    fn no_latency_is_too_short_or_too_long() {
        let mut stats = Stats::new();
        for latency in [Duration::ZERO, Duration::MAX] {
            stats.record(Kind::Read, latency, Instant::now(), Ok(Success::default()), Traffic::default());
        }
        assert_eq!(stats.successes[&Kind::Read].latency_us.len(), 2);
    }
}
