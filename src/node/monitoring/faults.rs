//! The faults of this node that show at once, without any measuring: why it is unready, and a full disk.

use std::time::Duration;

use quoring_api::{
    bodies::diagnosis::{Finding, Severity},
    ids::GroupId,
};

use crate::{
    cluster::diagnosis::{
        kinds::{
            CLOCK_WRONG, DISK_FULL, DISK_STALLED, Kind, NODE_NOT_READY, REPLICA_DIVERGED, STORE_DAMAGED,
        },
        words,
    },
    node::{not_ready::NotReady, roles::Roles, state::Node},
};

/// The ordinary steps of a start are only a notice for this long.
const START_ALLOWANCE: Duration = Duration::from_secs(60);

/// Returns a finding about this node.
pub(super) fn own(node: &Node, kind: Kind, detail: String, remedy: String) -> Finding {
    let mut finding = kind.finding(detail, remedy);
    finding.nodes = vec![node.advertise.to_string()];
    finding
}

/// Says how to take this node's work away from it.
pub(super) fn replacement(node: &Node) -> String {
    let worker =
        node.router.map().zip(node.id()).and_then(|(map, me)| Some(map.workers.get(&me)?.id.clone()));
    match worker {
        Some(id) => format!("start another worker and run quoring drain {id}"),
        None => format!("add another coordinator and run quoring coordinators remove {}", node.advertise),
    }
}

pub(in crate::node) fn present(roles: &Roles) -> Vec<Finding> {
    let node = &roles.node;
    let mut faults = Vec::from_iter(roles.ready().err().map(|reason| of_unreadiness(roles, &reason)));
    if node.host.store().available_bytes() == 0 {
        let mut shards: Vec<_> = node.host.all().iter().map(|group| group.id()).collect();
        shards.retain(|group| *group != GroupId::COORDINATOR);
        let effect = match shards.len() {
            0 => "only its disk_reserve is left",
            _ => "its shards refuse writes that need more space",
        };
        let detail = format!("the disk of {} is full, so {effect}", node.name());
        let remedy = format!(
            "free or add space on that disk, or delete data with quoring delete, or {}; never delete the node's \
             files",
            replacement(node)
        );
        let mut full = own(node, DISK_FULL, detail, remedy);
        full.shards = shards;
        faults.push(full);
    }
    faults
}

fn of_unreadiness(roles: &Roles, reason: &NotReady) -> Finding {
    let (node, monitor) = (&roles.node, roles.monitor.get());
    let health = words::health_command(&node.advertise, monitor.is_some_and(|it| it.tls.is_some()));
    let (name, wait) = (node.name(), format!("{health} --wait 10m"));
    let is_passing = match reason {
        NotReady::Stopping | NotReady::AboutToStop => true,
        NotReady::Greeting | NotReady::OpeningReplicas | NotReady::CatchingUp | NotReady::NoShards => {
            monitor.is_none_or(|it| it.started.elapsed() < START_ALLOWANCE)
        }
        _ => false,
    };
    let (kind, detail, remedy) = match reason {
        _ if is_passing => (NODE_NOT_READY, format!("{name} is not ready: {reason}"), format!("run {wait}")),
        NotReady::Corrupt { .. } if node.host.store().is_diverged() => (
            REPLICA_DIVERGED,
            format!(
                "{name} differs from the other replicas, so it serves nothing until it has copied theirs"
            ),
            format!(
                "check that machine's memory and disk; if each of its shards has another sound replica, follow \
                 the repair with {wait}"
            ),
        ),
        NotReady::SlowDisk => (
            DISK_STALLED,
            format!("the disk of {name} hangs: it does not complete its syncs"),
            format!("read dmesg there; if the disk has failed, {}", replacement(node)),
        ),
        NotReady::Corrupt { .. } | NotReady::Rebuilding(_) => (
            STORE_DAMAGED,
            format!("the store of {name} is damaged: {reason}"),
            format!("check its disk and memory, and follow the repair with {wait}"),
        ),
        NotReady::NoAgreedTime(_) | NotReady::WrongClock(_) => (
            CLOCK_WRONG,
            format!("the clock of {name} is in doubt: {reason}"),
            "set the clocks, for example with timedatectl set-ntp true; the node recovers by itself"
                .to_owned(),
        ),
        _ => (
            NODE_NOT_READY,
            format!("{name} is not ready: {reason}"),
            format!("do what this reason asks, if anything, and then run {wait}"),
        ),
    };
    let mut finding = own(node, kind, detail, remedy);
    if is_passing {
        finding.severity = Severity::Notice;
    }
    finding
}
