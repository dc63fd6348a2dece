//! The two commands by which a recovery changes the coordinators' state, and the check of the log before
//! them. Both commands cost O(shards).

use std::{cmp::Ordering, collections::BTreeMap};

use quoring_api::{
    command::Timestamp,
    format::ClusterVersion,
    ids::{Epoch, GroupId, NodeId},
};

use super::NUMBER_JUMP;
use crate::{
    config::{ClusterOptions, WithOptions},
    coordinator::{
        command::{RepairMap, Reply},
        state::{
            Changed, Record, Refusal, State, bootstrapped, bump_epoch, record_removed, refuse,
            remove_replicas,
        },
    },
    ring::map::{ClusterMap, Shard},
};

pub(super) fn highest_node(map: &ClusterMap) -> u64 {
    map.workers.keys().chain(map.coordinators.keys()).max().map_or(0, |node| node.0)
}

impl State {
    /// Returns the first of the entries after this committed state that may be a deposed leader's, and would
    /// do harm then. `known` is the newest committed map. An entry is its index, its time and its commands.
    ///
    /// - The committed history has one map for each epoch. An entry that reaches the epoch of `known` with
    ///   another map or other options, or passes it, was therefore never committed.
    /// - Beyond that epoch, no map can judge an entry. A split is cut off: the lost history may have given
    ///   its number to another group. If workers have acted on it after all, it is found on their disks again
    ///   ([`super::lost_splits`]). No such search finds a merge, so an entry that numbers any other group is
    ///   cut off only from `own_from` on. Those entries are this coordinator's own, and it would have been
    ///   the first to see them committed.
    pub fn first_forked_entry<C>(
        mut self,
        entries: Vec<(u64, Timestamp, Vec<C>)>,
        own_from: u64,
        known: WithOptions<&ClusterMap>,
        apply: impl Fn(&mut Self, &C, Timestamp),
    ) -> Option<u64> {
        let WithOptions { value: known, options } = known;
        let progress = |state: &Self| state.map().map(|map| map.epoch).cmp(&Some(known.epoch));
        let (index, ..) = entries.into_iter().find(|(index, at, commands)| {
            let (before, next_group) = (progress(&self), self.next_group);
            let is_part = |shard: &Shard| shard.parent.is_some() && shard.group.0 >= next_group;
            commands.iter().for_each(|command| apply(&mut self, command, *at));
            match before {
                Ordering::Less => {
                    progress(&self).is_ge() && (self.map(), &self.options) != (Some(known), &options)
                }
                _ if progress(&self).is_le() || self.next_group == next_group => false,
                _ => *index >= own_from || self.map().is_some_and(|map| map.shards.values().any(is_part)),
            }
        })?;
        Some(index)
    }

    pub(in crate::coordinator) fn rebootstrap(
        &mut self,
        base: Epoch,
        map: &ClusterMap,
        options: &ClusterOptions,
        changed: &mut Changed,
    ) -> Result<Reply, Refusal> {
        // No survey has seen what the end of the kept log changes, but a client may have. That end continues
        // the surveyed map, or it was cut off ([`Self::first_forked_entry`]).
        let newer = self.map.clone().filter(|own| own.epoch > base).map(|mut own| {
            own.epoch = map.epoch.max(Epoch(own.epoch.0.saturating_add(1)));
            own.settings_revision = own.settings_revision.max(map.settings_revision);
            own.auth.last_id = own.auth.last_id.max(map.auth.last_id);
            own.given_up.extend(&map.given_up);
            own.coordinators.clone_from(&map.coordinators);
            own
        });
        // The group is forced already, so it needs a valid map without the dead in any case.
        let (next, options) = match newer.filter(|own| own.check().is_ok()) {
            Some(own) => (own, self.options.clone()),
            None => (map.clone(), options.clone()),
        };
        let reply = self.replace_map(next, changed)?;
        self.options = options;
        // The lost history may have committed this merge, so its target stays on the disks.
        if self.merges.pop_if(|last| last.epoch >= base && !self.by_group.contains_key(&last.into)).is_some()
        {
            changed.add(Record::Merges);
        }
        let highest_group = self.by_group.keys().next_back().map_or(0, |group| group.0);
        self.next_node = self.next_node.max(highest_node(map)).saturating_add(NUMBER_JUMP);
        self.next_group = self.next_group.max(highest_group).saturating_add(NUMBER_JUMP);
        Ok(reply)
    }

