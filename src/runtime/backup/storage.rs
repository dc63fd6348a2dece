//! How the bytes of a backup are stored: as one file, or in parts in a directory or under a prefix in S3.
//!
//! Parts are named `BACKUP-ATTEMPT-NUMBER.part`. The file `complete` is written when all of them are durable.
//! It names the attempt and the length. No file is ever replaced, so of two writers in one place exactly one
//! succeeds, and neither touches the other's parts before that. S3 needs [more](complete_in_bucket) for that.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read as _, Seek as _, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use raft_store::random;
use tokio::{sync::mpsc, task::JoinSet, time::timeout};

use super::{
    error::{Error, Failure},
    location::Location,
    s3::Bucket,
};
use crate::runtime::{durable, tasks::spawn_blocking};

/// The size of each part but the last, bytes.
pub(super) const PART_BYTES: u64 = 4 << 20;
/// The most parts that are written at once.
const MAX_PARTS_IN_FLIGHT: usize = 4;
pub(super) const COMPLETE: &str = "complete";
/// The beginning of the name of a claim. It sorts before [`COMPLETE`].
pub(super) const CLAIM: &str = "claim-";

/// The age, by the server's clock, at which a claim no longer counts. Its writer has given up long before.
const CLAIM_TTL_SECONDS: i64 = 3_600;

/// How long a backup that has ended waits for the removal of its claim.
const CLAIM_REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn part_name(attempt: &str, number: u64) -> String {
    format!("{attempt}-{number:08}.part")
}

/// Returns the attempt and the length that the file `complete` names.
pub(super) fn parse_complete(complete: &[u8]) -> Option<(&str, u64)> {
    let (attempt, length) = str::from_utf8(complete).ok()?.strip_suffix('\n')?.split_once(' ')?;
    Some((attempt, length.parse().ok()?))
}

/// Returns the length of a backup, if files of these sizes are all that its file `complete` asks for.
pub(super) fn length_if_whole(complete: &[u8], sizes: &BTreeMap<String, u64>) -> Option<u64> {
    let (attempt, length) = parse_complete(complete)?;
    let is_whole = |number| {
        sizes.get(&part_name(attempt, number)) == Some(&PART_BYTES.min(length - number * PART_BYTES))
    };
    (0..length.div_ceil(PART_BYTES)).all(is_whole).then_some(length)
}

/// Returns a function that turns a failure into an error of one line.
pub(super) fn failed(doing: &str, location: &Location) -> impl FnOnce(Failure) -> Error + use<> {
    let doing = format!("cannot {doing} {location}");
    let advice = match location {
        Location::Path(_) => "check the path, its permissions and its disk",
        Location::S3 { .. } => "check the bucket and the AWS_* variables (~/.aws is not read)",
    };
    move |cause| {
        let cause = cause.to_string().replace(char::is_control, " ");
        Error::Storage(format!("{doing}: {cause:.500}; {advice}"))
    }
}

/// Files by name.
#[derive(Clone)]
pub(super) enum Folder {
    Directory(PathBuf),
    S3(Box<Bucket>),
}

impl Folder {
    /// Opens a place for writing, and creates it if it is a missing directory.
    pub(super) async fn prepare(location: &Location) -> Result<(Self, Vec<String>), Failure> {
        if let Location::Path(path) = location.clone() {
            spawn_blocking(move || raft_store::create_dir_durably(&path)).await??;
        }
        Self::open(location).await
    }

    /// Opens a place, and returns the names in it.
    pub(super) async fn open(location: &Location) -> Result<(Self, Vec<String>), Failure> {
        match location.clone() {
            Location::Path(path) => {
                let folder = Self::Directory(path);
                folder.names().await.map(|names| (folder, names))
            }
            Location::S3 { bucket, prefix } => Box::pin(Bucket::open(bucket, &prefix))
                .await
                .map(|(bucket, names)| (Self::S3(bucket.into()), names)),
        }
    }

