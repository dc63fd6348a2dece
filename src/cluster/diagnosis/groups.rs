//! Judges the Raft groups: which of them serve, and which would not survive another failure.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

use quoring_api::{
    bodies::diagnosis::{Finding, Severity},
    format::ClusterVersion,
    ids::{GroupId, NodeId},
};
use quoring_core::{
    coordinator::status::single_points::{self, Voters},
    quorum::{
        fitness::{Grade, Lack},
        has_quorum, is_majority,
    },
};

use super::{
    kinds::{
        COORDINATORS_AT_RISK, NO_COORDINATOR_LEADER, SHARDS_AT_RISK, SHARDS_UNAVAILABLE,
        SHARDS_UNDER_REPLICATED,
    },
    nodes::Nodes,
    tokens::Tokens,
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
    /// A majority runs, but too few of its replicas have their states.
    AwaitsState,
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
    /// The voters by whether their nodes can vote.
    voters: Voters,
    /// The voters by whether the group can count on their replicas.
    pub(super) counted: Voters,
    /// The voters: two sets while they change.
    pub(super) sets: Vec<BTreeSet<NodeId>>,
    /// The voters that the map wants.
    pub(super) planned: BTreeSet<NodeId>,
    pub(super) leader: Option<NodeId>,
    outage: Option<Outage>,
    /// The nodes that an outage is due to.
    culprits: Vec<NodeId>,
}

impl Group {
    /// Returns whether this is a shard that does not serve the asking node.
    pub(super) fn is_unavailable_shard(&self) -> bool {
        self.is_shard() && self.outage.is_some()
    }

    pub(super) fn is_shard(&self) -> bool {
        self.voters.group != GroupId::COORDINATOR
    }

