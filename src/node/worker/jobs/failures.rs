//! Counts the failures of jobs, and knows which jobs keep failing.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use parking_lot::Mutex;
use quoring_api::{error::Error, ids::GroupId};
use tokio::time::Instant;

use crate::runtime::metrics::{JOB_FAILURES_TOTAL, JOBS_FAILING};

/// A job keeps failing once all its runs have failed for this long, which outlasts any election.
const KEEPS_FAILING_AFTER: Duration = Duration::from_secs(30);
/// A job that has not been tried again for this long is no longer due here.
const FAILED_JOB_MEMORY: Duration = Duration::from_secs(10);
/// The most failing jobs that a node remembers. The failures of further ones are only counted.
const MAX_FAILING_JOBS: usize = 4_096;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::node) struct JobId {
    pub(in crate::node) name: &'static str,
    pub(in crate::node) shard: GroupId,
    /// It may be the id of a lease, which is a secret, so it is shown nowhere.
    pub(super) subject: String,
}

struct Streak {
    first: Instant,
    last: Instant,
    error: Error,
}

#[derive(Default)]
pub(in crate::node) struct Failures(Mutex<BTreeMap<JobId, Streak>>);

impl Failures {
    /// Notes the result of a step. A job that always fails at its last page keeps failing, so a step in the
    /// middle of a job counts as a success only once the failure is long past.
    pub(super) fn note(&self, id: &JobId, result: &Result<bool, Error>) {
        let mut streaks = self.0.lock();
        if *result == Ok(true) && streaks.get(id).is_some_and(|it| it.last.elapsed() < KEEPS_FAILING_AFTER) {
            return;
        }
        let earlier = streaks.remove(id);
        let Err(error) = result else { return };
        metrics::counter!(JOB_FAILURES_TOTAL, "task" => id.name).increment(1);
        tracing::debug!(group = %id.shard, %error, "{}", id.name);
        if streaks.len() < MAX_FAILING_JOBS {
            let last = Instant::now();
            let first = earlier.map_or(last, |streak| streak.first);
            streaks.insert(id.clone(), Streak { first, last, error: error.clone() });
        }
    }

    pub(super) fn forget_ended(&self, running: &BTreeSet<JobId>) {
        self.0.lock().retain(|id, streak| streak.last.elapsed() < FAILED_JOB_MEMORY || running.contains(id));
        metrics::gauge!(JOBS_FAILING).set(self.lasting().len() as f64);
    }

    /// Returns the jobs that keep failing, each with its last error.
    pub(in crate::node) fn lasting(&self) -> Vec<(JobId, Error)> {
        let streaks = self.0.lock();
        let lasting = streaks.iter().filter(|(_, streak)| streak.last - streak.first >= KEEPS_FAILING_AFTER);
        lasting.map(|(id, streak)| (id.clone(), streak.error.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_job_keeps_failing_until_it_succeeds_or_is_no_longer_tried() {
        let failures = Failures::default();
        let error = Error::Unavailable("no leader".into());
        let ids = ["mended", "running", "gone"].map(|name| JobId {
            name,
            shard: GroupId(1),
            subject: String::new(),
        });
        for lasting in [0, 0, 3] {
            ids.iter().for_each(|id| failures.note(id, &Err(error.clone())));
            advance(KEEPS_FAILING_AFTER / 2).await;
            assert_eq!(failures.lasting().len(), lasting);
        }
        failures.note(&ids[0], &Ok(false));
        failures.note(&ids[1], &Ok(true));
        failures.note(&ids[0], &Err(error.clone()));
        failures.forget_ended(&[ids[1].clone()].into());
        assert_eq!(failures.lasting(), [(ids[1].clone(), error)]);
    }
}
