//! Invariants that hold at every moment, whatever fails. All replicas that have applied an index have applied
//! the same entry there, and it never changes, not even in a crash. Therefore the applied prefixes agree, and
//! no committed entry is lost, as long as a replica that applied it, or one that had it then, is checked
//! again.
//!
//! A single leader per term is not an invariant. Votes are ordered by term and node (openraft's
//! `leader_id_adv`, as in Paxos), and a leader is superseded by a higher node of the same term.

use std::collections::{BTreeMap, BTreeSet};

use openraft::storage::RaftLogReader as _;
use quoring::cluster::consensus::copies::VoterSets;
use quoring_api::ids::{GroupId, NodeId};
use quoring_core::quorum::has_quorum;
use tokio::runtime::{Builder, Runtime};
use xxhash_rust::xxh3::xxh3_64;

use super::{net::NodeIndex, node::Node};

/// An applied entry: its term, and a hash of the whole entry.
type Seen = (u64, u64);

pub(crate) struct Invariants {
    /// Nodes that a recovery abandons while they run. Their history is no longer that of the cluster.
    pub(crate) exempt: Vec<NodeIndex>,
    /// Leaders of each group, by term.
    leaders: BTreeSet<(GroupId, u64, NodeId)>,
    /// The entry applied in a group at an index, and the node on which it was first seen.
    applied: BTreeMap<(GroupId, u64), (Seen, NodeIndex)>,
    /// The next index to compare of each replica.
    compared: BTreeMap<(NodeIndex, GroupId), u64>,
    /// Runs log reads outside the nodes' runtimes and simulated clocks.
    runtime: Runtime,
}

impl Default for Invariants {
    fn default() -> Self {
        let runtime = Builder::new_current_thread().build().expect("a runtime without drivers");
        Self {
            exempt: Vec::new(),
            leaders: BTreeSet::new(),
            applied: BTreeMap::new(),
            compared: BTreeMap::new(),
            runtime,
        }
    }
}

impl Invariants {
    /// Interval between two comparisons of applied entries, ms.
    pub(crate) const CHECK_INTERVAL_MS: u64 = 50;

    /// Starts a new incarnation of a node: its whole remaining log is compared again.
    pub(crate) fn forget(&mut self, place: NodeIndex) {
        self.compared.retain(|(other, _), _| *other != place);
    }

    /// Returns the number of applied entries seen.
    pub(crate) fn entries(&self) -> usize {
        self.applied.len()
    }

    /// Returns the number of leaderships seen, over all groups.
    pub(crate) fn leaderships(&self) -> usize {
        self.leaders.len()
    }

    pub(crate) fn record_leaders(&mut self, nodes: &[Node]) {
        for headless in nodes.iter().filter_map(Node::headless) {
            for group in headless.host().all() {
                let Some(term) = group.leader_term() else { continue };
                let Some(me) = headless.links().identity().node else { continue };
                self.leaders.insert((group.id(), term, me));
            }
        }
    }

    /// Checks, after a store was set aside, that the last voters of every group have a majority that is not
    /// lost.
    pub(crate) fn check_majorities(&self, nodes: &[Node], lost: &BTreeSet<NodeId>) -> Result<(), String> {
        if nodes.iter().any(|node| !node.is_up() && !node.is_spare()) {
            return Ok(());
        }
        let mut newest: BTreeMap<u64, VoterSets> = BTreeMap::new();
        for host in nodes.iter().filter_map(Node::headless).map(|node| node.host()) {
            for group in host.store().groups() {
                let (known, voters) =
                    (newest.entry(group).or_default(), host.known_voters(GroupId(group)).latest);
                if voters.index >= known.index {
                    *known = voters;
                }
            }
        }
        match newest.iter().find(|(_, voters)| !has_quorum(&voters.sets, |voter| !lost.contains(voter))) {
            Some((group, voters)) => Err(format!("group {group} has lost its majority of {:?}", voters.sets)),
            None => Ok(()),
        }
    }

    pub(crate) fn check_applied(&mut self, nodes: &[Node]) -> Result<(), String> {
        for node in nodes.iter().filter(|node| !self.exempt.contains(&node.place)) {
            let Some(headless) = node.headless().cloned() else { continue };
            for group in headless.host().all() {
                let Some(applied) = group.reader().applied() else { continue };
                let from = self.compared.get(&(node.place, group.id())).copied().unwrap_or(0);
                if from > applied.index {
                    continue;
                }
                let mut log = headless.host().store().log(group.id().0);
                let read = log.try_get_log_entries(from..=applied.index);
                let entries = self.runtime.block_on(read).map_err(|error| error.to_string())?;
                for entry in entries {
                    let mut bytes = Vec::new();
                    raft_store::entry::encode(&entry, &mut bytes);
                    let (index, seen) = (entry.log_id.index, (entry.log_id.leader_id.term, xxh3_64(&bytes)));
                    let known = *self.applied.entry((group.id(), index)).or_insert((seen, node.place));
                    if known.0 != seen {
                        return Err(format!(
                            "entry {index} of group {} is {seen:?} on {}, and was {:?} on {}",
                            group.id(),
                            node.name,
                            known.0,
                            nodes[known.1].name
                        ));
                    }
                }
                self.compared.insert((node.place, group.id()), applied.index + 1);
            }
        }
        Ok(())
    }
}
