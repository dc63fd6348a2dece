//! The destination of a schedule: a directory or a prefix in S3, with one folder for each backup.
//!
//! Other clusters and people may keep files there. A cluster touches only folders that have its own [`Name`],
//! and in them only the files that a backup consists of.

use std::{fs::File, sync::Arc};

use futures_util::future::try_join_all;
use quoring_api::{bodies::backups::BackupSchedule, command::Timestamp, ids::ClusterId};
use quoring_core::{
    config::{BackupPolicy, ClusterSettings},
    coordinator::backups::chains::Name,
};
use raft_store::random;

use super::{label::Label, scrub::Reading};
use crate::runtime::{
    backup::{
        error::{Error, Failure},
        location::Location,
        storage::{CLAIM, COMPLETE, Folder, failed, length_if_whole},
    },
    tasks::spawn_blocking,
};

/// The file that a scheduled backup gets once it has been read back. It has the [`Label`].
const VERIFIED: &str = "verified";

/// The content of the files that mean something only by their names.
const NOTE: &str = "Written by a backup schedule of Quoring.\n";

/// The beginning of the name of a probe. The time and a random number follow.
const PROBE_PREFIX: &str = ".quoring-probe-";

/// The age at which a probe is taken for that of a killed node, in milliseconds.
const PROBE_TTL_MS: u64 = 600_000;

/// The most folders that are inspected at once.
pub(super) const MAX_INSPECTIONS_IN_FLIGHT: usize = 16;

/// The most files that are removed at once.
pub(super) const MAX_REMOVALS_IN_FLIGHT: usize = 8;

/// Returns a policy whose paths do not depend on the working directory.
pub(crate) fn absolute(mut policy: BackupPolicy) -> BackupPolicy {
    policy.to = policy.to.parse::<Location>().map_or(policy.to, |to| to.to_string());
    policy.key_file = policy
        .key_file
        .map(|file| std::path::absolute(&file).map_or(file, |path| path.display().to_string()));
    policy
}

/// Returns a warning if a `cluster.toml` has another schedule than its running cluster.
pub(crate) fn unapplied_schedule(file: &ClusterSettings, in_force: Option<BackupSchedule>) -> Option<String> {
    let wanted = absolute(file.backup_schedule.clone()?.policy).document();
    let has = if in_force.is_some() { "another schedule" } else { "no schedule, and takes no backups" };
    (in_force != Some(wanted)).then(|| {
        format!("[backup] has no effect: the cluster has {has}; set it with quoring backup schedule")
    })
}

/// Records in a backup's folder that the backup was read back.
pub(crate) async fn mark_verified(backup: &Location, label: &Label) -> Result<(), Error> {
    let label = label.encode();
    let mark = async { Folder::open(backup).await?.0.create(VERIFIED.into(), label.into()).await };
    mark.await.map_err(failed("write to", backup))
}

/// What the names and sizes of its files say about a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    /// The folder has no file of a backup.
    Empty,
    /// Nothing shows that it was ever complete.
    Unfinished,
    /// It was complete, and has lost a file or a part of one.
    Damaged,
    Whole {
        bytes: u64,
        is_verified: bool,
        /// The newest reading that has left a file.
        reading: Option<Reading>,
    },
}

impl Condition {
    pub(super) fn was_finished(self) -> bool {
        !matches!(self, Self::Empty | Self::Unfinished)
    }
}

/// An opened destination; cheap to clone.
#[derive(Clone)]
pub(crate) struct Destination {
    location: Location,
    folder: Folder,
    /// The markers and probes that it had when it was opened.
    hidden: Arc<[String]>,
    /// The cluster of each scheduled backup among the entries of a directory.
    writers: Arc<[u32]>,
}

fn marker(cluster: ClusterId) -> String {
    format!(".quoring-{:08x}", Name::tag(cluster))
}

fn is_of_backup(file: &str) -> bool {
    let is_numbers =
        |text: &str| text.len() >= 16 && text.bytes().all(|it| it.is_ascii_hexdigit() || it == b'-');
    let stem = file.strip_suffix(".part").or(file.strip_suffix(".draft")).or(file.strip_prefix(CLAIM));
    file == VERIFIED || Reading::of_file(file).is_some() || stem.is_some_and(is_numbers)
}

