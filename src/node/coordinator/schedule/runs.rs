//! Runs the schedule of backups on the coordinators' leader. The core's `backups` makes the decisions.
//!
//! A run removes what failed jobs have left, records a job, writes its backup and reads it back, and then
//! removes the expired chains. After a failure, it also removes them first. A node that loses the leadership
//! finishes its run. Between runs, the leader looks for backups that others have deleted or added.

use std::{sync::Arc, time::Duration};

use quoring_api::{bodies::diagnosis::Severity, error::Error, units::parse_time_ms};
use quoring_core::{
    config::{BackupPolicy, Schedule},
    coordinator::logged::{AddedCommand, AnyCommand},
    coordinator::{
        backups::{Backups, Job, JobState, chains::Name},
        recovery::NUMBER_JUMP,
        state::State,
    },
    shard::changed_keys::Marking,
};
use tokio::time::{Instant, sleep};

use crate::{
    cluster::{
        diagnosis::words,
        events::Kind,
        replica::CoordinatorReplica,
        rpc::backup::{ForgetBackup, GetBackups},
    },
    node::{
        backup::{cut::Logging, job},
        coordinator::{backups, group::propose, state::Coordinator},
        events::{changes::Change, own},
    },
    runtime::backup::{
        self, Destination,
        deltas::{DeltaName, Deltas},
        scheduled::{Stock, Survey},
    },
};

/// Interval between looks at the schedule.
pub(super) const SCHEDULE_INTERVAL: Duration = Duration::from_millis(250);

/// Time limit for a call to the coordinator group.
const SCHEDULE_CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit for trying or listing a destination. It outlasts the retries of a request to S3.
pub(super) const DESTINATION_TIMEOUT: Duration = Duration::from_secs(60);

/// Time limit for the removals of one run. The next run continues them.
const PRUNE_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Interval between surveys. Each run also makes one.
pub(super) const DESTINATION_SURVEY_INTERVAL: Duration = Duration::from_secs(30);

/// Requests to S3 cost money, so the files of known backups are inspected only this often, or after a change.
const S3_INSPECTION_INTERVAL: Duration = Duration::from_secs(3_600);

/// The longest pause after a failed backup while the deltas have a gap, milliseconds.
const GAP_RETRY_MS: u64 = 30_000;

/// Returns the schedule of the ordinary backups, which has a longer interval if deltas lie between them.
pub(super) fn ordinary_schedule(state: &State) -> Option<Schedule> {
    let schedule = state.backup_schedule()?;
    Some(Schedule::new(schedule.policy.ordinary(state.map()?.settings.version), schedule.since))
}

/// Returns how a cut of the schedule lets deltas follow it, if the schedule is continuous.
pub(super) fn logging(coordinator: &Coordinator, last: Option<DeltaName>) -> Option<Logging> {
    let state = coordinator.shared.state();
    let map = state.map()?;
    state.backup_schedule().filter(|schedule| schedule.policy.is_continuous(map.settings.version))?;
    let marking = Marking { since: last.map(|last| last.cut), epoch: map.epoch };
    Some(Logging { marking, turn: coordinator.continuity.turn.clone() })
}

pub(super) fn soon() -> Instant {
    Instant::now() + SCHEDULE_CALL_TIMEOUT
}

/// Returns what a survey needs to know, once the cluster has data.
pub(super) fn survey_of(coordinator: &Coordinator, state: &State, policy: BackupPolicy) -> Option<Survey> {
    let map = state.map().filter(|map| !map.shards.is_empty() && !map.is_restoring())?;
    Some(Survey {
        cluster: map.cluster,
        policy: policy.ordinary(map.settings.version),
        jobs: state.backups().scheduled().cloned().collect(),
        is_recovered: map.epoch.0 >= NUMBER_JUMP,
        confirmed: state.schedule_memory().confirmed,
        readings: coordinator.backup_knowledge.readings.clone(),
    })
}

