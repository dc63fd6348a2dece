//! The commands of the coordinators' log. A program may match on [`Command`] without a wildcard, so each new
//! command is appended to [`AddedCommand`]. This module is not for programs, whose forms are in `additions`.

use quoring_api::{command::Timestamp, format::ClusterVersion, ids::NodeId};
use serde::{Deserialize, Serialize};

pub use super::extended::Extended;
use super::{
    backups::Job,
    command::{self, Command},
    standby,
    state::{self, Changed},
};
use crate::config::{Settings, WithOptions};

/// Any entry of the coordinators' log.
pub type AnyCommand = Extended<Command, AddedCommand>;

/// The entries of the coordinators' log that [`Command`] lacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AddedCommand {
    /// Removes the backup job with this id, which has ended, from the list.
    ForgetBackup(String),
    /// Replaces the settings with this revision, also the partitioner, unless the restore has begun.
    AdoptSettings(u64, Box<Settings>),
    /// Records a job of the schedule, unless its plan is outdated.
    BeginScheduledBackup {
        job: Box<Job>,
        /// The id of the newest scheduled job when this one was planned.
        after: Option<String>,
        /// When the schedule was set.
        since: Timestamp,
    },
    /// Records the zone of a coordinator, or that it has none.
    SetCoordinatorZone { node: NodeId, zone: Option<String> },
    /// Changes the state of a standby.
    Standby(standby::Order),
}

impl AddedCommand {
    /// Returns the cluster version from which every coordinator can apply it.
    pub fn since(&self) -> ClusterVersion {
        match self {
            Self::ForgetBackup(_) => ClusterVersion::REVISED_RULES,
            Self::AdoptSettings(..) => ClusterVersion::SERVED_TIME,
            Self::BeginScheduledBackup { .. } => ClusterVersion::SCHEDULES,
            Self::SetCoordinatorZone { .. } => ClusterVersion::ZONES,
            Self::Standby(_) => ClusterVersion::CONTINUOUS_BACKUPS,
        }
    }
}

/// Applies a command as the coordinators' log has it. `Changed` lists the records to write again.
pub fn apply_logged(
    state: &mut state::State,
    WithOptions { value: command, options }: &WithOptions<AnyCommand>,
    at: Timestamp,
) -> (command::Reply, Changed) {
    match command.released() {
        Ok(command) => state.execute(command, options, at),
        Err(AddedCommand::ForgetBackup(id)) => state.forget_backup(id),
        Err(AddedCommand::BeginScheduledBackup { job, after, since }) => {
            state.begin_scheduled_backup(job, after.as_deref(), *since, at)
        }
        Err(AddedCommand::AdoptSettings(revision, settings)) => {
            state.adopt_settings(*revision, settings, options)
        }
        Err(AddedCommand::SetCoordinatorZone { node, zone }) => {
            state.set_coordinator_zone(*node, zone.as_deref())
        }
        Err(AddedCommand::Standby(order)) => state.order_standby(order),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        coordinator::backups::sample::{JOB, job},
        fixed_bytes::check_variants,
        ring::map::sample,
    };

    #[test]
    fn added_commands_have_fixed_bytes() {
        check_variants(&[
            (AddedCommand::ForgetBackup("i".into()), "00 | 01 'i'"),
            (
                AddedCommand::AdoptSettings(3, sample::settings().into()),
                &format!("01 | 03 | {}", sample::SETTINGS),
            ),
            (
                AddedCommand::BeginScheduledBackup {
                    job: job().into(),
                    after: Some("a".into()),
                    since: Timestamp(3),
                },
                &format!("02 | {JOB} | 01 01 'a' | 03"),
            ),
            (
                AddedCommand::SetCoordinatorZone { node: NodeId(2), zone: Some("z".into()) },
                "03 | 02 | 01 01 'z'",
            ),
            (AddedCommand::Standby(standby::Order::In(7, standby::Step::Promote)), "04 | 02 07 04"),
        ]);
    }
}
