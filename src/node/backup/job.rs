//! Runs a backup job: takes a cut, writes it to the sink, and reports to the coordinators meanwhile.
//!
//! The node that got the request runs the job, as paths mean its files. If its reports stop, the
//! coordinators' leader begins a new attempt, with a new cut. Two attempts in one place do not harm each
//! other. A scheduled job is never taken over, and is done only once its backup has been read back.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use parking_lot::Mutex;
use quoring_api::error::Error;
use quoring_core::{
    coordinator::{
        backups::{BackupRequest, Change, Job, JobState, chains::Name},
        status::rfc3339,
    },
    ring::map::ClusterMap,
};
use raft_store::random;
use tokio::{
    fs,
    sync::Semaphore,
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};

use super::{
    copy,
    cut::{Cut, Logging},
};
use crate::{
    cluster::{
        router::Router,
        rpc::{
            auth::ConfirmMap,
            backup::{ChangeBackup, GetBackups},
            coordinator::LeaderRpc,
        },
    },
    node::state::Node,
    runtime::{
        backup::{
            self, Backup, Head, Key, Location, Pace, Sink, Writer,
            scheduled::{Label, Ledger, Readings, mark_verified},
        },
        deadline::{Deadline as _, HALF},
        tasks::spawn_blocking,
    },
};

/// For how long a job tries to take a cut.
const CUT_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval between reports.
const BACKUP_REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// Time limit for one report.
const BACKUP_REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a scheduled job runs on after it has sent the last report that was accepted. The leader waits
/// longer before it starts another job, so a node that is cut off has stopped by then.
pub(in crate::node) const SCHEDULED_JOB_LEASE: Duration = Duration::from_secs(8);

/// Number of tries of a report that the job cannot go on without.
const MAX_REPORT_TRIES: usize = 20;

/// Time limit for one step of a sink, such as a network file system that hangs.
const SINK_TIMEOUT: Duration = Duration::from_secs(300);

/// The same in S3, whose connections notice silence themselves. A step writes up to 16 MiB, which takes less
/// at 10 KiB/s.
const S3_STEP_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// The most requests that are checked at once. A file system that hangs keeps a thread for each.
const MAX_BACKUP_CHECKS: usize = 8;
static CHECKS: Semaphore = Semaphore::const_new(MAX_BACKUP_CHECKS);

/// Why an attempt ends without a backup.
enum Stop {
    /// The job was cancelled or taken over, or the coordinators are away and will take it over.
    Dismissed,
    /// All pins of a shard are gone.
    CutLost(Error),
    /// Another attempt would fail, too.
    Failed(String),
}

impl From<backup::Error> for Stop {
    fn from(error: backup::Error) -> Self {
        Stop::Failed(error.to_string())
    }
}

pub(in crate::node) fn new_id() -> String {
    format!("{:016x}", random::value::<u64>())
}

/// Checks a request, records its job, and starts it on this node.
pub(in crate::node) async fn begin(
    node: &Node,
    request: BackupRequest,
    deadline: Instant,
) -> Result<Job, Error> {
    let (router, BackupRequest { to, incremental_of, key_file, bytes_per_second }) = (&node.router, request);
    let map = router.require_data()?;
    let to = place(&to)?;
    if Name::parse(&to).is_some() {
        return Err(Error::Invalid(
            "a schedule would prune a backup with this name; choose another one".into(),
        ));
    }
    let base = match &incremental_of {
        Some(base) => Some(find_base(router, base, deadline).await?),
        None => None,
    };
    let (id, node) = (new_id(), node.advertise.to_string());
    let job = Job { id, to, incremental_of, base, key_file, bytes_per_second, node, ..Job::default() };
    let permit = CHECKS.try_acquire().map_err(|_| Error::Busy("checks of places for backups".into()))?;
    let checked = job.clone();
    let check = router.tasks().spawn("check a place", async move {
        let _permit = permit;
        if let Some(base) = open(&checked).await?.2.filter(|base| why_full(&checked, base, &map).is_none()) {
            Writer::check_base(&base, map.cluster)?;
        }
        let Some(path) = claim(&checked) else { return Ok(()) };
        let unwritable =
            |error| format!("cannot write to {}: {error}; check the path and its disk", checked.to);
        fs::write(path, "").await.map_err(unwritable).map_err(backup::Error::Storage)
    });
    // A place that is slow to answer is left to the job, which has more time to learn why.
    let soon = deadline.keeping(HALF);
    if let Ok(Ok(Some(Err(error)))) = timeout_at(soon, check).await {
        return Err(refusal(error));
    }
    let begun = router.coordinate(ChangeBackup(Change::Begin(job.clone().into())), deadline).await;
    if matches!(begun, Err(Error::Refused(_))) {
        remove_claim(&job).await;
    }
    let job = begun?;
    router.tasks().spawn("back up", run(router.clone(), job.clone(), None));
    Ok(job)
}

