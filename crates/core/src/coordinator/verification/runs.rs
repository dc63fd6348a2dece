//! The comparison of replicas, as the coordinator group records it: the current run, and the last verdict on
//! each shard. Schedule and progress are thus replicated, and a new leader continues with the next shard.

use std::collections::BTreeMap;

#[doc(hidden)]
pub use quoring_api::bodies::verification::Outcome;
use quoring_api::{
    command::Timestamp,
    ids::{NodeId, Position},
};
use serde::{Deserialize, Serialize};

use crate::{quorum::is_majority, ring::map::ClusterMap, shard::digest::Digest};

/// The runs and verdicts of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verification {
    /// The latest run.
    pub run: Option<Run>,
    /// The last verdict on each shard, by the start of its arc.
    pub verdicts: BTreeMap<Position, Verdict>,
}

/// One pass over all shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// Its number. Run 0 compares nothing: it begins the first interval.
    pub number: u64,
    /// When it began.
    pub started_at: Timestamp,
    /// When every shard had its first verdict.
    pub finished_at: Option<Timestamp>,
}

/// The result for one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// The run during which the comparison began.
    pub run: u64,
    /// The log index of the compared states; 0 if the shard had no leader.
    pub index: u64,
    /// What it has shown.
    pub outcome: Outcome,
    /// The size of the majority's state, bytes.
    pub bytes: u64,
    /// The voters that were found damaged in this run, even if they are repaired by now.
    pub damaged: Vec<NodeId>,
    /// The voters that did not answer.
    pub missing: Vec<NodeId>,
}

/// What one voter has contributed to a comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Evidence {
    /// The digest of its state.
    Digest(Digest),
    /// Its store is corrupt.
    Corrupt,
    /// Nothing.
    Missing,
}

impl Verdict {
    /// Judges the evidence of all voters. A digest is wrong only if a majority of *all* of them has another.
    pub fn of(run: u64, index: u64, voters: &BTreeMap<NodeId, Evidence>) -> Self {
        let digests = || {
            voters.values().filter_map(|evidence| match evidence {
                Evidence::Digest(digest) => Some(*digest),
                _ => None,
            })
        };
        let votes = |digest: &Digest| digests().filter(|other| other == digest).count();
        let agreed = digests().find(|digest| is_majority(votes(digest), voters.len()));
        let (mut damaged, mut missing) = (Vec::new(), Vec::new());
        for (node, evidence) in voters {
            match evidence {
                Evidence::Digest(digest) if agreed.is_none_or(|agreed| agreed == *digest) => {}
                Evidence::Digest(_) | Evidence::Corrupt => damaged.push(*node),
                Evidence::Missing => missing.push(*node),
            }
        }
        let outcome = match agreed {
            None if digests().any(|digest| Some(digest) != digests().next()) => Outcome::Conflict,
            _ if !damaged.is_empty() => Outcome::Damaged,
            Some(_) if missing.is_empty() => Outcome::Consistent,
            _ => Outcome::Incomplete,
        };
        Self { run, index, outcome, bytes: agreed.map_or(0, |agreed| agreed.bytes), damaged, missing }
    }

    /// Keeps what an earlier verdict has found: silence ends no alarm, and a repair stays visible in its run.
    ///
    /// A conflict ends only when all agree. A majority that appears later proves nothing: any snapshot, move
    /// or rebuild may have copied one of the sides.
    fn after(mut self, earlier: &Verdict) -> Self {
        if earlier.outcome == Outcome::Conflict && self.outcome != Outcome::Consistent {
            return Self { outcome: Outcome::Conflict, damaged: Vec::new(), ..self };
        }
        let is_open = earlier.outcome != Outcome::Consistent;
        if self.outcome == Outcome::Incomplete && is_open {
            self.outcome = earlier.outcome;
        }
        if self.damaged.is_empty() && (is_open || self.run == earlier.run) {
            self.damaged.clone_from(&earlier.damaged);
        }
        self
    }
}

/// A change of the [`Verification`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// Begins the first interval, unless there was a run.
    Schedule,
    /// Begins a run, in the place of one that is under way.
    Start,
    /// Records the verdict on the shard that begins at a position.
    Judge(Position, Verdict),
    /// Ends the run with this number.
    Finish(u64),
}

impl Verification {
    pub(in crate::coordinator) fn apply(&mut self, event: &Event, at: Timestamp) {
        match event {
            Event::Schedule => {
                self.run.get_or_insert(Run { number: 0, started_at: at, finished_at: Some(at) });
            }
            Event::Start => {
                self.run =
                    Some(Run { number: self.number().saturating_add(1), started_at: at, finished_at: None });
            }
            Event::Judge(start, verdict) => {
                let verdict = self.verdicts.get(start).into_iter().fold(verdict.clone(), Verdict::after);
                self.verdicts.insert(*start, verdict);
            }
            Event::Finish(number) => {
                if let Some(run) = self.run.as_mut().filter(|run| run.number == *number) {
                    run.finished_at.get_or_insert(at);
                }
            }
        }
    }

    /// Passes a shard's conflict on to a part that is split off it, which may have the cells that differ.
    /// Returns whether there was one.
    pub(in crate::coordinator) fn inherit_conflict(&mut self, parent: Position, child: Position) -> bool {
        let conflict = self.verdicts.get(&parent).filter(|verdict| verdict.outcome == Outcome::Conflict);
        let Some(conflict) = conflict.cloned() else { return false };
        self.verdicts.insert(child, conflict);
        true
    }

    /// Returns the number of the latest run.
    pub fn number(&self) -> u64 {
        self.run.map_or(0, |run| run.number)
    }

    /// Returns the event that begins or ends a run, if one is due.
    pub fn due_event(&self, map: &ClusterMap, now: Timestamp) -> Option<Event> {
        let Some(run) = self.run else { return Some(Event::Schedule) };
        if run.finished_at.is_none() {
            return self.pending(map).is_empty().then_some(Event::Finish(run.number));
        }
        let interval_ms = map.settings.verify_interval_ms;
        // In either direction: a start that a wrong clock has dated ahead must not put off the next one.
        (interval_ms > 0 && now.0.abs_diff(run.started_at.0) >= interval_ms).then_some(Event::Start)
    }

    /// Returns the shards that the current run has yet to compare. The oldest verdicts come first, so every
    /// shard has its turn even if runs keep replacing each other.
    pub fn pending(&self, map: &ClusterMap) -> Vec<Position> {
        let Some(Run { number, finished_at: None, .. }) = self.run else { return Vec::new() };
        let last_run = |start: &Position| self.verdicts.get(start).map_or(0, |verdict| verdict.run);
        let mut pending: Vec<_> =
            map.shards.keys().copied().filter(|start| last_run(start) < number).collect();
        pending.sort_by_key(last_run);
        pending
    }

    /// Returns the shards that were not consistent when they were last compared.
    pub fn unsettled(&self) -> impl Iterator<Item = (Position, Outcome)> {
        let outcomes = self.verdicts.iter().map(|(start, verdict)| (*start, verdict.outcome));
        outcomes.filter(|(_, outcome)| *outcome != Outcome::Consistent)
    }
}
