//! Reaches the destinations of schedules, which may hang, and tries a new one on every coordinator.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::future::join_all;
use parking_lot::Mutex;
use quoring_api::ids::NodeId;
use quoring_core::config::BackupPolicy;
use tokio::time::{Instant, timeout_at};

use super::job::read_key;
use crate::{
    cluster::{
        peer::Peer,
        router::Router,
        rpc::backup::{TryDestination, TryWithoutPruning},
    },
    runtime::backup::{
        Destination, Error, Key,
        scheduled::{Stock, Survey},
    },
};

/// The most steps that wait for one destination, and for all of them.
const MAX_STEPS_PER_DESTINATION: usize = 8;
const MAX_DESTINATION_STEPS: usize = 32;

/// The time that a trial leaves for an answer to travel, and for its own last step.
const TRIAL_MARGIN: Duration = Duration::from_secs(1);

/// A coordinator's access to destinations.
pub(in crate::node) struct Destinations {
    router: Router,
    /// The destination of each step that has not ended.
    steps: Mutex<Vec<Weak<str>>>,
}

impl Destinations {
    pub(in crate::node) fn new(router: Router) -> Self {
        Self { router, steps: Mutex::default() }
    }

    /// Runs a step, and waits for it until the deadline. A file system that hangs keeps a thread for each
    /// step. Without a bound, the retries of a schedule would take all threads from the store.
    pub(in crate::node) async fn step<T: Send + 'static>(
        &self,
        to: &str,
        deadline: Instant,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        let hangs = || Error::Storage(format!("{to} does not respond"));
        let slot = self.reserve(to).ok_or_else(hangs)?;
        let task = self.router.tasks().spawn("reach a destination", async move {
            let _slot = slot;
            work.await
        });
        match timeout_at(deadline, task).await {
            Ok(Ok(Some(result))) => result,
            _ => Err(hangs()),
        }
    }

    /// Takes stock of a destination.
    pub(in crate::node) async fn survey(
        &self,
        survey: &Survey,
        is_thorough: bool,
        deadline: Instant,
    ) -> Result<(Destination, Stock), Error> {
        let (to, survey) = (&survey.policy.to, survey.clone());
        let work = async move {
            let destination = Destination::open(&survey.policy.to.parse()?).await?;
            let key = read_key(survey.policy.key_file.clone()).await?;
            survey.run(&destination, key.as_ref(), is_thorough).await.map(|stock| (destination, stock))
        };
        self.step(to, deadline, Box::pin(work)).await
    }

    fn reserve(&self, to: &str) -> Option<Arc<str>> {
        let (mut steps, slot) = (self.steps.lock(), Arc::<str>::from(to));
        steps.retain(|step| step.strong_count() > 0);
        let waiting = steps.iter().filter(|step| step.upgrade().as_ref() == Some(&slot)).count();
        if waiting >= MAX_STEPS_PER_DESTINATION || steps.len() >= MAX_DESTINATION_STEPS {
            return None;
        }
        steps.push(Arc::downgrade(&slot));
        Some(slot)
    }

    /// Checks that every coordinator could run a schedule, and marks its destination. Returns the addresses
    /// of the coordinators that did not answer: a cluster with a dead machine needs backups all the more.
    pub(in crate::node) async fn try_everywhere(
        &self,
        policy: &BackupPolicy,
        needs_mark: bool,
        deadline: Instant,
    ) -> Result<Vec<String>, Error> {
        let map = self.router.require_map().map_err(|error| Error::Storage(error.to_string()))?;
        let (to, key_file, now) = (policy.to.parse()?, policy.key_file.clone(), self.router.clock().now());
        let cluster = map.cluster;
        let begin = async move {
            let key = read_key(key_file).await?.as_ref().map(Key::check_value);
            if needs_mark {
                Destination::open(&to).await?.check_mark(cluster)?;
            }
            let destination = Destination::create(&to).await?;
            Ok((key, destination.write_probe(now).await?, destination))
        };
        let (key, probe, destination) =
            self.step(&policy.to, deadline - TRIAL_MARGIN, Box::pin(begin)).await?;
        let call = &TryDestination { policy: policy.clone(), probe: probe.clone(), key };
        let ask = |node: NodeId| async move {
            let (peer, deadline) = (Peer::Node(node), deadline - TRIAL_MARGIN);
            match policy.never_prunes {
                true => self.router.call_node(&peer, &TryWithoutPruning(call.clone()), deadline).await,
                false => self.router.call_node(&peer, call, deadline).await,
            }
        };
        let answers = join_all(map.coordinators.keys().copied().map(ask)).await;
        let (mut silent, mut verdict) = (Vec::new(), Ok(()));
        for (member, answer) in map.coordinators.values().zip(answers) {
            match answer {
                Ok(None) => {}
                Ok(Some(why)) => {
                    verdict = Err(Error::Storage(format!("on the coordinator {}: {why}", member.addr)))
                }
                Err(_) => silent.push(member.addr.clone()),
            }
        }
        let tried = policy.clone();
        let end = async move {
            verdict.and(destination.remove_probe(&probe, &tried).await)?;
            destination.mark(cluster).await
        };
        self.step(&policy.to, deadline, Box::pin(end)).await.map(|()| silent)
    }

    /// Returns why this coordinator could not continue the leader's backups.
    pub(in crate::node) async fn try_here(
        &self,
        TryDestination { policy, probe, key }: TryDestination,
        deadline: Instant,
    ) -> Option<String> {
        let (to, now) = (policy.to.clone(), self.router.clock().now());
        let check = async move {
            if read_key(policy.key_file.clone()).await?.as_ref().map(Key::check_value) != key {
                return Err(Error::Invalid("the key file has another key than on the leader".into()));
            }
            let unshared = |error: Error| {
                Error::Storage(format!("{error}; all coordinators must share the destination"))
            };
            let destination = Destination::open(&policy.to.parse()?).await.map_err(unshared)?;
            destination.probe(&policy, now).await?;
            destination.read_probe(&probe).await.map_err(unshared)
        };
        self.step(&to, deadline - TRIAL_MARGIN, Box::pin(check)).await.err().map(|error| error.to_string())
    }
}
