//! What the coordinators' leader has heard of workers and shards.

use std::sync::Arc;

use quoring_api::{
    command::Timestamp,
    ids::{GroupId, NodeId},
};
use quoring_core::coordinator::observed::{ObservedPinger, ObservedShard, ObservedWorker};

use super::{super::Words, Coordinators, nodes};

impl Coordinators {
    pub(super) fn observe(&mut self, verb: &str, words: &mut Words<'_>) {
        let groups = |words: &mut Words<'_>| -> Vec<GroupId> {
            words.rest().iter().map(|group| GroupId(group.parse().unwrap())).collect()
        };
        match verb {
            "waited" => self.observed.first_worker_waited_ms = words.number(),
            "active" | "silent" | "unheard" | "pinged" => {
                let silent_for_ms = if verb == "silent" { words.number() } else { 0 };
                let active = silent_for_ms < 15_000;
                let (alive, unknown) = (verb == "active", verb == "unheard");
                let last_ping = (!unknown).then(|| Timestamp(self.at.saturating_sub(silent_for_ms)));
                for node in words.rest() {
                    let seen = ObservedWorker {
                        active,
                        alive,
                        unknown,
                        silent_for_ms,
                        last_ping,
                        ..Default::default()
                    };
                    self.observed.workers.insert(NodeId(node.parse().unwrap()), seen);
                }
            }
            "clock" => {
                let seen = self.observed.workers.entry(NodeId(words.number())).or_default();
                seen.clock_off_ms = Some(words.next().parse().unwrap()).filter(|off| *off != 0);
            }
            "full" => {
                self.setbacks.full = words.rest().iter().map(|node| NodeId(node.parse().unwrap())).collect()
            }
            "unsplit" => {
                let group = GroupId(words.number());
                self.setbacks.failed_splits.insert(group, std::time::Duration::from_millis(words.number()));
            }
            "room" => {
                let seen = self.observed.workers.entry(NodeId(words.number())).or_default();
                seen.room_bytes = Some(words.number());
            }
            "incomplete" => {
                self.observed.workers.entry(NodeId(words.number())).or_default().incomplete = true
            }
            "coordinates" => {
                let seen = self.observed.workers.entry(NodeId(words.number())).or_default();
                seen.coordinates = words.rest() != ["no"];
            }
            "copies" => {
                let node = NodeId(words.number());
                self.observed.replicas.insert(node, Arc::new(groups(words).into_iter().collect()));
            }
            "unfit" => self.observed.workers.entry(NodeId(words.number())).or_default().unfit_to_lead = true,
            "heard" => {
                for id in words.rest() {
                    let heartbeat = ObservedPinger { active: true, last_ping: Some(Timestamp(self.at)) };
                    self.observed.pinged.insert(id.parse().unwrap(), heartbeat);
                }
            }
            "lead" => {
                let leader = NodeId(words.number());
                for group in groups(words) {
                    self.seen(group).leader = Some(leader);
                }
            }
            "size" => {
                let (group, bytes) = (GroupId(words.number()), words.number());
                let (start, shard) = self.state.shard(group).unwrap();
                let (key_range, is_child) = (self.map().key_range(start), shard.parent.is_some());
                let has_split =
                    is_child || self.map().shards.values().any(|shard| shard.parent == Some(group));
                let seen = self.seen(group);
                seen.bytes = Some(bytes);
                seen.key_range = has_split.then_some(key_range);
                if words.rest() == ["old"] {
                    seen.key_range = None;
                }
            }
            "leaderless" => {
                for group in groups(words) {
                    self.seen(group).leader = None;
                }
            }
            "changing" => {
                for group in groups(words) {
                    self.seen(group).changing = true;
                }
            }
            "voters" | "learners" => {
                let (group, nodes) = (GroupId(words.number()), nodes(words.next()));
                let seen = self.seen(group);
                *if verb == "voters" { &mut seen.voters } else { &mut seen.learners } = nodes;
            }
            _ => panic!("no such command: {verb}"),
        }
    }

    /// Returns the observations of a shard; at first, its members are those in the map.
    pub(super) fn seen(&mut self, group: GroupId) -> &mut ObservedShard {
        let voters = self.state.shard(group).unwrap().1.replicas.clone();
        self.observed.shards.entry(group).or_insert(ObservedShard {
            term: 1,
            voters,
            ..ObservedShard::default()
        })
    }
}
