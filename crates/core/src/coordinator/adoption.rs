//! Gives a cluster that awaits a restore the settings of its backup, including the partitioner.
//!
//! A replica keeps the partitioner that it was started with, so another partitioner needs new groups. **No
//! data is lost**: the old groups are empty, because no shard takes an import before the restore has begun.
//! **No replica mixes two partitioners**: every map that lists a new group has the new partitioner.

use std::collections::BTreeSet;

use quoring_api::ids::{GroupId, Position};

use super::{
    command::Reply,
    state::{Changed, Record, State, bump_epoch},
};
use crate::{
    config::{ClusterOptions, Settings},
    ring::map::{Shard, equal_ranges},
};

impl State {
    /// Replaces the settings with this revision. It changes nothing once the restore has begun.
    pub(crate) fn adopt_settings(
        &mut self,
        revision: u64,
        settings: &Settings,
        options: &ClusterOptions,
    ) -> (Reply, Changed) {
        let mut changed = Changed::default();
        let Some(map) = self.map.as_mut().filter(|map| map.settings_revision == revision) else {
            return (Reply::Refused("the settings have changed meanwhile; try again".into()), changed);
        };
        let settings =
            Settings { auth: map.settings.auth, version: map.settings.version, ..settings.clone() };
        if map.restore.is_none_or(|restore| restore.backup.is_some()) {
            return (Reply::Done { epoch: map.epoch }, changed);
        }
        let changes_options = self.options.update(options);
        if map.settings == settings && !changes_options {
            return (Reply::Done { epoch: map.epoch }, changed);
        }
        if settings.decode_partitioner() != map.partitioner() {
            let first_starts: BTreeSet<Position> = equal_ranges(map.settings.shards).collect();
            for (start, old) in std::mem::take(&mut map.shards) {
                // A group without a parent must have the arc of a first shard, so splits are undone.
                if first_starts.contains(&start) {
                    let group = GroupId(self.next_group);
                    self.next_group += 1;
                    self.by_group.insert(group, start);
                    map.shards.insert(start, Shard { group, ..Shard::unassigned(old.replicas) });
                }
                self.by_group.remove(&old.group);
                self.replaced_groups.insert(old.group);
                changed.add(Record::Merges);
                changed.add(Record::Shard(start));
                if self.verification.verdicts.remove(&start).is_some() {
                    changed.add(Record::Verdict(start));
                }
            }
        }
        (map.settings, map.settings_revision) = (settings, revision + 1);
        bump_epoch(map, &mut changed);
        (Reply::Done { epoch: map.epoch }, changed)
    }
}
