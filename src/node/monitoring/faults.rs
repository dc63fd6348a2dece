//! The faults of this node that show at once, without any measuring: why it is unready, a full disk, files
//! that would keep it from starting, and jobs that keep failing.

use std::{collections::BTreeSet, time::Duration};

use indicatif::HumanBytes;
use quoring_api::{
    bodies::diagnosis::{Finding, Severity},
    ids::GroupId,
};

use crate::{
    cluster::diagnosis::{
        kinds::{
            CANNOT_RESTART, CLOCK_WRONG, DISK_FULL, DISK_STALLED, JOBS_FAILING, Kind, NODE_NOT_READY,
            REPLICA_DIVERGED, STORE_DAMAGED,
        },
        words,
    },
    node::{certificates, not_ready::NotReady, roles::Roles, state::Node},
    runtime::shell::quote,
};

/// The ordinary steps of a start are only a notice for this long.
const START_ALLOWANCE: Duration = Duration::from_secs(60);

/// Returns a finding about this node.
pub(super) fn own(node: &Node, kind: Kind, detail: String, remedy: String) -> Finding {
    let mut finding = kind.finding(detail, remedy);
    finding.nodes = vec![node.advertise.to_string()];
    finding
}

/// Says how to go on without this node. Its findings last for as long as it is a member.
pub(super) fn replacement(roles: &Roles) -> String {
    let node = &roles.node;
    let (member, addr) = (node.router.map().zip(node.id()), quote(node.advertise.as_str()));
    let worker = member.and_then(|(map, me)| map.workers.get(&me).cloned());
    let zone = worker.as_ref().map(words::zone_flag).unwrap_or_default();
    let has_spare_vote = node.router.map().is_some_and(|map| map.coordinators.len() > 2);
    match (worker.map(|worker| worker.id), node.is_listed_coordinator()) {
        // Its replicas may be needed for a majority, so they move before it stops.
        (Some(id), true) if has_spare_vote => format!(
            "start a new node with --join {addr}{zone}, and run `quoring drain {id} --wait`; then stop the old \
             node, and run `quoring replace {addr} --server {}`",
            quote(&other_coordinators(roles))
        ),
        (Some(id), true) => {
            format!("start a new node with --join {addr}{zone}, and run `quoring drain {id} --wait`")
        }
        (Some(id), false) => {
            let zone = if zone.is_empty() { zone } else { format!(" with{zone}") };
            format!(
                "start another worker{zone}, and run `quoring drain {id} --wait`, then run `quoring remove {id}`"
            )
        }
        (None, _) => format!("add another coordinator, and run `quoring coordinators remove {addr}`"),
    }
}

/// Returns the servers for a command that runs after this node has stopped. The user's own `--server` may be
/// this node.
fn other_coordinators(roles: &Roles) -> String {
    let Some(map) = roles.node.router.map() else { return String::new() };
    let others = map.coordinators.iter().filter(|(id, _)| Some(**id) != roles.node.id());
    let urls: Vec<_> =
        others.map(|(_, other)| words::url(&other.addr, roles.node.links.requires_tls())).collect();
    urls.join(",")
}

pub(in crate::node) fn present(roles: &Roles) -> Vec<Finding> {
    let unready = roles.sound().err().map(|reason| of_unreadiness(roles, &reason));
    [unready, of_full_disk(roles), of_start_obstacle(roles), of_jobs(roles)].into_iter().flatten().collect()
}

fn of_jobs(roles: &Roles) -> Option<Finding> {
    let failing = roles.worker.as_ref()?.jobs.failures.lasting();
    let (_, error) = failing.first()?;
    let tasks = words::list(failing.iter().map(|(id, _)| id.name).collect::<BTreeSet<_>>());
    let shards = Vec::from_iter(failing.iter().map(|(id, _)| id.shard).collect::<BTreeSet<_>>());
    let detail =
        format!("{} keeps failing to {tasks} in {}: {error}", roles.node.name(), words::shards(&shards));
    let remedy = "resolve any finding about shards or disks; the node tries again by itself".to_owned();
    let mut finding = own(&roles.node, JOBS_FAILING, detail, remedy);
    finding.shards = shards;
    Some(finding)
}

fn health_command(roles: &Roles) -> String {
    words::health_command(&roles.node.advertise, roles.node.links.requires_tls())
}

