//! Free space on the store's disk. A part of it is kept in reserve: accepted writes must still reach files,
//! compactions write new files before the old ones are deleted, and deletions need space before they free
//! any. New writes must therefore be refused while there is still room for all of that.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use crate::{gate::Gate, options::Options};

/// Divisor of the disk's size: the reserve is at most half of a small disk.
const MAX_PART: u64 = 2;

/// Reclaiming starts below this much available space. Data written in the meantime has to fit.
const RECLAIM_BELOW_BYTES: u64 = 64 << 20;

/// The reserve of a simulated disk.
const SIMULATED_RESERVE_BYTES: u64 = 1 << 30;

/// Returns the free bytes of a directory's disk, if they can be measured. Blocks.
pub(crate) fn free_bytes(dir: &Path) -> Option<u64> {
    rustix::fs::statvfs(dir).ok().map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Returns the size of a directory's disk, if it can be measured. Blocks.
pub(crate) fn disk_bytes(dir: &Path) -> Option<u64> {
    rustix::fs::statvfs(dir)
        .ok()
        .map(|disk| disk.f_blocks.saturating_mul(disk.f_frsize))
        .filter(|bytes| *bytes > 0)
}

pub(crate) struct DiskSpace {
    /// `None` if the store is in memory.
    dir: Option<PathBuf>,
    wanted_reserve_bytes: u64,
    gate: Option<Gate>,
    /// Free bytes beyond the reserve, when last measured.
    available: AtomicU64,
    /// All free bytes at that time.
    free: AtomicU64,
    /// The reserve for a disk of this size.
    reserve: AtomicU64,
    /// See [`crate::Store::set_needed_bytes`].
    needed: AtomicU64,
}

impl DiskSpace {
    pub(crate) fn new(options: &Options) -> DiskSpace {
        DiskSpace {
            dir: options.dir.clone(),
            wanted_reserve_bytes: options.reserve_bytes,
            gate: options.gate.clone(),
            available: AtomicU64::new(u64::MAX),
            free: AtomicU64::new(u64::MAX),
            reserve: AtomicU64::new(0),
            needed: AtomicU64::new(0),
        }
    }

    /// Measures the free bytes beyond the reserve. Returns them with the reserve, if the disk is real.
    pub(crate) fn measure(&self) -> io::Result<Option<u64>> {
        if let Some(gate) = &self.gate {
            match (gate.is_disk_full(), gate.is_reserve_used()) {
                (false, _) => self.record(u64::MAX, 0),
                (true, false) => {
                    let (free, reserve) =
                        gate.space().unwrap_or((SIMULATED_RESERVE_BYTES, SIMULATED_RESERVE_BYTES));
                    self.record(free, reserve);
                }
                (true, true) => self.record(0, SIMULATED_RESERVE_BYTES),
            }
        } else if let Some(dir) = &self.dir {
            let disk = rustix::fs::statvfs(dir)?;
            let [free, all] =
                [disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize));
            self.record(free, self.wanted_reserve_bytes.min(all / MAX_PART));
            return Ok(Some(free));
        }
        Ok(None)
    }

    fn record(&self, free: u64, reserve: u64) {
        self.free.store(free, Ordering::Relaxed);
        self.reserve.store(reserve, Ordering::Relaxed);
        self.available.store(free.saturating_sub(reserve), Ordering::Relaxed);
    }

    pub(crate) fn set_needed(&self, bytes: u64) {
        self.needed.store(bytes, Ordering::Relaxed);
    }

    /// See [`crate::Store::free_bytes`].
    pub(crate) fn last_free_bytes(&self) -> u64 {
        self.free.load(Ordering::Relaxed)
    }

    /// See [`crate::Store::reserve_bytes`].
    pub(crate) fn reserve_bytes(&self) -> u64 {
        self.reserve.load(Ordering::Relaxed)
    }

    /// Returns the free bytes with the reserve; none if they cannot be measured. Blocks.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.dir.as_deref().and_then(free_bytes).unwrap_or(0)
    }

    /// See [`crate::Store::is_low_on_space`].
    pub(crate) fn is_low(&self) -> bool {
        self.available_bytes() < RECLAIM_BELOW_BYTES
    }

    /// See [`crate::Store::available_bytes`].
    pub(crate) fn available_bytes(&self) -> u64 {
        let available = self.available.load(Ordering::Relaxed);
        if available > self.needed.load(Ordering::Relaxed) { available } else { 0 }
    }
}
