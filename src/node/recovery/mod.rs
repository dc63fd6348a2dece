//! Runs a recovery from a lost majority, on the node that the operator has asked. It needs no leader.
//! [`quoring_core::coordinator::recovery`] decides every step, and says why they are safe.

pub(super) mod survivor;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{StreamExt, stream};
use quoring_api::{
    error::Error,
    ids::{NodeId, StoreId},
};
use quoring_core::{
    config::WithOptions,
    coordinator::{
        command::RepairMap,
        recovery::{
            plan::{RECOVERY_TIMEOUT, RecoveryPlan, Request},
            steps::{Recovery, Step},
            survey::{Report, Survey},
        },
    },
};
use tokio::time::{Instant, sleep};

use super::state::Node;
use crate::cluster::{
    peer::Peer,
    rpc::{
        Rpc,
        coordinator::{Admit, GetBootstrapState},
        node::{GetMap, InstallMap},
        recovery::{DiscardLog, GiveUp, Inspect, Reach},
    },
};

/// Time limit for a call. A node that gives no report for this long counts as silent.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(3);

/// Pause between two surveys, and between two attempts to reach a node.
const SURVEY_PAUSE: Duration = Duration::from_millis(100);

/// Number of calls that a recovery makes at the same time.
const MAX_RECOVERY_CALLS: usize = 64;

/// Plans a recovery, and carries it out if the request abandons the nodes that the plan names.
pub(super) async fn run(node: &Node, request: Request) -> Result<RecoveryPlan, Error> {
    if node.router.map().is_some_and(|map| map.is_restoring()) {
        // A survivor may lack chunks that the map counts as loaded.
        return Err(Error::Refused(
            "this cluster is being restored: begin again on empty directories".into(),
        ));
    }
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    let mut run = Run::new(node, request);
    let error = loop {
        match run.round().await {
            Ok(Some(plan)) => return Ok(plan),
            Ok(None) | Err(Error::Unavailable(_)) if Instant::now() < deadline => sleep(SURVEY_PAUSE).await,
            Ok(None) => break Error::Unavailable("the time is over".into()),
            Err(error) => break error,
        }
    };
    Err(match run.has_acted {
        true => Error::Unknown(format!("the recovery is not complete, and can be run again: {error}")),
        false => error,
    })
}

/// Returns the change of the map that adds the parts of splits which it has lost, if the nodes have any.
pub(super) async fn find_lost_splits(node: &Node) -> Result<Option<RepairMap>, Error> {
    let mut run = Run::new(node, Request::default());
    let Some(first) = run.survey().await?.repair_of_lost_splits() else { return Ok(None) };
    // A survey is not one moment: it may have seen half of a split. Two in a row must agree.
    Ok(run.survey().await?.repair_of_lost_splits().filter(|second| *second == first))
}

struct Run<'a> {
    node: &'a Node,
    request: Request,
    recovery: Option<Recovery>,
    /// The nodes that gave no report. They are not asked again.
    silent: BTreeSet<NodeId>,
    /// The change of the map that the last survey called for.
    repair_map: Option<RepairMap>,
    has_acted: bool,
}

impl<'a> Run<'a> {
    fn new(node: &'a Node, request: Request) -> Self {
        Self { node, request, recovery: None, silent: BTreeSet::new(), repair_map: None, has_acted: false }
    }

    /// Makes a survey and takes one step. Returns the plan when none is left.
    async fn round(&mut self) -> Result<Option<RecoveryPlan>, Error> {
        let (node, survey) = (self.node, self.survey().await?);
        let recovery = match &mut self.recovery {
            Some(recovery) => recovery,
            None => {
                let recovery = Recovery::new(self.request.clone(), &survey)?;
                check_silent(node, &survey, recovery.plan.give_up.keys().copied().collect()).await?;
                if self.request.give_up.is_none() {
                    return Ok(Some(recovery.preview(&survey, node.host.clock().now())));
                }
                self.recovery.insert(recovery)
            }
        };
        let (step, last_repair) = (recovery.next(&survey, node.host.clock().now())?, self.repair_map.take());
        if !std::mem::replace(&mut self.has_acted, true) {
            tracing::warn!(plan = %serde_json::json!(recovery.plan), "recovery: begin");
        }
        let taken = match step {
            Step::Done => return Ok(Some(RecoveryPlan { done: true, ..recovery.plan.clone() })),
            Step::GiveUp(stores) => {
                order(node, survey.survivors().map(|to| (to, GiveUp(stores.clone()))).collect()).await
            }
            Step::Install(nodes) => {
                let install = |to| (to, survey.map.with_options().map(|map| InstallMap { map }));
                order(node, nodes.into_iter().map(install).collect()).await
            }
            // The next survey fetches the map from there.
            Step::Admit(addr, number, map) => {
                let admit = WithOptions::new(Admit { node: number, map: *map }, survey.map.options().clone());
                call(node, Peer::Addr(addr), admit).await.map(drop)
            }
            // A survey is not one moment: it may have seen half of a split. Two in a row must agree.
            Step::Mend(repair_map) if last_repair.is_none_or(|last| last.shards != repair_map.shards) => {
                self.repair_map = Some(repair_map);
                Ok(())
            }
            Step::Mend(repair_map) => {
                node.router.coordinate(repair_map, Instant::now() + SURVEY_TIMEOUT).await
            }
            Step::Discard(logs) => {
                order(node, logs.into_iter().map(|(to, id)| (to, DiscardLog(id))).collect()).await
            }
            Step::Force(orders) => order(node, orders).await,
        };
        // The next survey shows what a failed step has done.
        taken.map(|()| None).map_err(|error| Error::Unavailable(error.to_string()))
    }

