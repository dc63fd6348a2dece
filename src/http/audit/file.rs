//! The file of the audit log. One thread writes the lines of all waiting requests at once.

use std::{
    fs::{File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
        mpsc,
    },
};

use rustix::{
    fs::{FallocateFlags, OFlags, fallocate, fcntl_setfl},
    io::Errno,
};
use tokio::sync::oneshot;

use super::journal::{Journal, Lines};
use crate::runtime::{memory::budgets::AUDIT_BUDGET, metrics::AUDIT_FAILURES_TOTAL, throttle::Throttle};

/// Larger lines, which only batches have, may fill a quarter of the queue.
const SMALL_LINE_BYTES: usize = 64 << 10;

/// How much of the log's end is searched for the results of changes that the journal still has.
const RECOVERY_TAIL_BYTES: u64 = 4 << 20;

/// An open audit log; cheap to clone.
#[derive(Clone)]
pub struct AuditLog {
    queue: mpsc::Sender<Append>,
    shared: Arc<Shared>,
}

struct Shared {
    path: PathBuf,
    node: String,
    queued_bytes: AtomicUsize,
    must_reopen: AtomicBool,
    errors: Throttle,
}

/// What a line says.
#[derive(Clone, Copy)]
pub(super) enum Entry {
    /// The change with this id is about to begin. The line reaches the log only if the node dies first.
    Intent(u64),
    /// The result of a change whose intent was queued.
    Result(u64),
    Refusal,
}

struct Append {
    entry: Entry,
    line: String,
    done: oneshot::Sender<()>,
}

struct Writer {
    shared: Arc<Shared>,
    /// `None` after a failure: the path is then opened again.
    file: Option<File>,
    journal: Journal,
    /// Results that are not in the log yet. No change begins while there are any.
    owed: Lines,
}

impl AuditLog {
    /// Opens or creates the log of the node with the directory `dir` and the address `node`. Nodes of one
    /// machine may share a file.
    pub fn open(path: &Path, dir: Option<&Path>, node: String) -> io::Result<Self> {
        let file = match open(path) {
            // A full log stops changes through this node. Its replicas must still start.
            Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOSPC | Errno::DQUOT)) => None,
            opened => Some(opened?),
        };
        let mut journal = Journal::open(dir)?;
        if !journal.pending.is_empty() && file.as_ref().is_some_and(|file| sync(file).is_ok()) {
            // Where the log cannot be read, a change may get a second line.
            for line in tail(path).unwrap_or_default().split(|byte| *byte == b'\n') {
                let line: serde_json::Value = serde_json::from_slice(line).unwrap_or_default();
                if let Some(Ok(id)) = line["id"].as_str().map(|id| u64::from_str_radix(id, 16)) {
                    journal.pending.remove(&id);
                }
            }
        }
        let shared = Arc::new(Shared {
            path: path.to_owned(),
            node,
            queued_bytes: AtomicUsize::new(0),
            must_reopen: AtomicBool::new(false),
            errors: Throttle::default(),
        });
        let owed = journal.pending.clone();
        let mut writer = Writer { shared: Arc::clone(&shared), file, journal, owed };
        writer.process(Vec::new());
        let (queue, appends) = mpsc::channel();
        std::thread::Builder::new().name("audit".into()).spawn(move || {
            while let Ok(first) = appends.recv() {
                writer.process(std::iter::once(first).chain(appends.try_iter()).collect());
            }
        })?;
        Ok(Self { queue, shared })
    }

    /// Opens the path again, for log rotation.
    pub fn reopen(&self) {
        self.shared.must_reopen.store(true, Relaxed);
        // Wakes the writer.
        self.append(Entry::Refusal, String::new());
    }

    pub(super) fn node(&self) -> &str {
        &self.shared.node
    }

    /// Queues a line, unless the queue is full. The receiver fails if the line cannot be written.
    pub(super) fn append(&self, entry: Entry, line: String) -> Option<oneshot::Receiver<()>> {
        let most = match entry {
            // The intents bound their results.
            Entry::Result(_) => usize::MAX,
            _ if line.len() > SMALL_LINE_BYTES => AUDIT_BUDGET.bytes() / 4,
            _ => AUDIT_BUDGET.bytes(),
        };
        let reserve = |queued| (queued < most).then_some(queued + line.len());
        if self.shared.queued_bytes.try_update(Relaxed, Relaxed, reserve).is_err() {
            self.shared.report(&io::Error::other("too many lines wait for it"));
            return None;
        }
        let (done, acknowledged) = oneshot::channel();
        self.queue.send(Append { entry, line, done }).ok()?;
        Some(acknowledged)
    }
}

