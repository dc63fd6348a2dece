//! The faults of this node that show at once, without any measuring: why it is unready, and a full disk.

use quoring_api::{bodies::diagnosis::Finding, ids::GroupId};

use crate::{
    cluster::diagnosis::kinds::{CLOCK_WRONG, DISK_FULL, DISK_STALLED, Kind, NODE_NOT_READY, STORE_DAMAGED},
    node::{not_ready::NotReady, roles::Roles, state::Node},
};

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
    let mut faults = Vec::from_iter(roles.ready().err().map(|reason| of_unreadiness(node, &reason)));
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

fn of_unreadiness(node: &Node, reason: &NotReady) -> Finding {
    let (name, wait) = (node.name(), format!("quoring health --server {} --wait 10m", node.advertise));
    let (kind, detail, remedy) = match reason {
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
    own(node, kind, detail, remedy)
}