/// Returns why a backup of this map cannot be an increment of `base`, which is the cluster's own. A schedule
/// of increments must not fail because the shards have changed, so such a job makes a full backup.
fn why_full(job: &Job, base: &Backup, map: &ClusterMap) -> Option<String> {
    let arcs: Vec<_> = map.arcs().map(|(arc, _)| arc).collect();
    let will_expire = !job.is_scheduled() && base.manifest().head.id.starts_with(Job::SCHEDULED_PREFIX);
    let why = if will_expire {
        Some("the schedule will prune the base".into())
    } else {
        Writer::why_full(base, &arcs)
    };
    why.filter(|_| base.manifest().head.cluster == map.cluster)
}

/// Returns the empty file that lies in a job's directory while it runs. A node that takes the job over must
/// see it: on another machine, the same path may be another disk.
fn claim(job: &Job) -> Option<PathBuf> {
    let Ok(Location::Path(directory)) = job.to.parse() else { return None };
    (!job.is_scheduled()).then(|| directory.join(format!("{}.job", job.id)))
}

async fn remove_claim(job: &Job) {
    if let Some(path) = claim(job) {
        // One that stays behind does no harm.
        let _ = timeout(BACKUP_REPORT_TIMEOUT, fs::remove_file(path)).await;
    }
}

async fn is_cancelled(router: &Router, id: &str) -> bool {
    let jobs = router.coordinate(GetBackups, Instant::now() + BACKUP_REPORT_TIMEOUT).await;
    jobs.iter().flatten().any(|job| job.id == id && job.state == JobState::Cancelled)
}

fn refusal(error: backup::Error) -> Error {
    match error {
        backup::Error::Exists(_) => Error::Refused(error.to_string()),
        _ => Error::Invalid(error.to_string()),
    }
}

/// Returns the canonical form of a URL.
fn place(url: &str) -> Result<String, Error> {
    if !url.contains("://") {
        return Err(Error::Invalid("'to' must be file:///absolute/path or s3://bucket/prefix".into()));
    }
    Ok(url.parse::<Location>().map_err(refusal)?.to_string())
}

/// Returns the place of a backup that is named by it, or by its id.
async fn find_base(router: &Router, name: &str, deadline: Instant) -> Result<String, Error> {
    if name.contains("://") {
        return place(name);
    }
    let id = name.strip_prefix("/backups/").unwrap_or(name);
    match router.coordinate(GetBackups, deadline).await?.into_iter().find(|job| job.id == id) {
        Some(job) if job.state == JobState::Done => Ok(job.to),
        Some(job) => Err(Error::Refused(format!("backup {id} is {}; build on one that is done", job.state))),
        None => {
            Err(Error::Invalid("'incremental_of' must be an id from GET /backups, or a backup's URL".into()))
        }
    }
}

pub(in crate::node) async fn read_key(file: Option<String>) -> Result<Option<Key>, backup::Error> {
    let Some(path) = file else { return Ok(None) };
    if fs::metadata(&path).await.is_ok_and(|file| !file.is_file()) {
        return Err(backup::Error::Invalid("'key_file' must be a regular file".into()));
    }
    let key = spawn_blocking(move || Key::read(Path::new(&path))).await;
    key.map_err(|error| backup::Error::Storage(error.to_string()))?.map(Some)
}

/// Opens a job's sink, key and base.
async fn open(job: &Job) -> Result<(Sink, Option<Key>, Option<Backup>), backup::Error> {
    let key = read_key(job.key_file.clone()).await?;
    let base = match &job.base {
        Some(base) => {
            let opened = Backup::open(&base.parse()?, key.as_ref()).await;
            Some(opened.map_err(|error| backup::Error::Base(base.clone(), error.into()))?)
        }
        None => None,
    };
    Ok((Sink::create(&job.to.parse()?).await?, key, base))
}

/// What a scheduled job has beyond a manual one.
pub(in crate::node) struct Scheduled {
    /// The ledger that its backup hands on.
    pub(in crate::node) ledger: Ledger,
    /// Whether it also verifies its bases: an operator waits for it, or an older chain is about to be pruned.
    pub(in crate::node) verifies_bases: bool,
    /// Where it notes the damage that it meets in a base.
    pub(in crate::node) readings: Readings,
    /// How its cut lets deltas follow it, if the schedule is continuous.
    pub(in crate::node) logging: Option<Logging>,
}