    /// Asks all nodes for their reports, and then those that only the reports name.
    async fn survey(&mut self) -> Result<Survey, Error> {
        let node = self.node;
        let mut reports = BTreeMap::from([(node.id().unwrap_or_default(), survivor::inspect(node).await?)]);
        loop {
            let survey =
                Survey::new(reports.iter().map(|(id, report)| (*id, report.value.clone())).collect());
            let mut survey =
                survey.ok_or_else(|| Error::Refused("all nodes that answer were given up".into()))?;
            let mut missing = survey.nodes();
            missing.retain(|id, _| !reports.contains_key(id) && !self.silent.contains(id));
            if missing.is_empty() {
                // The survey has chosen the map of a survivor, whose report has the options.
                let chosen =
                    survey.survivors().map(|id| &reports[&id]).find(|report| report.value.map == *survey.map);
                if let Some(report) = chosen {
                    survey.map = WithOptions::new(survey.map.into_map(), report.options.clone()).into();
                }
                node.install_map(survey.map.with_options()).await;
                if self.request.coordinators && survey.needs_vacant() {
                    survey.vacant = find_vacant(node, &survey, self.request.to.clone()).await?;
                }
                return Ok(survey);
            }
            let asked = missing.into_iter().map(|(id, (addr, store))| ask(node, id, addr, store));
            for (id, report) in all(asked.collect()).await {
                match report {
                    Some(report) => drop(reports.insert(id, report)),
                    None => drop(self.silent.insert(id)),
                }
            }
        }
    }
}

/// Asks a node for its report, again and again: it may be restarting.
async fn ask(node: &Node, id: NodeId, addr: String, store: StoreId) -> (NodeId, Option<WithOptions<Report>>) {
    let peer = if node.links.directory().contains_key(&id) { Peer::Node(id) } else { Peer::Addr(addr) };
    let deadline = Instant::now() + SURVEY_TIMEOUT;
    while Instant::now() < deadline {
        match node.router.call_node(&peer, &WithOptions::bare(Inspect), deadline).await {
            Ok(report) if report.value.store == store => return (id, Some(report)),
            _ => sleep(SURVEY_PAUSE).await,
        }
    }
    (id, None)
}

/// Checks that no survivor reaches the nodes that are to be abandoned.
async fn check_silent(node: &Node, survey: &Survey, dead: Vec<NodeId>) -> Result<(), Error> {
    let survivors: Vec<NodeId> = survey.survivors().collect();
    let calls = survivors.iter().map(|id| call(node, Peer::Node(*id), Reach(dead.clone()))).collect();
    for (reached, by) in all(calls).await.into_iter().zip(survivors) {
        if let Some(reached) = reached.map_err(|error| Error::Unavailable(error.to_string()))? {
            return Err(Error::Refused(format!(
                "node {reached} is alive: it gave no report here, but answers node {by}; repair the network, or stop it"
            )));
        }
    }
    Ok(())
}

/// Looks for a coordinator that waits to be added: at `to`, or else among the survivors and at the addresses
/// of the lost coordinators.
async fn find_vacant(
    node: &Node,
    survey: &Survey,
    to: Option<String>,
) -> Result<Option<(String, StoreId)>, Error> {
    let map = &survey.map;
    let old = map.coordinators.values().map(|known| known.addr.clone());
    let peers: Vec<Peer> = match to {
        Some(addr) => vec![Peer::Addr(addr)],
        None => old.map(Peer::Addr).chain(survey.survivors().map(Peer::Node)).collect(),
    };
    let calls = peers.into_iter().map(|peer| call(node, peer, GetBootstrapState)).collect();
    let mut vacant = None;
    for state in all(calls).await.into_iter().flatten() {
        // It was just admitted. Or a worker has returned with a newer map while the dead were called.
        if let Ok(reply) = call(node, Peer::Addr(state.addr.clone()), WithOptions::bare(GetMap)).await
            && let Some(theirs) = reply.transpose()
            && theirs.value.cluster == map.cluster
            && theirs.value.epoch > map.epoch
        {
            node.install_map(theirs).await;
            return Err(Error::Unavailable("the map has changed since the survey".into()));
        }
        let is_new = state.cluster.is_none() && map.coordinators.values().all(|old| old.store != state.store);
        if state.free && (is_new || map.workers.values().any(|worker| worker.store == state.store)) {
            vacant.get_or_insert((state.addr, state.store));
        }
    }
    Ok(vacant)
}

async fn call<R: Rpc>(node: &Node, peer: Peer, request: R) -> Result<R::Reply, Error> {
    // No node connects to itself.
    let me = node.id().filter(|_| peer == Peer::Addr(node.advertise.to_string()));
    node.router.call_node(&me.map_or(peer, Peer::Node), &request, Instant::now() + SURVEY_TIMEOUT).await
}

async fn order<R: Rpc>(node: &Node, orders: Vec<(NodeId, R)>) -> Result<(), Error> {
    let calls = orders.into_iter().map(|(to, request)| call(node, Peer::Node(to), request)).collect();
    all(calls).await.into_iter().try_for_each(|reply| reply.map(drop))
}

async fn all<F: Future>(calls: Vec<F>) -> Vec<F::Output> {
    stream::iter(calls).buffered(MAX_RECOVERY_CALLS).collect().await
}
