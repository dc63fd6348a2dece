//! Tells which findings have one cause.
//!
//! A dead node is `node-down`, `coordinators-at-risk` and `shards-at-risk` at once. Programs look for each of
//! these kinds, so all stay in the list. They get one number, and people see them as one finding.

use quoring_api::bodies::diagnosis::Finding;

use super::kinds::{self, Kind};
use crate::cluster::error_text::lacks_coordinators;

/// Kinds of findings, and the kinds whose remedies also end them if both are about the same nodes.
#[rustfmt::skip]
const ENDED_WITH: [(&[Kind], &[Kind]); 6] = {
    use kinds::*;
    [
        (&[NO_COORDINATOR_LEADER, NODE_DOWN, DISK_STALLED],
            &[SHARDS_UNAVAILABLE, NO_COORDINATOR_LEADER, ZONE_SILENT]),
        (&[ZONE_SILENT], &[SHARDS_UNAVAILABLE]),
        (&[COORDINATORS_AT_RISK, SHARDS_AT_RISK, SHARDS_UNDER_REPLICATED],
            &[ZONE_SILENT, NODE_DOWN, DISK_STALLED, DISK_FULL, STORE_DAMAGED, REPLICA_DIVERGED]),
        (&[REPLICA_LAGGING], &[DISK_FULL, DISK_STALLED, SLOW_SYNCS]),
        (&[SLOW_SYNCS, SLOW_COMMITS], &[DISK_STALLED, SLOW_SYNCS]),
        (&[STORE_DAMAGED], &[REPLICA_DIVERGED]),
    ]
};

/// Numbers the causes of findings that are sorted by urgency. A finding only joins an earlier one, so no
/// finding hides behind a milder one.
pub(super) fn number(findings: &mut [Finding]) {
    let mut count = 0;
    for index in 0..findings.len() {
        let known = explanation(&findings[index], &findings[..index]).and_then(|earlier| earlier.cause);
        count += u32::from(known.is_none());
        findings[index].cause = known.or(Some(count));
    }
}

/// Returns an earlier finding whose remedy also ends this one.
fn explanation<'a>(finding: &Finding, earlier: &'a [Finding]) -> Option<&'a Finding> {
    let is_one_of = |kinds: &[Kind], finding: &Finding| kinds.iter().any(|kind| kind.is(finding));
    let first_of = |kinds: &[Kind]| earlier.iter().find(|it| is_one_of(kinds, it));
    if let Some(twin) = earlier.iter().find(|it| it.remedy == finding.remedy) {
        return Some(twin);
    }
    // These name the nodes that suffer, and not those that have failed.
    if kinds::JOBS_FAILING.is(finding) {
        return first_of(&[kinds::SHARDS_UNAVAILABLE, kinds::DISK_STALLED, kinds::DISK_FULL]);
    }
    if kinds::REQUESTS_FAILING.is(finding) {
        return first_of(&[kinds::SHARDS_UNAVAILABLE, kinds::NO_COORDINATOR_LEADER, kinds::DISK_FULL]);
    }
    if kinds::NODE_NOT_READY.is(finding) && lacks_coordinators(&finding.detail) {
        return first_of(&[kinds::NO_COORDINATOR_LEADER]);
    }
    let (_, causes) = ENDED_WITH.iter().find(|(effects, _)| is_one_of(effects, finding))?;
    let about = |node: &String| earlier.iter().find(|it| is_one_of(causes, it) && it.nodes.contains(node));
    finding.nodes.iter().map(about).collect::<Option<Vec<_>>>()?.first().copied()
}

/// Returns the findings of each cause. The first has the remedy for all. An older node numbers no causes.
pub(crate) fn group<'a>(findings: impl IntoIterator<Item = &'a Finding>) -> Vec<Vec<&'a Finding>> {
    let mut groups: Vec<Vec<&Finding>> = Vec::new();
    for finding in findings {
        match groups.iter_mut().find(|group| finding.cause.is_some() && group[0].cause == finding.cause) {
            Some(group) => group.push(finding),
            None => groups.push(vec![finding]),
        }
    }
    groups
}
