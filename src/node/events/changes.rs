//! Tells what has happened between two states of the coordinator group. It is pure.

use std::{collections::BTreeSet, sync::Arc};

use quoring_api::{
    bodies::{
        backups::{Job, JobState},
        diagnosis::Severity::{self, Critical, Notice, Warning},
        verification::{Finding, Outcome},
    },
    ids::{GroupId, NodeId},
};
use quoring_core::ring::map::{ClusterMap, IndexedMap, Shard};

use crate::cluster::{diagnosis::words, events::Kind};

/// More changes of one kind than this, at one moment, become a single event.
const MAX_SEPARATE_CHANGES: usize = 8;

/// What events are told of.
#[derive(Clone)]
pub(in crate::node) struct Snapshot {
    pub(in crate::node) map: Arc<IndexedMap>,
    pub(in crate::node) backups: Vec<Job>,
    /// The shards whose replicas were not found equal.
    pub(in crate::node) verdicts: Vec<Finding>,
}

/// An event without its time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::node) struct Change {
    pub(in crate::node) kind: Kind,
    pub(in crate::node) severity: Severity,
    pub(in crate::node) text: String,
    pub(in crate::node) node: Option<String>,
    pub(in crate::node) shards: Vec<GroupId>,
}

impl Change {
    pub(in crate::node) fn new(kind: Kind, severity: Severity, text: String) -> Self {
        Self { kind, severity, text, node: None, shards: Vec::new() }
    }

    pub(in crate::node) fn of_node(self, addr: &str) -> Self {
        Self { node: Some(addr.to_owned()), ..self }
    }

    pub(in crate::node) fn of_shards(self, shards: impl IntoIterator<Item = GroupId>) -> Self {
        Self { shards: shards.into_iter().collect(), ..self }
    }
}

/// Returns the changes. Those of nodes come first, as they explain the others.
pub(in crate::node) fn between(before: &Snapshot, after: &Snapshot) -> Vec<Change> {
    let mut changes = Vec::new();
    if before.map.epoch != after.map.epoch {
        changes.extend(of_members(&before.map, &after.map));
        changes.extend(of_settings(&before.map, &after.map));
        changes.extend(of_schedule(&before.map, &after.map));
        changes.extend(condensed(of_shards(&before.map, &after.map)));
    }
    changes.extend(of_backups(&before.backups, &after.backups));
    changes.extend(condensed(of_verdicts(&before.verdicts, &after.verdicts)));
    changes
}

/// Joins the changes of shards of each kind into one event, if they are many.
pub(in crate::node) fn condensed(mut changes: Vec<Change>) -> Vec<Change> {
    changes.sort_by_key(|change| change.kind);
    let condense = |alike: &[Change]| match alike {
        [first, rest @ ..] if alike.len() > MAX_SEPARATE_CHANGES => {
            let text = format!("{}, and the like happened to {} more shards", first.text, rest.len());
            let severity = alike.iter().map(|change| change.severity).fold(Notice, Ord::max);
            vec![
                Change::new(first.kind, severity, text)
                    .of_shards(alike.iter().flat_map(|it| it.shards.clone())),
            ]
        }
        few => few.to_vec(),
    };
    changes.chunk_by(|one, other| one.kind == other.kind).flat_map(condense).collect()
}

/// Names workers by their ids.
pub(in crate::node) fn workers<'a>(map: &ClusterMap, nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    let name = |node| map.workers.get(node).map_or_else(|| format!("node {node}"), |it| it.id.to_string());
    nodes.into_iter().map(name).collect::<Vec<_>>().join(", ")
}

