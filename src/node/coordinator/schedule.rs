//! Runs the schedule of backups on the coordinators' leader. The core's `backups` makes the decisions.
//!
//! A run removes what failed jobs have left, records a job, writes its backup and reads it back, and then
//! removes the expired chains. After a failure, it also removes them first. A node that loses the leadership
//! finishes its run.

use std::{sync::Arc, time::Duration};

use quoring_api::{bodies::backups::ScheduleStatus, error::Error, ids::ClusterId};
use quoring_core::{
    additions::{AddedCommand, AnyCommand},
    config::{BackupPolicy, ClusterOptions, ClusterSettings, Schedule, WithOptions},
    coordinator::{
        backups::{
            Backups, Change, Job, JobState,
            chains::{Catalog, Name, Stage},
        },
        command::{Command, SettingsChange},
    },
};
use tokio::time::{Instant, sleep, timeout_at};

use super::{backups, group::propose, state::Coordinator};
use crate::{
    cluster::{
        replica::CoordinatorReplica,
        rpc::backup::{ForgetBackup, GetBackups},
    },
    node::backup::job,
    runtime::backup::{self, Destination},
};

/// Interval between looks at the schedule.
const SCHEDULE_INTERVAL: Duration = Duration::from_millis(250);

/// Time limit for a call to the coordinator group.
const SCHEDULE_CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit for trying or listing a destination. It outlasts the retries of a request to S3.
const DESTINATION_TIMEOUT: Duration = Duration::from_secs(60);

/// Time limit for the removals of one run. The next run continues them.
const PRUNE_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// The time that a request keeps for committing a schedule, after the trial of its destination.
const SCHEDULE_COMMIT_TIME: Duration = Duration::from_secs(1);

fn soon() -> Instant {
    Instant::now() + SCHEDULE_CALL_TIMEOUT
}

/// Returns the schedule and the last good backup, by the state that this coordinator has applied.
pub(in crate::node) fn status(coordinator: &Coordinator) -> ScheduleStatus {
    let state = coordinator.shared.state();
    let mut status =
        state.backups().status(state.backup_schedule().as_ref(), coordinator.node.host.clock().now());
    status.prune_error.clone_from(&coordinator.prune_error.lock());
    status
}

/// Returns the options of a new cluster. A cluster that awaits a restore may have the `cluster.toml` of the
/// original, so its schedule stays paused.
pub(super) fn first_options(coordinator: &Coordinator) -> ClusterOptions {
    let mut settings = coordinator.settings.clone();
    let since = (!coordinator.awaits_restore).then(|| coordinator.node.host.clock().now());
    settings.backup_schedule =
        settings.backup_schedule.map(|it| Schedule::new(backup::absolute(it.policy), since));
    settings.options()
}