    pub(in crate::coordinator) fn repair_map(
        &mut self,
        repair_map: &RepairMap,
        changed: &mut Changed,
    ) -> Result<Reply, Refusal> {
        let (mut map, mut next_group) = (bootstrapped(&mut self.map)?.clone(), self.next_group);
        if map.epoch != repair_map.epoch {
            return refuse(format!("the map is at epoch {}, not {}; try again", map.epoch, repair_map.epoch));
        }
        map.given_up.extend(&repair_map.given_up);
        let mut renamed = BTreeMap::new();
        for (start, mut shard) in repair_map.shards.iter().cloned() {
            if shard.group == Shard::UNASSIGNED {
                shard.group = GroupId(next_group);
                renamed.extend(map.shards.get(&start).map(|old| (old.group, shard.group)));
                next_group = next_group.saturating_add(1);
            }
            map.shards.insert(start, shard);
        }
        for parent in map.shards.values_mut().filter_map(|shard| shard.parent.as_mut()) {
            *parent = renamed.get(parent).copied().unwrap_or(*parent);
        }
        // Nothing has changed until the copy has passed its check.
        let mut in_copy = Changed::default();
        let mut removed = Vec::new();
        for node in &repair_map.remove {
            remove_replicas(&mut map, *node, &mut in_copy);
            removed.extend(map.workers.remove_entry(node));
        }
        bump_epoch(&mut map, &mut in_copy);
        let coordinators = map.coordinators.clone();
        let reply = self.replace_map(map, changed)?;
        self.next_group = next_group;
        for (node, worker) in removed {
            record_removed(&mut self.removed, &coordinators, node, worker.id, changed);
        }
        Ok(reply)
    }

    /// Replaces the map, and all that is derived from it.
    fn replace_map(&mut self, map: ClusterMap, changed: &mut Changed) -> Result<Reply, Refusal> {
        map.check().or_else(|error| refuse(error.to_string()))?;
        changed.add(Record::Header);
        for map in self.map.iter().chain([&map]) {
            let of_workers = [Record::Worker, Record::Incarnation, Record::Removed];
            let workers = map.workers.keys().flat_map(|node| of_workers.map(|record| record(*node)));
            let shards = map.shards.keys().copied().map(Record::Shard);
            let tokens = map.auth.tokens.keys().cloned().map(Record::Token);
            workers.chain(shards).chain(tokens).for_each(|record| changed.add(record));
        }
        if map.settings.version >= ClusterVersion::PLANS_AND_MERGES {
            // The new map may have merged shards.
            self.verification.verdicts.keys().for_each(|start| changed.add(Record::Verdict(*start)));
            self.verification.verdicts.retain(|start, _| map.shards.contains_key(start));
        }
        // An uncommitted entry may have given a worker's number to another store.
        let store = |map: &ClusterMap, node: &NodeId| map.workers.get(node).map(|worker| worker.store);
        let before = self.map.as_ref().unwrap_or(&map);
        self.incarnations
            .retain(|node, _| store(&map, node).is_some_and(|now| store(before, node) == Some(now)));
        self.removed.retain(|node, _| !map.workers.contains_key(node));
        let used = map.auth.tokens.values().filter_map(|token| Some((token.id, self.last_used(token.id)?)));
        self.last_used = used.collect();
        self.by_id = map.workers.iter().map(|(node, worker)| (worker.id.clone(), *node)).collect();
        self.by_group = map.shards.iter().map(|(start, shard)| (shard.group, *start)).collect();
        Ok(Reply::Done { epoch: self.map.insert(map).epoch })
    }
}