fn of_members(before: &ClusterMap, after: &ClusterMap) -> Vec<Change> {
    let mut changes = Vec::new();
    let mut tell = |kind, addr: &str, text| changes.push(Change::new(kind, Notice, text).of_node(addr));
    for (node, member) in
        before.coordinators.iter().filter(|(node, _)| !after.coordinators.contains_key(node))
    {
        tell(Kind::Leave, &member.addr, format!("coordinator {node} at {} was removed", member.addr));
    }
    for (_, worker) in before.workers.iter().filter(|(node, _)| !after.workers.contains_key(node)) {
        tell(Kind::Leave, &worker.addr, format!("worker {} at {} was removed", worker.id, worker.addr));
    }
    for (node, member) in
        after.coordinators.iter().filter(|(node, _)| !before.coordinators.contains_key(node))
    {
        tell(Kind::Join, &member.addr, format!("coordinator {node} joined at {}", member.addr));
    }
    for (node, worker) in &after.workers {
        let (id, addr) = (&worker.id, &worker.addr);
        match before.workers.get(node) {
            None => tell(Kind::Join, addr, format!("worker {id} joined at {addr}")),
            Some(old) if old.addr != *addr => tell(Kind::Join, addr, format!("worker {id} is now at {addr}")),
            Some(old) if old.draining == worker.draining => {}
            Some(_) if worker.draining => tell(Kind::Leave, addr, format!("worker {id} is draining")),
            Some(_) => tell(Kind::Join, addr, format!("worker {id} takes shards again")),
        }
    }
    changes
}

fn of_settings(before: &IndexedMap, after: &IndexedMap) -> Option<Change> {
    let (old, new) = (before.all_settings().document(), after.all_settings().document());
    let changed = new.iter().filter_map(|(key, value)| {
        old.get(key).filter(|old| *old != value).map(|old| format!("{key} from {old} to {value}"))
    });
    let changed = changed.collect::<Vec<_>>().join(", ");
    (!changed.is_empty())
        .then(|| Change::new(Kind::Settings, Notice, format!("the settings changed: {changed}")))
}

fn of_schedule(before: &IndexedMap, after: &IndexedMap) -> Option<Change> {
    let [old, new] = [before, after].map(|map| {
        let schedule = map.all_settings().backup_schedule.as_ref().filter(|it| it.since.is_some());
        schedule.map(|schedule| schedule.policy.document())
    });
    let text = match &new {
        Some(it) => {
            let pruning = if it.prune == Some(false) { " without pruning" } else { "" };
            format!(
                "backups are scheduled every {} to {}, and kept for {}{pruning}",
                it.every, it.to, it.keep
            )
        }
        None => "the backup schedule was turned off".to_owned(),
    };
    (old != new).then(|| Change::new(Kind::Settings, Notice, text))
}

fn of_shards(before: &ClusterMap, after: &ClusterMap) -> Vec<Change> {
    if before.shards.is_empty() && !after.shards.is_empty() {
        let text = format!("the cluster created {}", words::counted(after.shards.len(), "shard"));
        return vec![Change::new(Kind::Move, Notice, text)];
    }
    let ids = |map: &ClusterMap| map.shards.values().map(|shard| shard.group).collect::<BTreeSet<_>>();
    let (old_ids, new_ids) = (ids(before), ids(after));
    let mut changes = Vec::new();
    let mut tell =
        |kind, shard: &Shard, text| changes.push(Change::new(kind, Notice, text).of_shards([shard.group]));
    for (start, old) in before.shards.iter().filter(|(_, old)| !new_ids.contains(&old.group)) {
        let Some((at, heir)) = after.shard_at(*start) else { continue };
        match after.key_range(at) == before.key_range(*start) {
            true => {
                tell(Kind::Repair, heir, format!("shard {} was replaced by shard {}", old.group, heir.group))
            }
            false => {
                tell(Kind::Merge, heir, format!("shard {} was merged into shard {}", old.group, heir.group))
            }
        }
    }
    for (start, shard) in &after.shards {
        let id = shard.group;
        match (before.shards.get(start).filter(|old| old.group == id), shard.parent) {
            (None, Some(parent)) if !old_ids.contains(&id) && !before.shards.contains_key(start) => {
                tell(Kind::Split, shard, format!("shard {id} was split off shard {parent}"));
            }
            (None, _) => {}
            (Some(old), _) => {
                let off = workers(before, old.replicas.iter().filter(|node| !shard.replicas.contains(node)));
                let to = workers(after, shard.replicas.iter().filter(|node| !old.replicas.contains(node)));
                let text = match (off.is_empty(), to.is_empty()) {
                    (true, true) => continue,
                    (true, false) => format!("shard {id} is getting a replica on {to}"),
                    (false, true) => format!("shard {id} is moving off {off}"),
                    (false, false) => format!("shard {id} is moving off {off} to {to}"),
                };
                tell(Kind::Move, shard, text);
            }
        }
    }
    changes
}

