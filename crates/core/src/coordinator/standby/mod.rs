//! A standby: a restore that keeps following the backups of another cluster. It is not for programs.
//!
//! The standby goes from one backup to the next in *rounds*. The coordinators record the target before the
//! first shard changes, and record it as reached after the last one has. Every order names the round that its
//! sender has seen, and an order of another round changes nothing. Any number of followers may thus work at
//! once, and each may die at any moment.
//!
//! **The cluster opens only with the whole of one backup.** A promotion needs a round without a target, and
//! ends all rounds. For example, a follower dies after it has written one half of a transaction. The target
//! stays, so the command that promotes must first write all of that backup again. If that backup is lost, the
//! only other way on is to clear every shard. [The shards](crate::shard::standby) refuse earlier rounds.

use quoring_api::{
    bodies::standby::{StandbyState, StandbyStatus},
    command::{Timestamp, Version},
    format::ClusterVersion,
    ids::{ClusterId, PinId},
    partitioner::AnyPartitioner,
    time::rfc3339,
};
use serde::{Deserialize, Serialize};

use crate::{
    auth::Auth,
    config::{BackupPolicy, SettingsDocument},
};

/// A standby lags once it is this many of its source's intervals behind, and this many milliseconds more.
const LAG_INTERVALS: u64 = 3;
const LAG_GRACE_MS: u64 = 15_000;

/// A backup of the source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    /// The name of its folder or file.
    pub name: String,
    pub fingerprint: u128,
    pub cut: PinId,
    pub at: Timestamp,
    /// The highest version in it.
    pub version: Version,
}

/// How far a standby is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standby {
    pub source: ClusterId,
    /// The destination that the last follower has read.
    pub from: String,
    pub round: u64,
    /// The last backup that the shards have had wholly; `None` while they are loaded anew.
    pub reached: Option<Point>,
    /// The backup that the shards are being changed to.
    pub target: Option<Point>,
    pub is_clearing: bool,
    /// While the shards are loaded anew: how many of the target's first cells are committed.
    pub loaded: u64,
    pub is_promoted: bool,
    /// Why the following has stopped.
    pub problem: Option<String>,
    /// The JSON of the source's settings.
    pub settings: String,
    /// Whether the cluster required tokens before it followed. It then never stops requiring them.
    pub(super) has_own_auth: bool,
}

/// What a backup says about its cluster as a whole.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Facts {
    pub auth: Auth,
    /// The JSON of its settings.
    pub settings: String,
}

/// A change of the standby. Each may be repeated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// Binds a cluster that awaits a restore to a source.
    Begin { source: ClusterId, partitioner: AnyPartitioner, settings: String },
    /// Records the destination, and why the following has stopped.
    Report { from: String, problem: Option<String> },
    /// Takes a step, if this is the present round.
    In(u64, Step),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Begins the change to a backup. The facts are missing if they have not changed.
    Aim { target: Box<Point>, clears: bool, facts: Option<Box<Facts>> },
    /// Every shard is empty.
    Cleared,
    /// Raises [`Standby::loaded`] to this number.
    Loaded(u64),
    /// Every shard has all of the target.
    Reached,
    /// Ends the following, so that the cluster can be sealed.
    Promote,
}

impl Standby {
    /// Returns a standby that has nothing of its source yet.
    pub fn of(source: ClusterId) -> Self {
        Self {
            source,
            from: String::new(),
            round: 0,
            reached: None,
            target: None,
            is_clearing: false,
            loaded: 0,
            is_promoted: false,
            problem: None,
            settings: String::new(),
            has_own_auth: false,
        }
    }

    /// Returns the source's settings.
    pub fn source_settings(&self) -> SettingsDocument {
        serde_json::from_str(&self.settings).unwrap_or_default()
    }

    /// Returns the time between two backups of the source, milliseconds.
    pub fn interval_ms(&self) -> Option<u64> {
        BackupPolicy::in_backup(&self.source_settings()).map(|policy| policy.every_ms)
    }

    /// Returns whether the source writes deltas, unless its cluster version is too old for that.
    pub fn is_continuous(&self) -> bool {
        let policy = BackupPolicy::in_backup(&self.source_settings());
        policy.is_some_and(|policy| policy.is_continuous(ClusterVersion::CONTINUOUS_BACKUPS))
    }

    pub fn status(&self, is_open: bool, now: Timestamp) -> StandbyStatus {
        let mut status = StandbyStatus::default();
        status.state = match self.reached {
            _ if is_open => StandbyState::Promoted,
            _ if self.is_promoted => StandbyState::Promoting,
            Some(_) => StandbyState::Following,
            None => StandbyState::Loading,
        };
        status.source = self.source.to_string();
        status.from.clone_from(&self.from);
        status.moment = self.reached.as_ref().map(|point| rfc3339(point.at));
        status.applying = self.target.as_ref().map(|point| rfc3339(point.at));
        status.problem.clone_from(&self.problem);
        let newest = self.reached.as_ref().or(self.target.as_ref()).filter(|_| !is_open);
        let lag_ms = newest.map(|point| now.0.saturating_sub(point.at.0));
        status.lag_seconds = lag_ms.map(|ms| ms / 1_000);
        status.lagging = lag_ms > Some(LAG_INTERVALS * self.interval_ms().unwrap_or(0) + LAG_GRACE_MS);
        status
    }

    /// Returns the state after a step of the present round; `None` if that step is not possible.
    pub(super) fn after(&self, step: &Step) -> Option<Self> {
        let mut next = Self { round: self.round + 1, ..self.clone() };
        let is_whole = self.reached.is_some() && self.target.is_none();
        match step {
            Step::Aim { target, clears, facts } if *clears || is_whole => {
                next.reached.take_if(|_| *clears);
                next.target = Some(Point::clone(target));
                next.is_clearing = *clears;
                next.loaded = 0;
                facts.iter().for_each(|facts| next.settings.clone_from(&facts.settings));
            }
            Step::Cleared if self.is_clearing => next.is_clearing = false,
            Step::Loaded(cells) if self.target.is_some() && !self.is_clearing => {
                next.round = self.round;
                next.loaded = self.loaded.max(*cells);
            }
            Step::Reached if self.target.is_some() && !self.is_clearing => {
                next.reached = next.target.take();
                next.problem = None;
            }
            Step::Promote if is_whole => {
                next.is_promoted = true;
                next.problem = None;
            }
            _ => return None,
        }
        Some(next)
    }
}

#[cfg(test)]
mod tests;
