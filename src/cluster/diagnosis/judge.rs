//! The one function that judges the cluster. It is pure.

use std::{cmp::Reverse, collections::BTreeMap};

use quoring_api::{
    bodies::diagnosis::{Diagnosis, Finding, Severity},
    ids::NodeId,
};
use quoring_core::ring::map::{ClusterMap, IndexedMap};

use super::{
    causes, groups,
    kinds::{self, DISK_FULL, NODE_NOT_READY, SHARDS_UNAVAILABLE, ZONE_SILENT},
    nodes::{self, Answer, Nodes},
    tokens::Tokens,
    words,
    zones::{home, layout::Layout, risks, silent, spelling},
};

/// The most findings of one kind and severity. The last one stands for all further nodes.
const MAX_FINDINGS_OF_A_KIND: usize = 6;

/// Judges the cluster by the answers that the node `me` has got. Without a map, that node is no member, and
/// can speak only for itself.
pub(super) fn judge(
    map: Option<&IndexedMap>,
    me: NodeId,
    answers: &BTreeMap<NodeId, Answer>,
    tokens: &Tokens,
) -> Diagnosis {
    let mut diagnosis = Diagnosis::default();
    let reports = || answers.values().filter_map(Answer::report);
    let mut findings: Vec<_> = reports().flat_map(|report| &report.findings).cloned().collect();
    match map {
        Some(map) => {
            let nodes = Nodes::new(map, me, answers);
            let groups = groups::all(&nodes);
            for full in findings.iter_mut().filter(|it| DISK_FULL.is(it) && !it.shards.is_empty()) {
                full.detail +=
                    &format!(", so {}", groups::effect_of_full_disk(&nodes, &groups, &full.shards));
            }
            for finding in findings.iter_mut().filter(|it| ZONE_SILENT.is(it)) {
                silent::add_remedy(&nodes, finding);
            }
            let layout = Layout::new(map, &nodes, &groups);
            findings.extend(risks::findings(&layout));
            findings.extend(home::unknown(&layout));
            findings.extend(spelling::findings(&layout));
            findings.extend(nodes.findings());
            findings.extend(groups::findings(&nodes, &groups, tokens));
            findings.extend(map.shards.is_empty().then(|| without_shards(map)));
            diagnosis.linearizable = !map.shards.is_empty()
                && !map.is_restoring()
                && !groups.iter().any(groups::Group::is_unavailable_shard);
            diagnosis.is_cut_off = groups::is_cut_off(&groups);
            diagnosis.nodes = nodes.states();
            diagnosis.zones = layout.describe();
        }
        None => {
            for finding in findings.iter_mut().filter(|finding| NODE_NOT_READY.is(finding)) {
                finding.severity = Severity::Critical;
            }
            diagnosis.nodes = reports().map(nodes::own_state).collect();
        }
    }
    let rank = |finding: &Finding| kinds::ALL.iter().position(|kind| kind.is(finding)).unwrap_or(usize::MAX);
    findings.sort_by_cached_key(|finding| (Reverse(finding.severity), rank(finding), finding.kind.clone()));
    findings.dedup();
    let alike = findings.chunk_by(|one, other| (&one.kind, one.severity) == (&other.kind, other.severity));
    diagnosis.findings = alike.flat_map(condense).collect();
    causes::number(&mut diagnosis.findings);
    diagnosis
}

fn without_shards(map: &ClusterMap) -> Finding {
    let seed = map.coordinators.values().next().map_or("HOST:PORT", |coordinator| &coordinator.addr);
    let (detail, remedy, severity) = match map.workers.is_empty() {
        true => ("has no worker", format!("start a worker with --coordinator {seed}"), Severity::Warning),
        false => (
            "is creating its first shards",
            "wait; to see the progress, run `quoring events`".into(),
            Severity::Notice,
        ),
    };
    let mut finding =
        SHARDS_UNAVAILABLE.finding(format!("the cluster {detail}, and serves no data yet"), remedy);
    finding.severity = severity;
    finding
}

/// Shortens findings of one kind, so that a hundred workers with the same fault fill no screen.
fn condense(alike: &[Finding]) -> Vec<Finding> {
    let (shown, rest) = alike.split_at(alike.len().min(MAX_FINDINGS_OF_A_KIND));
    let mut shown = shown.to_vec();
    if let Some(last) = shown.last_mut().filter(|_| !rest.is_empty()) {
        let others = rest.iter().filter_map(|finding| finding.nodes.first());
        last.detail += &format!("; the same goes for {}", words::list(others.clone()));
        last.nodes.extend(others.cloned());
        last.shards.extend(rest.iter().flat_map(|finding| &finding.shards));
        last.shards.sort_unstable();
        last.shards.dedup();
    }
    shown
}