/// Gives up some work when the policy changes. A longer `keep` thus stops a pruning, and a new destination
/// does not wait for one that hangs. `None` stands for a schedule that is off.
pub(super) async fn while_in_force<T>(
    coordinator: &Coordinator,
    policy: Option<&BackupPolicy>,
    work: impl Future<Output = T>,
) -> Option<T> {
    let is_in_force =
        || ordinary_schedule(&coordinator.shared.state()).map(|it| it.policy).as_ref() == policy;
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

/// Records the readings that have found or cleared damage in the destination, and then reports all readings.
pub(super) async fn publish_readings(coordinator: &Coordinator, to: &str) {
    let knowledge = &coordinator.backup_knowledge;
    for (name, reading) in knowledge.readings.contradicting(&knowledge.report().damaged) {
        let place = to.to_owned();
        let record = async move { Destination::open(&place.parse()?).await?.record(name, reading).await };
        let deadline = Instant::now() + DESTINATION_TIMEOUT;
        if let Err(error) = coordinator.destinations.step(to, deadline, Box::pin(record)).await {
            // The next backup hands the reading on in its ledger.
            tracing::warn!(%name, %error, "record the reading of a backup");
        }
    }
    knowledge.enter_readings();
}

/// Surveys the destination of a schedule that is off, whose last good backup the status still names.
async fn survey_ended(coordinator: &Coordinator) {
    let survey = {
        let state = coordinator.shared.state();
        let ended = state.schedule_memory().ended.filter(|it| state.backups().has_written_to(&it.to));
        ended.and_then(|policy| survey_of(coordinator, &state, policy))
    };
    let Some(survey) = survey else { return };
    let deadline = Instant::now() + DESTINATION_TIMEOUT;
    if let Ok((_, stock)) = coordinator.destinations.survey(&survey, true, deadline).await {
        coordinator.backup_knowledge.enter_survey(&survey.policy.to, stock);
    }
}

/// Runs as long as this node is a member of the coordinator group, and starts backups while it leads.
pub(in crate::node::coordinator) async fn run(coordinator: Arc<Coordinator>, group: CoordinatorReplica) {
    let (node, mut survey_at) = (&coordinator.node, Instant::now());
    let mut inspect_at = Instant::now();
    let mut is_new_leader = true;
    while !node.is_stopping() && node.runs(&group) {
        if coordinator.led_group().is_err() {
            inspect_at = Instant::now();
            *coordinator.prune_error.lock() = None;
            coordinator.backup_knowledge.clear();
            survey_at = Instant::now();
            is_new_leader = true;
        } else if group.leads_with_whole_state() && std::mem::take(&mut is_new_leader) {
            while_in_force(&coordinator, None, Box::pin(survey_ended(&coordinator))).await;
            continue;
        } else if group.leads_with_whole_state()
            && let Some(mut run) = Run::due(&coordinator, survey_at)
        {
            let is_thorough = run.takes_backup
                || !run.schedule.policy.to.starts_with("s3:")
                || inspect_at <= Instant::now()
                || run.while_in_force(Box::pin(run.has_news())).await == Some(true);
            if is_thorough {
                if !run.takes_backup {
                    // The next backup reports a destination that fails.
                    run.while_in_force(Box::pin(run.take_stock(true))).await;
                } else if let Err(error) = Box::pin(run.back_up(&group)).await {
                    tracing::debug!(%error, "begin a scheduled backup");
                }
                inspect_at = Instant::now() + S3_INSPECTION_INTERVAL;
            }
            survey_at = Instant::now() + DESTINATION_SURVEY_INTERVAL;
        }
        sleep(SCHEDULE_INTERVAL).await;
    }
}

/// One run of the schedule, with the state that it was planned from.
struct Run<'c> {
    coordinator: &'c Coordinator,
    schedule: Schedule,
    jobs: Backups,
    survey: Survey,
    /// If not, only a survey is due.
    takes_backup: bool,
}

impl<'c> Run<'c> {
    fn due(coordinator: &'c Coordinator, survey_at: Instant) -> Option<Self> {
        let (state, now) = (coordinator.shared.state(), coordinator.node.host.clock().now());
        let schedule = ordinary_schedule(&state).filter(|schedule| schedule.since.is_some())?;
        // Only a backup of this cluster tells a later restore that the foreign ones do not continue its
        // history.
        let last = state.backups().scheduled().next().and_then(|job| Name::parse(&job.to));
        let report = coordinator.backup_knowledge.report();
        let foreign = report.foreign.first().map(|name| name.begun);
        let is_overtaken = foreign.zip(last).is_some_and(|(begun, last)| last.begun < begun && begun < now);
        // The newest data has no backup then. The name of a failed job is in no report, so its pause holds.
        let is_spoiled = last.is_some_and(|last| {
            report.is_unrestorable(last) && report.damaged.iter().any(|name| name.chain == last.chain)
        });
        let gap = coordinator.continuity.known().filter(|known| known.gap.is_some());
        let closes_gap = gap.zip(state.backups().scheduled().next()).is_some_and(|(known, last)| {
            let rests = last.state == JobState::Failed
                && parse_time_ms(&last.updated).is_some_and(|at| now.0.abs_diff(at) < GAP_RETRY_MS);
            !rests && (last.state != JobState::Done || known.gap_follows.as_ref() == Some(&last.id))
        });
        // A new leader surveys even while its predecessor's job counts as running.
        let due = state.backups().due(&schedule, now);
        let takes_backup = due.is_some_and(|due| due == now || is_overtaken || is_spoiled || closes_gap);
        let survey = (takes_backup || survey_at <= Instant::now())
            .then(|| survey_of(coordinator, &state, schedule.policy.clone()))??;
        Some(Self { coordinator, schedule, jobs: state.backups().clone(), survey, takes_backup })
    }