fn of_backups(before: &[Job], after: &[Job]) -> Vec<Change> {
    let mut changes = Vec::new();
    let mut last_outcome = None;
    for job in after {
        // A schedule would push all other events out of the log, so only a change of its outcome is told.
        if job.is_scheduled()
            && (job.state == JobState::Running || last_outcome.replace(job.state) == Some(job.state))
        {
            continue;
        }
        let mut tell = |severity, what: &str| {
            let text = format!("the backup {} to {} {what}", job.id, job.to);
            changes.push(Change::new(Kind::Backup, severity, text).of_node(&job.node));
        };
        let old = before.iter().find(|old| old.id == job.id).map(|old| old.state);
        if old.is_none() && !job.is_scheduled() {
            tell(Notice, "began");
        }
        match job.state {
            state if old == Some(state) => {}
            JobState::Running => {}
            JobState::Done => tell(Notice, "is done"),
            JobState::Cancelled => tell(Notice, "was cancelled"),
            JobState::Failed => {
                tell(Warning, &format!("failed: {}", job.error.as_deref().unwrap_or_default()))
            }
        }
    }
    changes
}

fn of_verdicts(before: &[Finding], after: &[Finding]) -> Vec<Change> {
    let tell = |verdict: &Finding| {
        let old = before.iter().find(|old| old.shard == verdict.shard).map(|old| old.result);
        let (id, damaged) = (verdict.shard, words::list(&verdict.damaged));
        let (severity, text) = match verdict.result {
            result if old == Some(result) => return None,
            Outcome::Incomplete => return None,
            Outcome::Damaged => (Critical, format!("the replica of shard {id} on {damaged} is damaged")),
            Outcome::Conflict => {
                (Critical, format!("the replicas of shard {id} differ, and no majority agrees"))
            }
            Outcome::Consistent => (Notice, format!("the replica of shard {id} on {damaged} is repaired")),
        };
        Some(Change::new(Kind::Repair, severity, text).of_shards([id]))
    };
    after.iter().filter_map(tell).collect()
}

#[cfg(test)]
mod tests {
    use quoring_api::ids::Position;
    use quoring_core::{config::Settings, ring::map::sample::MapBuilder};

    use super::*;

    fn told(shards: u64, change: impl FnOnce(&mut ClusterMap)) -> Vec<String> {
        let shards = (0..shards).map(|shard| (10 * shard, &[1, 2][..]));
        let before = MapBuilder::new(Settings::default()).workers("w", 1..=3).shards(shards).build();
        let mut after = before.clone();
        after.epoch.0 += 1;
        change(&mut after);
        let [before, after] = [before, after].map(|map| Snapshot {
            map: IndexedMap::new(map).into(),
            backups: Vec::new(),
            verdicts: Vec::new(),
        });
        between(&before, &after).into_iter().map(|change| change.text).collect()
    }

    fn shard(id: u64, parent: Option<u64>) -> Shard {
        Shard { group: GroupId(id), parent: parent.map(GroupId), ..Shard::unassigned(vec![NodeId(1)]) }
    }

    #[test]
    fn changes_of_the_map_are_told() {
        assert!(told(2, |map| map.shards.values_mut().for_each(|shard| shard.replicas.reverse())).is_empty());
        assert_eq!(
            told(2, |map| drop(map.shards.insert(Position(5), shard(3, Some(1))))),
            ["shard 3 was split off shard 1"]
        );
        assert_eq!(
            told(2, |map| map.shards = [(Position(0), shard(3, None))].into()),
            ["shard 1 was merged into shard 3", "shard 2 was merged into shard 3"]
        );
        assert_eq!(
            told(2, |map| map.settings.replication = 5),
            ["the settings changed: replication from 3 to 5"]
        );
    }

    #[test]
    fn a_thousand_moves_are_one_event() {
        let moves =
            told(1_000, |map| map.shards.values_mut().for_each(|shard| shard.replicas[1] = NodeId(3)));
        assert_eq!(moves, ["shard 1 is moving off w2 to w3, and the like happened to 999 more shards"]);
    }
}
