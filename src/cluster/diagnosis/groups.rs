//! Judges the Raft groups: which of them serve, and which would not survive another failure.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

use quoring_api::{
    bodies::diagnosis::{Finding, Severity},
    ids::{GroupId, NodeId},
};
use quoring_core::{
    coordinator::status::single_points::{self, Voters},
    quorum::has_quorum,
};

use super::{
    kinds::{
        COORDINATORS_AT_RISK, NO_COORDINATOR_LEADER, SHARDS_AT_RISK, SHARDS_UNAVAILABLE,
        SHARDS_UNDER_REPLICATED,
    },
    nodes::Nodes,
    words,
};
use crate::cluster::rpc::monitoring::ReplicaView;

/// An election or a transfer may leave a group without a leader for this long, milliseconds.
const ELECTION_ALLOWANCE_MS: u64 = 3_000;

/// Why a group does not serve the asking node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outage {
    NoMajority,
    /// Its only replica is on a node that cannot vote.
    OnlyCopy,
    /// Every replica that runs has differed from the others.
    Fenced,
    /// It has a leader, which the asking node does not reach.
    LeaderCutOff,
    NoLeader,
    /// It has only just lost its leader, or is being created.
    Electing,
}

/// A group, as the reports show it.
pub(super) struct Group {
    voters: Voters,
    outage: Option<Outage>,
    /// The nodes that an outage is due to.
    culprits: Vec<NodeId>,
}

impl Group {
    /// Returns whether this is a shard that does not serve the asking node.
    pub(super) fn is_unavailable_shard(&self) -> bool {
        self.is_shard() && self.outage.is_some()
    }

    fn is_shard(&self) -> bool {
        self.voters.group != GroupId::COORDINATOR
    }
}

/// Returns all groups of the map.
pub(super) fn all(nodes: &Nodes<'_>) -> Vec<Group> {
    let mut views: BTreeMap<GroupId, Vec<(NodeId, &ReplicaView)>> = BTreeMap::new();
    for (node, report) in nodes.reports() {
        for view in &report.replicas {
            views.entry(view.group).or_default().push((node, view));
        }
    }
    let coordinators = (GroupId::COORDINATOR, nodes.map.coordinators.keys().copied().collect(), true);
    let shards = nodes.map.shards.values();
    let shards =
        shards.map(|shard| (shard.group, shard.replicas.iter().copied().collect(), shard.initialized));
    let judge = |(id, planned, is_initialized)| {
        one(nodes, id, planned, is_initialized, views.get(&id).map_or(&[], Vec::as_slice))
    };
    shards.chain([coordinators]).map(judge).collect()
}

fn one(
    nodes: &Nodes<'_>,
    id: GroupId,
    planned: BTreeSet<NodeId>,
    is_initialized: bool,
    views: &[(NodeId, &ReplicaView)],
) -> Group {
    let leading = views.iter().find(|(node, view)| view.leader == Some(*node));
    // A replica that has left the group remembers voters of the past.
    let members = || views.iter().filter(|(node, _)| planned.contains(node));
    let known = leading.into_iter().chain(members()).map(|(_, view)| &view.voters);
    let known = known.into_iter().find(|sets| sets.iter().any(|set| !set.is_empty()));
    let sets = known.cloned().unwrap_or_else(|| vec![planned.clone()]);
    let all: BTreeSet<NodeId> = sets.iter().flatten().copied().collect();
    let voters = Voters::new(id, all.iter().copied(), |node| nodes.can_vote(*node));

    let is_shard = id != GroupId::COORDINATOR;
    // A leader that has sent no report is known only by its followers.
    let mut named = members().filter_map(|(_, view)| view.leader);
    let hidden_leader = named.find(|leader| nodes.report(*leader).is_none() && nodes.runs(*leader));
    let (outage, culprits) = match hidden_leader {
        _ if all.len() == 1 && voters.up.is_empty() => (Some(Outage::OnlyCopy), voters.down.clone()),
        _ if !has_quorum(&sets, |node| nodes.can_vote(*node)) => {
            (Some(Outage::NoMajority), voters.down.clone())
        }
        _ if is_shard && voters.up.iter().all(|node| nodes.is_fenced(*node)) => {
            (Some(Outage::Fenced), voters.up.clone())
        }
        // It hands the shard over.
        _ if is_shard && leading.is_some_and(|(node, _)| nodes.is_fenced(*node)) => {
            (Some(Outage::Electing), Vec::new())
        }
        _ if leading.is_some() => (None, Vec::new()),
        Some(leader) if nodes.is_reached(leader) => (None, Vec::new()),
        Some(leader) => (Some(Outage::LeaderCutOff), vec![leader]),
        None if !voters.up.iter().any(|node| nodes.is_reached(*node)) => {
            (Some(Outage::LeaderCutOff), voters.up.clone())
        }
        // Only older binaries hold it, and their leader cannot be seen from here.
        None if members().next().is_none() && voters.up.iter().any(|node| nodes.report(*node).is_none()) => {
            (None, Vec::new())
        }
        None if members().any(|(_, view)| view.leaderless_ms >= ELECTION_ALLOWANCE_MS)
            || (views.is_empty() && is_initialized) =>
        {
            (Some(Outage::NoLeader), voters.up.clone())
        }
        None => (Some(Outage::Electing), Vec::new()),
    };
    Group { voters, outage, culprits }
}

