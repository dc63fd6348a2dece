//! Judges the nodes: which of them run, and what to do about the others.
//!
//! Silence is no proof of death. A node is called down only if its port refuses connections and no other node
//! hears it, and only then is the operator told to start it.

use std::collections::{BTreeMap, BTreeSet};

use quoring_api::{
    bodies::diagnosis::{Finding, NodeState},
    ids::NodeId,
};
use quoring_core::{
    quorum::{fitness::Lacks, is_majority},
    ring::map::ClusterMap,
};

use super::{
    kinds::{DISK_FULL, DISK_STALLED, NETWORK_CUT, NODE_DOWN, REPLICA_DIVERGED},
    words,
};
use crate::{cluster::rpc::monitoring::Report, runtime::shell::quote};

/// The others may take this long to reach a node that has started, milliseconds.
const FIRST_CONTACT_MS: u64 = 5_000;

/// What came of asking a node for its report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Answer {
    Report(Box<Report>),
    /// It has answered without a report, as an older binary does.
    Bare,
    /// Nothing listens at its port.
    Closed,
    /// Another node listens there.
    Displaced,
    /// The two nodes do not share a secret.
    OtherSecret,
    /// TLS fails between the two nodes, for this reason.
    Distrusted(String),
    /// The two nodes do not accept each other, for this further reason.
    Refused(String),
    /// It has not answered. The text is the cause, if one is known.
    Silent(Option<String>),
}

impl Answer {
    pub(super) fn report(&self) -> Option<&Report> {
        if let Self::Report(report) = self { Some(report) } else { None }
    }
}

/// The answers of all nodes to one of them.
pub(super) struct Nodes<'a> {
    pub(super) map: &'a ClusterMap,
    pub(super) me: NodeId,
    answers: &'a BTreeMap<NodeId, Answer>,
    /// The nodes that some other node than the asking one hears.
    heard: BTreeSet<NodeId>,
    pub(super) lacks: Lacks,
}

impl<'a> Nodes<'a> {
    pub(super) fn new(map: &'a ClusterMap, me: NodeId, answers: &'a BTreeMap<NodeId, Answer>) -> Self {
        let others =
            answers.iter().filter(|(node, _)| **node != me).filter_map(|(_, answer)| answer.report());
        let heard = others.flat_map(|report| &report.hears).copied().collect();
        let mut lacks = Lacks::default();
        for (node, answer) in answers {
            answer.report().inspect(|report| lacks.add(*node, &report.fitness));
        }
        Self { map, me, answers, heard, lacks }
    }

    pub(super) fn reports(&self) -> impl Iterator<Item = (NodeId, &'a Report)> + use<'a> {
        self.answers.iter().filter_map(|(node, answer)| Some((*node, answer.report()?)))
    }

    pub(super) fn report(&self, node: NodeId) -> Option<&'a Report> {
        self.answers.get(&node)?.report()
    }

    /// Returns whether the asking node reaches a node. A busy node may be late with its report. A node that
    /// the map lacks has joined since, or is leaving.
    pub(super) fn is_reached(&self, node: NodeId) -> bool {
        match self.answers.get(&node) {
            None | Some(Answer::Report(_) | Answer::Bare) => true,
            Some(Answer::Silent(None)) if node == self.me => true,
            Some(Answer::Silent(None)) => self.report(self.me).is_some_and(|own| own.hears.contains(&node)),
            Some(_) => false,
        }
    }

    pub(super) fn runs(&self, node: NodeId) -> bool {
        self.is_reached(node) || self.heard.contains(&node)
    }

    pub(super) fn is_down(&self, node: NodeId) -> bool {
        !self.runs(node) && self.answers.get(&node) == Some(&Answer::Closed)
    }

    /// Returns whether a recovery has excluded a node. It must never run again: such nodes could form a
    /// majority among themselves, and acknowledge writes that are then lost.
    pub(super) fn is_abandoned(&self, node: NodeId) -> bool {
        let store = self.map.workers.get(&node).map(|worker| worker.store);
        let store = store.or_else(|| Some(self.map.coordinators.get(&node)?.store));
        store.is_some_and(|store| self.map.given_up.contains(&store))
    }

    /// Returns whether a node can acknowledge writes, as far as its replicas have no [lacks](Self::lacks).
    pub(super) fn can_vote(&self, node: NodeId) -> bool {
        let is_stalled = |report: &Report| report.findings.iter().any(|finding| DISK_STALLED.is(finding));
        self.runs(node) && !self.report(node).is_some_and(is_stalled)
    }

