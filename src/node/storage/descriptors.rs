//! Distribution of this process's file descriptors: first to the store, then to the streams between nodes,
//! then to clients.
//!
//! If RocksDB lacked a descriptor for a flush, the node would fail, so clients must never get the last ones.
//! The system always assigns the lowest free number (POSIX, open). As long as every accepted connection has a
//! number below [`Descriptors::connections`], all numbers from there on are left for the store and its reads.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The descriptor limit to request, where the system allows it. It has room for all limits on connections,
/// and for the files of two terabytes.
const WANTED: u64 = 262_144;

/// A node does not start with fewer descriptors.
const MIN: u64 = 256;

/// Open files of each of the store's two RocksDB instances.
const STORE_FILES: std::ops::RangeInclusive<u64> = 32..=WANTED / 8;

/// Descriptors for other files: the WAL, manifests, files that are being written or received, the log.
const OTHER_FILES: u64 = 64;

/// The shares of the store and of connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node) struct Descriptors {
    /// Number of files that each of the store's two instances may keep open.
    pub(in crate::node) store_files: u32,
    /// Accepted connections only get descriptors below this number.
    pub(in crate::node) connections: u32,
}

impl Descriptors {
    /// Raises this process's limit as far as allowed and useful, and distributes the descriptors.
    pub(in crate::node) fn claim() -> anyhow::Result<Self> {
        let limit = getrlimit(Resource::Nofile);
        let wanted = limit.maximum.map_or(WANTED, |maximum| maximum.min(WANTED));
        let mut current = limit.current.unwrap_or(WANTED);
        if current < wanted && setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), ..limit }).is_ok()
        {
            current = wanted;
        }
        Self::share(current).ok_or_else(|| {
            anyhow::anyhow!(
                "this process can open only {current} files, but a node needs {MIN}: raise its limit (ulimit \
                 -n)"
            )
        })
    }

    /// Distributes `limit` descriptors. Each of the store's instances gets an eighth, up to the useful
    /// maximum, and the connections that this node opens get another eighth.
    fn share(limit: u64) -> Option<Self> {
        let limit = limit.min(u32::MAX.into());
        let store_files = (limit / 8).clamp(*STORE_FILES.start(), *STORE_FILES.end());
        let kept = 2 * store_files + OTHER_FILES + limit / 8;
        let share = |count: u64| u32::try_from(count).ok();
        (limit >= MIN).then_some(())?;
        Some(Self { store_files: share(store_files)?, connections: share(limit - kept)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_gets_descriptors_first() {
        let share = |limit| Descriptors::share(limit).map(|all| (all.store_files, all.connections));
        assert_eq!(share(MIN - 1), None);
        assert_eq!(share(MIN), Some((32, 96)));
        assert_eq!(share(1024), Some((128, 576)));
        assert_eq!(share(WANTED), Some((32_768, 163_776)));
        assert!(share(u64::MAX).is_some());
    }
}