/// Sets or ends the schedule.
pub(super) async fn set(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    policy: Option<BackupPolicy>,
    deadline: Instant,
) -> Result<ScheduleStatus, Error> {
    let mut unchecked = Vec::new();
    if let Some(policy) = &policy {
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
    let mut after = before.clone();
    after.backup_schedule =
        policy.map(|policy| Schedule::new(policy, Some(coordinator.node.host.clock().now())));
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

/// Runs as long as this node is a member of the coordinator group, and starts backups while it leads.
pub(super) async fn run(coordinator: Arc<Coordinator>, group: CoordinatorReplica) {
    let node = &coordinator.node;
    while !node.is_stopping() && node.runs(&group) {
        if coordinator.led_group().is_err() {
            *coordinator.prune_error.lock() = None;
        } else if group.leads_with_whole_state()
            && let Some(run) = Run::due(&coordinator)
            && let Err(error) = Box::pin(run.back_up(&group)).await
        {
            tracing::debug!(%error, "begin a scheduled backup");
        }
        sleep(SCHEDULE_INTERVAL).await;
    }
}

/// One run of the schedule, with the state that it was planned from.
struct Run<'c> {
    coordinator: &'c Coordinator,
    cluster: ClusterId,
    schedule: Schedule,
    jobs: Backups,
}

impl<'c> Run<'c> {
    fn due(coordinator: &'c Coordinator) -> Option<Self> {
        let (state, now) = (coordinator.shared.state(), coordinator.node.host.clock().now());
        let schedule = state.backup_schedule().filter(|it| state.backups().due(it, now) == Some(now))?;
        let cluster = state.map().filter(|map| !map.shards.is_empty() && !map.is_restoring())?.cluster;
        Some(Self { coordinator, cluster, schedule, jobs: state.backups().clone() })
    }

    async fn back_up(&self, group: &CoordinatorReplica) -> Result<(), Error> {
        let (node, policy) = (&self.coordinator.node, &self.schedule.policy);
        let after = self.jobs.scheduled().next().map(|job| job.id.clone());
        let prepared = self.while_in_force(Box::pin(self.prepare(after.as_deref()))).await;
        let (Some(prepared), Some(since)) = (prepared, self.schedule.since) else { return Ok(()) };
        let now = node.host.clock().now();
        let mut job = Job {
            id: format!("{}{}", Job::SCHEDULED_PREFIX, job::new_id()),
            node: node.advertise.to_string(),
            ..self.jobs.next_job(policy, prepared.as_ref().unwrap_or(&Catalog::default()), self.cluster, now)
        };
        if let Err(error) = prepared {
            job.fail(error);
        }
        let id = job.id.clone();
        let begin = AddedCommand::BeginScheduledBackup { job: job.into(), after, since };
        propose(group, &AnyCommand::Added(begin), soon()).await?.into_result()?;
        let job = Box::pin(job::run(node.router.clone(), backups::recorded(self.coordinator, &id)?)).await;
        if let Some(good) = job.filter(|job| job.state == JobState::Done).and_then(|job| Name::parse(&job.to))
            && let Some(pruned) = self.while_in_force(Box::pin(self.prune(&id, good))).await
        {
            let error = pruned.inspect_err(|error| tracing::warn!(%error, "prune backups")).err();
            *self.coordinator.prune_error.lock() = error.map(|error| error.to_string());
        }
        Ok(())
    }

    /// Gives up some work when the policy changes. A longer `keep` thus stops a pruning, and a new
    /// destination does not wait for one that hangs.
    async fn while_in_force<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let is_in_force = || {
            self.coordinator
                .shared
                .state()
                .backup_schedule()
                .is_some_and(|it| it.policy == self.schedule.policy)
        };
        let replaced = async {
            while is_in_force() {
                sleep(SCHEDULE_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = replaced => None,
            result = work => Some(result),
        }
    }

    /// Makes sure that the destination is there, and frees the space that failed jobs have taken.
    async fn prepare(&self, last: Option<&str>) -> Result<Catalog, backup::Error> {
        let (destinations, policy) = (&self.coordinator.destinations, &self.schedule.policy);
        let mut listed = self.list().await;
        // No request has marked the directory of a `cluster.toml`.
        if listed.is_err() && !policy.to.starts_with("s3:") && !self.jobs.has_written_to(&policy.to) {
            destinations.try_everywhere(policy, false, Instant::now() + DESTINATION_TIMEOUT).await?;
            listed = self.list().await;
        }
        let (destination, catalog) = listed?;
        // This must not prevent a backup. The pruning tries again, and reports the error.
        let _ = self.remove(&destination, catalog.leftovers(), last).await;
        if self.jobs.scheduled().next().is_some_and(|job| job.state == JobState::Failed)
            && let Err(error) = Box::pin(self.make_room(&destination, &catalog, last)).await
        {
            tracing::warn!(%error, "prune backups after a failure");
            *self.coordinator.prune_error.lock() = Some(error.to_string());
        }
        if destination.is_directory() {
            let now = self.coordinator.node.host.clock().now();
            let probe = Box::pin(async move { destination.probe(now).await });
            destinations.step(&policy.to, Instant::now() + DESTINATION_TIMEOUT, probe).await?;
        }
        Ok(catalog)
    }

    /// Removes the chains that would expire with the next backup, which may not fit beside them. The last
    /// good backup is first read back again, because damage to it may be the cause of the failure.
    async fn make_room(
        &self,
        destination: &Destination,
        catalog: &Catalog,
        last: Option<&str>,
    ) -> Result<(), backup::Error> {
        let policy = &self.schedule.policy;
        let done = self.jobs.scheduled().find(|job| job.state == JobState::Done).cloned();
        let Some(done) = done else { return Ok(()) };
        let good = Name::parse(&done.to).filter(|name| name.within(&policy.to) == done.to);
        let Some(good) = good else { return Ok(()) };
        let (mut next, mut with_next) = (good, catalog.clone());
        (next.chain, next.begun) = (good.chain + 1, self.coordinator.node.host.clock().now());
        with_next.insert(next, Stage::Verified);
        let (mut names, removed) = (with_next.expired(policy, next), catalog.leftovers());
        names.retain(|name| name.chain < good.chain && !removed.contains(name));
        if names.is_empty() {
            return Ok(());
        }
        let deadline = Instant::now() + PRUNE_TIMEOUT;
        let verify = Box::pin(async move {
            let key = job::read_key(done.key_file.clone()).await?;
            // A step outlives its deadline, and long reads must not pile up.
            let verified = timeout_at(deadline, job::verify(&done, key.as_ref())).await;
            verified.unwrap_or_else(|_| Err(backup::Error::Storage(format!("reading {good} takes too long"))))
        });
        self.coordinator.destinations.step(&policy.to, deadline, verify).await.map_err(|error| {
            backup::Error::Storage(format!("the last good backup, {good}, no longer verifies: {error}"))
        })?;
        self.remove(destination, names, last).await
    }

    async fn list(&self) -> Result<(Destination, Catalog), backup::Error> {
        let (to, cluster) = (&self.schedule.policy.to, self.cluster);
        let location = to.parse()?;
        let list = async move {
            let destination = Destination::open(&location).await?;
            destination.check_mark(cluster)?;
            destination.catalog(cluster).await.map(|catalog| (destination, catalog))
        };
        self.coordinator.destinations.step(to, Instant::now() + DESTINATION_TIMEOUT, Box::pin(list)).await
    }

    /// Removes what has expired, now that the job `last` has verified the backup `good`.
    async fn prune(&self, last: &str, good: Name) -> Result<(), backup::Error> {
        let (destination, catalog) = self.list().await?;
        let (mut names, expired) = (catalog.leftovers(), catalog.expired(&self.schedule.policy, good));
        names.retain(|name| !expired.contains(name));
        names.extend(expired);
        self.remove(&destination, names, Some(last)).await
    }

    /// Removes backups that were listed after the end of the job `last`.
    ///
    /// **No removal touches the work of a later job.** The coordinators confirm after the listing that `last`
    /// is still the newest job, so the listing has no later backup. Later backups have new names, and build
    /// only on the newest chain. A node may therefore be paused here for a week, and then go on.
    async fn remove(
        &self,
        destination: &Destination,
        names: Vec<Name>,
        last: Option<&str>,
    ) -> Result<(), backup::Error> {
        let (router, to) = (&self.coordinator.node.router, &self.schedule.policy.to);
        if names.is_empty() {
            return Ok(());
        }
        let Ok(jobs) = router.coordinate(GetBackups, soon()).await else { return Ok(()) };
        if jobs.iter().rfind(|job| job.is_scheduled()).map(|job| &*job.id) != last {
            return Ok(());
        }
        let (deadline, mut stuck_chain, mut result) = (Instant::now() + PRUNE_TIMEOUT, None, Ok(()));
        for name in names {
            // A backup that cannot be removed keeps its bases.
            if stuck_chain == Some(name.chain) || Instant::now() >= deadline {
                continue;
            }
            let (destination, url) = (destination.clone(), name.within(to));
            let removal = Box::pin(async move { destination.remove(name).await });
            if let Err(error) = self.coordinator.destinations.step(to, deadline, removal).await {
                (stuck_chain, result) = (Some(name.chain), result.and(Err(error)));
            } else if let Some(job) =
                jobs.iter().find(|job| job.to == url && job.state == JobState::Done && Some(&*job.id) != last)
            {
                // If this fails, the list shows the backup until newer jobs replace it.
                let _ = router.coordinate(ForgetBackup(job.id.clone()), soon()).await;
            }
        }
        result
    }
}
