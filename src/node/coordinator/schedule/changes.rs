//! Sets and ends the schedule, and tells what a change would delete.

use std::{collections::BTreeSet, time::Duration};

use quoring_api::{bodies::backups::ScheduleStatus, error::Error, format::ClusterVersion};
use quoring_core::{
    config::{BackupPolicy, ClusterOptions, ClusterSettings, Schedule, WithOptions},
    coordinator::{
        backups::{Change, Job, JobState},
        command::{Command, SettingsChange},
    },
};
use tokio::time::Instant;

use super::{report::status, runs::survey_of};
use crate::{
    cluster::{replica::CoordinatorReplica, rpc::backup::ChangeSchedule},
    node::coordinator::{backups, group::propose, standby, state::Coordinator},
    runtime::backup,
};

/// The time that a request keeps for committing a schedule, after the trial of its destination.
const SCHEDULE_COMMIT_TIME: Duration = Duration::from_secs(1);

/// Returns the options of a new cluster. A cluster that awaits a restore may have the `cluster.toml` of the
/// original, so its schedule stays paused.
pub(in crate::node::coordinator) fn first_options(coordinator: &Coordinator) -> ClusterOptions {
    let mut settings = coordinator.settings.clone();
    let since = (!coordinator.awaits_restore).then(|| coordinator.node.host.clock().now());
    settings.backup_schedule =
        settings.backup_schedule.map(|it| Schedule::new(backup::absolute(it.policy), since));
    settings.options()
}

/// Sets or ends the schedule.
pub(in crate::node::coordinator) async fn set(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    change: ChangeSchedule,
    deadline: Instant,
) -> Result<ScheduleStatus, Error> {
    group.read_barrier(deadline).await?;
    let (policy, mut unchecked) = (next_policy(coordinator, &change), Vec::new());
    if let Some(policy) = &policy {
        if standby::status(coordinator).is_some() {
            return Err(Error::Refused("a standby takes no backups; promote it first".into()));
        }
        // The remedy of a failure, `--now`, repeats the schedule. It must not adopt an empty mount point.
        let present = coordinator.shared.state().backup_schedule().filter(|it| it.since.is_some());
        let needs_mark = present.is_some_and(|it| it.policy.to == policy.to)
            && coordinator.shared.state().backups().has_written_to(&policy.to);
        let tried = coordinator
            .destinations
            .try_everywhere(policy, needs_mark, deadline - SCHEDULE_COMMIT_TIME)
            .await;
        unchecked = tried.map_err(|error| Error::Invalid(error.to_string()))?;
    }
    group.read_barrier(deadline).await?;
    let WithOptions { value: (revision, settings), options, .. } =
        coordinator.with_options(|map| (map.settings_revision, map.settings.clone()))?;
    let before = ClusterSettings::from_stored(&settings, &options);
    let (mut after, now) = (before.clone(), coordinator.node.host.clock().now());
    if before.version >= ClusterVersion::BIRTHS {
        after.schedule_memory.ended = last_policy(coordinator).filter(|_| policy.is_none());
        after.schedule_memory.confirmed.extend(change.confirm.map(|concern| (concern, now)));
    }
    after.backup_schedule = policy.map(|policy| Schedule::new(policy, Some(now)));
    let command = Command::ChangeSettings(SettingsChange { revision, settings, auth: None }.into());
    propose(group, &WithOptions::new(command, after.options_changed_from(&before)), deadline)
        .await?
        .into_result()?;
    *coordinator.prune_error.lock() = None;
    let unwanted = coordinator.shared.state().backups().unwanted(after.backup_schedule.as_ref()).cloned();
    if let Some(job) = unwanted {
        // A report also ends a job that is being read back. If it is refused, the job has just ended.
        let report = Change::Report(Job { state: JobState::Cancelled, ..job }.into());
        let _ = backups::change(coordinator, group, report, deadline).await;
    }
    let mut status = status(coordinator);
    status.unchecked = unchecked;
    Ok(status)
}

/// Returns the policy of the schedule, even if that is off.
fn last_policy(coordinator: &Coordinator) -> Option<BackupPolicy> {
    let state = coordinator.shared.state();
    state.backup_schedule().map(|schedule| schedule.policy).or(state.schedule_memory().ended)
}

fn next_policy(coordinator: &Coordinator, change: &ChangeSchedule) -> Option<BackupPolicy> {
    let mut policy = change.policy.clone()?;
    policy.never_prunes = !change.prune.unwrap_or(last_policy(coordinator).is_none_or(|it| !it.never_prunes));
    Some(policy)
}

/// Returns the backups that the next pruning would delete with a change, and not without it.
pub(in crate::node::coordinator) async fn preview(
    coordinator: &Coordinator,
    change: ChangeSchedule,
    deadline: Instant,
) -> Result<Vec<String>, Error> {
    let now = coordinator.node.host.clock().now();
    let prunable = |policy: Option<BackupPolicy>, confirm: Option<String>| async move {
        let survey = policy.and_then(|policy| survey_of(coordinator, &coordinator.shared.state(), policy));
        let Some(mut survey) = survey else { return Ok(BTreeSet::new()) };
        survey.confirmed.extend(confirm.map(|concern| (concern, now)));
        let (_, stock) =
            coordinator.destinations.survey(&survey, false, deadline - SCHEDULE_COMMIT_TIME).await?;
        let names = stock.prunable_by_next(&survey.policy, now).into_iter();
        Ok::<_, backup::Error>(names.filter(|name| stock.was_verified(*name)).collect())
    };
    let Some(next) = next_policy(coordinator, &change) else { return Ok(Vec::new()) };
    let last = last_policy(coordinator).filter(|last| last.to == next.to);
    if next.never_prunes || (last.as_ref() == Some(&next) && change.confirm.is_none()) {
        return Ok(Vec::new());
    }
    let (with, without) = tokio::join!(prunable(Some(next), change.confirm), prunable(last, None));
    let with = with.map_err(|error| Error::Refused(error.to_string()))?;
    Ok(with.difference(&without.unwrap_or_default()).map(ToString::to_string).collect())
}
