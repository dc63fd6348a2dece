//! Calls that inform operators. Every node with a gateway answers them, and no decision depends on them. They
//! need no cluster version: a binary that lacks them answers with an error, which shows that it runs.

use std::collections::{BTreeMap, BTreeSet};

use quoring_api::{
    bodies::{
        diagnosis::{Finding, Vitals},
        events::Event,
    },
    ids::{GroupId, NodeId},
};
use quoring_core::quorum::fitness::Fitness;
use serde::{Deserialize, Serialize};

use super::calls;

calls! {
    188 ReadReport => Report;
    189 ReadHistory => Vec<Interval>;
    190 ReadDebugReport => String;
    191 AddEvents => u64;
    192 ListEvents => Vec<Event>;
    193 ReadRoundTrips => MicrosByPeer;
}

/// Returns what a node knows about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReadReport;

/// What a node knows about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The `host:port` that it advertises.
    pub(crate) addr: String,
    /// Whether its clients need TLS.
    pub(crate) is_secure: bool,
    pub(crate) is_ready: bool,
    pub(crate) vitals: Vitals,
    /// What is wrong with the node itself, and with the groups that it leads.
    #[serde(with = "without_causes")]
    pub(crate) findings: Vec<Finding>,
    /// The coordinators and the other members of its groups that answer it, and those that do not.
    pub(crate) hears: BTreeSet<NodeId>,
    pub(crate) misses: BTreeSet<NodeId>,
    pub(crate) replicas: Vec<ReplicaView>,
    /// Whether it is known to run as a plain worker, which cannot coordinate. The asking node sets this.
    #[serde(skip)]
    pub(crate) is_only_worker: bool,
    /// Which of its replicas cannot vote and acknowledge. The asking node sets this, too.
    #[serde(skip)]
    pub(crate) fitness: Fitness,
}

/// The released encoding of findings. It lacks their causes, which only the asking node can tell.
mod without_causes {
    use quoring_api::{
        bodies::diagnosis::{Finding, Severity},
        ids::GroupId,
    };
    use serde::{Deserialize as _, Deserializer, Serializer};

    type Fields = (String, Severity, Vec<String>, Vec<GroupId>, String, String);

    pub(super) fn serialize<S: Serializer>(findings: &[Finding], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(
            findings.iter().map(|it| (&it.kind, it.severity, &it.nodes, &it.shards, &it.detail, &it.remedy)),
        )
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Finding>, D::Error> {
        let finding = |fields: Fields| {
            let mut it = Finding::default();
            (it.kind, it.severity, it.nodes, it.shards, it.detail, it.remedy) = fields;
            it
        };
        Ok(Vec::<Fields>::deserialize(from)?.into_iter().map(finding).collect())
    }
}

/// What a replica knows about its group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaView {
    pub(crate) group: GroupId,
    /// The leader, if it answers this replica. The replica names itself only while it has a majority.
    pub(crate) leader: Option<NodeId>,
    /// For how long the replica has known no such leader, milliseconds.
    pub(crate) leaderless_ms: u64,
    /// The voters: two sets while they change.
    pub(crate) voters: Vec<BTreeSet<NodeId>>,
}

/// Returns the requests for data that a node has answered in the last hour, the newest interval first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReadHistory;

/// The requests for data of one interval.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Interval {
    pub(crate) requests: u64,
    /// The requests that got 503, 504 or 507.
    pub(crate) errors: u64,
    /// The requests that took at most each bound of the latency histograms.
    pub(crate) within: Vec<u64>,
}

/// Returns a node's latest round trip to each peer that still answers it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReadRoundTrips;

/// Round trips in microseconds.
pub(crate) type MicrosByPeer = BTreeMap<NodeId, u64>;

/// Returns what a bug report needs of a node, as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReadDebugReport;

/// Adds events to a node's list. Returns a number that changes when the node restarts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AddEvents(pub(crate) Vec<Event>);

/// Returns the newest events of a node's list, the oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ListEvents {
    pub(crate) limit: usize,
    pub(crate) kind: Option<String>,
}

#[cfg(test)]
mod tests {
    use quoring_api::bodies::diagnosis::Severity;

    use super::*;
    use crate::cluster::rpc::tests::row;

    #[test]
    fn calls_have_fixed_bytes() {
        let (mut vitals, mut finding, mut event) = (Vitals::default(), Finding::default(), Event::default());
        (vitals.version, vitals.commit, vitals.uptime_ms) = ("v".into(), Some("c".into()), 1);
        (vitals.millicores, vitals.processors, vitals.memory_bytes) = (2, 3, 4);
        (vitals.memory_limit_bytes, vitals.disk_bytes, vitals.room_bytes) = (Some(5), Some(6), Some(7));
        (finding.kind, finding.severity, finding.nodes) = ("k".into(), Severity::Critical, vec!["n".into()]);
        (finding.shards, finding.detail, finding.remedy) = (vec![GroupId(3)], "d".into(), "r".into());
        (event.time, event.id, event.kind) = ("t".into(), "i".into(), "k".into());
        (event.severity, event.text, event.by) = (Severity::Warning, "x".into(), Some("b".into()));
        (event.node, event.shards) = (Some("n".into()), vec![GroupId(3)]);
        let voters = vec![[NodeId(6)].into()];
        let report = Report {
            addr: "a".into(),
            is_secure: false,
            is_ready: true,
            is_only_worker: false,
            fitness: Fitness::default(),
            vitals,
            findings: vec![finding],
            hears: [NodeId(8)].into(),
            misses: [NodeId(9)].into(),
            replicas: vec![ReplicaView {
                group: GroupId(3),
                leader: Some(NodeId(4)),
                leaderless_ms: 5,
                voters,
            }],
        };
        let report_text = "01 'a' | 00 01 | 01 'v' 01 01 'c' 01 02 03 04 01 05 01 06 01 07 | \
            01 01 'k' 02 01 01 'n' 01 03 01 'd' 01 'r' | 01 08 | 01 09 | 01 03 01 04 05 01 01 06";
        let events_text = "01 | 01 't' 01 'i' 01 'k' 01 01 'x' 01 01 'b' 01 01 'n' 01 03";
        let interval = Interval { requests: 1, errors: 2, within: vec![3] };
        let rows = [
            row(ReadReport, "", &report, report_text),
            row(ReadHistory, "", &vec![interval], "01 | 01 02 01 03"),
            row(ReadDebugReport, "", &"j".to_owned(), "01 'j'"),
            row(AddEvents(vec![event.clone()]), events_text, &7, "07"),
            row(ListEvents { limit: 2, kind: Some("k".into()) }, "02 01 01 'k'", &vec![event], events_text),
            row(ReadRoundTrips, "", &[(NodeId(4), 5)].into(), "01 | 04 05"),
        ];
        assert_eq!(rows, [188, 189, 190, 191, 192, 193]);
        assert_eq!(rows, METHODS, "a call without a row");
    }
}