/// Runs a job until it ends, and returns it; `None` if it was taken from this node.
pub(in crate::node) async fn run(router: Router, mut job: Job, scheduled: Option<Scheduled>) -> Option<Job> {
    while job.state == JobState::Running {
        tracing::info!(job.id, job.to, job.attempt, "backup begins");
        let attempt = Attempt { router: &router, job: Mutex::new(job), scheduled: scheduled.as_ref() };
        let result = Box::pin(attempt.run()).await;
        job = attempt.job.into_inner();
        if matches!(result, Ok(()) | Err(Stop::Failed(_))) || is_cancelled(&router, &job.id).await {
            remove_claim(&job).await;
        }
        let change = match result {
            Ok(()) => Change::Report(Job { state: JobState::Done, ..job }.into()),
            Err(Stop::Dismissed) => {
                tracing::info!(job.id, "backup is no longer run here");
                return None;
            }
            Err(Stop::CutLost(error)) => {
                tracing::warn!(job.id, %error, "backup needs a new cut");
                Change::Restart { id: job.id, attempt: job.attempt, node: job.node }
            }
            Err(Stop::Failed(why)) => {
                job.fail(why);
                Change::Report(job.into())
            }
        };
        job = record(&router, change).await.ok()?;
    }
    match &job.error {
        Some(error) => tracing::warn!(job.id, error, "backup failed"),
        None => tracing::info!(job.id, job.progress.bytes, job.held_ms, "backup {}", job.state),
    }
    Some(job)
}

/// Has a change committed by the coordinators.
async fn record(router: &Router, change: Change) -> Result<Job, Stop> {
    ask(router, ChangeBackup(change)).await
}

/// Makes a call to the coordinators that the job cannot go on without.
async fn ask<R: LeaderRpc + Clone>(router: &Router, request: R) -> Result<R::Reply, Stop> {
    for _ in 0..MAX_REPORT_TRIES {
        match router.coordinate(request.clone(), Instant::now() + BACKUP_REPORT_TIMEOUT).await {
            Ok(reply) => return Ok(reply),
            Err(Error::Refused(_) | Error::NotFound(_)) => break,
            Err(_) => {}
        }
        sleep(BACKUP_REPORT_INTERVAL).await;
    }
    Err(Stop::Dismissed)
}

/// Reads a complete backup as a restore would. Its bases are left out if that is allowed and saves work.
pub(in crate::node) async fn verify(
    job: &Job,
    key: Option<&Key>,
    with_bases: bool,
) -> Result<Backup, backup::Error> {
    let pace = job.bytes_per_second.map_or_else(Pace::by_cpus, Pace::by_rate);
    let mut backup = in_time(job, Backup::open(&job.to.parse()?, key)).await?.with_timeout(step_timeout(job));
    match with_bases || backup.is_small() {
        true => backup.verify_at(pace, |_, _| ()).await?,
        false => backup.verify_newest(pace).await?,
    }
    Ok(backup)
}

fn step_timeout(job: &Job) -> Duration {
    job.base.iter().map(|base| step_timeout_in(base)).fold(step_timeout_in(&job.to), Duration::max)
}

pub(in crate::node) fn step_timeout_in(place: &str) -> Duration {
    if place.starts_with("s3:") { S3_STEP_TIMEOUT } else { SINK_TIMEOUT }
}

async fn in_time<T>(
    job: &Job,
    step: impl Future<Output = Result<T, backup::Error>>,
) -> Result<T, backup::Error> {
    backup::within(Some(step_timeout(job)), Box::pin(step)).await
}

/// One attempt at a job.
struct Attempt<'r> {
    router: &'r Router,
    /// The job as it will be reported next.
    job: Mutex<Job>,
    scheduled: Option<&'r Scheduled>,
}