impl Writer {
    fn process(&mut self, batch: Vec<Append>) {
        let bytes = batch.iter().map(|append| append.line.len()).sum();
        if let Err(error) = self.write(batch) {
            self.shared.report(&error);
        }
        self.shared.queued_bytes.fetch_sub(bytes, Relaxed);
    }

    fn write(&mut self, batch: Vec<Append>) -> io::Result<()> {
        let (mut intents, mut text) = (Lines::new(), String::new());
        let (mut once_written, mut once_journaled) = (Vec::new(), Vec::new());
        for Append { entry, line, done } in batch {
            match entry {
                Entry::Intent(id) => {
                    intents.insert(id, line);
                    once_journaled.push(done);
                    continue;
                }
                Entry::Result(id) if self.journal.pending.contains_key(&id) => {
                    drop(self.owed.insert(id, line))
                }
                // The request did not wait for its intent, or that has failed.
                Entry::Result(id) => {
                    intents.remove(&id);
                    text += &line;
                }
                Entry::Refusal => text += &line,
            }
            once_written.push(done);
        }
        let must_reopen = self.shared.must_reopen.swap(false, Relaxed);
        let mut file = match self.file.take() {
            // A deleted file would take lines that nobody can read.
            Some(file) if !must_reopen && file.metadata()?.nlink() > 0 => file,
            _ => open(&self.shared.path)?,
        };
        file.write_all(self.owed.values().chain([&text]).map(String::as_str).collect::<String>().as_bytes())?;
        acknowledge(once_written);
        if !self.owed.is_empty() {
            sync(&file)?;
        }
        let room =
            reserve(&file, self.journal.pending.values().chain(intents.values()).map(String::len).sum());
        if room.is_err() {
            intents.clear();
        }
        self.journal.update(&std::mem::take(&mut self.owed), intents).and(room)?;
        acknowledge(once_journaled);
        self.file = Some(file);
        Ok(())
    }
}

impl Shared {
    fn report(&self, error: &io::Error) {
        metrics::counter!(AUDIT_FAILURES_TOTAL).increment(1);
        if let Some(omitted) = self.errors.pass() {
            let path = self.path.display();
            tracing::error!(%error, %path, omitted, "cannot write the audit log: changes are refused");
        }
    }
}

fn acknowledge(waiting: Vec<oneshot::Sender<()>>) {
    for done in waiting {
        // The request may have stopped waiting.
        let _ = done.send(());
    }
}

/// Checks that the log has room for `bytes`, as far as its kind of file can tell.
fn reserve(file: &File, bytes: usize) -> io::Result<()> {
    match fallocate(file, FallocateFlags::KEEP_SIZE, file.metadata()?.len(), bytes as u64) {
        Ok(()) => Ok(()),
        Err(error @ (Errno::NOSPC | Errno::DQUOT | Errno::FBIG | Errno::IO | Errno::ROFS)) => {
            Err(error.into())
        }
        // A device reports its errors for an empty write, too.
        Err(_) => Ok(rustix::io::write(file, &[]).map(drop)?),
    }
}

fn tail(path: &Path) -> io::Result<Vec<u8>> {
    let length = path.metadata()?.len();
    let mut bytes = vec![0; length.min(RECOVERY_TAIL_BYTES) as usize];
    File::open(path)?.read_exact_at(&mut bytes, length.saturating_sub(RECOVERY_TAIL_BYTES))?;
    Ok(bytes)
}

