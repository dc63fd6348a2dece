//! The background work of the Consul datacenters whose shards are led here: ending sessions, and removing the
//! keys of a large tree that was deleted.

use std::{collections::BTreeMap, time::Duration};

use quoring_api::{command::Timestamp, error::Error, format::ClusterVersion, ids::GroupId};
use quoring_core::shard::consul::{self, Access, Answer, Change, Write};

use super::{
    runner::{Job, Led, Pace, step_deadline},
    sessions,
};
use crate::node::state::Node;

/// The pause between two looks at a datacenter.
const DATACENTER_INTERVAL: Duration = Duration::from_millis(400);

/// The datacenters in the settings, by name; `None` before the node's first map.
#[derive(Default)]
pub(super) struct Served(Option<BTreeMap<String, Datacenter>>);

struct Datacenter {
    shard: Option<GroupId>,
    /// When it has come into the settings. Those of the node's first map have the time 0.
    since: Timestamp,
}

impl Served {
    pub(super) fn update(&mut self, node: &Node) {
        let map =
            node.router.require_data().ok().filter(|map| map.settings.version >= ClusterVersion::CONSUL);
        let Some((map, now)) = map.zip(node.host.clock().stamp()) else { return };
        let describe = |name: &String| {
            let since = self
                .0
                .as_ref()
                .map_or(Timestamp(0), |known| known.get(name).map_or(now, |it| it.since.min(now)));
            let shard = node.router.locate(&consul::row(name)).map(|row| row.group);
            (name.to_owned(), Datacenter { shard, since })
        };
        self.0 = Some(map.all_settings().consul_datacenters.iter().map(describe).collect());
    }

    pub(super) fn offer(&self, shard: &Led) {
        for (name, it) in self.0.iter().flatten().filter(|(_, it)| it.shard == Some(shard.group.id())) {
            shard.offer(EndSessions { datacenter: name.clone(), since: it.since });
            shard.offer(SweepTree { datacenter: name.clone() });
        }
    }
}

struct EndSessions {
    datacenter: String,
    since: Timestamp,
}

impl Job for EndSessions {
    const NAME: &str = "end Consul sessions";
    const PACE: Pace = Pace { interval: DATACENTER_INTERVAL, ..Pace::USUAL };

    fn subject(&self) -> String {
        self.datacenter.clone()
    }

    fn is_due(&mut self, shard: &Led) -> bool {
        shard.finds(|view, own| consul::has_sessions(view, own, &self.datacenter))
    }

    async fn step(&mut self, shard: &Led) -> Result<bool, Error> {
        sessions::expire(shard, &self.datacenter, self.since).await.map(|()| false)
    }
}

struct SweepTree {
    datacenter: String,
}

impl Job for SweepTree {
    const NAME: &str = "remove a deleted Consul tree";
    const PACE: Pace = Pace { interval: DATACENTER_INTERVAL, ..Pace::USUAL };

    fn subject(&self) -> String {
        self.datacenter.clone()
    }

    fn is_due(&mut self, shard: &Led) -> bool {
        shard.finds(|view, own| consul::needs_sweep(view, own, &self.datacenter))
    }

    async fn step(&mut self, shard: &Led) -> Result<bool, Error> {
        let write = Write::new(&self.datacenter, Access::default(), Change::Sweep);
        Ok(shard.router().write_consul(write, step_deadline()).await? != Answer::Unchanged)
    }
}