impl Attempt<'_> {
    fn job(&self) -> Job {
        self.job.lock().clone()
    }

    async fn run(&self) -> Result<(), Stop> {
        let mut writer = None;
        let result = tokio::select! {
            // A node that was paused must see the end of its lease before it writes again.
            biased;
            result = self.keep_reporting() => result,
            result = Box::pin(self.write(&mut writer)) => result,
        };
        if let (Err(_), Some(mut writer)) = (&result, writer) {
            // The last report must not wait for long: the job would be taken over. The removal goes on.
            let abort = timeout(SINK_TIMEOUT, async move { writer.abort().await });
            let removal = self.router.tasks().spawn("remove a partial backup", abort);
            let _ = timeout(BACKUP_REPORT_TIMEOUT, removal).await;
        }
        result
    }

    async fn report(&self) -> Result<(), Stop> {
        record(self.router, Change::Report(self.job().into())).await.map(drop)
    }

    async fn keep_reporting(&self) -> Result<(), Stop> {
        let (is_scheduled, mut renewed) = (self.job().is_scheduled(), Instant::now());
        loop {
            sleep(BACKUP_REPORT_INTERVAL).await;
            let sent = Instant::now();
            tokio::select! {
                biased;
                () = sleep_until(renewed + SCHEDULED_JOB_LEASE), if is_scheduled => return Err(Stop::Dismissed),
                reported = self.report() => reported?,
            }
            renewed = sent;
        }
    }

    async fn write(&self, unfinished: &mut Option<Writer>) -> Result<(), Stop> {
        let job = self.job();
        if let Some(path) = claim(&job).filter(|_| job.attempt > 1)
            && !matches!(timeout(SINK_TIMEOUT, fs::try_exists(path)).await, Ok(Ok(true)))
        {
            let why =
                format!("its node fell silent, and {} does not share the directory; try again", job.node);
            return in_time(&job, self.adopt(&job)).await.map_err(|_| Stop::Failed(why));
        }
        let (sink, key, mut base) = match in_time(&job, open(&job)).await {
            Err(backup::Error::Exists(_)) if !job.is_scheduled() => {
                return Ok(in_time(&job, self.adopt(&job)).await?);
            }
            opened => opened.inspect_err(|error| self.blame(error))?,
        };
        let logging = self.scheduled.and_then(|scheduled| scheduled.logging.as_ref());
        let cut = Cut::take_with(self.router, logging, Instant::now() + CUT_TIMEOUT).await;
        let mut cut = cut.map_err(|error| Stop::Failed(error.to_string()))?;
        {
            let mut job = self.job.lock();
            (job.moment, job.held_ms) = (Some(rfc3339(cut.at)), Some(cut.held_ms));
            job.progress.shards = cut.map.shards.len() as u64;
            if let Some(why) = base.as_ref().and_then(|base| why_full(&job, base, &cut.map)) {
                tracing::warn!(job.id, why, "an incremental backup becomes a full one");
                (job.base, base) = (None, None);
            }
        }
        let mut head = Head::new(job.id.clone(), cut.at, &cut.map);
        // The shards accept a map of any age, and it may have a token that was revoked long before the cut.
        if let Some(newer) = ask(self.router, ConfirmMap { epoch: cut.map.epoch }).await? {
            head.auth = newer.auth;
        }
        let new = Writer::of_cut(cut.pin, cut.map.partitioner(), sink, head, key.as_ref(), base)?;
        let writer =
            unfinished.insert(new.with_settings(cut.map.all_settings()).with_timeout(step_timeout(&job)));
        copy::all_shards(self.router, &self.job, &mut cut, writer).await.map_err(
            |failure| match failure {
                copy::Failure::CutLost(error) => Stop::CutLost(error),
                copy::Failure::Place(error) => {
                    self.blame(&error);
                    error.into()
                }
            },
        )?;
        let map = cut.map.clone();
        drop(cut);
        // Either a cancel precedes this report and refuses it, or this report refuses every cancel.
        self.report().await?;
        let bytes = writer.finish().await?;
        self.job.lock().progress.bytes = bytes;
        // This frees the buffers of the base.
        *unfinished = None;
        if let Some((scheduled, name)) = self.scheduled.zip(Name::parse(&job.to)) {
            let read_back = async {
                let backup = verify(&job, key.as_ref(), scheduled.verifies_bases).await?;
                let label = Label::new(name, &backup, key.as_ref(), &map, scheduled.ledger.clone());
                in_time(&job, mark_verified(&job.to.parse()?, &label)).await
            };
            let read = Box::pin(read_back).await.inspect_err(|error| self.blame(error));
            read.map_err(|error| Stop::Failed(format!("it cannot be read back: {error}")))?;
        }
        Ok(())
    }

    /// Tells the schedule about a damaged base.
    fn blame(&self, error: &backup::Error) {
        if let Some((scheduled, name)) = self.scheduled.zip(Name::parse(&self.job().to)) {
            // Damage to the job's own backup only fails the job.
            if matches!(error, backup::Error::Base(..)) {
                scheduled.readings.blame(name, error, self.router.clock().now());
            }
        }
    }

    /// Accepts the complete backup in the job's place if an earlier attempt wrote it, and could not say so.
    async fn adopt(&self, job: &Job) -> Result<(), backup::Error> {
        let found = Backup::open(&job.to.parse()?, read_key(job.key_file.clone()).await?.as_ref()).await?;
        let (manifest, mut job) = (found.manifest(), self.job.lock());
        if manifest.head.id != job.id {
            return Err(backup::Error::Exists(job.to.clone()));
        }
        let shards = manifest.sections.len() as u64;
        (job.progress.shards, job.progress.shards_done) = (shards, shards);
        job.moment = Some(rfc3339(manifest.head.at));
        job.progress.bytes = found.chain()[0].1;
        Ok(())
    }
}