impl Destination {
    fn new(location: &Location, (folder, mut names): (Folder, Vec<String>)) -> Self {
        let writers = names.iter().filter_map(|name| Some(Name::parse(name)?.cluster)).collect();
        names.retain(|name| name.starts_with(".quoring-"));
        Self { location: location.clone(), folder, hidden: names.into(), writers }
    }

    pub(crate) async fn open(location: &Location) -> Result<Self, Error> {
        Ok(Self::new(location, Folder::open(location).await.map_err(failed("read", location))?))
    }

    /// Opens a destination, and creates it if it is a missing directory.
    pub(crate) async fn create(location: &Location) -> Result<Self, Error> {
        let opened = Folder::prepare(location).await.map_err(failed("write to", location))?;
        if matches!(location, Location::Path(_)) && opened.1.iter().any(|name| name == "LOCK") {
            return Err(Error::Invalid(format!(
                "{location} holds a database; name a directory on another disk"
            )));
        }
        Ok(Self::new(location, opened))
    }

    pub(crate) fn is_directory(&self) -> bool {
        matches!(self.folder, Folder::Directory(_))
    }

    /// Leaves a file in a directory by which the cluster knows it again.
    pub(crate) async fn mark(&self, cluster: ClusterId) -> Result<(), Error> {
        if self.is_directory()
            && !self.hidden.contains(&marker(cluster))
            && let Err(error) = self.folder.clone().create(marker(cluster), NOTE.into()).await
            && self.folder.get(&marker(cluster)).await.is_err()
        {
            return Err(failed("write to", &self.location)(error));
        }
        Ok(())
    }

    /// Fails if this is not the marked directory. Backups to an empty mount point would fill the node's own
    /// disk, and be lost with it.
    pub(crate) fn check_mark(&self, cluster: ClusterId) -> Result<(), Error> {
        let (location, marker) = (&self.location, marker(cluster));
        // A cleanup by age deletes the mark first. A single folder may be from a job that outlived the mount.
        let has_backups = self.writers.iter().filter(|writer| **writer == Name::tag(cluster)).count() > 1;
        if !self.is_directory() || self.hidden.contains(&marker) || has_backups {
            return Ok(());
        }
        Err(Error::Storage(format!(
            "{location} lacks the file {marker}, so it is not mounted, or was emptied; mount it, or create \
             that file if you have emptied the directory on purpose"
        )))
    }

    /// Writes a small file, and returns its name.
    pub(crate) async fn write_probe(&self, now: Timestamp) -> Result<String, Error> {
        let name = format!("{PROBE_PREFIX}{}-{:08x}", now.0, random::value::<u32>());
        self.folder
            .clone()
            .create(name.clone(), NOTE.into())
            .await
            .map_err(failed("write to", &self.location))?;
        Ok(name)
    }

    pub(crate) async fn read_probe(&self, name: &str) -> Result<(), Error> {
        self.folder.get(name).await.map(drop).map_err(failed("read", &self.location))
    }

    /// Removes a probe. Only a schedule that prunes needs that to work.
    pub(crate) async fn remove_probe(&self, name: &str, policy: &BackupPolicy) -> Result<(), Error> {
        match self.folder.remove(name).await.map_err(failed("delete from", &self.location)) {
            Err(error) if !policy.never_prunes => Err(Error::Storage(format!(
                "{error}; a schedule with --no-prune needs no permission to delete"
            ))),
            _ => Ok(()),
        }
    }

    /// Checks that this process can write, read and remove a file. Removes the probes of killed nodes, too.
    pub(crate) async fn probe(&self, policy: &BackupPolicy, now: Timestamp) -> Result<(), Error> {
        for name in self.hidden.iter() {
            let written_ms =
                name.strip_prefix(PROBE_PREFIX).and_then(|rest| rest.split_once('-')?.0.parse().ok());
            if written_ms.is_some_and(|written_ms| now.0.abs_diff(written_ms) > PROBE_TTL_MS) {
                // It may belong to another user.
                let _ = self.remove_probe(name, policy).await;
            }
        }
        let name = self.write_probe(now).await?;
        self.read_probe(&name).await.and(self.remove_probe(&name, policy).await)
    }

