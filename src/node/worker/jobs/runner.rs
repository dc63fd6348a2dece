//! Runs the jobs of a shard's leader.
//!
//! A [`Job`] says when it is due, and does one bounded step. The runner keeps it from running twice, checks
//! the leadership before each step, rests after it, and counts failures. A step must still be safe at a
//! deposed leader, because the leadership may end during the step.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use quoring_api::{command::Timestamp, error::Error};
use quoring_core::{
    ring::map::IndexedMap,
    shard::{AnyShard, view::Fatal},
};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep},
};

use super::failures::{Failures, JobId};
use crate::{
    cluster::{
        replica::{AppliedView, ShardReplica},
        router::Router,
    },
    node::state::Node,
    runtime::{
        metrics::JOB_FAILURES_TOTAL,
        tasks::{Tasks, spawn_blocking},
    },
};

/// The time between two looks for jobs that are due.
pub(super) const JOB_LOOK_INTERVAL: Duration = Duration::from_millis(200);

/// The usual time limit of a step. A later step finds what is left.
const JOB_STEP_TIMEOUT: Duration = Duration::from_secs(4);

pub(super) fn step_deadline() -> Instant {
    Instant::now() + JOB_STEP_TIMEOUT
}

pub(super) struct Pace {
    /// The time between two calls of [`Job::is_due`].
    pub(super) interval: Duration,
    /// The steps of a job that a node runs at once. Its shards take turns.
    pub(super) concurrency: usize,
    /// After a step, the shard serves its other callers for this many times as long as the work took.
    pub(super) rest_factor: u32,
    /// The least rest after a step that has failed.
    pub(super) retry_pause: Duration,
}

impl Pace {
    pub(super) const USUAL: Self = Self {
        interval: JOB_LOOK_INTERVAL,
        concurrency: Semaphore::MAX_PERMITS,
        rest_factor: 0,
        retry_pause: Duration::ZERO,
    };
}

pub(super) trait Job: Send + 'static {
    /// What it does, in words that follow "fails to". It is also the label of a metric.
    const NAME: &str;
    const PACE: Pace = Pace::USUAL;

    /// Tells apart the jobs of one name that may run in a shard at once.
    fn subject(&self) -> String {
        String::new()
    }

    /// Must not block. If it returns true, [`Job::end`] follows, though maybe no step.
    fn is_due(&mut self, _shard: &Led) -> bool {
        true
    }

    /// Does one step, and returns whether a further one is needed.
    fn step(&mut self, shard: &Led) -> impl Future<Output = Result<bool, Error>> + Send;

    /// Returns the time of work to rest for, after a step that took this long.
    fn work_time(&self, took: Duration) -> Duration {
        took
    }

    /// Is called once the job could be offered again.
    fn end(&mut self, _shard: &Led) {}
}

pub(in crate::node) struct Runner {
    pub(super) node: Arc<Node>,
    tasks: Tasks,
    running: Mutex<BTreeSet<JobId>>,
    turns: Mutex<BTreeMap<&'static str, Arc<Semaphore>>>,
    pub(in crate::node) failures: Failures,
}

/// A shard that this node leads, as of one moment.
#[derive(Clone)]
pub(super) struct Led {
    runner: Arc<Runner>,
    /// The number of the look; 0 in a step, so that the jobs which a step offers wait for no interval.
    look: u64,
    pub(super) map: Arc<IndexedMap>,
    pub(super) group: ShardReplica,
    pub(super) term: u64,
    pub(super) now: Timestamp,
}

impl Runner {
    pub(in crate::node) fn new(node: Arc<Node>, tasks: Tasks) -> Arc<Self> {
        let failures = Failures::default();
        Arc::new(Self { node, tasks, running: Mutex::default(), turns: Mutex::default(), failures })
    }

    /// Returns the shards in which jobs may run now.
    pub(super) fn look(self: &Arc<Self>, look: u64) -> Vec<Led> {
        self.failures.forget_ended(&self.running.lock());
        ShardReplica::all(&self.node.host).into_iter().filter_map(|group| self.led(group, look)).collect()
    }

    /// The target of a merge has no jobs before the map lists it. Nor has a leader that has not applied all
    /// earlier entries: it may have the copy of some sessions, for example, but not yet their refund.
    fn led(self: &Arc<Self>, group: ShardReplica, look: u64) -> Option<Led> {
        let term = group.leader_term().filter(|_| group.leads_with_whole_state())?;
        let map = self.node.router.map().filter(|map| map.shard(group.id()).is_some())?;
        Some(Led { runner: self.clone(), look, map, term, now: group.stamp()?, group })
    }

    async fn run<J: Job>(self: Arc<Self>, id: JobId, mut job: J, first: Led) {
        let turns = self
            .turns
            .lock()
            .entry(J::NAME)
            .or_insert_with(|| Semaphore::new(J::PACE.concurrency).into())
            .clone();
        metrics::counter!(JOB_FAILURES_TOTAL, "task" => J::NAME).increment(0);
        while let Ok(_turn) = turns.acquire().await
            && let Some(shard) = self.led(first.group.clone(), 0).filter(|shard| shard.term == first.term)
        {
            let began = Instant::now();
            let result = job.step(&shard).await;
            self.failures.note(&id, &result);
            let least = if result.is_ok() { Duration::ZERO } else { J::PACE.retry_pause };
            let rest = (job.work_time(began.elapsed()) * J::PACE.rest_factor).max(least);
            if !rest.is_zero() {
                sleep(rest).await;
            }
            if result != Ok(true) {
                break;
            }
        }
        self.running.lock().remove(&id);
        job.end(&first);
    }
}

impl Led {
    /// Begins a job if it is due and does not run already. Returns whether it has begun.
    pub(super) fn offer<J: Job>(&self, mut job: J) -> bool {
        if !self.look.is_multiple_of((J::PACE.interval.as_millis() / JOB_LOOK_INTERVAL.as_millis()) as u64) {
            return false;
        }
        let id = JobId { name: J::NAME, shard: self.group.id(), subject: job.subject() };
        // Only one task offers the jobs of one id, so none begins between this check and the insertion.
        let is_running = self.runner.running.lock().contains(&id);
        if is_running || !job.is_due(self) {
            return false;
        }
        self.runner.running.lock().insert(id.clone());
        self.runner.tasks.spawn(J::NAME, self.runner.clone().run(id, job, self.clone()));
        true
    }

    pub(super) fn router(&self) -> &Router {
        &self.runner.node.router
    }

    /// Returns whether a quick test of the state holds. An unreadable state has a finding of its own.
    pub(super) fn finds(&self, test: impl FnOnce(&AppliedView, AnyShard) -> Result<bool, Fatal>) -> bool {
        self.group.applied_view().is_ok_and(|view| test(&view, self.group.any_shard()) == Ok(true))
    }

    /// Reads the state on a blocking thread, without waiting behind the scans of clients.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&AppliedView, AnyShard) -> Result<T, Fatal> + Send + 'static,
    ) -> Result<T, Error> {
        let view = self.group.applied_view()?;
        let shard = self.group.any_shard();
        let read = spawn_blocking(move || read(&view, shard)).await;
        read.map_err(|error| Error::Unavailable(error.to_string()))?
            .map_err(|Fatal(why)| Error::Unavailable(why))
    }

    /// Waits for a turn among the scans of clients.
    pub(super) async fn scan_permit(&self) -> Result<impl Send + use<>, Error> {
        self.runner.node.host.scan_permit(step_deadline()).await
    }
}