/// The asking node adds the effect on the shards, because only it knows the other disks.
fn of_full_disk(roles: &Roles) -> Option<Finding> {
    let node = &roles.node;
    let store = Some(node.host.store()).filter(|store| store.available_bytes() == 0)?;
    let space = describe_space(store.free_bytes(), store.reserve_bytes(), node.host.needed_bytes());
    let detail = format!("the disk of {} is full ({space})", node.name());
    let remedy = format!(
        "free or add space on that disk, or delete data, but never the node's files; to give up that disk instead, {}",
        replacement(roles)
    );
    let mut full = own(node, DISK_FULL, detail, remedy);
    full.shards =
        node.host.all().iter().map(|group| group.id()).filter(|id| *id != GroupId::COORDINATOR).collect();
    Some(full)
}

/// The `needed` bytes are a lower bound, because only a complete copy shows its size on disk.
fn describe_space(free: u64, reserve: u64, needed: u64) -> String {
    let space = format!("{} free, and disk_reserve is {}", HumanBytes(free), HumanBytes(reserve));
    if needed == 0 {
        return space;
    }
    let least = HumanBytes(reserve.saturating_add(needed));
    format!("{space}; the copy of a shard did not fit, and needs more than {least} free")
}

fn of_start_obstacle(roles: &Roles) -> Option<Finding> {
    let (node, tls) = (&roles.node, roles.monitor.get().and_then(|monitor| monitor.tls.as_deref()));
    // An expired certificate has its own finding.
    let why =
        node.start_check.obstacle().filter(|_| tls.is_none_or(|tls| certificates::days_left(tls) >= 0))?;
    let remedy = format!(
        "keep the node running, and repair that file or put the old one back; to check the result, \
         run `{} --check safe-to-stop --wait 10s`",
        health_command(roles)
    );
    Some(own(node, CANNOT_RESTART, format!("{} would not start again: {why}", node.name()), remedy))
}

fn of_unreadiness(roles: &Roles, reason: &NotReady) -> Finding {
    let (node, monitor) = (&roles.node, roles.monitor.get());
    let (name, wait) = (node.name(), format!("run `{} --wait 10m`", health_command(roles)));
    let is_passing = match reason {
        NotReady::Stopping | NotReady::AboutToStop => true,
        NotReady::Greeting | NotReady::OpeningReplicas | NotReady::CatchingUp | NotReady::NoShards => {
            monitor.is_none_or(|it| it.started.elapsed() < START_ALLOWANCE)
        }
        _ => false,
    };
    let (kind, detail, remedy) = match reason {
        _ if is_passing => {
            (NODE_NOT_READY, format!("{name} is not ready: {reason}"), format!("wait for it: {wait}"))
        }
        NotReady::Corrupt { .. } if node.host.store().is_diverged() => (
            REPLICA_DIVERGED,
            format!(
                "{name} differs from the other replicas, so it serves nothing until it has copied theirs"
            ),
            format!(
                "check that machine's memory and disk; if each of its shards has another sound replica, wait \
                 for the repair: {wait}"
            ),
        ),
        NotReady::SlowDisk => (
            DISK_STALLED,
            format!("the disk of {name} hangs: it does not complete its syncs"),
            format!("look for disk errors in dmesg there; if the disk has failed, {}", replacement(roles)),
        ),
        NotReady::Corrupt { .. } | NotReady::Rebuilding(_) => (
            STORE_DAMAGED,
            format!("the store of {name} is damaged: {reason}"),
            format!("check its disk and memory, and wait for the repair: {wait}"),
        ),
        NotReady::NoAgreedTime(_) | NotReady::WrongClock(_) => (
            CLOCK_WRONG,
            format!("the clock of {name} is in doubt: {reason}"),
            "set the clocks; on each machine, run `timedatectl set-ntp true`; the node recovers by itself"
                .to_owned(),
        ),
        _ => (
            NODE_NOT_READY,
            format!("{name} is not ready: {reason}"),
            format!("do what this reason asks, if anything, and wait for the node: {wait}"),
        ),
    };
    let mut finding = own(node, kind, detail, remedy);
    if is_passing {
        finding.severity = Severity::Notice;
    }
    finding
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_is_full_above_its_reserve_says_what_it_needs() {
        assert_eq!(describe_space(90, 100, 0), "90 B free, and disk_reserve is 100 B");
        assert!(describe_space(120, 100, 70).ends_with("did not fit, and needs more than 170 B free"));
    }
}
