//! The file of the audit log. One thread writes the lines of all waiting requests at once, with one sync.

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

use rustix::fs::{OFlags, fcntl_setfl};
use tokio::sync::oneshot;

use crate::{metrics::AUDIT_FAILURES_TOTAL, throttle::Throttle};

/// Bytes of lines that wait for the file. Beyond it, the log counts as one that cannot be written.
const MAX_AUDIT_QUEUE_BYTES: usize = 64 << 20;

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

/// How far lines must get before they are acknowledged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Durability {
    Written,
    Synced,
}

struct Append {
    lines: Vec<u8>,
    durability: Durability,
    done: oneshot::Sender<()>,
}

impl AuditLog {
    /// Opens or creates the log of the node with the address `node`. Nodes of one machine may share a file.
    pub fn open(path: &Path, node: String) -> io::Result<Self> {
        let file = open(path)?;
        let shared = Arc::new(Shared {
            path: path.to_owned(),
            node,
            queued_bytes: AtomicUsize::new(0),
            must_reopen: AtomicBool::new(false),
            errors: Throttle::default(),
        });
        metrics::counter!(AUDIT_FAILURES_TOTAL).increment(0);
        let (queue, appends) = mpsc::channel();
        let writer = Arc::clone(&shared);
        std::thread::Builder::new().name("audit".into()).spawn(move || writer.run(file, &appends))?;
        Ok(Self { queue, shared })
    }

    /// Opens the path again, for log rotation.
    pub fn reopen(&self) {
        self.shared.must_reopen.store(true, Relaxed);
        // Wakes the writer.
        drop(self.append(Vec::new(), Durability::Written));
    }

    pub(super) fn node(&self) -> &str {
        &self.shared.node
    }

    /// Queues whole lines. The receiver fails if they cannot be written.
    pub(super) fn append(&self, lines: Vec<u8>, durability: Durability) -> oneshot::Receiver<()> {
        let (done, acknowledged) = oneshot::channel();
        let reserve = |queued| (queued < MAX_AUDIT_QUEUE_BYTES).then_some(queued + lines.len());
        match self.shared.queued_bytes.fetch_update(Relaxed, Relaxed, reserve) {
            // The writer lives as long as any sender.
            Ok(_) => drop(self.queue.send(Append { lines, durability, done })),
            Err(_) => self.shared.report(&io::Error::other("too many lines wait for it")),
        }
        acknowledged
    }
}

impl Shared {
    fn run(&self, file: File, appends: &mpsc::Receiver<Append>) {
        let mut file = Some(file);
        while let Ok(first) = appends.recv() {
            let batch: Vec<_> = std::iter::once(first).chain(appends.try_iter()).collect();
            let bytes = batch.iter().map(|append| append.lines.len()).sum();
            // After a failure, the next batch opens the path again.
            file = self.write(file, batch).inspect_err(|error| self.report(error)).ok();
            self.queued_bytes.fetch_sub(bytes, Relaxed);
        }
    }

    fn write(&self, file: Option<File>, batch: Vec<Append>) -> io::Result<File> {
        let must_reopen = self.must_reopen.swap(false, Relaxed);
        let mut file = match file {
            // A deleted file would take lines that nobody can read.
            Some(file) if !must_reopen && file.metadata()?.nlink() > 0 => file,
            _ => open(&self.path)?,
        };
        file.write_all(&batch.iter().map(|append| &append.lines[..]).collect::<Vec<_>>().concat())?;
        let (to_sync, written): (Vec<_>, Vec<_>) =
            batch.into_iter().partition(|append| append.durability == Durability::Synced);
        acknowledge(written);
        if !to_sync.is_empty() {
            sync(&file)?;
            acknowledge(to_sync);
        }
        Ok(file)
    }

    fn report(&self, error: &io::Error) {
        metrics::counter!(AUDIT_FAILURES_TOTAL).increment(1);
        if let Some(omitted) = self.errors.pass() {
            let path = self.path.display();
            tracing::error!(%error, %path, omitted, "cannot write the audit log: changes are refused");
        }
    }
}

fn acknowledge(appends: Vec<Append>) {
    for append in appends {
        // The request may have stopped waiting.
        let _ = append.done.send(());
    }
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

    #[tokio::test]
    async fn torn_and_deleted_files_lose_no_later_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit");
        fs::write(&path, "torn").unwrap();
        let log = AuditLog::open(&path, String::new()).unwrap();
        log.append(b"one\n".into(), Durability::Synced).await.unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "torn\none\n");
        fs::remove_file(&path).unwrap();
        log.append(b"two\n".into(), Durability::Synced).await.unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "two\n");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
    }

    #[tokio::test]
    async fn a_pipe_that_is_not_read_fills_the_queue() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pipe");
        mkfifoat(CWD, &path, Mode::RWXU).unwrap();
        assert!(AuditLog::open(&path, String::new()).is_err());
        let reader = OpenOptions::new().read(true).write(true).open(&path).unwrap();
        let log = AuditLog::open(&path, String::new()).unwrap();
        log.append(b"one\n".into(), Durability::Synced).await.unwrap();
        let stuck = log.append(vec![0; MAX_AUDIT_QUEUE_BYTES], Durability::Written);
        log.append(b"two\n".into(), Durability::Written).await.unwrap_err();
        drop(reader);
        stuck.await.unwrap_err();
    }
}
