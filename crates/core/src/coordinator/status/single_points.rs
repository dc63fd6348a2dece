//! Single points of failure: the groups that have a majority now, and would have none without one more node.
//! Such a cluster serves, so nothing else shows that it is one failure from an outage.

use std::collections::BTreeSet;

#[doc(hidden)]
pub use quoring_api::bodies::status::Warning;
use quoring_api::ids::{GroupId, NodeId};

use crate::{
    coordinator::observed::Observed,
    quorum::is_majority,
    ring::map::{ClusterMap, Worker},
};

/// The fewest voters that survive the loss of one.
const SAFE_VOTERS: usize = 3;

/// The most nodes that a sentence names.
const MAX_NAMED_NODES: usize = 3;

/// Marks a warning as one about the coordinators. Released nodes send these words, and the server reads
/// them, so they must not change. The constant is not for programs.
#[doc(hidden)]
pub const STOPS_COORDINATORS: &str = "would stop the coordinators";

/// The voters of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Voters {
    pub group: GroupId,
    /// The voters that answer.
    pub up: Vec<NodeId>,
    /// The others.
    pub down: Vec<NodeId>,
}

impl Voters {
    /// Sorts the voters of a group by whether they answer.
    pub fn new(
        group: GroupId,
        all: impl IntoIterator<Item = NodeId>,
        is_up: impl Fn(&NodeId) -> bool,
    ) -> Self {
        let (up, down) = all.into_iter().partition(is_up);
        Self { group, up, down }
    }

    /// Returns the voters of all groups, as the coordinators' leader sees them.
    pub fn observed(map: &ClusterMap, observed: &Observed) -> Vec<Self> {
        let members = &observed.membership;
        let answers = |node: &NodeId| members.alive.contains(node);
        let lives = |node: &NodeId| observed.workers.get(node).is_some_and(|seen| seen.alive || seen.unknown);
        let shards = map.shards.values().map(|shard| {
            let report = observed.shards.get(&shard.group).filter(|report| !report.voters.is_empty());
            Self::new(shard.group, report.map_or(&shard.replicas, |report| &report.voters).clone(), lives)
        });
        shards.chain([Self::new(GroupId::COORDINATOR, members.voters.clone(), answers)]).collect()
    }

    /// Returns whether the group has a majority, and none to spare.
    pub fn is_at_risk(&self) -> bool {
        let (up, all) = (self.up.len(), self.up.len() + self.down.len());
        is_majority(up, all) && !is_majority(up - 1, all)
    }
}

/// Returns the warnings about these groups: at most one about the coordinators, and two about the shards.
pub fn warnings(map: &ClusterMap, groups: &[Voters]) -> Vec<Warning> {
    let (coordinators, shards): (Vec<_>, Vec<_>) =
        groups.iter().filter(|voters| voters.is_at_risk()).partition(|it| it.group == GroupId::COORDINATOR);
    let (few, degraded): (Vec<_>, Vec<_>) = shards.into_iter().partition(|voters| voters.down.is_empty());
    let coordinators = coordinators.into_iter().map(|voters| of_coordinators(map, voters));
    coordinators.chain(of_degraded_shards(map, &degraded)).chain(of_small_shards(map, &few)).collect()
}

fn of_coordinators(map: &ClusterMap, Voters { up, down, .. }: &Voters) -> Warning {
    let addr = |node: &NodeId| Some(map.coordinators.get(node)?.addr.as_str());
    let why = match (up.len(), down.len()) {
        (1, 0) => "there is only one".to_owned(),
        (2, 0) => "there are only two, and they need each other".to_owned(),
        (up, down) => format!("only {up} of {} answer", up + down),
    };
    let missing = SAFE_VOTERS.saturating_sub(map.coordinators.len());
    let add = |worker: &&Worker| format!("run `quoring coordinators add {}`", quoted(&worker.addr));
    let steps: Vec<_> = further_coordinators(map, missing).iter().map(add).collect();
    let remedy = if let Some(lost) = down.iter().find_map(addr) {
        let removal = format!("quoring coordinators remove {}", quoted(lost));
        format!("restart the one at {lost}; if it is lost for good, run `{removal}`")
    } else if missing == 0 {
        "wait for the change of the coordinators; to see its progress, run `quoring coordinators`".to_owned()
    } else if steps.len() == missing {
        format!("{}; that works for serve nodes, and not for plain workers", steps.join(", then "))
    } else {
        start_nodes(map, missing - steps.len())
    };
    let nodes = one_of(up.iter().filter_map(addr));
    Warning { detail: format!("the loss of {nodes} {STOPS_COORDINATORS}, as {why}"), remedy }
}