fn sync(file: &File) -> io::Result<()> {
    match file.sync_data() {
        // A pipe or a terminal has nothing to sync.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        synced => synced,
    }
}

fn open(path: &Path) -> io::Result<File> {
    // With this flag, a pipe without a reader is an error and no endless wait.
    let no_wait = OFlags::NONBLOCK.bits().cast_signed();
    let mut file =
        OpenOptions::new().append(true).create(true).mode(0o600).custom_flags(no_wait).open(path)?;
    fcntl_setfl(&file, OFlags::APPEND)?;
    match file.metadata()?.len().checked_sub(1) {
        // The name of a new file must survive a power failure, too.
        None => sync(&File::open(Path::new(".").join(path).with_file_name("."))?)?,
        // A line that a full disk has torn must not spoil the next one.
        Some(offset) => {
            let mut last = [0];
            let read = File::open(path).and_then(|file| file.read_exact_at(&mut last, offset));
            if read.is_ok() && last != *b"\n" {
                file.write_all(b"\n")?;
            }
        }
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rustix::fs::{CWD, Mode, mkfifoat};

    use super::*;

    async fn append(log: &AuditLog, entry: Entry, line: &str) -> bool {
        log.append(entry, format!("{line}\n")).unwrap().await.is_ok()
    }

    #[tokio::test]
    async fn torn_deleted_and_full_files_lose_no_result() {
        if tempfile::tempfile().unwrap().metadata().unwrap().nlink() > 0 {
            let why = "the file system of $TMPDIR counts a link for a deleted file, as FUSE does";
            return eprintln!("NOT RUN: {}: {why}", std::thread::current().name().unwrap());
        }
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit");
        fs::write(&path, "torn").unwrap();
        let log = AuditLog::open(&path, None, String::new()).unwrap();
        assert!(append(&log, Entry::Refusal, "one").await && append(&log, Entry::Intent(2), "?").await);
        assert_eq!(fs::read_to_string(&path).unwrap(), "torn\none\n");
        fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink("/dev/full", &path).unwrap();
        assert!(!append(&log, Entry::Intent(3), "?").await && !append(&log, Entry::Result(2), "two").await);
        fs::remove_file(&path).unwrap();
        assert!(append(&log, Entry::Intent(4), "?").await);
        assert_eq!(fs::read_to_string(&path).unwrap(), "two\n");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
    }

    #[tokio::test]
    async fn a_start_logs_each_unfinished_change_once() {
        let dir = tempfile::tempdir().unwrap();
        let (path, journal) = (dir.path().join("audit"), dir.path().join("audit.pending"));
        let start = || AuditLog::open(&path, Some(dir.path()), String::new()).unwrap();
        fs::write(&path, "{\"id\":\"03\"}\n").unwrap();
        fs::write(&journal, "01 ended\n02 two\n01 \n03 logged\n04 torn").unwrap();
        assert!(append(&start(), Entry::Intent(5), "five").await);
        assert_eq!(fs::read_to_string(&journal).unwrap(), "0000000000000002 \n0000000000000005 five\n");
        start();
        assert_eq!(fs::read_to_string(&path).unwrap(), "{\"id\":\"03\"}\ntwo\nfive\n");
    }

    #[tokio::test]
    async fn a_pipe_that_is_not_read_fills_the_queue() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pipe");
        mkfifoat(CWD, &path, Mode::RWXU).unwrap();
        assert!(AuditLog::open(&path, None, String::new()).is_err());
        let _reader = OpenOptions::new().read(true).write(true).open(&path).unwrap();
        let log = AuditLog::open(&path, None, String::new()).unwrap();
        assert!(append(&log, Entry::Intent(1), "?").await);
        let takes = |entry, bytes| log.append(entry, "x".repeat(bytes)).is_some();
        assert!(takes(Entry::Refusal, AUDIT_BUDGET.bytes() / 4));
        assert!(!takes(Entry::Intent(2), SMALL_LINE_BYTES + 1) && takes(Entry::Intent(2), 1));
        assert!(takes(Entry::Result(1), AUDIT_BUDGET.bytes()) && !takes(Entry::Intent(3), 1));
    }
}