/// Returns the findings about groups: one for each kind of outage, and those about their risks.
pub(super) fn findings(nodes: &Nodes<'_>, groups: &[Group]) -> Vec<Finding> {
    let mut outages: BTreeMap<(Outage, bool), (Vec<GroupId>, BTreeSet<NodeId>)> = BTreeMap::new();
    for group in groups {
        let Some(outage) = group.outage else { continue };
        let (shards, culprits) = outages.entry((outage, group.is_shard())).or_default();
        shards.extend(group.is_shard().then_some(group.voters.group));
        culprits.extend(&group.culprits);
    }
    let outages =
        outages.into_iter().map(|((outage, _), (shards, by))| of_outage(nodes, outage, shards, &by));
    let mut findings: Vec<_> = outages.collect();

    let (at_risk, others): (Vec<_>, Vec<_>) = groups.iter().partition(|group| group.voters.is_at_risk());
    let mut risks: BTreeMap<(bool, bool), Vec<Voters>> = BTreeMap::new();
    for group in at_risk {
        risks.entry((group.is_shard(), group.voters.down.is_empty())).or_default().push(group.voters.clone());
    }
    findings.extend(risks.values().filter_map(|voters| of_risk(nodes, voters)));
    findings.extend(of_lacking_replicas(nodes, &others));
    findings
}

