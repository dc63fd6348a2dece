//! Records the splits and merges of operators, so that `auto_shards` does not undo them.
//!
//! The records exist only while the setting is on, which takes cluster version 7. Every replica reads the
//! setting from this same state, so all of them write the same records.

use quoring_api::ids::Position;

use crate::coordinator::state::{Changed, Record, State};

impl State {
    pub(in crate::coordinator) fn record_manual_split(&mut self, at: Position, changed: &mut Changed) {
        if self.map().is_some_and(|map| map.settings.auto_shards) {
            self.manual.splits.insert(at);
            changed.add(Record::ManualSplit(at));
        }
    }

    /// Records a merge when it begins, as only that command tells who has asked for it. A merge that fails
    /// afterwards has still shown what the operator wants.
    pub(in crate::coordinator) fn record_manual_merge(&mut self, changed: &mut Changed) {
        if let Some(map) = self.map.as_ref().filter(|map| map.settings.auto_shards) {
            let workers = map.workers.values().filter(|worker| !worker.draining).count();
            self.manual.merged_at_workers = Some(workers as u64);
            changed.add(Record::ManualMerge);
        }
    }

    pub(in crate::coordinator) fn forget_manual_split(&mut self, at: Position, changed: &mut Changed) {
        if self.manual.splits.remove(&at) {
            changed.add(Record::ManualSplit(at));
        }
    }

    /// Forgets all records. Turning the setting off and on again thus hands every shard to the automation.
    pub(in crate::coordinator) fn forget_manual_changes(&mut self, changed: &mut Changed) {
        let manual = std::mem::take(&mut self.manual);
        manual.splits.into_iter().for_each(|at| changed.add(Record::ManualSplit(at)));
        if manual.merged_at_workers.is_some() {
            changed.add(Record::ManualMerge);
        }
    }
}