/// Chooses up to `count` workers to become coordinators, each in a zone that has the fewest.
fn further_coordinators(map: &ClusterMap, count: usize) -> Vec<&Worker> {
    let seated = map.coordinators.keys().filter_map(|node| map.workers.get(node));
    let mut chosen: Vec<&Worker> = Vec::new();
    for _ in 0..count {
        let free = map.workers.iter().filter(|(node, worker)| {
            !map.coordinators.contains_key(node) && !worker.draining && !chosen.contains(worker)
        });
        let neighbours = |worker: &&Worker| {
            let others = seated.clone().chain(chosen.iter().copied());
            others.filter(|other| other.zone.is_some() && other.zone == worker.zone).count()
        };
        let next = free.map(|(_, worker)| worker).min_by_key(neighbours);
        chosen.extend(next);
    }
    chosen
}

fn of_degraded_shards(map: &ClusterMap, shards: &[&Voters]) -> Option<Warning> {
    let down = shards.iter().flat_map(|voters| &voters.down).find_map(|node| map.workers.get(node))?;
    let (id, addr) = (&down.id, &down.addr);
    Some(Warning {
        detail: format!("{}, as a replica is down", would_stop(map, shards)),
        remedy: format!("restart worker {id} at {addr}; if it is lost for good, run `quoring remove {id}`"),
    })
}

fn of_small_shards(map: &ClusterMap, shards: &[&Voters]) -> Option<Warning> {
    let copies = if shards.first()?.up.len() == 1 { "one replica is" } else { "two replicas are" };
    let missing = SAFE_VOTERS.saturating_sub(map.workers.values().filter(|worker| !worker.draining).count());
    let remedy = if missing > 0 {
        start_nodes(map, missing)
    } else if (map.settings.replication as usize) < SAFE_VOTERS {
        format!("run `quoring settings set replication={SAFE_VOTERS}`")
    } else {
        "wait for the other replicas; to see their progress, run `quoring status`".to_owned()
    };
    Some(Warning { detail: format!("{}, as {copies} too few", would_stop(map, shards)), remedy })
}

fn would_stop(map: &ClusterMap, shards: &[&Voters]) -> String {
    let needed: BTreeSet<_> = shards.iter().flat_map(|voters| &voters.up).collect();
    let nodes = one_of(needed.into_iter().filter_map(|node| Some(map.workers.get(node)?.addr.as_str())));
    match shards {
        [shard] => format!("the loss of {nodes} would stop shard {}", shard.group),
        _ => format!("the loss of {nodes} would stop up to {} of {} shards", shards.len(), map.shards.len()),
    }
}

fn start_nodes(map: &ClusterMap, count: usize) -> String {
    let seed = map.coordinators.values().next().map_or("HOST:PORT", |coordinator| &coordinator.addr);
    let nodes = if count == 1 { "node" } else { "nodes" };
    format!(
        "start {count} more serve {nodes} with --join {}; for the next step, run `quoring status`",
        quoted(seed)
    )
}

/// Quotes an IPv6 address, whose brackets a shell would expand.
fn quoted(addr: &str) -> String {
    if addr.starts_with('[') { format!("'{addr}'") } else { addr.to_owned() }
}

