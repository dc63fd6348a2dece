//! The body of `/cluster/verify`.

use std::cmp::Reverse;

use quoring_api::{
    command::Timestamp,
    ids::{GroupId, NodeId},
};
use serde::{Deserialize, Serialize};

use super::runs::{Outcome, Verification};
use crate::ring::map::ClusterMap;

/// The most findings in a report.
const MAX_FINDINGS: usize = 1_000;

/// The progress and the results of the latest run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The run's number; 0 before the first.
    pub run: u64,
    /// Whether it has tried every shard.
    pub done: bool,
    /// Whether it is done, and every shard was consistent when it was last compared.
    pub ok: bool,
    /// When it began (RFC 3339).
    pub started_at: Option<String>,
    /// When it was done.
    pub finished_at: Option<String>,
    /// The number of shards in the run.
    pub shards: usize,
    /// The number of them that it has tried.
    pub checked: usize,
    /// The size of one replica of each of those, bytes.
    pub bytes: u64,
    /// The shards that are not consistent, or were repaired; the worst come first.
    pub findings: Vec<Finding>,
}

/// A shard that needs attention.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The shard.
    pub shard: GroupId,
    /// The log index of its last comparison.
    pub index: u64,
    /// What that has shown.
    pub result: Outcome,
    /// The workers whose replicas are damaged, or were.
    pub damaged: Vec<String>,
    /// The workers that did not answer.
    pub missing: Vec<String>,
}

impl Report {
    /// Returns the report on the latest run, whose times `show` formats.
    pub fn of(verification: &Verification, map: &ClusterMap, show: fn(Timestamp) -> String) -> Self {
        let Some(run) = verification.run.filter(|run| run.number > 0) else { return Self::default() };
        let name = |node: &NodeId| {
            map.workers.get(node).map_or_else(|| format!("node {node}"), |worker| worker.id.to_string())
        };
        let findings = verification.verdicts.iter().filter_map(|(start, verdict)| {
            let is_notable = verdict.outcome != Outcome::Consistent || !verdict.damaged.is_empty();
            Some(Finding {
                shard: map.shards.get(start).filter(|_| is_notable)?.group,
                index: verdict.index,
                result: verdict.outcome,
                damaged: verdict.damaged.iter().map(name).collect(),
                missing: verdict.missing.iter().map(name).collect(),
            })
        });
        let mut findings: Vec<_> = findings.collect();
        findings.sort_by_key(|finding| Reverse(finding.result));
        findings.truncate(MAX_FINDINGS);
        let checked = || verification.verdicts.values().filter(|verdict| verdict.run == run.number);
        Self {
            run: run.number,
            done: run.finished_at.is_some(),
            ok: run.finished_at.is_some() && verification.unsettled().next().is_none(),
            started_at: Some(show(run.started_at)),
            finished_at: run.finished_at.map(show),
            shards: checked().count() + verification.pending(map).len(),
            checked: checked().count(),
            bytes: checked().map(|verdict| verdict.bytes).sum(),
            findings,
        }
    }
}
