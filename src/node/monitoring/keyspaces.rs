//! The gauges and findings of the etcd keyspaces whose shards are led here.

use indicatif::HumanBytes;
use quoring_api::{
    bodies::diagnosis::Finding,
    format::ClusterVersion,
    ids::GroupId,
    units::{format_duration_ms, format_size_bytes},
};
use quoring_core::shard::etcd::{self, Phase, Status, upkeep};

use super::{faults::own, tenants};
use crate::{
    cluster::{
        diagnosis::{
            kinds::{
                KEYSPACE_FULL, KEYSPACE_NEARLY_FULL, KEYSPACE_NEEDS_COMPACTION, KEYSPACE_RESTORE_UNFINISHED,
                Kind,
            },
            words,
        },
        replica::ShardReplica,
    },
    node::state::Node,
    runtime::metrics,
};

/// The shares of its quota above which a keyspace is nearly full, and full. The put that would cross the
/// quota is refused, so a size seldom reaches it.
const NEARLY_FULL_SHARE: f64 = 0.8;
const FULL_SHARE: f64 = 0.95;
/// The number of tombstones that slows the ranges of a keyspace down by tens of milliseconds.
const MANY_TOMBSTONES: u64 = 100_000;

/// Sets the gauges, and returns the keyspaces. A shard without any costs one seek in its name index. Blocks.
pub(in crate::node) fn measure(node: &Node) -> Vec<(GroupId, Status)> {
    let mut led = Vec::new();
    for shard in ShardReplica::all(&node.host) {
        if shard.is_leader()
            && shard.cluster_version() >= ClusterVersion::ETCD
            && let Ok(view) = shard.applied_view()
            && let Ok(all) = etcd::statuses(&view, shard.any_shard())
        {
            led.extend(all.into_iter().map(|status| (shard.id(), status)));
        }
    }
    // During a merge, two shards have the same keyspace.
    led.retain(|(shard, status)| {
        status.phase != Phase::Removed
            && node.router.locate(&etcd::row(&status.name)).is_some_and(|place| place.group == *shard)
    });
    let mut text = String::new();
    let mut gauge = |name: &str, value: fn(&Status) -> u64| {
        text.extend(led.first().map(|_| metrics::heading(name, "gauge")));
        text.extend(led.iter().map(|(_, it)| format!("{name}{{keyspace=\"{}\"}} {}\n", it.name, value(it))));
    };
    gauge(metrics::KEYSPACE_SIZE_BYTES, |it| it.size_bytes);
    gauge(metrics::KEYSPACE_QUOTA_BYTES, |it| it.quota_bytes);
    gauge(metrics::KEYSPACE_REVISION, |it| it.revision as u64);
    gauge(metrics::KEYSPACE_KEYS, |it| it.keys);
    gauge(metrics::KEYSPACE_LEASES, |it| it.leases.into());
    gauge(metrics::KEYSPACE_RESTORING, |it| (it.phase == Phase::Restoring).into());
    *metrics::KEYSPACE_GAUGES.lock() = text;
    tenants::update_gauges(node, &led);
    led
}

/// Returns at most one finding of each kind. It describes the fullest keyspace, and names the others.
pub(super) fn findings(node: &Node, led: &[(GroupId, Status)]) -> Vec<Finding> {
    let finding = |kind: Kind| {
        let alike = || led.iter().filter(move |(_, status)| kind_of(status) == Some(kind));
        let (shard, worst) = alike().max_by(|(_, one), (_, other)| fill(one).total_cmp(&fill(other)))?;
        let (mut detail, remedy) = describe(kind, worst);
        let others = words::list(alike().map(|(_, status)| &status.name).filter(|name| **name != worst.name));
        if !others.is_empty() {
            detail += &format!("; this also concerns {others}");
        }
        let mut finding = own(node, kind, detail, remedy);
        finding.shards = vec![*shard];
        Some(finding)
    };
    [KEYSPACE_FULL, KEYSPACE_NEARLY_FULL, KEYSPACE_RESTORE_UNFINISHED]
        .into_iter()
        .filter_map(finding)
        .chain(led.iter().find_map(|(shard, status)| needs_compaction(node, *shard, status)))
        .chain(tenants::findings(node, led))
        .collect()
}

/// Finds a keyspace that is filling with history.
fn needs_compaction(node: &Node, shard: GroupId, status: &Status) -> Option<Finding> {
    let (replica, Status { name, revision, size_bytes, quota_bytes, .. }) =
        (ShardReplica::get(&node.host, shard)?, status);
    let ballast = upkeep::ballast(&replica.applied_view().ok()?, replica.any_shard(), name).ok()??;
    let detail = if ballast.history_bytes > size_bytes / 2 {
        let (history, quota) = (HumanBytes(ballast.history_bytes), HumanBytes(*quota_bytes));
        format!("the keyspace {name} is filling with history, which takes about {history} of its {quota}")
    } else if ballast.tombstones > MANY_TOMBSTONES && ballast.retention_ms.is_none() {
        format!(
            "the history of the keyspace {name} has {} deleted keys, which slow it down",
            ballast.tombstones
        )
    } else {
        return None;
    };
    let halved_ms = ballast.retention_ms.map_or(u64::MAX, |ms| ms.div_ceil(2_000) * 1_000);
    let retention = format_duration_ms(halved_ms.min(upkeep::AWAITED_RETENTION_MS));
    let remedy = format!(
        "etcdctl compact {revision} frees the space at once; to keep only {retention} of history from now \
         on, run `quoring keyspace update {name} --auto-compaction {retention}`"
    );
    let mut finding = own(node, KEYSPACE_NEEDS_COMPACTION, detail, remedy);
    finding.shards = vec![shard];
    Some(finding)
}

fn fill(status: &Status) -> f64 {
    status.size_bytes as f64 / status.quota_bytes as f64
}

fn kind_of(status: &Status) -> Option<Kind> {
    match fill(status) {
        _ if status.phase == Phase::Restoring => Some(KEYSPACE_RESTORE_UNFINISHED),
        share if share > FULL_SHARE => Some(KEYSPACE_FULL),
        share => (share > NEARLY_FULL_SHARE).then_some(KEYSPACE_NEARLY_FULL),
    }
}

/// Returns the detail and the remedy.
fn describe(kind: Kind, status: &Status) -> (String, String) {
    let Status { name, revision, compacted, size_bytes, quota_bytes, keys, .. } = status;
    let (size, quota, keys) =
        (HumanBytes(*size_bytes), HumanBytes(*quota_bytes), words::counted(keys, "key"));
    if kind == KEYSPACE_RESTORE_UNFINISHED {
        return (
            format!("the keyspace {name} refuses its clients until its restore ends, and has {keys} so far"),
            format!(
                "repeat your quoring restore command or your import, unless it still runs; to give the keyspace up, run \
                 `quoring keyspace remove {name}`"
            ),
        );
    }
    let state = if kind == KEYSPACE_FULL { "is full, so puts fail or soon will" } else { "is nearly full" };
    let larger = format_size_bytes((2 * size_bytes.max(quota_bytes)).next_multiple_of(1 << 20));
    (
        format!(
            "the keyspace {name} {state}: it holds {size} of {quota}, in {keys} and the history from revision \
             {compacted} to {revision}"
        ),
        format!(
            "have its clients delete keys; etcdctl compact {revision} frees their space and that of the history; to \
             raise its quota instead, run `quoring keyspace update {name} --quota {larger}`"
        ),
    )
}
