//! The part of a node that only coordinators have.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quoring_api::{error::Error, ids::GroupId};
use quoring_core::{
    config::{Address, ClusterSettings, WithOptions},
    coordinator::{load::LoadHistory, scaling::Heats},
    ring::map::ClusterMap,
};
use tokio::sync::{Notify, Semaphore};

use super::{
    admission::{Admission, RefusedFounders},
    observations::Observations,
    unsteady_zones::UnsteadyZones,
};
use crate::{
    cluster::{
        peer::Peer,
        replica::{CoordinatorReplica, Shared},
    },
    node::{backup::destinations::Destinations, identity, not_ready::Readiness, state::Node},
    runtime::tasks::Tasks,
};
pub(super) use quoring_core::coordinator::state::not_bootstrapped;

/// The most plans that are made at once. Each has copies of the state, and a thread.
const MAX_FORECASTS: usize = 4;

/// The coordinator's part of a node.
pub(crate) struct Coordinator {
    pub(in crate::node) node: Arc<Node>,
    pub(in crate::node) readiness: Readiness,
    pub(in crate::node) tasks: Tasks,
    /// The state of the coordinator group.
    pub(super) shared: Arc<Shared>,
    /// The settings to bootstrap a new cluster with.
    pub(super) settings: ClusterSettings,
    /// The names of the settings that a restore must not take from its backup.
    pub(super) chosen_settings: Vec<&'static str>,
    /// Whether a new cluster awaits a restore.
    pub(super) awaits_restore: bool,
    /// This coordinator's `--peers`, sorted; empty if it bootstraps no group. Unset while DNS is searched.
    pub(super) peers: OnceLock<Vec<Address>>,
    pub(super) refused_founders: RefusedFounders,
    pub(super) admission: Admission,
    /// Permits to make a plan.
    pub(super) forecasts: Arc<Semaphore>,
    /// The permit to judge a plan that is being applied. Callers that may only read cannot use it up.
    pub(super) applying: Arc<Semaphore>,
    /// Held by the request that runs a merge.
    pub(super) merging: tokio::sync::Mutex<()>,
    pub(in crate::node) destinations: Destinations,
    /// Why this leader's last pruning of backups has failed.
    pub(super) prune_error: Mutex<Option<String>>,
    pub(super) backup_knowledge: super::backup_report::Knowledge,
    pub(in crate::node) continuity: super::delta_report::Continuity,
    /// Wakes the verifier.
    pub(super) verification_started: Notify,
    /// Observations of the other nodes, while this coordinator leads.
    pub(super) observations: Mutex<Observations>,
    /// Unlike the observations, these outlast a change of the leader.
    pub(super) unsteady_zones: Mutex<UnsteadyZones>,
    pub(in crate::node) split_attempts: Mutex<super::split_attempts::Attempts>,
    pub(in crate::node) load_history: Mutex<LoadHistory>,
    /// Empty unless the partitioner is `folders`.
    pub(in crate::node) heats: Mutex<Heats>,
}

impl Coordinator {
    pub(in crate::node) fn new(
        node: Arc<Node>,
        settings: ClusterSettings,
        chosen_settings: Vec<&'static str>,
        awaits_restore: bool,
        peers: Option<Vec<Address>>,
    ) -> anyhow::Result<Arc<Self>> {
        let admission = Admission::new();
        if peers.as_ref().is_some_and(Vec::is_empty) && identity::member(node.host.store())?.is_none() {
            // Open for admission before any request can arrive: this node has no data and bootstraps no
            // group.
            admission.open();
        }
        let coordinator = Arc::new(Self {
            destinations: Destinations::new(node.router.clone()),
            prune_error: Mutex::default(),
            backup_knowledge: Default::default(),
            continuity: Default::default(),
            node,
            readiness: Readiness::default(),
            tasks: Tasks::new("coordinator"),
            shared: Shared::new(),
            settings,
            chosen_settings,
            awaits_restore,
            peers: OnceLock::new(),
            refused_founders: RefusedFounders::default(),
            admission,
            forecasts: Arc::new(Semaphore::new(MAX_FORECASTS)),
            applying: Arc::new(Semaphore::new(1)),
            merging: tokio::sync::Mutex::default(),
            verification_started: Notify::new(),
            observations: Mutex::default(),
            unsteady_zones: Mutex::default(),
            split_attempts: Mutex::default(),
            load_history: Mutex::default(),
            heats: Mutex::default(),
        });
        if let Some(peers) = peers {
            coordinator.set_peers(peers);
        }
        Ok(coordinator)
    }

    /// Sets the coordinators that bootstrap the group. The first list holds.
    pub(in crate::node) fn set_peers(&self, mut peers: Vec<Address>) {
        peers.sort();
        self.peers.get_or_init(|| peers);
    }

    /// Returns the coordinators that bootstrap the group, in order.
    pub(super) fn peers(&self) -> &[Address] {
        self.peers.get().map_or(&[], Vec::as_slice)
    }

    /// Returns the `--peers` except this coordinator.
    pub(in crate::node) fn other_peers(&self) -> Vec<Peer> {
        let others = self.peers().iter().filter(|peer| **peer != self.node.advertise);
        others.map(|peer| Peer::Addr(peer.to_string())).collect()
    }

    /// Returns the coordinator group if this coordinator leads it. A leader without a majority does not
    /// count: the workers that still reach it must look for the next one, which would otherwise hear of none
    /// of them.
    pub(in crate::node) fn led_group(&self) -> Result<CoordinatorReplica, Error> {
        let group = self.node.coordinator_group().ok_or(Error::NotLeader { leader: None })?;
        match group.is_leader() {
            true if group.has_lost_quorum() => Err(Error::NotLeader { leader: None }),
            true => Ok(group),
            false => Err(Error::NotLeader { leader: group.leader() }),
        }
    }

    /// Returns the replicas on this node whose groups have ended with a merge.
    pub(in crate::node) fn retired_replicas(&self) -> Vec<GroupId> {
        let stored = self.node.host.store().groups().into_iter().map(GroupId);
        stored.filter(|group| self.shared.state().is_retired(*group)).collect()
    }

    /// Reads the map that the group has committed.
    pub(super) fn with_map<T>(&self, read: impl FnOnce(&ClusterMap) -> T) -> Result<T, Error> {
        self.shared.state().map().map(read).ok_or_else(not_bootstrapped)
    }

    /// Reads the committed map for a message, which needs the options of the same epoch.
    pub(super) fn with_options<T>(
        &self,
        read: impl FnOnce(&ClusterMap) -> T,
    ) -> Result<WithOptions<T>, Error> {
        self.shared.state().with_options(read)
    }
}
