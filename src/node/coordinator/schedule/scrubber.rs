//! Reads the stored backups again that are [due](crate::runtime::backup::scheduled::Circumstances), on the
//! coordinators' leader. It runs beside the schedule, so it delays no backup and needs none.

use std::{collections::BTreeMap, sync::Arc};

use quoring_core::{
    config::{BackupPolicy, Schedule},
    coordinator::backups::{JobState, chains::Name},
};
use tokio::time::{Instant, sleep};

use super::runs::{
    DESTINATION_SURVEY_INTERVAL, SCHEDULE_INTERVAL, ordinary_schedule, publish_readings, while_in_force,
};
use crate::{
    cluster::replica::CoordinatorReplica,
    node::{backup::job, coordinator::state::Coordinator},
    runtime::backup::{
        Checksum, Destination, Error, Pace, Work,
        scheduled::{Circumstances, Reading},
    },
};

/// Runs as long as this node is a member of the coordinator group, and scrubs while it leads.
pub(in crate::node::coordinator) async fn scrub(coordinator: Arc<Coordinator>, group: CoordinatorReplica) {
    let node = &coordinator.node;
    let mut scrubber = Scrubber { coordinator: &coordinator, postponed: BTreeMap::new() };
    while !node.is_stopping() && node.runs(&group) {
        match scrubber.next() {
            Some((policy, name)) => {
                while_in_force(&coordinator, Some(&policy), Box::pin(scrubber.scrub(&policy, name))).await;
            }
            None => sleep(SCHEDULE_INTERVAL).await,
        }
    }
}

struct Scrubber<'c> {
    coordinator: &'c Coordinator,
    /// The due backups whose last scrub has proved nothing.
    postponed: BTreeMap<Name, Postponed>,
}

struct Postponed {
    until: Instant,
    /// Whether the scrub failed although the destination showed all files of the backup.
    was_unreadable: bool,
}

impl Scrubber<'_> {
    fn next(&mut self) -> Option<(BackupPolicy, Name)> {
        self.coordinator.led_group().ok()?;
        let (policy, circumstances) = self.circumstances()?;
        let due = self.coordinator.backup_knowledge.due_for_scrub(&policy.to, &circumstances);
        let mut postponed = std::mem::take(&mut self.postponed);
        self.postponed = due.iter().filter_map(|name| postponed.remove_entry(name)).collect();
        let is_ready = |name: &Name| self.postponed.get(name).is_none_or(|it| it.until <= Instant::now());
        Some((policy, due.into_iter().find(is_ready)?))
    }

    fn circumstances(&self) -> Option<(BackupPolicy, Circumstances)> {
        let state = self.coordinator.shared.state();
        let Schedule { policy, since, .. } = ordinary_schedule(&state)?;
        let failed = state.backups().scheduled().filter(|job| job.state == JobState::Failed);
        let failed = failed.filter_map(|job| Name::parse(&job.to)).collect();
        Some((policy, Circumstances { now: self.coordinator.node.host.clock().now(), since: since?, failed }))
    }

    async fn scrub(&mut self, policy: &BackupPolicy, name: Name) {
        let begun = self.coordinator.node.host.clock().now();
        let is_damaged = match self.read(policy, name).await {
            Ok(false) => return,
            Ok(true) => false,
            Err(error) => {
                if !matches!(error, Error::Damaged(_)) && !self.stays_unreadable(policy, name).await {
                    tracing::debug!(%name, %error, "postpone the scrub of a backup");
                    return;
                }
                tracing::warn!(%name, %error, "a scheduled backup is damaged");
                true
            }
        };
        self.coordinator.backup_knowledge.readings.note(name, Reading { begun, is_damaged });
        publish_readings(self.coordinator, &policy.to).await;
    }

    /// Checks all bytes of a backup. Returns `false` if this node has stopped leading before the end.
    async fn read(&self, policy: &BackupPolicy, name: Name) -> Result<bool, Error> {
        let place = name.within(&policy.to).parse()?;
        let mut pace = policy.bytes_per_second.map_or_else(Pace::by_cpus, Pace::by_rate);
        let expected = self.coordinator.backup_knowledge.checksum_of(name);
        let mut checksum = self.step(policy, async move { Checksum::begin(&place, expected).await }).await?;
        while self.coordinator.led_group().is_ok() {
            let step = async move { checksum.step().await.map(|bytes| bytes.map(|bytes| (checksum, bytes))) };
            let Some((rest, bytes)) = self.step(policy, step).await? else { return Ok(true) };
            checksum = rest;
            pace.after(Work { cells: 0, bytes }).await;
        }
        Ok(false)
    }

    /// Judges a backup whose scrub has failed. An outage of the destination, or a pruning, says nothing about
    /// the backup. A bad sector fails twice in a row while the destination shows all files.
    async fn stays_unreadable(&mut self, policy: &BackupPolicy, name: Name) -> bool {
        let to = policy.to.clone();
        let look = async move { Destination::open(&to.parse()?).await?.has_all_files(name).await };
        let is_unreadable = self.step(policy, look).await == Ok(true);
        let until = Instant::now() + DESTINATION_SURVEY_INTERVAL;
        let before = self.postponed.insert(name, Postponed { until, was_unreadable: is_unreadable });
        is_unreadable && before.is_some_and(|before| before.was_unreadable)
    }

    async fn step<T: Send + 'static>(
        &self,
        policy: &BackupPolicy,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        let deadline = Instant::now() + job::step_timeout_in(&policy.to);
        self.coordinator.destinations.step(&policy.to, deadline, Box::pin(work)).await
    }
}