    /// Returns whether a worker could become a coordinator.
    pub(super) fn may_coordinate(&self, node: NodeId) -> bool {
        self.runs(node) && !self.report(node).is_some_and(|report| report.is_only_worker)
    }

    pub(super) fn is_full(&self, node: NodeId) -> bool {
        self.report(node).is_some_and(|report| report.findings.iter().any(|finding| DISK_FULL.is(finding)))
    }

    /// Returns whether a worker has differed from the others. It still votes, but serves none of its shards.
    pub(super) fn is_fenced(&self, node: NodeId) -> bool {
        // The coordinators' leader reports the verdicts about other nodes, too.
        self.report(node).is_some_and(|report| {
            report.findings.iter().any(|it| REPLICA_DIVERGED.is(it) && it.nodes.contains(&report.addr))
        })
    }

    fn has_majority<'v>(&self, voters: impl ExactSizeIterator<Item = &'v NodeId>) -> bool {
        let all = voters.len();
        is_majority(voters.filter(|node| self.can_vote(**node)).count(), all)
    }

    /// Returns whether a majority of the coordinators can vote.
    pub(super) fn has_coordinators(&self) -> bool {
        self.has_majority(self.map.coordinators.keys())
    }

    /// Returns whether the coordinators and a node's shards have their majorities, which its removal needs.
    fn is_removable(&self, node: NodeId) -> bool {
        self.has_coordinators()
            && self.map.shards_of(node).all(|(_, it)| self.has_majority(it.replicas.iter()))
    }

    pub(super) fn name(&self, node: NodeId) -> String {
        words::node(self.map, node)
    }

    pub(super) fn addrs(&self, nodes: impl IntoIterator<Item = NodeId>) -> Vec<String> {
        nodes.into_iter().filter_map(|node| words::addr(self.map, node)).cloned().collect()
    }

    /// Says why a node cannot vote.
    pub(super) fn absence(&self, node: NodeId) -> String {
        let name = self.name(node);
        match self.answers.get(&node) {
            _ if self.is_abandoned(node) => format!("{name} was given up by a recovery"),
            Some(Answer::Closed) => format!("{name} is down"),
            Some(Answer::Displaced) => format!("{name} is gone, and another node has its address"),
            Some(Answer::OtherSecret) => format!("{name} runs, but does not share this node's secret"),
            Some(Answer::Refused(why) | Answer::Distrusted(why)) => {
                format!("{name} runs, but takes no part ({why})")
            }
            Some(Answer::Silent(Some(why))) => format!("{name} does not answer ({why})"),
            Some(Answer::Silent(None)) => format!("{name} does not answer"),
            _ => format!("the disk of {name} hangs"),
        }
    }

    /// Says how to bring back nodes that cannot vote. It is `None` if all of them are abandoned.
    pub(super) fn revival(&self, nodes: &BTreeSet<NodeId>) -> Option<String> {
        let (mut down, mut silent, mut refusing) = (Vec::new(), Vec::new(), Vec::new());
        let (mut displaced, mut stalled) = (Vec::new(), Vec::new());
        let (mut has_other_secret, mut is_distrusted) = (false, false);
        for node in nodes.iter().filter(|node| !self.is_abandoned(**node)) {
            match self.answers.get(node) {
                Some(Answer::Closed) => down.push(self.name(*node)),
                Some(Answer::Displaced) => displaced.push(self.name(*node)),
                Some(Answer::OtherSecret) => has_other_secret = true,
                Some(Answer::Distrusted(_)) => is_distrusted = true,
                Some(Answer::Silent(_)) => silent.extend(self.addrs([*node])),
                Some(Answer::Refused(_)) => refusing.extend(self.addrs([*node])),
                _ => stalled.extend(self.addrs([*node])),
            }
        }
        let steps = [
            (!down.is_empty()).then(|| format!("restart {}", words::list(&down))),
            (!silent.is_empty()).then(|| {
                format!("check the process, the machine and the network of {}", words::list(&silent))
            }),
            (!displaced.is_empty()).then(|| {
                format!("find the directory of {}, and start a node on it", words::list(&displaced))
            }),
            has_other_secret.then(|| "give all nodes the same secret_file".to_owned()),
            is_distrusted
                .then(|| "give all nodes the same CA file, and a valid certificate from it".to_owned()),
            (!stalled.is_empty())
                .then(|| format!("look for disk errors in dmesg at {}", words::list(&stalled))),
            refusing.first().map(|addr| {
                format!(
                    "follow the node's own advice: run `{}`",
                    words::health_command(addr, self.is_secure())
                )
            }),
        ];
        steps.into_iter().flatten().reduce(|all, step| format!("{all}, and {step}"))
    }

    fn is_secure(&self) -> bool {
        self.report(self.me).is_some_and(|own| own.is_secure)
    }

    /// Says how to bring back a node, and how to give it up.
    pub(super) fn remedy(&self, node: NodeId) -> String {
        match self.revival(&[node].into()) {
            Some(revival) => format!("{revival}; if it is lost for good, {}", self.removal(node)),
            None => format!("keep {} switched off, and {}", self.name(node), self.removal(node)),
        }
    }

    /// Says how to give up a node.
    pub(super) fn removal(&self, node: NodeId) -> String {
        let [addr, seed] = [node, self.me].map(|node| quote(&self.addrs([node]).concat()).into_owned());
        let is_displaced = self.answers.get(&node) == Some(&Answer::Displaced);
        match (self.map.workers.get(&node), self.map.coordinators.contains_key(&node)) {
            _ if !self.is_removable(node) => "first fix the critical findings".to_owned(),
            (Some(_), true) if is_displaced => {
                format!("run `quoring replace {addr}`")
            }
            (Some(worker), true) => {
                let zone = words::zone_flag(worker);
                format!("start a new node with --join {seed}{zone}, and run `quoring replace {addr}`")
            }
            (Some(worker), false) => format!("run `quoring remove {}`", worker.id),
            (None, _) if is_displaced => format!("run `quoring coordinators add {addr}`"),
            (None, _) => format!("run `quoring coordinators remove {addr}`"),
        }
    }

    /// Returns the findings about nodes that do not run, and about nodes that do not reach each other.
    pub(super) fn findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        let mut cuts: BTreeMap<NodeId, BTreeSet<NodeId>> = BTreeMap::new();
        for node in self.answers.keys().copied().filter(|node| !self.is_reached(*node)) {
            if self.runs(node) {
                cuts.entry(node).or_default().insert(self.me);
                continue;
            }
            let mut finding = NODE_DOWN.finding(self.absence(node), self.remedy(node));
            finding.nodes = self.addrs([node]);
            finding.shards = self.map.shards_of(node).map(|(_, shard)| shard.group).collect();
            findings.push(finding);
        }
        for (node, report) in self.reports().filter(|(node, _)| *node != self.me) {
            let has_run_long = |report: &Report| report.vitals.uptime_ms >= FIRST_CONTACT_MS;
            for missed in
                report.misses.iter().filter(|missed| self.report(**missed).is_some_and(has_run_long))
            {
                cuts.entry(*missed).or_default().insert(node);
            }
        }
        for (node, callers) in cuts {
            let mut nodes = self.addrs(callers);
            let detail =
                format!("{} runs, but cannot be reached from {}", self.name(node), words::list(&nodes));
            let remedy = "repair the network between them; to collect their logs, which have the error, \
                          run `quoring debug report.tar.gz`";
            let mut finding = NETWORK_CUT.finding(detail, remedy.to_owned());
            nodes.splice(..0, self.addrs([node]));
            finding.nodes = nodes;
            findings.push(finding);
        }
        findings
    }

    pub(super) fn states(&self) -> Vec<NodeState> {
        let describe = |(node, answer): (&NodeId, &Answer)| {
            let mut state = answer.report().map(own_state).unwrap_or_default();
            state.node = *node;
            state.worker = self.map.workers.get(node).map(|worker| worker.id.to_string());
            state.coordinates = self.map.coordinators.contains_key(node);
            state.addr = words::addr(self.map, *node).cloned().unwrap_or(state.addr);
            if answer.report().is_none() {
                let lost = if self.is_down(*node) { "down" } else { "unreachable" };
                state.state = if self.is_reached(*node) { "running" } else { lost }.to_owned();
            }
            state
        };
        self.answers.iter().map(describe).collect()
    }
}

/// Returns the state of a node as far as its own report tells it.
pub(super) fn own_state(report: &Report) -> NodeState {
    let mut state = NodeState::default();
    state.addr.clone_from(&report.addr);
    state.state = if report.is_ready { "ready" } else { "unready" }.to_owned();
    state.vitals = Some(report.vitals.clone());
    state
}
