//! What a bug report needs of a node. Every part is chosen by name, so that no secret can slip in: the map
//! goes without its tokens, and the configuration without the contents of any file.

use std::{path::PathBuf, sync::Arc};

use serde_json::{Value, json};

use super::{gauges, state::Monitor};
use crate::{
    cluster::consensus::group::Group,
    node::roles::Roles,
    runtime::{build::BUILD, metrics, recent_log, tls::Tls},
};

pub(super) fn report(roles: &Roles, monitor: &Monitor) -> Value {
    let (node, config) = (&roles.node, &monitor.config);
    gauges::update(roles, monitor.tls.as_deref());
    let map = node.router.map();
    let group = |group: &Arc<Group>| {
        let status = group.status();
        json!({
            "group": group.id(), "leader": status.leader, "term": status.term, "last": status.last,
            "commit": status.commit, "applied": status.applied, "voters": status.voters,
            "learners": status.learners, "matched": status.matched, "stopped": status.stopped,
        })
    };
    let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
    json!({
        "version": BUILD,
        "settings": {
            "cluster": map.as_ref().map(|map| map.all_settings().document()),
            "node": {
                "coordinator": config.coordinator.is_some(),
                "worker": config.worker.is_some(),
                "listen": config.listen,
                "advertise": config.advertise.as_str(),
                "public_url": config.public_url,
                "dir": path(&config.dir),
                "audit": path(&config.audit),
                "cache_bytes": config.memory.cache_bytes,
                "memtables_bytes": config.memory.memtables_bytes,
                "queues_bytes": config.memory.queues_bytes,
                "disk_reserve_bytes": config.memory.disk_reserve_bytes,
                "has_tls": config.tls.is_some(),
                "certificates": monitor.tls.as_deref().map(Tls::authorities_in_use),
                "has_shared_key": config.secret.is_some(),
            },
        },
        "map": map.as_ref().map(|map| json!({
            "cluster": map.cluster, "epoch": map.epoch, "coordinators": map.coordinators,
            "workers": map.workers, "shards": map.shards.iter().collect::<Vec<_>>(), "given_up": map.given_up,
        })),
        "groups": node.host.all().iter().map(group).collect::<Vec<_>>(),
        "events": node.events.newest(usize::MAX, |_| true),
        "metrics": metrics::render(&monitor.prometheus),
        "log": recent_log::text(),
    })
}
