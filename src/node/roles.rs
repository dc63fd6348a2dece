//! A node with the parts of its roles. Each part is there or not, and a node may have both.

use std::sync::{Arc, OnceLock, atomic::Ordering};

use futures_util::future::join_all;
use quoring_api::error::Error;
use quoring_core::config::DnsPeers;

use super::{
    coordinator::state::Coordinator,
    monitoring::state::Monitor,
    not_ready::{NotReady, admission},
    peers::clones,
    state::Node,
    storage::corruption,
    worker::state::Worker,
};
use crate::cluster::router::reach::Reach;
use crate::{
    cluster::peer::{Links, Peer},
    runtime::tasks::Tasks,
};

/// A running node.
pub(crate) struct Roles {
    /// The part that every node has.
    pub(super) node: Arc<Node>,
    pub(super) coordinator: Option<Arc<Coordinator>>,
    pub(super) worker: Option<Arc<Worker>>,
    pub(super) dns: Option<DnsPeers>,
    /// Only a node with a gateway has one.
    pub(super) monitor: OnceLock<Arc<Monitor>>,
}

impl Roles {
    /// Returns the coordinator's part, for calls that any coordinator answers.
    pub(super) fn require_coordinator(&self) -> Result<&Arc<Coordinator>, Error> {
        let addr = &self.node.advertise;
        let refused = || Error::Refused(format!("the node at {addr} is a worker, not a coordinator"));
        self.coordinator.as_ref().ok_or_else(refused)
    }

    /// Returns the worker's part, for requests to join a cluster.
    pub(super) fn require_worker(&self) -> Result<&Arc<Worker>, Error> {
        self.worker.as_ref().ok_or_else(|| {
            Error::Refused(
                "this node is a coordinator, and only workers join; add it with POST /cluster/coordinators"
                    .into(),
            )
        })
    }

    /// Cancels the tasks of the node and of all its parts.
    pub(super) async fn cancel_tasks(&self) {
        let coordinator = self.coordinator.as_ref().map(|coordinator| &coordinator.tasks);
        let worker = self.worker.as_ref().map(|worker| &worker.tasks);
        let sets = [coordinator, worker, Some(self.node.router.tasks()), Some(&self.node.tasks)];
        join_all(sets.into_iter().flatten().map(Tasks::cancel)).await;
    }

    /// Returns the addresses of other nodes that this one was started with.
    pub(super) fn seeds(&self) -> Vec<Peer> {
        let peers = self.coordinator.as_ref().map(|coordinator| coordinator.other_peers());
        let nodes = self.worker.as_ref().map(|worker| worker.seeds());
        peers.into_iter().chain(nodes).flatten().collect()
    }

    /// Returns why the node cannot serve, if it cannot.
    pub(super) fn ready(&self) -> Result<(), NotReady> {
        self.sound()?;
        if self.node.router.map().is_some_and(|map| map.is_standby()) {
            Err(NotReady::Standby)
        } else {
            Ok(())
        }
    }

    /// Works as [`Self::ready`], but passes a node of a standby that would serve after a promotion.
    pub(super) fn sound(&self) -> Result<(), NotReady> {
        let node = &self.node;
        if node.is_stopping() {
            return Err(NotReady::Stopping);
        }
        if node.lame_duck.load(Ordering::Relaxed) {
            return Err(NotReady::AboutToStop);
        }
        if node.slow_disk.load(Ordering::Relaxed) {
            return Err(NotReady::SlowDisk);
        }
        if let Some(reported) = node.links.rolled_back_from() {
            return Err(self.rolled_back(reported));
        }
        if let Some(reason) = corruption::not_ready(node).or_else(|| node.foreign.lock().clone()) {
            return Err(reason);
        }
        if node.is_greeting.load(Ordering::Relaxed) {
            return Err(NotReady::Greeting);
        }
        if let Some(why) = node.host.clock().problem() {
            return Err(NotReady::NoAgreedTime(why));
        }
        // A worker serves whether or not it is, or becomes, a coordinator, too.
        let works = self.worker.as_ref().is_some_and(|worker| !worker.is_retired());
        let decides = |_: &&Arc<Coordinator>| !works || !node.has_joined();
        let coordinator = self.coordinator.as_ref().filter(decides).map(|coordinator| &coordinator.readiness);
        let worker = self.worker.as_ref().map(|worker| &worker.readiness);
        match [coordinator, worker].map(|readiness| readiness?.get()) {
            // With `serve --join`, the coordinator always waits, and the worker knows what is wrong.
            [Some(NotReady::WaitingForAdmission(_)), Some(reason @ NotReady::JoinFailed(_))]
            | [Some(reason), _]
            | [None, Some(reason)] => return Err(reason),
            [None, None] => {}
        }
        if node.id().is_none() || node.router.map().is_none() {
            return Err(match self.coordinator {
                Some(_) => NotReady::AwaitingBootstrap,
                None => NotReady::NotJoined,
            });
        }
        if self.worker.as_ref().is_some_and(|worker| !worker.is_retired() && !node.is_listed_worker()) {
            return Err(NotReady::NotJoined);
        }
        if self.worker.as_ref().is_some_and(|worker| worker.is_starting()) {
            return Err(NotReady::OpeningReplicas);
        }
        if node.router.map().is_some_and(|map| map.is_restoring() && !map.is_standby()) {
            return Err(NotReady::Restoring);
        }
        // Such nodes bootstrap a cluster by themselves. Separate workers are ready earlier, as more may be
        // awaited.
        if self.coordinator.is_some() && works && node.router.require_map().is_err() {
            return Err(NotReady::NoShards);
        }
        if node.router.requires_tokens() == Some(true) {
            node.authenticator.check_token_ttl().map_err(NotReady::TokensUnconfirmed)?;
        }
        let reach = *node.router.reach().borrow();
        let cut_off =
            reach.fault().filter(|_| reach == Reach::CutOff).map(|why| NotReady::Isolated(why.into()));
        node.isolation.lock().clone().or(cut_off).map_or(Ok(()), Err)
    }

    /// Returns why the node is not ready after its store was rolled back from this durable sequence number.
    pub(super) fn rolled_back(&self, reported: u64) -> NotReady {
        if reported == Links::ABANDONED {
            return NotReady::GivenUp;
        }
        if reported == Links::CLONE {
            return NotReady::Clone(clones::former_address(&self.node).unwrap_or_default());
        }
        let opened_at = self.node.host.store().durable_seq_at_open();
        let (own, map) = (self.node.advertise.as_str(), self.node.router.map());
        let members = map.iter().flat_map(|map| map.coordinators.values()).map(|it| it.addr.as_str());
        let others: Vec<_> = members.filter(|addr| *addr != own).collect();
        let readmission =
            self.coordinator.is_some().then(|| admission(own, &others, self.node.links.requires_tls()));
        NotReady::RolledBack { opened_at, reported, readmission }
    }
}
