//! Which other nodes have full disks. A node says so in its responses to heartbeats. Leaders pass that on in
//! their heartbeats, so a follower knows it before it leads, and when it is asked whether it may stop.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use quoring_api::ids::NodeId;
use tokio::time::Instant;

/// How long a report holds. A full node that falls silent is suspected before it is forgotten, so it never
/// seems to have room.
const DISK_REPORT_LIFETIME: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct FullDisks {
    reports: Mutex<BTreeMap<NodeId, Report>>,
    /// Whether any disk may be full; if not, writes need no lock.
    any: AtomicBool,
}

#[derive(Debug)]
struct Report {
    is_full: bool,
    /// The node itself has answered this one.
    is_direct: bool,
    at: Instant,
}

impl FullDisks {
    /// Records a node's own answer.
    pub(super) fn record(&self, node: NodeId, is_full: bool, at: Instant) {
        self.insert(node, Report { is_full, is_direct: true, at });
    }

    /// Records that a leader calls a node full. A recent answer of that node itself goes first.
    pub(super) fn record_relayed(&self, node: NodeId, at: Instant) {
        self.insert(node, Report { is_full: true, is_direct: false, at });
    }

    fn insert(&self, node: NodeId, report: Report) {
        let mut reports = self.reports.lock();
        let is_better = |known: &Report| known.is_direct && report.at < known.at + DISK_REPORT_LIFETIME / 2;
        if report.is_direct || !reports.get(&node).is_some_and(is_better) {
            self.any.fetch_or(report.is_full, Ordering::Relaxed);
            reports.insert(node, report);
        }
    }

    /// Forgets the reports that nobody has renewed.
    pub(super) fn expire(&self, now: Instant) {
        let mut reports = self.reports.lock();
        reports.retain(|_, report| now < report.at + DISK_REPORT_LIFETIME);
        self.any.store(reports.values().any(|report| report.is_full), Ordering::Relaxed);
    }

    pub(super) fn any(&self) -> bool {
        self.any.load(Ordering::Relaxed)
    }

    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.any() && self.reports.lock().get(&node).is_some_and(|report| report.is_full)
    }

    /// Returns the nodes to pass on. Two leaders that repeated each other would keep a report alive for ever.
    pub(super) fn to_relay(&self) -> Vec<NodeId> {
        let reports = self.reports.lock();
        reports.iter().filter(|(_, report)| report.is_full && report.is_direct).map(|(id, _)| *id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relayed_reports_yield_to_answers_and_go_no_further() {
        let (disks, now, nodes) = (FullDisks::default(), Instant::now(), [1, 2, 3].map(NodeId));
        disks.record(nodes[0], false, now);
        disks.record(nodes[1], true, now);
        for node in nodes {
            disks.record_relayed(node, now);
        }
        assert_eq!(nodes.map(|node| disks.contains(node)), [false, true, true]);
        assert_eq!(disks.to_relay(), [nodes[1]]);
        disks.expire(now + DISK_REPORT_LIFETIME);
        assert!(!disks.any());
    }
}
