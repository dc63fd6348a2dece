//! Tells how far the snapshots are that this node sends, and how long they will take.

use std::{collections::BTreeMap, time::Duration};

use indicatif::HumanBytes;
use quoring_api::{
    bodies::diagnosis::Finding,
    ids::{GroupId, NodeId},
};

use crate::{
    cluster::diagnosis::{kinds, words},
    node::state::Node,
};

/// A shorter transfer is not worth a notice.
const MIN_SHOWN_TRANSFER: Duration = Duration::from_secs(2);

/// The transfers to one node. They share a rate, so they end together at the latest.
#[derive(Default)]
struct Sum {
    shards: Vec<GroupId>,
    sent_bytes: f64,
    total_bytes: f64,
    bytes_per_second: f64,
}

/// Blocks.
pub(super) fn findings(node: &Node) -> Vec<Finding> {
    let Some(map) = node.router.map() else { return Vec::new() };
    let mut sums = BTreeMap::<NodeId, Sum>::new();
    for ((id, to), progress) in node.host.throttle.transfers.running() {
        let group = node.host.get(id).filter(|_| progress.began.elapsed() >= MIN_SHOWN_TRANSFER);
        let sizes =
            group.and_then(|group| group.state_bytes(Some(&progress.after)).zip(group.state_bytes(None)));
        let Some((passed @ 1.., all)) = sizes else { continue };
        let sum = sums.entry(to).or_default();
        sum.shards.push(id);
        sum.sent_bytes += progress.sent_bytes as f64;
        // The files are compressed, and the chunks are not.
        sum.total_bytes += progress.sent_bytes as f64 * all.max(passed) as f64 / passed as f64;
        sum.bytes_per_second += progress.bytes_per_second();
    }
    let describe = |(to, sum): (NodeId, Sum)| {
        let left =
            Duration::from_secs(((sum.total_bytes - sum.sent_bytes) / sum.bytes_per_second) as u64 + 1);
        let [sent, total, rate] =
            [sum.sent_bytes, sum.total_bytes, sum.bytes_per_second].map(|bytes| HumanBytes(bytes as u64));
        let detail = format!(
            "{} is copying {} to {}: {sent} of about {total} at {rate}/s, with about {} left",
            node.name(),
            words::shards(&sum.shards),
            words::node(&map, to),
            words::duration(left)
        );
        let remedy = "wait; the setting transfer_bytes_per_second limits the rate, and can change meanwhile";
        let mut finding = kinds::SNAPSHOTS_RUNNING.finding(detail, remedy.into());
        (finding.nodes, finding.shards) = (Vec::from_iter(words::addr(&map, to).cloned()), sum.shards);
        finding
    };
    sums.into_iter().map(describe).collect()
}
