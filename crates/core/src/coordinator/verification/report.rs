//! Builds the response of `/cluster/verify`.

use std::cmp::Reverse;

#[doc(hidden)]
pub use quoring_api::bodies::verification::{Finding, Report};
use quoring_api::{command::Timestamp, ids::NodeId};

use super::runs::{Outcome, Verification};
use crate::ring::map::ClusterMap;

/// The most findings in a report.
const MAX_FINDINGS: usize = 1_000;

/// Returns the report on the latest run, whose times `show` formats.
pub fn report(verification: &Verification, map: &ClusterMap, show: fn(Timestamp) -> String) -> Report {
    let Some(run) = verification.run.filter(|run| run.number > 0) else { return Report::default() };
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
    Report {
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
