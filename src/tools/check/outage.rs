//! `quoring check --outage`: services keep their registrations through an outage of three TTLs, and a service
//! that has died loses its registration afterwards.

use std::{fmt, time::Duration};

use futures_util::future::{join_all, try_join_all};
use quoring_client::{self as client, Key, PutOptions};
use quoring_core::shard::leases::{LEASE_GRACE_MS, layout};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::{
    drill::TABLE,
    gateway::{Gateway, found, retry},
    ruling::Ruling,
};
use crate::tools::launcher::{self, Launcher, Report};

/// The TTL of each service's lease.
const SERVICE_TTL: Duration = Duration::from_secs(5);
/// The number of services that go on renewing. One more dies when the outage begins.
const LIVE_SERVICES: usize = 10;
/// The pause between two renewals of a service at one node.
const RENEWAL_PAUSE: Duration = Duration::from_millis(500);
/// Time limit for a step that needs a healthy cluster.
const OUTAGE_STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// What has become of the services.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct OutageFindings {
    #[serde(flatten)]
    pub(crate) verdict: Ruling,
    /// The number of services that went on renewing.
    services: usize,
    /// The number of those that are still registered.
    registered: usize,
    /// Whether the service that died is no longer registered.
    is_dead_gone: bool,
}

/// Why a run has no findings.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OutageError {
    #[error(transparent)]
    Request(#[from] client::Error),
    #[error(transparent)]
    Nodes(#[from] launcher::Error),
    #[error("leases outlast an outage from cluster version 8; run `quoring version raise`")]
    OldVersion,
}

struct Service<'g> {
    gateways: &'g [Gateway],
    row: String,
    lease: String,
}

impl<'g> Service<'g> {
    /// Registers under a long lease, which [`Self::renew`] shortens.
    async fn register(gateways: &'g [Gateway], row: String) -> Result<Self, OutageError> {
        let deadline = Instant::now() + OUTAGE_STEP_TIMEOUT;
        let grant =
            |at: usize| async move { gateways[at].client().grant_lease(2 * OUTAGE_STEP_TIMEOUT).await };
        let service = Self { gateways, row, lease: retry(gateways.len(), deadline, grant).await? };
        if !layout::is_deciding(&layout::lease_row(&service.lease)) {
            return Err(OutageError::OldVersion);
        }
        let (key, lease, options) = (service.key(), &service.lease, &PutOptions::default());
        let put = |at: usize| async move {
            gateways[at].client().put_leased(key, "up".into(), lease, options).await
        };
        retry(gateways.len(), deadline, put).await?;
        Ok(service)
    }

    fn key(&self) -> Key<'_> {
        Key::Cell { table: TABLE, row: &self.row, column: "value" }
    }

    /// Returns whether the lease is alive.
    async fn renew(&self, gateway: &Gateway) -> Result<bool, client::Error> {
        Ok(found(gateway.client().renew_lease(&self.lease, SERVICE_TTL).await)?.is_some())
    }

    async fn must_renew(&self) -> Result<bool, client::Error> {
        let deadline = Instant::now() + OUTAGE_STEP_TIMEOUT;
        retry(self.gateways.len(), deadline, |at| self.renew(&self.gateways[at])).await
    }

    /// Renews at every node, so that no node that hangs can cost the lease.
    async fn keep_renewing(&self) {
        let at_node = async |gateway| {
            while self.renew(gateway).await != Ok(false) {
                sleep(RENEWAL_PAUSE).await;
            }
        };
        join_all(self.gateways.iter().map(at_node)).await;
    }

    async fn is_registered(&self) -> Result<bool, client::Error> {
        let get = |at: usize| async move { found(self.gateways[at].client().get(self.key()).await) };
        Ok(retry(self.gateways.len(), Instant::now() + OUTAGE_STEP_TIMEOUT, get).await?.is_some())
    }
}

/// Pauses all nodes of a local cluster for three TTLs, and judges what becomes of services with leases.
pub(crate) async fn check_outage(
    launcher: &Launcher,
    gateways: &[Gateway],
    say: Report<'_>,
) -> Result<OutageFindings, OutageError> {
    let _lock = launcher.lock_faults()?;
    let run = rand::random::<u64>() >> 16;
    let register = |number| Service::register(gateways, format!("{run:012x}-service-{number}"));
    let services = try_join_all((0..=LIVE_SERVICES).map(|number| Box::pin(register(number)))).await?;
    let (dead, live) = (&services[0], &services[1..]);
    let renewals = async {
        join_all(live.iter().map(|service| Box::pin(service.keep_renewing()))).await;
        std::future::pending().await
    };
    let (registered, is_dead_gone) = tokio::select! {
        never = renewals => never,
        watched = Box::pin(watch(launcher, (dead, live), say)) => watched?,
    };
    let verdict = if registered == live.len() && is_dead_gone { Ruling::Correct } else { Ruling::Violation };
    Ok(OutageFindings { verdict, services: live.len(), registered, is_dead_gone })
}

/// Causes the outage. Returns how many live services are registered afterwards, and whether the dead one is
/// not.
async fn watch(
    launcher: &Launcher,
    (dead, live): (&Service<'_>, &[Service<'_>]),
    say: Report<'_>,
) -> Result<(usize, bool), OutageError> {
    let mut nodes = Vec::new();
    for spec in launcher.nodes() {
        nodes.extend(spec.process()?.map(|process| (spec, process)));
    }
    if nodes.is_empty() {
        return Err(launcher::Error::Failed("quoring up has started no node that runs now".into()).into());
    }
    try_join_all(live.iter().chain([dead]).map(|service| Box::pin(service.must_renew()))).await?;
    say(&format!("{} services renew leases of {SERVICE_TTL:?}; one dies; all nodes are paused", live.len()));
    let paused =
        nodes.iter().map(|(spec, process)| launcher.pause_during(spec, process, sleep(3 * SERVICE_TTL)));
    join_all(paused).await.into_iter().try_for_each(|resumed| resumed)?;
    say("all nodes are back");
    let deadline = Instant::now() + Duration::from_millis(LEASE_GRACE_MS) + OUTAGE_STEP_TIMEOUT;
    while dead.is_registered().await? && Instant::now() < deadline {
        sleep(RENEWAL_PAUSE).await;
    }
    let mut registered = 0;
    for service in live {
        registered += usize::from(service.must_renew().await? && service.is_registered().await?);
    }
    Ok((registered, !dead.is_registered().await?))
}

impl fmt::Display for OutageFindings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self { services, registered, .. }, dead) =
            (self, if self.is_dead_gone { "is not" } else { "is, too" });
        write!(
            f,
            "after the outage, {registered} of {services} live services are registered, and the dead one {dead}"
        )
    }
}