    /// Returns the voters that do not count although their nodes can vote, with the reasons.
    fn lacking(&self, nodes: &Nodes<'_>) -> Vec<(NodeId, Lack)> {
        let running = self.counted.down.iter().filter(|node| self.voters.up.contains(node));
        running.filter_map(|node| Some((*node, nodes.lacks.of(self.voters.group, *node)?))).collect()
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
    let counted = nodes.lacks.sort(&voters);
    let serves = |node: &NodeId| nodes.lacks.grade(id, *node, nodes.can_vote(*node)) >= Grade::Impaired;
    // Replicas that are only being opened get the allowance of an election.
    let awaits_state = !has_quorum(&sets, serves)
        && all.iter().any(serves)
        && voters.up.iter().any(|node| !serves(node) && nodes.lacks.of(id, *node) != Some(Lack::Unopened));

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
        _ if awaits_state => {
            (Some(Outage::AwaitsState), all.iter().copied().filter(|it| !serves(it)).collect())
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
    let leader = leading.map(|(node, _)| *node).or(hidden_leader);
    Group { voters, counted, sets, planned, leader, outage, culprits }
}

/// Returns whether the asking node misses a shard's leader that other nodes reach, or reaches no leader at
/// all. A single lost shard does not count, because it fails at every node.
pub(super) fn is_cut_off(groups: &[Group]) -> bool {
    let shards = || groups.iter().filter(|group| group.is_shard());
    shards().any(|shard| shard.outage == Some(Outage::LeaderCutOff))
        || shards().all(Group::is_unavailable_shard)
}

/// Says what a full disk means for the shards on it, which depends on their other replicas.
pub(super) fn effect_of_full_disk(nodes: &Nodes<'_>, groups: &[Group], shards: &[GroupId]) -> String {
    let refuses = |Voters { up, down, .. }: &&Voters| {
        let with_room = up.iter().filter(|node| !nodes.is_full(**node)).count();
        nodes.map.settings.version < ClusterVersion::FULL_DISKS
            || !is_majority(with_room, up.len() + down.len())
    };
    let affected = groups.iter().map(|group| &group.voters).filter(|voters| shards.contains(&voters.group));
    let lacks_node = affected.clone().filter(refuses).any(|voters| !voters.down.is_empty());
    match affected.filter(refuses).map(|voters| voters.group).collect::<Vec<_>>().as_slice() {
        [] => "its shards go on with one replica fewer".to_owned(),
        refusing if lacks_node => format!(
            "writes that need more space are refused in {}; if the replica here is behind, reads, deletes and \
             moves fail too, until the disk has space or the node that is down returns",
            words::shards(refusing)
        ),
        refusing => format!("writes that need more space are refused in {}", words::shards(refusing)),
    }
}

/// Returns the findings about groups: one for each kind of outage, and those about their risks.
pub(super) fn findings(nodes: &Nodes<'_>, groups: &[Group], tokens: &Tokens) -> Vec<Finding> {
    let mut outages: BTreeMap<(Outage, bool), (Vec<GroupId>, BTreeSet<NodeId>)> = BTreeMap::new();
    for group in groups {
        let Some(outage) = group.outage else { continue };
        let (shards, culprits) = outages.entry((outage, group.is_shard())).or_default();
        shards.extend(group.is_shard().then_some(group.voters.group));
        culprits.extend(&group.culprits);
    }
    let is_uncoordinated = outages.keys().any(|(outage, is_shard)| !is_shard && *outage != Outage::Electing);
    let tokens = (nodes.map.auth.enabled && is_uncoordinated).then_some(tokens);
    let outages =
        outages.into_iter().map(|((outage, _), (shards, by))| of_outage(nodes, outage, shards, &by, tokens));
    let mut findings: Vec<_> = outages.collect();

    let (at_risk, others): (Vec<_>, Vec<_>) = groups.iter().partition(|group| group.counted.is_at_risk());
    let mut risks: BTreeMap<[bool; 3], Vec<&Group>> = BTreeMap::new();
    for group in at_risk {
        let reason = [group.is_shard(), group.voters.down.is_empty(), group.counted.down.is_empty()];
        risks.entry(reason).or_default().push(group);
    }
    findings.extend(risks.values().filter_map(|groups| of_risk(nodes, groups)));
    findings.extend(of_lacking_replicas(nodes, &others));
    findings
}

/// Describes an outage of these shards, or of the coordinators if there are none. There are `tokens` if the
/// cluster requires them, and the coordinators cannot confirm them.
fn of_outage(
    nodes: &Nodes<'_>,
    outage: Outage,
    shards: Vec<GroupId>,
    culprits: &BTreeSet<NodeId>,
    tokens: Option<&Tokens>,
) -> Finding {
    let (kind, subject) = match shards.len() {
        0 => (NO_COORDINATOR_LEADER, "the coordinators".to_owned()),
        count @ 2.. if count == nodes.map.shards.len() => (SHARDS_UNAVAILABLE, format!("all {count} shards")),
        _ => (SHARDS_UNAVAILABLE, words::shards(&shards)),
    };
    let effect = match (shards.is_empty(), tokens) {
        (true, None) => "the cluster is neither changed nor repaired".to_owned(),
        (true, Some(tokens)) => {
            format!("the cluster is neither changed nor repaired, and {}", tokens.effect())
        }
        (false, None) => "only stale reads work there".to_owned(),
        (false, Some(tokens)) => tokens.effect_on_lost_shard(),
    };
    let have = if shards.len() == 1 { "has" } else { "have" };
    let absences = || words::list(culprits.iter().map(|node| nodes.absence(*node)));
    let addrs = nodes.addrs(culprits.iter().copied());
    let remedy_of_loss = |loss: &str, alternative: &str| {
        let recovery = recovery(nodes, outage, !shards.is_empty(), culprits, tokens);
        // A recovery on one side of a partition would make two clusters.
        let is_certain = culprits.iter().all(|node| nodes.is_down(*node));
        let caution = if is_certain { "" } else { ", and not merely cut off from this node" };
        match nodes.revival(culprits) {
            Some(revival) => {
                format!("{revival}; only if {loss} is lost for good{caution}, {alternative}{recovery}")
            }
            None => format!("keep those nodes switched off; to finish the recovery, {alternative}{recovery}"),
        }
    };
    let (detail, remedy) = match outage {
        Outage::OnlyCopy if !shards.is_empty() => (
            format!("the only copy of {subject} is out of reach, so there is no majority: {}", absences()),
            remedy_of_loss("that copy", "restore a backup, or give up its data: "),
        ),
        Outage::NoMajority | Outage::OnlyCopy => (
            format!("{subject} {have} no majority, so {effect}: {}", absences()),
            remedy_of_loss("a majority", ""),
        ),
        Outage::AwaitsState => {
            let (running, down): (BTreeSet<_>, _) =
                culprits.iter().copied().partition(|node| nodes.can_vote(*node));
            let names = words::list(running.iter().map(|node| nodes.name(*node)));
            let wait = match running.iter().find(|node| nodes.is_full(**node)) {
                Some(full) => remedy_of_lack(nodes, *full, Lack::Full),
                None => "stop no other node, and wait for the copy, which is not throttled now".to_owned(),
            };
            (
                format!(
                    "{subject} {have} no majority until the replicas on {names} have caught up, so {effect}"
                ),
                nodes.revival(&down).map_or(wait.clone(), |revival| format!("{revival}; or {wait}")),
            )
        }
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
                "fix the other findings about {}; if there are none, report a bug, and for its archive, \
                 run `quoring debug report.tar.gz`",
                words::list(&addrs)
            ),
        ),
        Outage::Electing => (
            format!("{subject} {have} no leader at this moment, as an election is under way"),
            "wait a few seconds; to see the result, run `quoring events`".to_owned(),
        ),
    };
    let mut finding = kind.finding(detail, remedy);
    (finding.nodes, finding.shards) = (addrs, shards);
    if outage == Outage::Electing {
        finding.severity = Severity::Notice;
    }
    finding
}