    async fn back_up(&mut self, group: &CoordinatorReplica) -> Result<(), Error> {
        let (node, policy) = (&self.coordinator.node, &self.schedule.policy);
        let after = self.jobs.scheduled().next().map(|job| job.id.clone());
        let prepared = self.while_in_force(Box::pin(self.prepare())).await;
        let (Some(prepared), Some(since)) = (prepared, self.schedule.since) else { return Ok(()) };
        let catalog = prepared.as_ref().map(Stock::for_next_job).unwrap_or_default();
        let mut job = Job {
            id: format!("{}{}", Job::SCHEDULED_PREFIX, job::new_id()),
            node: node.advertise.to_string(),
            ..self.jobs.next_job(policy, &catalog, self.survey.cluster, node.host.clock().now())
        };
        let (id, name) = (job.id.clone(), Name::parse(&job.to));
        let stock = prepared.map_err(|error| job.fail(error)).ok();
        // Damage to a base then fails this job, so that the next one begins a new chain.
        let will_prune = |(stock, name): (&Stock, Name)| {
            stock.prunable_by_next(policy, name.begun).iter().any(|old| old.chain < name.chain)
        };
        // `--now` sets the schedule again, and its operator relies on the backup that follows.
        let last = self.jobs.scheduled().next().and_then(|job| Name::parse(&job.to));
        let is_asked_for = last.is_some_and(|last| last.begun <= since);
        let verifies_bases = is_asked_for || stock.as_ref().zip(name).is_some_and(will_prune);
        let ledger = stock.zip(name).map(|(stock, name)| stock.into_ledger(policy, name));
        let readings = self.survey.readings.clone();
        let logging = logging(self.coordinator, None);
        let scheduled = ledger.map(|ledger| job::Scheduled { ledger, verifies_bases, readings, logging });
        let begin = AddedCommand::BeginScheduledBackup { job: job.into(), after, since };
        propose(group, &AnyCommand::Added(begin), soon()).await?.into_result()?;
        let job =
            Box::pin(job::run(node.router.clone(), backups::recorded(self.coordinator, &id)?, scheduled))
                .await;
        self.while_in_force(Box::pin(publish_readings(self.coordinator, &policy.to))).await;
        let Some((job, good)) = job.filter(|job| job.state == JobState::Done).zip(name) else {
            return Ok(());
        };
        let is_whole = job.base.is_none() || verifies_bases;
        self.survey.jobs.insert(0, job);
        if let Some(pruned) = self.while_in_force(Box::pin(self.prune_all(good, is_whole))).await {
            let error = pruned.inspect_err(|error| tracing::warn!(%error, "prune backups")).err();
            *self.coordinator.prune_error.lock() = error.map(|error| error.to_string());
        }
        Ok(())
    }

