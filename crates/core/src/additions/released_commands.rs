//! The released forms of the coordinators' commands. They are an adapter for [`logged`], which has later
//! ones.

use quoring_api::{command::Timestamp, format::ClusterVersion};
use serde::{Deserialize, Serialize};

use crate::{
    config::{Settings, WithOptions},
    coordinator::{
        backups::Job,
        command::{Command, Reply},
        logged::{self, Extended},
        state::{Changed, State},
    },
    ring::map::ClusterMap,
};

/// An entry of the coordinators' log.
pub type AnyCommand = Extended<Command, AddedCommand>;

/// Entries of the coordinators' log that [`Command`] lacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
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
}

impl AddedCommand {
    /// Returns the cluster version from which every coordinator can apply it.
    pub fn since(&self) -> ClusterVersion {
        self.clone().into_logged().since()
    }

    fn into_logged(self) -> logged::AddedCommand {
        match self {
            Self::ForgetBackup(id) => logged::AddedCommand::ForgetBackup(id),
            Self::AdoptSettings(revision, settings) => {
                logged::AddedCommand::AdoptSettings(revision, settings)
            }
            Self::BeginScheduledBackup { job, after, since } => {
                logged::AddedCommand::BeginScheduledBackup { job, after, since }
            }
        }
    }
}

/// Applies a command as the coordinators' log has it. `Changed` lists the records to write again.
pub fn apply_logged(state: &mut State, command: &WithOptions<AnyCommand>, at: Timestamp) -> (Reply, Changed) {
    let command = command.clone().map(|command| match command {
        Extended::Released(released) => Extended::Released(released),
        Extended::Added(added) => Extended::Added(added.into_logged()),
    });
    logged::apply_logged(state, &command, at)
}

#[deprecated(since = "0.3.0", note = "use apply_logged")]
pub fn apply_command(state: &mut State, command: &AnyCommand, at: Timestamp) -> (Reply, Changed) {
    apply_logged(state, &WithOptions::bare(command.clone()), at)
}

#[deprecated(since = "0.3.0", note = "use State::first_forked_entry")]
#[allow(deprecated)]
pub fn find_fork(
    state: State,
    entries: Vec<(u64, Timestamp, Vec<AnyCommand>)>,
    own_from: u64,
    known: &ClusterMap,
) -> Option<u64> {
    let known = state.with_options(|_| known).unwrap_or_else(|_| WithOptions::bare(known));
    state.first_forked_entry(entries, own_from, known, |state, command, at| {
        drop(apply_command(state, command, at))
    })
}

#[cfg(test)]
mod tests {
    use quoring_api::format::encode_plain;

    use super::*;
    use crate::{coordinator::backups::sample::job, ring::map::sample};

    #[test]
    fn released_commands_have_the_bytes_of_the_log() {
        for command in [
            AddedCommand::ForgetBackup("i".into()),
            AddedCommand::AdoptSettings(3, sample::settings().into()),
            AddedCommand::BeginScheduledBackup { job: job().into(), after: None, since: Timestamp(3) },
        ] {
            assert_eq!(encode_plain(&command, &[]), encode_plain(&command.clone().into_logged(), &[]));
        }
    }
}