    pub(super) async fn names(&self) -> Result<Vec<String>, Failure> {
        match self.clone() {
            Self::Directory(path) => {
                let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into());
                spawn_blocking(move || fs::read_dir(path)?.map(name).collect()).await?
            }
            Self::S3(bucket) => Ok(bucket.entries().await?.into_iter().map(|(name, _)| name).collect()),
        }
    }

    /// Returns the size of each file. A folder that is gone has none.
    pub(super) async fn sizes(&self) -> Result<BTreeMap<String, u64>, Failure> {
        let path = match self {
            Self::Directory(path) => path.clone(),
            Self::S3(bucket) => return bucket.sizes().await,
        };
        let is_gone = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
        let size = |entry: fs::DirEntry| {
            Ok((entry.file_name().to_string_lossy().into(), fs::metadata(entry.path())?.len()))
        };
        let list = move || match fs::read_dir(path) {
            Err(error) if is_gone(&error) => Ok(BTreeMap::new()),
            entries => {
                entries?.map(|entry| size(entry?)).filter(|it| !it.as_ref().is_err_and(is_gone)).collect()
            }
        };
        Ok(spawn_blocking(list).await??)
    }

    pub(super) async fn get(&self, name: &str) -> Result<Bytes, Failure> {
        match self {
            // One byte more shows a part that is too long.
            Self::Directory(path) => read_file(path.join(name), 0, PART_BYTES + 1).await,
            Self::S3(bucket) => bucket.get(name).await,
        }
    }

    /// Returns some bytes of a file, or fewer at its end.
    pub(super) async fn get_range(&self, name: &str, offset: u64, length: u64) -> Result<Bytes, Failure> {
        match self {
            Self::Directory(path) => read_file(path.join(name), offset, length).await,
            Self::S3(bucket) => bucket.get_range(name, Some(offset..offset + length)).await,
        }
    }

    /// Creates a file durably. In a directory, it fails if the name is taken.
    pub(super) async fn create(self, name: String, bytes: Bytes) -> Result<(), Failure> {
        match self {
            Self::Directory(path) => Ok(spawn_blocking(move || create_file(&path, &name, &bytes)).await??),
            Self::S3(bucket) => bucket.put(&name, bytes).await,
        }
    }

    /// Works as [`Self::create`], and no reader or crash sees only a part of the file.
    pub(super) async fn create_whole(self, name: String, bytes: Bytes) -> Result<(), Failure> {
        let Self::Directory(path) = self else { return self.create(name, bytes).await };
        let write = move || {
            let draft = format!("{name}.draft");
            create_file(&path, &draft, &bytes)?;
            durable::rename(&path.join(draft), &path.join(name))
        };
        Ok(spawn_blocking(write).await??)
    }

    /// Creates the folder durably if it is a missing directory, but not its parent.
    pub(super) async fn make(&self) -> Result<(), Failure> {
        let Self::Directory(path) = self.clone() else { return Ok(()) };
        let make = move || match fs::create_dir(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            made => made.and_then(|()| File::open(path.parent().unwrap_or(&path))?.sync_all()),
        };
        Ok(spawn_blocking(make).await??)
    }

    /// A folder stays if somebody has put a file into it.
    pub(super) async fn remove_if_empty(&self) {
        if let Self::Directory(path) = self {
            let _ = tokio::fs::remove_dir(path).await;
        }
    }

    /// Removes a file, unless another node has just done so.
    pub(super) async fn remove(&self, name: &str) -> Result<(), Failure> {
        match self {
            Self::Directory(path) => match tokio::fs::remove_file(path.join(name)).await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                removed => Ok(removed?),
            },
            Self::S3(bucket) => bucket.delete(name).await,
        }
    }

    /// Returns the names of the folders in this one. A symbolic link is no folder.
    pub(super) async fn folders(&self) -> Result<Vec<String>, Failure> {
        let path = match self {
            Self::Directory(path) => path.clone(),
            Self::S3(bucket) => return bucket.folders().await,
        };
        let list = move || -> io::Result<Vec<String>> {
            let mut names = Vec::new();
            for entry in fs::read_dir(path)? {
                let entry = entry?;
                if entry.file_type()?.is_dir() {
                    names.push(entry.file_name().to_string_lossy().into());
                }
            }
            Ok(names)
        };
        Ok(spawn_blocking(list).await??)
    }

    pub(super) fn child(&self, name: &str) -> Self {
        match self {
            Self::Directory(path) => Self::Directory(path.join(name)),
            Self::S3(bucket) => Self::S3(bucket.child(name).into()),
        }
    }

    async fn remove_parts(&self, is_garbage: impl Fn(&str) -> bool) -> Result<(), Failure> {
        for name in self.names().await? {
            if name.ends_with(".part") && is_garbage(&name) {
                self.remove(&name).await?;
            }
        }
        Ok(())
    }
}

