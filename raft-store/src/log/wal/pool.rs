//! Segment files, prepared ahead of time by a background thread: recycled ones, or new ones filled with
//! zeros.
//!
//! If the disk has no space for a file, or the process no file descriptor, the thread retries. Nothing that
//! belongs in that file has been acknowledged yet, so a writer may wait for it.

use std::{
    fs::{self, File},
    io, mem,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{Receiver, sync_channel},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use parking_lot::Mutex;

use super::{
    file::{self, PreallocatedFile},
    newest,
};
use crate::{
    disk::{dirs::sync_dir, space},
    error::StoreError,
};

/// Size of a new file in bytes. A larger batch makes it grow.
pub(super) const SEGMENT_BYTES: u64 = if cfg!(test) { 64 << 10 } else { 8 << 20 };

/// Maximum number of recycled files kept for future segments.
const MAX_RECYCLED_FILES: usize = 8;

/// Maximum size of a recycled file; a larger one is deleted.
const MAX_RECYCLED_FILE_BYTES: u64 = 4 * SEGMENT_BYTES;

/// Pause between attempts to create a file while resources are exhausted.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Name of a new file until it is filled.
const NEW: &str = "new";

/// Returns the file name of a segment.
pub(super) fn name(number: u64) -> String {
    format!("{number:020}.wal")
}

/// Returns the segment number in a file name.
pub(super) fn number_of(path: &Path) -> Option<u64> {
    let number = path.file_name()?.to_str()?.strip_suffix(".wal")?;
    number
        .parse()
        .ok()
        .filter(|&parsed| name(parsed) == path.file_name().unwrap_or_default().to_string_lossy())
}

/// Removes the file that was being filled, if there is one.
pub(super) fn remove_unfinished(dir: &Path) -> Result<(), StoreError> {
    let path = dir.join(NEW);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(StoreError::file("remove", &path)(error))
        }
        _ => Ok(()),
    }
}

pub(super) struct FilePool {
    allocator: Arc<FileAllocator>,
    /// If `None`, a file is created when it is requested.
    preallocator: Option<Preallocator>,
    next: u64,
}

/// The thread that prepares the next file.
struct Preallocator {
    ready: Receiver<Result<PreallocatedFile, StoreError>>,
    thread: JoinHandle<()>,
}

struct FileAllocator {
    dir: PathBuf,
    /// Whether new files are filled with zeros, and a marker names the newest one.
    prefill: bool,
    /// Whether the file system supports direct I/O.
    direct: bool,
    recycled: Mutex<Vec<PathBuf>>,
    /// Set when the store closes: ends all waiting for disk space.
    closing: Arc<AtomicBool>,
    /// Set while a writer waits for the next file.
    is_awaited: AtomicBool,
}

impl FilePool {
    /// Creates a pool for the segments from number `next` on. With `prefill`, new files are filled before
    /// use.
    pub(super) fn new(dir: &Path, next: u64, prefill: bool) -> Result<Self, StoreError> {
        let probe = dir.join(NEW);
        let direct = file::supports_direct_io(&probe).map_err(StoreError::file("write", &probe))?;
        let (recycled, closing) = (Mutex::default(), Arc::default());
        let allocator = Arc::new(FileAllocator {
            dir: dir.to_owned(),
            prefill,
            direct,
            recycled,
            closing,
            is_awaited: false.into(),
        });
        Ok(Self { allocator, preallocator: None, next })
    }

    /// Starts the thread that prepares files.
    pub(super) fn start_preallocation(&mut self) -> Result<(), StoreError> {
        // A channel without capacity: the thread prepares one file, then blocks until it is taken.
        let (sender, ready) = sync_channel(0);
        let (allocator, next) = (self.allocator.clone(), self.next);
        let thread = thread::Builder::new().name("wal-files".into()).spawn(move || {
            for number in next.. {
                allocator.wait_for_room();
                if sender.send(allocator.allocate_with_retries(number)).is_err() {
                    return;
                }
            }
        });
        let thread = thread
            .map_err(|error| StoreError::Engine { verb: "start a thread", reason: error.to_string() })?;
        self.preallocator = Some(Preallocator { ready, thread });
        Ok(())
    }

    /// Returns the file of the first segment without delay: if it is new, it is not filled. The caller moves
    /// the marker to it, once it has a header.
    pub(super) fn first(&mut self) -> Result<PreallocatedFile, StoreError> {
        let number = self.next;
        self.next += 1;
        self.allocator.allocate(number, false)
    }

    /// Returns the file of the next segment.
    pub(super) fn next(&mut self) -> Result<PreallocatedFile, StoreError> {
        let number = self.next;
        self.next += 1;
        self.allocator.is_awaited.store(true, Ordering::Relaxed);
        let prepared = self.preallocator.as_ref().map(|preallocator| preallocator.ready.recv());
        self.allocator.is_awaited.store(false, Ordering::Relaxed);
        match prepared {
            Some(Ok(made)) => made,
            // There is no thread, or it has panicked.
            _ => self.allocator.allocate_next(number),
        }
    }

    pub(super) fn dir(&self) -> &Path {
        &self.allocator.dir
    }

    /// Returns whether the files are written with direct I/O.
    pub(super) fn is_direct(&self) -> bool {
        self.allocator.direct
    }