/// Says how to go on without the `lost` nodes, in the order of docs/operations/recovery.md.
fn recovery(
    nodes: &Nodes<'_>,
    outage: Outage,
    of_shards: bool,
    lost: &BTreeSet<NodeId>,
    tokens: Option<&Tokens>,
) -> String {
    let coordinators = || nodes.map.coordinators.keys();
    let of_coordinators = !of_shards || !nodes.has_coordinators();
    // Other nodes than the lost ones may well come back, and must not be given up on this advice.
    if of_shards
        && of_coordinators
        && coordinators().any(|node| !nodes.can_vote(*node) && !lost.contains(node))
    {
        return "first bring back or recover the coordinators".to_owned();
    }
    let (mut steps, mut options) = (Vec::new(), String::new());
    if !coordinators().any(|node| nodes.runs(*node)) {
        steps.push("start a new coordinator with --join at the address of a lost one".to_owned());
    }
    if of_shards && !nodes.map.workers.keys().any(|node| nodes.runs(*node)) {
        steps.push("start a new worker".to_owned());
    }
    if let Some(tokens) = tokens {
        let Some(local) = &tokens.local_options else {
            return "ask a node with a directory, because a recovery needs its local token".to_owned();
        };
        steps.push(format!("log in to the machine of {}", nodes.name(nodes.me)));
        options = format!(" {local}");
    }
    let consent = if of_shards && outage == Outage::OnlyCopy { " --allow-empty" } else { "" };
    steps.extend(of_coordinators.then(|| format!("run `quoring recover coordinators{consent}{options}`")));
    steps.extend(of_shards.then(|| format!("run `quoring recover shard{consent}{options}`")));
    format!("{}; a recovery shows what may be lost, and asks first", steps.join(", then "))
}

/// Describes groups that are at risk for the same reason.
fn of_risk(nodes: &Nodes<'_>, alike: &[&Group]) -> Option<Finding> {
    let groups: Vec<Voters> = alike.iter().map(|group| group.counted.clone()).collect();
    let absent: BTreeSet<NodeId> = groups.iter().flat_map(|voters| &voters.down).copied().collect();
    let mut map = Cow::Borrowed(nodes.map);
    let may_coordinate = |node: &NodeId| nodes.may_coordinate(*node);
    if groups.first()?.group == GroupId::COORDINATOR && !map.workers.keys().all(may_coordinate) {
        map.to_mut().workers.retain(|node, _| may_coordinate(node));
    }
    let shards: Vec<_> = groups.iter().map(|it| it.group).filter(|id| *id != GroupId::COORDINATOR).collect();
    let kind = if shards.is_empty() { COORDINATORS_AT_RISK } else { SHARDS_AT_RISK };
    let mut finding = match (first_down(alike), first_lack(nodes, alike)) {
        (None, Some((node, lack))) => {
            let subject =
                if shards.is_empty() { "the coordinators".to_owned() } else { words::shards(&shards) };
            let detail = format!(
                "the loss of a single node would stop {subject}, as {} cannot stand in: {}",
                nodes.name(node),
                lack.describe()
            );
            kind.finding(detail, remedy_of_lack(nodes, node, lack))
        }
        (down, _) => {
            let warning = single_points::warnings(&map, &groups).pop()?;
            kind.finding(warning.detail, down.map_or(warning.remedy, |node| nodes.remedy(node)))
        }
    };
    (finding.nodes, finding.shards) = (nodes.addrs(absent), shards);
    Some(finding)
}

/// Describes the shards that serve without one of their replicas, and could lose another.
fn of_lacking_replicas(nodes: &Nodes<'_>, groups: &[&Group]) -> Option<Finding> {
    let lacks = |group: &&Group| group.is_shard() && group.outage.is_none() && !group.counted.down.is_empty();
    let lacking: Vec<&Group> = groups.iter().copied().filter(lacks).collect();
    let absent: BTreeSet<NodeId> = lacking.iter().flat_map(|group| &group.counted.down).copied().collect();
    let shards: Vec<_> = lacking.iter().map(|group| group.voters.group).collect();
    let mut finding = match first_down(&lacking) {
        Some(node) => SHARDS_UNDER_REPLICATED.finding(
            format!("a replica is down in {}", words::shards(&shards)),
            format!("stop no other worker, and {}", nodes.remedy(node)),
        ),
        None => {
            let (node, lack) = first_lack(nodes, &lacking)?;
            let detail = format!(
                "{} cannot count on {}: {}",
                words::shards(&shards),
                nodes.name(node),
                lack.describe()
            );
            SHARDS_UNDER_REPLICATED.finding(detail, remedy_of_lack(nodes, node, lack))
        }
    };
    (finding.nodes, finding.shards) = (nodes.addrs(absent), shards);
    Some(finding)
}

fn first_down(groups: &[&Group]) -> Option<NodeId> {
    groups.iter().flat_map(|group| &group.voters.down).min().copied()
}

fn first_lack(nodes: &Nodes<'_>, groups: &[&Group]) -> Option<(NodeId, Lack)> {
    groups.iter().flat_map(|group| group.lacking(nodes)).min()
}

fn remedy_of_lack(nodes: &Nodes<'_>, node: NodeId, lack: Lack) -> String {
    let name = nodes.name(node);
    match lack {
        Lack::Full => format!("stop no other node, and free or add space on the disk of {name}"),
        _ => format!("stop no other node, and wait for {name}; to see the progress, run `quoring status`"),
    }
}
