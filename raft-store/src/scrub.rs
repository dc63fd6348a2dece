//! Reads all of the state or of the log, slowly, to find corruption while other replicas can still repair it.
//!
//! Every block and blob is read through an iterator that verifies its checksum, and none is kept in the
//! cache. A block that is already cached is not read from the disk: readers have used it lately, and the next
//! pass will read it. A scrub also sees no more of the disk than the kernel's page cache shows.

use rocksdb::{DB, ReadOptions};

/// Number of bytes that one read takes from the disk.
const READAHEAD_BYTES: usize = 256 << 10;

/// The position at which a scrub continues.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScrubCursor {
    /// The first key that is not read yet; empty at the beginning of a pass.
    next: Vec<u8>,
}

/// The result of one step of a scrub.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScrubStep {
    /// Size of the keys and values that were read, in bytes.
    pub bytes: u64,
    /// Whether the step reached the end. The next one begins a new pass.
    pub ends_pass: bool,
}

impl ScrubCursor {
    /// Returns the key at which the next step begins. After a failure, that is the last one that was read.
    pub(crate) fn key(&self) -> &[u8] {
        &self.next
    }

    /// Reads the next `most` bytes of an instance.
    pub(crate) fn step(&mut self, db: &DB, most: u64) -> Result<ScrubStep, rocksdb::Error> {
        let mut read = ReadOptions::default();
        read.set_verify_checksums(true);
        read.fill_cache(false);
        read.set_readahead_size(READAHEAD_BYTES);
        let mut iter = db.raw_iterator_opt(read);
        iter.seek(&self.next);
        let mut bytes = 0;
        while bytes < most
            && let Some((key, value)) = iter.item()
        {
            bytes += (key.len() + value.len()) as u64;
            key.clone_into(&mut self.next);
            iter.next();
        }
        iter.status()?;
        let next = iter.key().map(<[u8]>::to_vec);
        let ends_pass = next.is_none();
        self.next = next.unwrap_or_default();
        Ok(ScrubStep { bytes, ends_pass })
    }
}
