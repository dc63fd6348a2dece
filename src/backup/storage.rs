//! How the bytes of a backup are stored: as one file, or in parts in a directory or under a prefix in S3.
//!
//! Parts are named `BACKUP-ATTEMPT-NUMBER.part`. The file `complete` is written when all of them are durable.
//! It names the attempt and the length. No file is ever replaced, so of two writers in one place exactly one
//! succeeds, and neither touches the other's parts before that.

use std::{
    fs::{self, File},
    io::{self, Read as _, Seek as _, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use bytes::{Bytes, BytesMut};
use object_store::{ObjectStore as _, ObjectStoreExt as _, PutMode, aws::AmazonS3, path::Path as S3Path};
use tokio::{
    sync::mpsc,
    task::{JoinSet, spawn_blocking},
};

use super::{
    error::{Error, damaged},
    location::Location,
    s3::{self, Failure},
};

/// The size of each part but the last, bytes.
const PART_BYTES: u64 = 4 << 20;
/// The most parts that are written at once.
const MAX_PARTS_IN_FLIGHT: usize = 4;
const COMPLETE: &str = "complete";

fn part_name(attempt: &str, number: u64) -> String {
    format!("{attempt}-{number:08}.part")
}

/// Returns a function that turns a failure into an error of one line.
fn failed(doing: &str, location: &Location) -> impl FnOnce(Failure) -> Error + use<> {
    let doing = format!("cannot {doing} {location}");
    let advice = match location {
        Location::Path(_) => "check the path, its permissions and its disk",
        Location::S3 { .. } => "check the bucket and the AWS_* variables",
    };
    move |cause| {
        let cause = cause.to_string().replace(char::is_control, " ");
        Error::Storage(format!("{doing}: {cause:.500}; {advice}"))
    }
}

/// Files by name.
#[derive(Clone)]
enum Folder {
    Directory(PathBuf),
    S3(AmazonS3, S3Path),
}

impl Folder {
    async fn open(location: &Location) -> Result<Self, Failure> {
        Ok(match location.clone() {
            Location::Path(path) => Self::Directory(path),
            Location::S3 { bucket, prefix } => {
                Self::S3(spawn_blocking(move || s3::connect(&bucket)).await??, S3Path::parse(prefix)?)
            }
        })
    }

    async fn names(&self) -> Result<Vec<String>, Failure> {
        match self.clone() {
            Self::Directory(path) => {
                let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into());
                spawn_blocking(move || fs::read_dir(path)?.map(name).collect()).await?
            }
            Self::S3(s3, prefix) => {
                let objects = s3.list_with_delimiter(Some(&prefix)).await?.objects;
                Ok(objects.iter().filter_map(|object| Some(object.location.filename()?.into())).collect())
            }
        }
    }

    async fn get(&self, name: &str) -> Result<Bytes, Failure> {
        match self.clone() {
            // One byte more shows a part that is too long.
            Self::Directory(path) => read_file(path.join(name), 0, PART_BYTES + 1).await,
            Self::S3(s3, prefix) => Ok(s3.get(&prefix.join(name)).await?.bytes().await?),
        }
    }

    /// Creates a file durably. It fails if the name is taken.
    async fn create(self, name: String, bytes: Bytes) -> Result<(), Failure> {
        match self.clone() {
            Self::Directory(path) => Ok(spawn_blocking(move || create_file(&path, &name, &bytes)).await??),
            Self::S3(s3, prefix) => {
                match s3.put_opts(&prefix.join(&*name), bytes.clone().into(), PutMode::Create.into()).await {
                    // The response to an earlier try was lost.
                    Err(object_store::Error::AlreadyExists { .. }) if self.get(&name).await? == bytes => {
                        Ok(())
                    }
                    result => Ok(result.map(drop)?),
                }
            }
        }
    }

    async fn remove_parts(&self, is_garbage: impl Fn(&str) -> bool) -> Result<(), Failure> {
        for name in self.names().await? {
            match self.clone() {
                _ if !name.ends_with(".part") || !is_garbage(&name) => {}
                Self::Directory(path) => tokio::fs::remove_file(path.join(name)).await?,
                Self::S3(s3, prefix) => s3.delete(&prefix.join(name)).await?,
            }
        }
        Ok(())
    }
}

fn create_file(directory: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let path = directory.join(name);
    if name == COMPLETE {
        // A crash must not leave it empty. A link is atomic and, unlike a rename, replaces nothing.
        let draft = format!("{:016x}.draft", rand::random::<u64>());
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

async fn read_file(path: PathBuf, offset: u64, most: u64) -> Result<Bytes, Failure> {
    let read = move || {
        let (mut file, mut bytes) = (File::open(path)?, Vec::new());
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
        let prepare = async {
            if let Location::Path(path) = location.clone() {
                spawn_blocking(move || raft_store::create_dir_durably(&path)).await??;
            }
            let folder = Folder::open(location).await?;
            Ok((folder.names().await?, folder))
        };
        let (names, folder) = prepare.await.map_err(failed("write to", location))?;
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
            self.may_be_complete = true;
            folder.clone().create(COMPLETE.into(), format!("{} {}\n", self.attempt, self.sent).into()).await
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

/// The bytes of a stored backup.
pub(super) struct Source {
    pub(super) location: Location,
    pub(super) length: u64,
    layout: Layout,
    /// The part that was read last, and its number.
    cached: Option<(u64, Bytes)>,
}

enum Layout {
    File(PathBuf),
    Parts(Folder, String),
}

impl Source {
    pub(super) async fn open(location: &Location) -> Result<Self, Error> {
        let source = |layout, length| Self { location: location.clone(), length, layout, cached: None };
        if let Location::Path(path) = location
            && let Some(file) = tokio::fs::metadata(path).await.ok().filter(fs::Metadata::is_file)
        {
            return Ok(source(Layout::File(path.clone()), file.len()));
        }
        let folder = Folder::open(location).await.map_err(failed("read", location))?;
        let names = folder.names().await.map_err(failed("read", location))?;
        if !names.iter().any(|name| name == COMPLETE) {
            let is_begun = names.iter().any(|name| name.ends_with(".part"));
            return Err(if is_begun { Error::Incomplete } else { Error::Foreign });
        }
        let complete = folder.get(COMPLETE).await.map_err(failed("read", location))?;
        let (attempt, length) = (str::from_utf8(&complete).ok())
            .and_then(|line| line.strip_suffix('\n')?.split_once(' '))
            .and_then(|(attempt, length)| Some((attempt, length.parse::<u64>().ok()?)))
            .ok_or_else(|| damaged("the file `complete` is malformed"))?;
        if (names.iter().filter(|name| name.starts_with(attempt)).count() as u64)
            < length.div_ceil(PART_BYTES)
        {
            return Err(Error::Incomplete);
        }
        Ok(source(Layout::Parts(folder, attempt.into()), length))
    }

    pub(super) async fn read(&mut self, mut offset: u64, length: u64) -> Result<Vec<u8>, Error> {
        let end = offset.checked_add(length).filter(|end| *end <= self.length);
        let end = end.ok_or_else(|| damaged(format!("the chunk at byte {offset} goes beyond the end")))?;
        let mut bytes = Vec::with_capacity(length as usize);
        while offset < end {
            let rest = self.part(offset / PART_BYTES).await?.slice((offset % PART_BYTES) as usize..);
            bytes.extend_from_slice(&rest[..rest.len().min((end - offset) as usize)]);
            offset += rest.len() as u64;
        }
        Ok(bytes)
    }

    async fn part(&mut self, number: u64) -> Result<Bytes, Error> {
        if let Some((_, part)) = self.cached.as_ref().filter(|(cached, _)| *cached == number) {
            return Ok(part.clone());
        }
        let part = match &self.layout {
            Layout::File(path) => read_file(path.clone(), number * PART_BYTES, PART_BYTES).await,
            Layout::Parts(folder, attempt) => folder.get(&part_name(attempt, number)).await,
        };
        let part = part.map_err(failed("read", &self.location))?;
        if part.len() as u64 != PART_BYTES.min(self.length - number * PART_BYTES) {
            return Err(damaged(format!("part {number} is truncated or too long")));
        }
        self.cached = Some((number, part.clone()));
        Ok(part)
    }
}