    async fn while_in_force<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        while_in_force(self.coordinator, Some(&self.schedule.policy), work).await
    }

    /// Makes sure that the destination is there, and frees the space that failed jobs have taken.
    async fn prepare(&self) -> Result<Stock, backup::Error> {
        let (destinations, policy) = (&self.coordinator.destinations, &self.schedule.policy);
        let mut listed = self.take_stock(true).await;
        // No request has marked the directory of a `cluster.toml`.
        if listed.is_err() && !policy.to.starts_with("s3:") && !self.jobs.has_written_to(&policy.to) {
            destinations.try_everywhere(policy, false, Instant::now() + DESTINATION_TIMEOUT).await?;
            listed = self.take_stock(true).await;
        }
        let (destination, stock) = listed?;
        // This must not prevent a backup. The pruning tries again, and reports the error.
        let _ = self.remove(&destination, &stock, stock.leftovers(policy)).await;
        if self.jobs.scheduled().next().is_some_and(|job| job.state == JobState::Failed)
            && let Err(error) = Box::pin(self.make_room(&destination, &stock)).await
        {
            tracing::warn!(%error, "prune backups after a failure");
            *self.coordinator.prune_error.lock() = Some(error.to_string());
        }
        if destination.is_directory() && !policy.never_prunes {
            let (probed, now) = (policy.clone(), self.coordinator.node.host.clock().now());
            let probe = Box::pin(async move { destination.probe(&probed, now).await });
            destinations.step(&policy.to, Instant::now() + DESTINATION_TIMEOUT, probe).await?;
        }
        Ok(stock)
    }

    /// Removes the chains that would expire with the next backup, which may not fit beside them. The last
    /// good backup is first read back again, because damage to it may be the cause of the failure.
    async fn make_room(&self, destination: &Destination, stock: &Stock) -> Result<(), backup::Error> {
        let policy = &self.schedule.policy;
        let done = self.jobs.scheduled().find(|job| job.state == JobState::Done).cloned();
        let Some(done) = done else { return Ok(()) };
        let good = Name::parse(&done.to).filter(|name| name.within(&policy.to) == done.to);
        let Some(good) = good else { return Ok(()) };
        let now = self.coordinator.node.host.clock().now();
        let (mut names, removed) = (stock.prunable_by_next(policy, now), stock.leftovers(policy));
        names.retain(|name| name.chain < good.chain && !removed.contains(name));
        if names.is_empty() {
            return Ok(());
        }
        Box::pin(self.verify_chain(&done, good)).await?;
        self.remove(destination, stock, names).await?;
        Box::pin(self.prune_deltas()).await
    }

    /// Returns whether the names in the destination show lost or foreign backups that the report lacks.
    async fn has_news(&self) -> bool {
        let deadline = Instant::now() + DESTINATION_TIMEOUT;
        let surveyed = self.coordinator.destinations.survey(&self.survey, false, deadline).await;
        let Ok((_, stock)) = surveyed else { return false };
        let report = self.coordinator.backup_knowledge.report();
        stock.gaps().iter().any(|name| !report.gaps.contains(name))
            || stock.foreign().iter().any(|name| !report.foreign.contains(name))
    }

    /// Surveys the destination, and publishes the report.
    async fn take_stock(&self, is_thorough: bool) -> Result<(Destination, Stock), backup::Error> {
        let deadline = Instant::now() + DESTINATION_TIMEOUT;
        let surveyed = self.coordinator.destinations.survey(&self.survey, is_thorough, deadline).await;
        let surveyed = surveyed.and_then(|it| it.0.check_mark(self.survey.cluster).map(|()| it));
        let knowledge = &self.coordinator.backup_knowledge;
        match &surveyed {
            Ok((_, stock)) => knowledge.enter_survey(&self.schedule.policy.to, stock.clone()),
            Err(_) => knowledge.enter_failed_survey(),
        }
        surveyed
    }

    /// Works as [`Self::prune`], and then removes the deltas that precede all ordinary backups.
    async fn prune_all(&self, good: Name, is_whole: bool) -> Result<(), backup::Error> {
        let pruned = Box::pin(self.prune(good, is_whole)).await;
        pruned.and(Box::pin(self.prune_deltas()).await)
    }

    async fn prune_deltas(&self) -> Result<(), backup::Error> {
        let (policy, cluster) = (&self.schedule.policy, self.survey.cluster);
        if policy.never_prunes {
            return Ok(());
        }
        let (to, now) = (policy.to.parse()?, self.coordinator.node.host.clock().now());
        let prune = async move {
            let destination = Destination::open(&to).await?;
            let oldest = destination.backups().await?.into_iter().filter(|name| name.is_of(cluster)).min();
            let Some(oldest) = oldest else { return Ok(()) };
            Deltas::of(&destination, oldest.cluster).prune(oldest.begun, now).await
        };
        self.coordinator.destinations.step(&policy.to, Instant::now() + PRUNE_TIMEOUT, Box::pin(prune)).await
    }

    /// Removes what has expired, now that the backup `good` is done. `is_whole` says whether its job has read
    /// the whole chain.
    async fn prune(&self, good: Name, is_whole: bool) -> Result<(), backup::Error> {
        let (policy, (destination, stock)) = (&self.schedule.policy, self.take_stock(false).await?);
        let (mut names, expired) = (stock.leftovers(policy), stock.prunable(policy, good));
        let job = &self.survey.jobs[0];
        if !is_whole && !expired.is_empty() {
            Box::pin(self.verify_chain(job, good)).await?;
        }
        // The successor takes over the start of `keep`, and may have rotted since it was written.
        if let Some(name) = stock.successor(&expired).filter(|name| name.chain < good.chain) {
            Box::pin(self.verify_chain(&Job { to: name.within(&policy.to), ..job.clone() }, name)).await?;
        }
        names.retain(|name| !expired.contains(name));
        names.extend(expired);
        if names.is_empty() || !stock.restorable().contains(&good) {
            return Ok(());
        }
        self.remove(&destination, &stock, names).await.and(self.take_stock(false).await.map(drop))
    }

    /// Removes backups that were listed after the end of the survey's newest job, `last`.
    ///
    /// **No removal touches the work of a later job.** The coordinators confirm after the listing that `last`
    /// is still the newest job, so the listing has no later backup. Later backups have new names, and build
    /// only on the newest chain. A node may therefore be paused here for a week, and then go on.
    async fn remove(
        &self,
        destination: &Destination,
        stock: &Stock,
        names: Vec<Name>,
    ) -> Result<(), backup::Error> {
        let (router, to) = (&self.coordinator.node.router, &self.schedule.policy.to);
        if names.is_empty() {
            return Ok(());
        }
        let last = self.survey.jobs.first().map(|job| &*job.id);
        let Ok(jobs) = router.coordinate(GetBackups, soon()).await else { return Ok(()) };
        if jobs.iter().rfind(|job| job.is_scheduled()).map(|job| &*job.id) != last {
            return Ok(());
        }
        let (deadline, mut stuck_chain, mut result) = (Instant::now() + PRUNE_TIMEOUT, None, Ok(()));
        let mut pruning = Pruning { run: self, deleted: Vec::new() };
        for name in names {
            // A backup that cannot be removed keeps its bases.
            if stuck_chain == Some(name.chain) || Instant::now() >= deadline {
                continue;
            }
            let (destination, url) = (destination.clone(), name.within(to));
            let removal = Box::pin(async move { destination.remove(name).await });
            if let Err(error) = self.coordinator.destinations.step(to, deadline, removal).await {
                (stuck_chain, result) = (Some(name.chain), result.and(Err(error)));
                continue;
            }
            pruning.deleted.extend(stock.was_verified(name).then_some(name));
            if let Some(job) =
                self.survey.jobs.iter().skip(1).find(|job| job.to == url && job.state == JobState::Done)
            {
                // If this fails, the list shows the backup until newer jobs replace it.
                let _ = router.coordinate(ForgetBackup(job.id.clone()), soon()).await;
            }
        }
        result
    }

    /// Reads a backup with all its bases, before older chains go.
    async fn verify_chain(&self, job: &Job, name: Name) -> Result<(), backup::Error> {
        let verify = async {
            let key = backup::within(Some(DESTINATION_TIMEOUT), job::read_key(job.key_file.clone())).await?;
            job::verify(job, key.as_ref(), true).await
        };
        let Err(error) = verify.await else { return Ok(()) };
        self.survey.readings.blame(name, &error, self.coordinator.node.host.clock().now());
        publish_readings(self.coordinator, &self.schedule.policy.to).await;
        Err(backup::Error::Storage(format!("the backup {name} no longer verifies: {error}")))
    }
}

/// Records the event of a pruning at its end, even if a change of the schedule has interrupted it.
struct Pruning<'r> {
    run: &'r Run<'r>,
    deleted: Vec<Name>,
}

impl Drop for Pruning<'_> {
    fn drop(&mut self) {
        let Some((first, last)) = self.deleted.iter().min().zip(self.deleted.iter().max()) else { return };
        let (count, policy) =
            (words::counted(self.deleted.len(), "backup"), self.run.schedule.policy.document());
        let names = if first == last { first.to_string() } else { format!("{first} to {last}") };
        let text =
            format!("the schedule pruned {count} older than {} from {}: {names}", policy.keep, policy.to);
        own::record_in(&self.run.coordinator.node, None, [Change::new(Kind::Backup, Severity::Notice, text)]);
    }
}