/// Describes an outage of these shards, or of the coordinators if there are none.
fn of_outage(
    nodes: &Nodes<'_>,
    outage: Outage,
    shards: Vec<GroupId>,
    culprits: &BTreeSet<NodeId>,
) -> Finding {
    let (kind, subject, effect, what) = match shards.len() {
        0 => {
            let tokens = if nodes.map.auth.enabled { ", and tokens are refused" } else { "" };
            let effect = format!("the cluster is neither changed nor repaired{tokens}");
            (NO_COORDINATOR_LEADER, "the coordinators".to_owned(), effect, "coordinators")
        }
        1 => (SHARDS_UNAVAILABLE, words::shards(&shards), "only stale reads work there".to_owned(), "shard"),
        count => {
            let subject = match count == nodes.map.shards.len() {
                true => format!("all {count} shards"),
                false => words::shards(&shards),
            };
            (SHARDS_UNAVAILABLE, subject, "only stale reads work there".to_owned(), "shard")
        }
    };
    let have = if shards.len() == 1 { "has" } else { "have" };
    let absences = || words::list(culprits.iter().map(|node| nodes.absence(*node)));
    let addrs = nodes.addrs(culprits.iter().copied());
    // A recovery on one side of a partition would make two clusters.
    let is_certain = culprits.iter().all(|node| nodes.is_down(*node));
    let caution = if is_certain { "" } else { ", and not merely cut off from this node" };
    let how = match (shards.is_empty(), nodes.has_coordinators()) {
        (true, _) if nodes.map.auth.enabled => {
            " --token-file DIR/local.token on the machine of a node that is left"
        }
        (false, false) => " once the coordinators are recovered",
        _ => "",
    };
    let (detail, remedy) = match outage {
        Outage::NoMajority => (
            format!("{subject} {have} no majority, so {effect}: {}", absences()),
            format!(
                "{}; only if a majority is lost for good{caution}, run quoring recover {what} --dry-run{how}",
                nodes.revival(culprits)
            ),
        ),
        Outage::OnlyCopy => (
            format!("the only copy of {subject} is out of reach, so there is no majority: {}", absences()),
            format!(
                "{}; only if that copy is lost for good{caution}, run quoring recover {what} --dry-run{how}, \
                 or quoring restore",
                nodes.revival(culprits)
            ),
        ),
        Outage::Fenced => (
            format!("{subject} {have} no replica that may serve, as all that run have differed from others"),
            format!(
                "bring back another replica if there is one; else accept the state of {}: stop the worker, \
                 remove the file DIVERGED from its directory, and start it",
                words::list(&addrs)
            ),
        ),
        Outage::LeaderCutOff => (
            format!("this node cannot reach the leader of {subject}, although other nodes can"),
            format!("repair the network to {}, and meanwhile use another --server", words::list(&addrs)),
        ),
        Outage::NoLeader => (
            format!("{subject} {have} no leader although a majority runs, so {effect}"),
            format!(
                "mend the other findings about {}; if there are none, send quoring debug with a bug report",
                words::list(&addrs)
            ),
        ),
        Outage::Electing => (
            format!("{subject} {have} no leader at this moment, as an election is under way"),
            "wait a few seconds; quoring events shows the result".to_owned(),
        ),
    };
    let mut finding = kind.finding(detail, remedy);
    (finding.nodes, finding.shards) = (addrs, shards);
    if outage == Outage::Electing {
        finding.severity = Severity::Notice;
    }
    finding
}

/// Describes groups that are at risk for the same reason.
fn of_risk(nodes: &Nodes<'_>, groups: &[Voters]) -> Option<Finding> {
    let absent: BTreeSet<NodeId> = groups.iter().flat_map(|voters| &voters.down).copied().collect();
    let mut map = Cow::Borrowed(nodes.map);
    // Only a node that runs may be proposed as a further coordinator.
    if groups.first()?.group == GroupId::COORDINATOR && !map.workers.keys().all(|node| nodes.runs(*node)) {
        map.to_mut().workers.retain(|node, _| nodes.runs(*node));
    }
    let warning = single_points::warnings(&map, groups).pop()?;
    let is_plain = |node: &NodeId| nodes.is_down(*node) && nodes.is_removable(*node);
    let remedy = match absent.first() {
        Some(node) if !absent.iter().all(is_plain) => nodes.remedy(*node),
        _ => warning.remedy,
    };
    let shards: Vec<_> = groups.iter().map(|it| it.group).filter(|id| *id != GroupId::COORDINATOR).collect();
    let kind = if shards.is_empty() { COORDINATORS_AT_RISK } else { SHARDS_AT_RISK };
    let mut finding = kind.finding(warning.detail, remedy);
    (finding.nodes, finding.shards) = (nodes.addrs(absent), shards);
    Some(finding)
}

/// Describes the shards that serve without one of their replicas, and could lose another.
fn of_lacking_replicas(nodes: &Nodes<'_>, groups: &[&Group]) -> Option<Finding> {
    let lacks = |group: &&&Group| group.is_shard() && group.outage.is_none() && !group.voters.down.is_empty();
    let lacking: Vec<&Voters> = groups.iter().filter(lacks).map(|group| &group.voters).collect();
    let absent: BTreeSet<NodeId> = lacking.iter().flat_map(|voters| &voters.down).copied().collect();
    let remedy = format!("stop no other worker, and {}", nodes.remedy(*absent.first()?));
    let shards: Vec<_> = lacking.iter().map(|voters| voters.group).collect();
    let detail = format!("a replica is down in {}", words::shards(&shards));
    let mut finding = SHARDS_UNDER_REPLICATED.finding(detail, remedy);
    (finding.nodes, finding.shards) = (nodes.addrs(absent), shards);
    Some(finding)
}
