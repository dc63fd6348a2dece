//! The findings and the metrics of backups. Only the coordinators' leader reports them.

use std::time::{Duration, UNIX_EPOCH};

use metrics::gauge;
use quoring_api::bodies::{backups::ScheduleStatus, diagnosis::Finding};

use super::faults::own;
use crate::{
    cluster::diagnosis::{
        kinds::{BACKUP_FAILED, BACKUP_OVERDUE},
        words,
    },
    node::{coordinator::schedule, roles::Roles},
    runtime::metrics as name,
};

/// The remedy of a schedule that fails. The command checks the destination, takes a backup, and waits for it.
const RETRY: &str = "check the destination, and fix any other findings; then wait for the next attempt, or run \
                     `quoring backup schedule --now`";

fn status(roles: &Roles) -> ScheduleStatus {
    match &roles.coordinator {
        Some(coordinator) if coordinator.led_group().is_ok() => schedule::status(coordinator),
        _ => ScheduleStatus::default(),
    }
}

pub(super) fn update_gauges(roles: &Roles) {
    let status = status(roles);
    let moment =
        status.last_good.as_ref().and_then(|job| humantime::parse_rfc3339(job.moment.as_ref()?).ok());
    let since_epoch = moment.and_then(|moment| moment.duration_since(UNIX_EPOCH).ok());
    gauge!(name::BACKUP_LAST_SUCCESS_TIMESTAMP_SECONDS).set(since_epoch.unwrap_or_default());
    gauge!(name::BACKUP_FAILED).set(f64::from(failure(&status).is_some()));
    gauge!(name::BACKUP_OVERDUE).set(f64::from(delay(&status).is_some()));
}

pub(super) fn findings(roles: &Roles) -> Vec<Finding> {
    let status = status(roles);
    let all = [(BACKUP_FAILED, failure(&status)), (BACKUP_OVERDUE, delay(&status))].into_iter();
    all.filter_map(|(kind, texts)| texts.map(|(detail, remedy)| own(&roles.node, kind, detail, remedy)))
        .collect()
}

/// Returns the detail and the remedy of what has failed.
fn failure(status: &ScheduleStatus) -> Option<(String, String)> {
    let retry = RETRY.to_owned();
    let unpruned = status.prune_error.as_ref().map(|why| format!("old backups cannot be removed: {why}"));
    let Some(job) = &status.failed else { return Some((unpruned?, retry)) };
    let also = unpruned.map(|it| format!("; and {it}")).unwrap_or_default();
    let (id, node, why) = (&job.id, &job.node, job.error.as_deref().unwrap_or("the cause is unknown"));
    Some(match status.schedule.as_ref().filter(|_| job.is_scheduled()) {
        Some(schedule) => {
            (format!("the scheduled backup to {} failed at {node}: {why}{also}", schedule.to), retry)
        }
        None => (
            format!("the backup to {} failed at {node}: {why}", job.to),
            format!(
                "remove that cause, and take another backup; to do without one, run `quoring backup forget {id}`"
            ),
        ),
    })
}

/// Returns the detail and the remedy of a schedule that delivers no backups.
fn delay(status: &ScheduleStatus) -> Option<(String, String)> {
    let to = &status.schedule.as_ref()?.to;
    if status.paused {
        let remedy = "if this cluster replaces the original, run `quoring backup schedule --resume`; if it is only \
                      a copy, run `quoring backup schedule --off`";
        let detail = format!("this cluster was restored, so its backup schedule for {to} is paused");
        return Some((detail, format!("decide whether it needs backups; {remedy}")));
    }
    let last = match status.last_good_age_seconds {
        Some(age) => format!("the last good one is {} old", words::duration(Duration::from_secs(age))),
        None => "there is no good one".to_owned(),
    };
    status.overdue.then(|| (format!("the scheduled backup to {to} is overdue, and {last}"), RETRY.to_owned()))
}