/// Names the nodes of which none may be lost.
fn one_of<'a>(addrs: impl Iterator<Item = &'a str>) -> String {
    let addrs: Vec<_> = addrs.collect();
    match addrs.len() {
        1..=MAX_NAMED_NODES => format!("a single node ({})", addrs.join(" or ")),
        _ => "a single node".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    //! Tests of [`super`]: which groups are at risk, and what the warnings say.

    use quoring_api::ids::StoreId;

    use super::*;
    use crate::{
        config::Settings,
        ring::map::{
            Coordinator,
            sample::{CLUSTER_ID, MapBuilder},
        },
    };

    /// Returns the warnings about a cluster whose first nodes coordinate, and whose one shard is on the first
    /// workers.
    fn said(coordinators: u64, workers: u64, replication: u32, down: &[u64]) -> Vec<String> {
        let (addr, store) = (|node: u64| format!("n:{node}"), StoreId::default());
        let members = (1..=coordinators).map(|node| (NodeId(node), Coordinator { addr: addr(node), store }));
        let settings = Settings { replication, ..Settings::default() };
        let mut map = ClusterMap::initial(CLUSTER_ID, settings, members.collect());
        for node in 1..=workers {
            let id = format!("w{node}").parse().unwrap();
            map.workers
                .insert(NodeId(node), Worker { id, addr: addr(node), store, zone: None, draining: false });
        }
        let voters = |group, count| {
            Voters::new(GroupId(group), (1..=count).map(NodeId), |node| !down.contains(&node.0))
        };
        let groups = [voters(0, coordinators), voters(1, workers.min(replication.into()))];
        warnings(&map, &groups).iter().map(Warning::to_string).collect()
    }

    #[test]
    fn a_group_is_at_risk_with_a_bare_majority() {
        for (all, at_risk) in [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3)] {
            for up in 0..=all {
                let voters = Voters::new(GroupId(1), (1..=all).map(NodeId), |node| node.0 <= up);
                assert_eq!(voters.is_at_risk(), up == at_risk, "{up} of {all}");
            }
        }
        assert!(said(3, 3, 3, &[]).is_empty() && said(5, 5, 5, &[5]).is_empty());
    }

    #[test]
    fn a_cluster_that_grew_from_one_node_is_told_to_add_its_workers() {
        let expected = "the loss of a single node (n:1) would stop the coordinators, as there is only one; run \
        `quoring coordinators add n:2`, then run `quoring coordinators add n:3`; that works for serve nodes, and \
        not for plain workers";
        assert_eq!(said(1, 4, 3, &[]), [expected]);
    }

    #[test]
    fn further_coordinators_are_chosen_in_further_zones() {
        let mut map = MapBuilder::new(Settings::default()).workers("w", 1..=5).build();
        for (worker, zone) in map.workers.values_mut().zip(["a", "a", "b", "b", "c"]) {
            worker.zone = Some(zone.to_owned());
        }
        map.coordinators.insert(NodeId(1), Coordinator { addr: "n:1".into(), store: StoreId::default() });
        let chosen: Vec<_> = further_coordinators(&map, 2).iter().map(|worker| worker.id.as_str()).collect();
        assert_eq!(chosen, ["w3", "w5"]);
    }

    #[test]
    fn a_small_cluster_is_told_what_it_lacks() {
        let expected = [
            "the loss of a single node (n:1) would stop the coordinators, as there is only one; start 1 more \
         serve node with --join n:1; for the next step, run `quoring status`",
            "the loss of a single node (n:1 or n:2) would stop shard 1, as two replicas are too few; start 1 more \
         serve node with --join n:1; for the next step, run `quoring status`",
        ];
        assert_eq!(said(1, 2, 3, &[]), expected);
        let expected = "the loss of a single node (n:1) would stop shard 1, as one replica is too few; run \
        `quoring settings set replication=3`";
        assert_eq!(said(3, 3, 1, &[]), [expected]);
    }

    #[test]
    fn a_node_that_is_down_is_named() {
        let expected = [
            "the loss of a single node (n:1 or n:3) would stop the coordinators, as only 2 of 3 answer; restart the \
         one at n:2; if it is lost for good, run `quoring coordinators remove n:2`",
            "the loss of a single node (n:1 or n:3) would stop shard 1, as a replica is down; restart worker w2 at \
         n:2; if it is lost for good, run `quoring remove w2`",
        ];
        assert_eq!(said(3, 3, 3, &[2]), expected);
    }
}