/// Writes `complete` in a bucket, unless another backup has the place. Sets `may_be_complete` before it
/// tries.
///
/// Some servers ignore `If-None-Match`, and some refuse it. So a writer first writes a claim, then lists the
/// place, and gives up if it finds `complete` or the claim of another backup. Of two writers, the one that
/// lists later finds the other's claim. That claim is removed only after `complete` is written, which a
/// listing reads after the claims. Both may give up, but not both succeed.
///
/// The claim of another attempt at the same backup does not count, as its node may have died. Two such
/// attempts are kept apart only by `If-None-Match`. Either is a whole backup of the same request.
async fn complete_in_bucket(
    bucket: &Bucket,
    (backup, attempt): (&str, &str),
    line: Bytes,
    may_be_complete: &mut bool,
) -> Result<(), Failure> {
    const TAKEN: &str = "another backup was completed there meanwhile, and is never overwritten";
    let claim = format!("{CLAIM}{attempt}");
    let complete = async {
        bucket.put(&claim, line.clone()).await?;
        let entries = bucket.entries().await?;
        if entries.iter().any(|(name, _)| name == COMPLETE) {
            return Err(TAKEN.into());
        }
        let now = entries.iter().find(|(name, _)| *name == claim).map_or(0, |(_, written)| *written);
        let is_rival = |(name, written): &&(String, i64)| {
            name.strip_prefix(CLAIM).is_some_and(|owner| !owner.starts_with(backup))
                && now - written < CLAIM_TTL_SECONDS
        };
        if let Some((rival, _)) = entries.iter().find(is_rival) {
            return Err(
                format!("another backup is being completed there; if none runs, delete {rival}").into()
            );
        }
        *may_be_complete = true;
        *may_be_complete = bucket.create(COMPLETE, line.clone()).await?;
        if *may_be_complete { Ok(()) } else { Err(TAKEN.into()) }
    };
    let result: Result<(), Failure> = complete.await;
    // A write whose outcome is unknown may still arrive, and keeps its claim. One that stays does no other
    // harm.
    if result.is_ok() || !*may_be_complete {
        let _ = timeout(CLAIM_REMOVAL_TIMEOUT, bucket.delete(&claim)).await;
    }
    result
}

fn create_file(directory: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let path = directory.join(name);
    if name == COMPLETE {
        // A crash must not leave it empty. A link is atomic and, unlike a rename, replaces nothing.
        let draft = format!("{:016x}.draft", random::value::<u64>());
        create_file(directory, &draft, bytes)?;
        let linked = fs::hard_link(directory.join(&draft), &path);
        let _ = fs::remove_file(directory.join(draft));
        // Some file systems have no links. A name that is taken fails below, too.
        if linked.is_ok() {
            return File::open(directory)?.sync_all();
        }
    }
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
    let synced = file.write_all(bytes).and_then(|()| file.sync_all());
    synced.and_then(|()| File::open(directory)?.sync_all()).inspect_err(|_| drop(fs::remove_file(path)))
}

pub(super) async fn read_file(path: PathBuf, offset: u64, most: u64) -> Result<Bytes, Failure> {
    let read = move || {
        let mut file = File::open(path)?;
        let mut bytes = Vec::with_capacity(most.min(file.metadata()?.len()) as usize);
        file.seek(io::SeekFrom::Start(offset))?;
        file.take(most).read_to_end(&mut bytes)?;
        Ok(bytes.into())
    };
    spawn_blocking(read).await?
}

/// Where the bytes of a new backup go.
pub struct Sink {
    target: Target,
    /// The beginnings of the names of this backup's parts, and of this attempt's.
    backup: String,
    attempt: String,
    buffer: BytesMut,
    /// The bytes that have left the buffer.
    sent: u64,
    writes: JoinSet<Result<(), Failure>>,
    /// Set once `complete` may exist: the parts must stay then.
    may_be_complete: bool,
}

