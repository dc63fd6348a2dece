//! The part of a node that only workers have.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use quoring_api::{error::Error, ids::WorkerId};
use quoring_core::config::{Address, WorkerRole};
use tokio::sync::watch;

use super::jobs::runner::Runner;
use crate::{
    cluster::peer::Peer,
    node::{coordinator::state::Coordinator, not_ready::Readiness, state::Node},
    runtime::tasks::Tasks,
};

/// The worker's part of a node.
pub(crate) struct Worker {
    pub(in crate::node) node: Arc<Node>,
    pub(in crate::node) readiness: Readiness,
    pub(in crate::node) tasks: Tasks,
    pub(in crate::node) jobs: Arc<Runner>,
    pub(super) id: WorkerId,
    /// The coordinator's part of the same node, if it has one.
    pub(super) coordinator: Option<Arc<Coordinator>>,
    pub(super) zone: Option<String>,
    /// Nodes of the cluster that the worker is to join.
    pub(super) join_targets: watch::Sender<Vec<Address>>,
    /// Some replicas that this worker had before its restart are not running yet.
    pub(super) starting: AtomicBool,
    /// The cluster has removed this worker for good. Its node goes on as a coordinator.
    pub(super) retired: AtomicBool,
}

impl Worker {
    pub(in crate::node) fn new(
        node: Arc<Node>,
        id: WorkerId,
        role: WorkerRole,
        coordinator: Option<Arc<Coordinator>>,
    ) -> Arc<Self> {
        let tasks = Tasks::new("worker");
        Arc::new(Self {
            jobs: Runner::new(node.clone(), tasks.clone()),
            node,
            readiness: Readiness::default(),
            tasks,
            id,
            coordinator,
            zone: role.zone,
            join_targets: watch::Sender::new(role.join),
            starting: AtomicBool::new(true),
            retired: AtomicBool::new(false),
        })
    }

    /// Returns the nodes of the cluster that the worker is to join.
    pub(in crate::node) fn seeds(&self) -> Vec<Peer> {
        self.join_targets.borrow().iter().map(|addr| Peer::Addr(addr.to_string())).collect()
    }

    /// Sets the nodes of the cluster that the worker is to join.
    pub(in crate::node) fn set_seeds(&self, nodes: Vec<Address>) {
        self.join_targets.send_replace(nodes);
    }

    /// Returns whether the cluster has removed this worker, while its node goes on as a coordinator.
    pub(in crate::node) fn is_retired(&self) -> bool {
        self.retired.load(Ordering::Relaxed)
    }

    /// Returns whether some replicas that this worker had before its restart are not running yet.
    pub(in crate::node) fn is_starting(&self) -> bool {
        self.starting.load(Ordering::Relaxed)
    }

    /// Makes this worker join the cluster of the given coordinators.
    pub(in crate::node) fn request_join(&self, coordinators: &[String]) -> Result<(), Error> {
        if let Some(cluster) = self.node.member().and_then(|member| member.cluster) {
            return Err(Error::Refused(format!("this worker is already a member of cluster {cluster}")));
        }
        self.set_seeds(parse_addresses(coordinators)?);
        Ok(())
    }
}

fn parse_addresses(texts: &[String]) -> Result<Vec<Address>, Error> {
    let parse =
        |text: &String| text.parse().map_err(|_| Error::Invalid(format!("{text:?} is not HOST:PORT")));
    texts.iter().map(parse).collect()
}