    /// The flag to set when the store closes.
    pub(super) fn closing(&self) -> Arc<AtomicBool> {
        self.allocator.closing.clone()
    }

    /// Keeps a file to be overwritten by a later segment, or deletes it.
    pub(super) fn recycle(&self, path: PathBuf) -> Result<(), StoreError> {
        if self.keep(&path)? { Ok(()) } else { remove(&path) }
    }

    /// Keeps a file to be overwritten by a later segment, if it is of use. Returns whether it is.
    pub(super) fn keep(&self, path: &Path) -> Result<bool, StoreError> {
        /// The unit of `st_blocks`, in bytes.
        const BLOCK_BYTES: u64 = 512;
        let file = fs::metadata(path).map_err(StoreError::file("inspect", path))?;
        // A file that is not completely filled is no better than a new one.
        let is_filled = file.len().min(file.blocks() * BLOCK_BYTES) >= SEGMENT_BYTES;
        let mut recycled = self.allocator.recycled.lock();
        let is_of_use = (is_filled || !self.allocator.prefill)
            && file.len() <= MAX_RECYCLED_FILE_BYTES
            && recycled.len() < MAX_RECYCLED_FILES;
        recycled.extend(is_of_use.then(|| path.to_owned()));
        Ok(is_of_use)
    }

    /// Deletes the files that wait to be overwritten, except for `kept` of them.
    pub(super) fn delete_recycled(&self, kept: usize) -> Result<(), StoreError> {
        let mut recycled = self.allocator.recycled.lock();
        let kept = kept.min(recycled.len());
        let surplus = recycled.split_off(kept);
        drop(recycled);
        surplus.iter().try_for_each(|path| remove(path))
    }
}

fn remove(path: &Path) -> Result<(), StoreError> {
    fs::remove_file(path).map_err(StoreError::file("remove", path))
}

impl Drop for FilePool {
    /// Joins the thread, so that nothing changes the directory afterwards.
    fn drop(&mut self) {
        self.allocator.closing.store(true, Ordering::Relaxed);
        if let Some(Preallocator { ready, thread }) = self.preallocator.take() {
            drop(ready);
            // If it has panicked, files were created without it.
            let _ = thread.join();
        }
    }
}

impl FileAllocator {
    /// Waits while a new file would take the last room of the disk, and nobody needs that file yet. A flush
    /// that finds no room stops the store.
    fn wait_for_room(&self) {
        while self.recycled.lock().is_empty()
            && space::free_bytes(&self.dir).is_some_and(|free| free < 2 * SEGMENT_BYTES)
            && !self.is_awaited.load(Ordering::Relaxed)
            && !self.closing.load(Ordering::Relaxed)
        {
            thread::park_timeout(RETRY_PAUSE);
        }
    }

    /// Calls [`FileAllocator::allocate_next`], and retries while disk space or file descriptors are
    /// exhausted.
    fn allocate_with_retries(&self, number: u64) -> Result<PreallocatedFile, StoreError> {
        let mut is_told = false;
        loop {
            match self.allocate_next(number) {
                Err(error) if error.is_transient() && !self.closing.load(Ordering::Relaxed) => {
                    if !mem::replace(&mut is_told, true) {
                        tracing::error!(%error, "the log is waiting for disk space");
                    }
                    // The thread is never unparked: this is the full pause, except for rare spurious wakeups.
                    thread::park_timeout(RETRY_PAUSE);
                }
                made => return made,
            }
        }
    }

    /// Returns the file of a segment after the first one.
    fn allocate_next(&self, number: u64) -> Result<PreallocatedFile, StoreError> {
        let file = self.allocate(number, self.prefill)?;
        if self.prefill {
            newest::advance(&self.dir, number)?;
        }
        Ok(file)
    }

    fn allocate(&self, number: u64, prefill: bool) -> Result<PreallocatedFile, StoreError> {
        let path = self.dir.join(name(number));
        let recycled = self.recycled.lock().pop();
        let from = match recycled {
            Some(recycled) => recycled,
            None => self.new_file(prefill)?,
        };
        fs::rename(&from, &path).map_err(StoreError::file("rename", &from))?;
        // The new name must be durable before the file holds any data.
        sync_dir(&self.dir).map_err(StoreError::file("sync", &self.dir))?;
        let file = self.open(&path)?;
        let length = file.metadata().map_err(StoreError::file("inspect", &path))?.len();
        Ok(PreallocatedFile { number, path, file, capacity: length.max(SEGMENT_BYTES) })
    }

    fn new_file(&self, prefill: bool) -> Result<PathBuf, StoreError> {
        let path = self.dir.join(NEW);
        remove_unfinished(&self.dir)?;
        let file = self.open(&path)?;
        if prefill {
            file::prefill(&file, SEGMENT_BYTES).map_err(StoreError::file("write", &path))?;
        } else if self.prefill {
            let lengthened = file.set_len(SEGMENT_BYTES).and_then(|()| file.sync_all());
            lengthened.map_err(StoreError::file("write", &path))?;
        }
        Ok(path)
    }

    fn open(&self, path: &Path) -> Result<File, StoreError> {
        file::open(path, self.direct).map_err(StoreError::file("open", path))
    }
}
