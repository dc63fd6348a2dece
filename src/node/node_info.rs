//! The node as its HTTP gateway sees it.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::future::BoxFuture;
use quoring_api::error::Error;
use quoring_core::coordinator::{
    backups::{BackupRequest, Job},
    recovery::plan::{RecoveryPlan, Request},
};
use tokio::{sync::watch, time::Instant};

use super::{
    auth::STILL_OPEN,
    backup, certificates,
    monitoring::{gauges, keyspaces},
    not_ready::NotReady,
    peers::fitness,
    recovery, restart,
    roles::Roles,
};
use crate::{
    cluster::rpc::node::RequestJoin,
    http::{Download, Identity, JoinFuture, NodeInfo, PeerSocket, PeerStream, Role},
    runtime::{authenticator::Authenticator, tls::Tls},
};

/// Implements the gateway's [`NodeInfo`] for a node.
pub(super) struct LocalNode {
    pub(super) roles: Arc<Roles>,
    /// The worker's id; for a coordinator, another name.
    pub(super) name: String,
    pub(super) tls: Option<Arc<Tls>>,
    pub(super) public_url: Option<String>,
    pub(super) allowed_hosts: Vec<String>,
    pub(super) caught_up: watch::Receiver<Result<(), NotReady>>,
    /// Its file says `auth = true`.
    pub(super) wants_auth: bool,
}

impl NodeInfo for LocalNode {
    fn ready(&self) -> Result<(), String> {
        self.roles.ready().map_err(|reason| reason.to_string())
    }

    fn sound(&self) -> Result<(), String> {
        self.roles.sound().map_err(|reason| reason.to_string())
    }

    fn caught_up(&self) -> Result<(), String> {
        let since_start = self.caught_up.borrow().clone();
        since_start.and_then(|()| restart::has_states(&self.roles.node)).map_err(|reason| reason.to_string())
    }

    fn safe_to_stop(&self) -> Result<(), String> {
        restart::safe_to_stop(&self.roles.node).map_err(|reason| reason.to_string())
    }

    fn can_restart(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async {
            // The gateway asks `safe_to_stop` next, which cannot wait.
            fitness::await_new_reports(&self.roles.node).await;
            let obstacle = self.roles.node.start_check.fresh_obstacle().await;
            obstacle.map_or(Ok(()), |why| Err(format!("this node would not come back from a restart: {why}")))
        })
    }

    fn stop_warnings(&self) -> Vec<String> {
        restart::stop_warnings(&self.roles.node).iter().map(ToString::to_string).collect()
    }

    fn public_url(&self) -> Option<&str> {
        self.public_url.as_deref()
    }

    fn allowed_hosts(&self) -> &[String] {
        &self.allowed_hosts
    }

    fn public_urls(&self) -> BTreeMap<String, String> {
        self.roles.node.public_urls.current()
    }

    fn warning(&self) -> Option<String> {
        let is_open = self.wants_auth && self.roles.node.router.requires_tokens() == Some(false);
        let expiry = self.tls.as_deref().and_then(certificates::warning);
        is_open
            .then(|| STILL_OPEN.to_owned())
            .into_iter()
            .chain(expiry)
            .reduce(|one, other| one + "; " + &other)
    }

    fn identity(&self) -> Identity {
        Identity {
            role: match (&self.roles.coordinator, &self.roles.worker) {
                (Some(_), Some(_)) => Role::Both,
                (Some(_), None) => Role::Coordinator,
                (None, _) => Role::Worker,
            },
            id: self.name.clone(),
            addr: self.roles.node.advertise.to_string(),
            version: env!("CARGO_PKG_VERSION"),
        }
    }

    fn authenticator(&self) -> &Authenticator {
        &self.roles.node.authenticator
    }

    fn update_metrics(&self) {
        gauges::update(&self.roles, self.tls.as_deref());
        keyspaces::measure(&self.roles.node);
    }

    fn begin_backup(&self, request: BackupRequest, deadline: Instant) -> BoxFuture<'_, Result<Job, Error>> {
        Box::pin(backup::job::begin(&self.roles.node, request, deadline))
    }

    fn stream_backup(&self, deadline: Instant) -> BoxFuture<'_, Result<Download, Error>> {
        Box::pin(backup::stream::open(&self.roles.node.router, deadline))
    }

    fn upgrade(&self, stream: PeerStream) {
        let links = self.roles.node.links.clone();
        self.roles.node.tasks.spawn("accept a peer", async move {
            match stream.socket {
                PeerSocket::Tcp(socket) => links.accept_upgraded(socket).await,
                PeerSocket::Tls(socket) => links.accept(*socket).await,
            }
            drop(stream.share);
        });
    }

    fn recover(&self, request: Request) -> BoxFuture<'_, Result<RecoveryPlan, Error>> {
        Box::pin(recovery::run(&self.roles.node, request))
    }

    fn join(&self, addr: String, deadline: Instant) -> JoinFuture<'_> {
        Box::pin(async move {
            let router = &self.roles.node.router;
            let map = router.map();
            let map = map.ok_or_else(|| {
                Error::Unavailable(
                    "this node has not joined a cluster yet, so no \
                other node can join through it"
                        .into(),
                )
            })?;
            let coordinators = map.coordinators.values().map(|c| c.addr.clone()).collect();
            let call = RequestJoin { coordinators };
            router.call_new_node(addr, &call, deadline).await
        })
    }
}
