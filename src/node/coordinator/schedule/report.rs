//! What the leader tells about its schedule: by the recorded jobs, and by its last look at the destination.

use std::sync::Arc;

use quoring_api::{
    bodies::backups::{Job, JobState, Progress, ScheduleStatus},
    command::Timestamp,
    time::rfc3339,
    units::parse_time_ms,
};
use quoring_core::{config::BackupPolicy, coordinator::backups::chains::Name};

use super::runs::ordinary_schedule;
pub(in crate::node) use crate::node::coordinator::backup_report::Report;
use crate::node::coordinator::{delta_report::Known, state::Coordinator};

/// The least time by which a delta may be late, milliseconds.
const MIN_DELTA_GRACE_MS: u64 = 10_000;

/// Returns the last report on the present destination; an empty one if there is none.
pub(in crate::node) fn report(coordinator: &Coordinator) -> Arc<Report> {
    let schedule = coordinator.shared.state().backup_schedule();
    let report = coordinator.backup_knowledge.report();
    if schedule.is_some_and(|it| it.policy.to == report.to) { report } else { Arc::default() }
}

/// Returns the recorded jobs, the oldest first. One whose backup is lost or damaged does not pass for done,
/// even while the schedule is off.
pub(in crate::node::coordinator) fn jobs(coordinator: &Coordinator) -> Vec<Job> {
    let report = coordinator.backup_knowledge.report();
    let mut jobs: Vec<_> = coordinator.shared.state().backups().all().cloned().collect();
    for job in jobs.iter_mut().filter(|job| job.state == JobState::Done) {
        // The report lacks a backup that has just been written, but it has that backup's base.
        if job
            .base
            .iter()
            .chain([&job.to])
            .filter_map(|to| Name::parse(to))
            .any(|it| report.is_unrestorable(it))
        {
            job.fail(crate::cluster::error_text::BACKUP_LOST);
        }
    }
    jobs
}

/// Returns the schedule and the last good backup, by the state that this coordinator has applied.
pub(in crate::node) fn status(coordinator: &Coordinator) -> ScheduleStatus {
    let (report, now) = (report(coordinator), coordinator.node.host.clock().now());
    let (mut status, memory) = {
        let state = coordinator.shared.state();
        let mut status = state.backups().status(ordinary_schedule(&state).as_ref(), now);
        status.schedule = state.backup_schedule().map(|schedule| schedule.policy.document());
        (status, state.schedule_memory())
    };
    status.prune_error.clone_from(&coordinator.prune_error.lock());
    status.remembered = memory.ended.map(|policy| policy.document());
    status.restorable_since = report.oldest_restorable.map(|name| rfc3339(name.begun));
    status.unrestorable = report.unrestorable.len() as u64;
    if !coordinator.backup_knowledge.report().unrestorable.is_empty() {
        status.last_good = jobs(coordinator).into_iter().rfind(|job| job.state == JobState::Done);
        let moment_ms = status.last_good.as_ref().and_then(|job| parse_time_ms(job.moment.as_ref()?));
        status.last_good_age_seconds = moment_ms.map(|moment_ms| now.0.saturating_sub(moment_ms) / 1_000);
    }
    let policy = coordinator.shared.state().backup_schedule().map(|schedule| schedule.policy);
    if let Some((known, policy)) = coordinator.continuity.known().zip(policy) {
        add_deltas(&mut status, coordinator, &known, &policy);
    }
    status
}

/// Has the newest delta that a restore can reach stand as the last good backup.
fn add_deltas(status: &mut ScheduleStatus, coordinator: &Coordinator, known: &Known, policy: &BackupPolicy) {
    let now = coordinator.node.host.clock().now();
    let Ok(cluster) = coordinator.with_map(|map| Name::tag(map.cluster)) else { return };
    let job = |id: &str, at| Job {
        id: format!("{}{id}", Job::SCHEDULED_PREFIX),
        to: policy.to.clone(),
        key_file: policy.key_file.clone(),
        node: coordinator.node.advertise.to_string(),
        attempt: 1,
        started: rfc3339(at),
        updated: rfc3339(at),
        ..Job::default()
    };
    let of_ordinary = status.last_good.as_ref().and_then(|job| parse_time_ms(job.moment.as_ref()?));
    if let Some((delta, base)) =
        known.restorable.as_ref().filter(|(delta, _)| Some(delta.name.at.0) > of_ordinary)
    {
        let name = delta.name;
        status.last_good = Some(Job {
            state: JobState::Done,
            to: name.within(&policy.to, cluster),
            incremental_of: base.clone(),
            base: base.clone(),
            moment: Some(rfc3339(name.at)),
            progress: Progress { bytes: delta.bytes, ..Progress::default() },
            ..job(&format!("{:016x}", name.cut.0), name.at)
        });
        status.last_good_age_seconds = Some(now.0.saturating_sub(name.at.0) / 1_000);
    }
    let last = known.newest.map_or(known.since, |delta| delta.name.at);
    status.next = Some(rfc3339(Timestamp(now.0.max(last.0 + policy.every_ms))));
    // An election or a restart fails a few attempts, which is no news.
    if now.0 > last.0 + policy.every_ms + policy.every_ms.max(MIN_DELTA_GRACE_MS) {
        status.overdue = true;
        let failed = |why| Job { state: JobState::Failed, error: Some(why), ..job("delta", now) };
        status.failed = status.failed.take().or_else(|| known.failure.clone().map(failed));
    }
}