    pub(super) fn folder(&self) -> &Folder {
        &self.folder
    }

    pub(super) async fn folders(&self) -> Result<Vec<String>, Error> {
        self.folder.folders().await.map_err(failed("read", &self.location))
    }

    /// Returns the scheduled backups of all clusters. Some may be unfinished.
    pub(crate) async fn backups(&self) -> Result<Vec<Name>, Error> {
        Ok(self.folders().await?.iter().filter_map(|folder| Name::parse(folder)).collect())
    }

    pub(crate) fn place_of(&self, folder: impl ToString) -> Location {
        match self.location.clone() {
            Location::Path(path) => Location::Path(path.join(folder.to_string()).components().collect()),
            Location::S3 { bucket, prefix } => Location::S3 {
                bucket,
                prefix: [prefix, folder.to_string()].join("/").trim_matches('/').into(),
            },
        }
    }

    pub(super) async fn condition(&self, name: &str) -> Result<Condition, Error> {
        let folder = if name.is_empty() { self.folder.clone() } else { self.folder.child(name) };
        let inspect = async {
            let sizes = folder.sizes().await?;
            let reading = sizes.keys().filter_map(|file| Reading::of_file(file)).max_by_key(|it| it.begun);
            Ok(match [COMPLETE, VERIFIED].map(|file| sizes.contains_key(file)) {
                [true, is_verified] => length_if_whole(&folder.get(COMPLETE).await?, &sizes)
                    .map_or(Condition::Damaged, |bytes| Condition::Whole { bytes, is_verified, reading }),
                [false, true] => Condition::Damaged,
                [false, false] if sizes.keys().any(|file| is_of_backup(file)) => Condition::Unfinished,
                [false, false] => Condition::Empty,
            })
        };
        inspect.await.map_err(failed("read", &self.place_of(name)))
    }

    /// Leaves a file with the result of a reading in a backup's folder.
    pub(crate) async fn record(&self, name: Name, reading: Reading) -> Result<(), Error> {
        let created = self.folder.child(&name.to_string()).create(reading.file(), NOTE.into()).await;
        created.map_err(failed("write to", &self.place_of(name)))
    }

    pub(crate) async fn has_all_files(&self, name: Name) -> Result<bool, Error> {
        Ok(matches!(self.condition(&name.to_string()).await?, Condition::Whole { .. }))
    }

    /// Returns the label of a backup. Those of 0.3.0 have none.
    pub(super) async fn label(&self, name: Name) -> Result<Option<Label>, Error> {
        let folder = self.folder.child(&name.to_string());
        match folder.get(VERIFIED).await {
            Ok(bytes) => Ok(Label::decode(&bytes)),
            Err(_) if folder.sizes().await.is_ok_and(|sizes| !sizes.contains_key(VERIFIED)) => Ok(None),
            Err(error) => Err(failed("read", &self.place_of(name))(error)),
        }
    }

    pub(crate) async fn remove(&self, name: Name) -> Result<(), Error> {
        let removed = remove_backup(&self.folder.child(&name.to_string())).await;
        removed.map_err(failed(&format!("delete {name} from"), &self.location))
    }
}

/// Removes `complete` first, and durably, so that no crash leaves a part of a backup that looks whole.
async fn remove_backup(folder: &Folder) -> Result<(), Failure> {
    let mut files = folder.names().await?;
    if files.iter().any(|file| file == COMPLETE) {
        folder.remove(COMPLETE).await?;
        if let Folder::Directory(path) = folder.clone() {
            spawn_blocking(move || File::open(path)?.sync_all()).await??;
        }
    }
    files.retain(|file| is_of_backup(file));
    for some in files.chunks(MAX_REMOVALS_IN_FLIGHT) {
        let removals: Vec<_> = some.iter().map(|file| folder.remove(file)).collect();
        try_join_all(removals).await?;
    }
    folder.remove_if_empty().await;
    Ok(())
}
