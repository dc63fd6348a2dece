//! The findings and the metrics of backups. Only the coordinators' leader reports them.

use std::{
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use metrics::gauge;
use quoring_api::bodies::{backups::ScheduleStatus, diagnosis::Finding};

use super::faults::own;
use crate::{
    cluster::diagnosis::{
        kinds::{
            BACKUP_FAILED, BACKUP_GAP, BACKUP_KEY_CHANGED, BACKUP_OVERDUE, BACKUPS_FOREIGN, BACKUPS_LOST,
        },
        words,
    },
    node::{
        coordinator::schedule::{self, Report},
        roles::Roles,
    },
    runtime::{metrics as name, shell},
};

/// The remedy of a schedule that fails. The command checks the destination, takes a backup, and waits for it.
const RETRY: &str = "check the destination, and fix any other findings; then wait for the next attempt, or run \
                     `quoring backup schedule --now`";

fn status(roles: &Roles) -> (ScheduleStatus, Arc<Report>) {
    // The schedule of a standby is paused as a matter of course.
    let is_standby = roles.node.router.map().is_some_and(|map| map.is_standby());
    let leader =
        roles.coordinator.as_ref().filter(|coordinator| coordinator.led_group().is_ok() && !is_standby);
    leader.map(|leader| (schedule::status(leader), schedule::report(leader))).unwrap_or_default()
}

fn since_epoch(time: Option<&String>) -> Duration {
    time.and_then(|time| humantime::parse_rfc3339(time).ok()?.duration_since(UNIX_EPOCH).ok())
        .unwrap_or_default()
}

pub(super) fn update_gauges(roles: &Roles) {
    let (status, report) = status(roles);
    let moment = status.last_good.as_ref().and_then(|job| job.moment.as_ref());
    gauge!(name::BACKUP_LAST_SUCCESS_TIMESTAMP_SECONDS).set(since_epoch(moment));
    gauge!(name::BACKUP_OLDEST_TIMESTAMP_SECONDS).set(since_epoch(status.restorable_since.as_ref()));
    gauge!(name::BACKUP_FAILED).set(f64::from(failure(&status).is_some()));
    gauge!(name::BACKUP_OVERDUE).set(f64::from(delay(&status).is_some()));
    gauge!(name::BACKUP_GAP).set(f64::from(gap_in_deltas(roles, &status).is_some()));
    gauge!(name::BACKUPS_LOST).set(report.gaps.len() as f64);
    gauge!(name::BACKUP_KEY_CHANGED).set(f64::from(report.changed_key.is_some()));
    gauge!(name::BACKUPS_FOREIGN).set(report.foreign.len() as f64);
}

pub(super) fn findings(roles: &Roles) -> Vec<Finding> {
    let (status, report) = status(roles);
    let all = [
        (BACKUP_FAILED, failure(&status)),
        (BACKUP_OVERDUE, delay(&status)),
        (BACKUP_GAP, gap_in_deltas(roles, &status)),
        (BACKUPS_LOST, gap(&report)),
        (BACKUP_KEY_CHANGED, changed_key(&report)),
        (BACKUPS_FOREIGN, foreign(&report)),
    ];
    all.into_iter()
        .filter_map(|(kind, texts)| texts.map(|(detail, remedy)| own(&roles.node, kind, detail, remedy)))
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

fn gap_in_deltas(roles: &Roles, status: &ScheduleStatus) -> Option<(String, String)> {
    let gap = roles.coordinator.as_ref()?.continuity.known()?.gap?;
    let reach = match status.last_good_age_seconds {
        Some(age) => format!(
            "the newest moment that can be restored is {} old",
            words::duration(Duration::from_secs(age))
        ),
        None => "no moment can be restored".to_owned(),
    };
    let remedy = "wait for the backup that has begun to close the gap; to see how far it is, run `quoring backup list`";
    Some((format!("the continuous backups have a gap, so {reach}: {}", gap.why), remedy.into()))
}

fn gap(Report { to, gaps, damaged, .. }: &Report) -> Option<(String, String)> {
    let (count, first, last) = (words::counted(gaps.len(), "backup"), gaps.first()?, gaps.last()?);
    let names = if first == last { first.to_string() } else { format!("from {first} to {last}") };
    let (cause, repair) = match damaged.iter().find(|name| gaps.contains(name)) {
        Some(name) => (
            format!("{name} in {to} is damaged"),
            "check the destination's disks; if you have a good copy, put it back and run `quoring backup schedule \
             --now`",
        ),
        None => (
            format!("files in {to} are lost"),
            "stop what deletes the files, such as a lifecycle rule, and put them back",
        ),
    };
    let remedy = format!(
        "{repair}; to see which are lost, run \
         `quoring backup list {}`; to give those backups up, run `quoring backup schedule --confirm gap`",
        shell::quote(to)
    );
    Some((format!("{count} within --keep cannot be restored, because {cause}: {names}"), remedy))
}

fn changed_key(report: &Report) -> Option<(String, String)> {
    let (file, count) = report.changed_key.as_ref()?;
    let count = words::counted(count, "earlier backup");
    let remedy = "store both keys safely, because the newest backups need the new one; then put the old key back on all \
                  coordinators, or run `quoring backup schedule --confirm key`";
    Some((
        format!("the backup key in {file} has changed and does not open {count}, which pruning now spares"),
        remedy.into(),
    ))
}

fn foreign(Report { to, foreign, .. }: &Report) -> Option<(String, String)> {
    let (count, last) = (words::counted(foreign.len(), "backup"), foreign.last()?);
    let remedy = "give any copy of this cluster's disks another destination, and then move its backups away; to \
                  leave them there, run `quoring backup schedule --confirm foreign`";
    Some((
        format!(
            "{to} has {count} with this cluster's id that this cluster did not write, most recently {last}"
        ),
        remedy.into(),
    ))
}