enum Target {
    Stream(mpsc::Sender<Bytes>),
    Folder(Folder, Location),
}

impl Sink {
    /// Prepares a place that has no complete backup.
    pub async fn create(location: &Location) -> Result<Self, Error> {
        let (folder, names) = Folder::prepare(location).await.map_err(failed("write to", location))?;
        if names.iter().any(|name| name == COMPLETE) {
            return Err(Error::Exists(location.to_string()));
        }
        Ok(Self::new(Target::Folder(folder, location.clone())))
    }

    /// Returns a sink that sends the backup as one stream.
    pub fn stream(sender: mpsc::Sender<Bytes>) -> Self {
        Self::new(Target::Stream(sender))
    }

    fn new(target: Target) -> Self {
        let (backup, attempt, buffer, writes) = Default::default();
        Self { target, backup, attempt, buffer, sent: 0, writes, may_be_complete: false }
    }

    pub(super) fn name(&mut self, backup: u64, attempt: u64) {
        (self.backup, self.attempt) = (format!("{backup:016x}"), format!("{backup:016x}-{attempt:016x}"));
    }

    pub(super) fn length(&self) -> u64 {
        self.sent + self.buffer.len() as u64
    }

    pub(super) fn append(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Sends what need not wait for more bytes.
    pub(super) async fn flush(&mut self) -> Result<(), Error> {
        self.send(if matches!(self.target, Target::Stream(_)) { 1 } else { PART_BYTES as usize }).await
    }

    async fn send(&mut self, least_bytes: usize) -> Result<(), Error> {
        while self.buffer.len() >= least_bytes {
            let part = self.buffer.split_to(self.buffer.len().min(PART_BYTES as usize)).freeze();
            let name = part_name(&self.attempt, self.sent / PART_BYTES);
            self.sent += part.len() as u64;
            match &self.target {
                Target::Stream(sender) => {
                    sender.send(part).await.map_err(|_| Error::Storage("the client has gone".into()))?;
                }
                Target::Folder(folder, location) => {
                    self.writes.spawn(folder.clone().create(name, part));
                    join(&mut self.writes, MAX_PARTS_IN_FLIGHT - 1)
                        .await
                        .map_err(failed("write to", location))?;
                }
            }
        }
        Ok(())
    }

    pub(super) async fn finish(&mut self) -> Result<(), Error> {
        self.send(1).await?;
        let Target::Folder(folder, location) = &self.target else { return Ok(()) };
        let complete = async {
            join(&mut self.writes, 0).await?;
            let parts = folder.names().await?.iter().filter(|name| name.starts_with(&self.attempt)).count();
            if parts as u64 != self.sent.div_ceil(PART_BYTES) {
                return Err("parts that were written have vanished".into());
            }
            let line = format!("{} {}\n", self.attempt, self.sent).into();
            if let Folder::S3(bucket) = folder {
                let names = (&*self.backup, &*self.attempt);
                return complete_in_bucket(bucket, names, line, &mut self.may_be_complete).await;
            }
            self.may_be_complete = true;
            folder.clone().create(COMPLETE.into(), line).await
        };
        complete.await.map_err(failed("write to", location))?;
        // Parts of other attempts only take space. In S3 they stay: on a server that ignores `If-None-Match`,
        // another attempt may yet replace `complete`.
        let is_superseded = |name: &str| name.starts_with(&self.backup) && !name.starts_with(&self.attempt);
        if matches!(folder, Folder::Directory(_)) {
            let _ = folder.remove_parts(is_superseded).await;
        }
        Ok(())
    }

    pub(super) async fn abort(&mut self) {
        while self.writes.join_next().await.is_some() {}
        if let (Target::Folder(folder, _), false) = (&self.target, self.may_be_complete) {
            // Parts without `complete` are never taken for a backup.
            let _ = folder.remove_parts(|name| name.starts_with(&self.attempt)).await;
        }
    }
}

/// Waits until at most `left` writes are under way.
async fn join(writes: &mut JoinSet<Result<(), Failure>>, left: usize) -> Result<(), Failure> {
    while writes.len() > left {
        writes.join_next().await.transpose()?.transpose()?;
    }
    Ok(())
}
