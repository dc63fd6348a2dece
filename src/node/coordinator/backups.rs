//! The leader's part in backups: it records jobs, and takes over those whose runner has fallen silent.

use std::time::Duration;

use quoring_api::error::Error;
use quoring_core::{
    coordinator::logged::{AddedCommand, AnyCommand},
    coordinator::{
        backups::{Change, Job, JobState, unknown_job},
        command::Command,
    },
};
use tokio::time::Instant;

use super::{group::propose, state::Coordinator};
use crate::{cluster::replica::CoordinatorReplica, node::backup::job};

/// Time without a report after which a job is taken over.
const BACKUP_TAKEOVER_AFTER: Duration = Duration::from_secs(10);

const _: () = assert!(job::SCHEDULED_JOB_LEASE.as_secs() < BACKUP_TAKEOVER_AFTER.as_secs());

/// Commits a change, and returns its job.
pub(super) async fn change(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    change: Change,
    deadline: Instant,
) -> Result<Job, Error> {
    let id = change.id().to_owned();
    propose(group, &Command::Backup(change), deadline).await?.into_result()?;
    recorded(coordinator, &id)
}

pub(super) fn recorded(coordinator: &Coordinator, id: &str) -> Result<Job, Error> {
    coordinator.shared.state().backups().all().find(|job| job.id == id).cloned().ok_or_else(unknown_job)
}

/// Removes a job that has ended from the list, and returns it.
pub(super) async fn forget(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    id: String,
    deadline: Instant,
) -> Result<Job, Error> {
    group.read_barrier(deadline).await?;
    let job = recorded(coordinator, &id)?;
    // The schedule knows by this job that its destination is not new, and which backup must stay.
    let is_last_good = {
        let state = coordinator.shared.state();
        state.backup_schedule().is_some()
            && state.backups().scheduled().find(|it| it.state == JobState::Done).is_some_and(|it| it.id == id)
    };
    if is_last_good {
        return Err(Error::Refused(format!(
            "backup {id} is the last good one of the schedule, which needs its job"
        )));
    }
    propose(group, &AnyCommand::Added(AddedCommand::ForgetBackup(id)), deadline).await?.into_result()?;
    Ok(job)
}

/// The running jobs, and since when this leader has seen each of them unchanged.
#[derive(Default)]
pub(super) struct Runners(Vec<(Job, Instant)>);

impl Runners {
    /// Begins a new attempt, on this node, at each job that is no longer reported on.
    pub(super) async fn replace_silent(
        &mut self,
        coordinator: &Coordinator,
        group: &CoordinatorReplica,
        deadline: Instant,
    ) {
        // No report arrives while the group has no majority.
        let before = if group.has_lost_quorum() { &[] } else { &self.0[..] };
        let seen = |job: &Job| {
            before
                .iter()
                .find(|(old, _)| old == job)
                .cloned()
                .unwrap_or_else(|| (job.clone(), Instant::now()))
        };
        self.0 = coordinator.shared.state().backups().running().map(seen).collect();
        for (silent, since) in &self.0 {
            if since.elapsed() < BACKUP_TAKEOVER_AFTER {
                continue;
            }
            if silent.is_scheduled() {
                // The schedule tries again in a new folder, which the silent node cannot touch if it returns.
                let mut job = silent.clone();
                job.fail(format!("its node {} fell silent", silent.node));
                let _ = change(coordinator, group, Change::Report(job.into()), deadline).await;
                continue;
            }
            let node = coordinator.node.advertise.to_string();
            let restart = Change::Restart { id: silent.id.clone(), attempt: silent.attempt, node };
            if let Ok(job) = change(coordinator, group, restart, deadline).await {
                tracing::warn!(job.id, silent.node, "take over a backup");
                coordinator.tasks.spawn("back up", job::run(coordinator.node.router.clone(), job, None));
            }
        }
    }
}
