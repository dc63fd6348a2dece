//! The segment that is being written, in whole pages, with direct I/O where the file system supports it.
//!
//! The file has its full length before the first record is appended ([`super::pool`]). Except in a new file
//! at an opening, every block is written, too. A sync therefore has no size or extents to write beside the
//! data. With direct I/O the pages are already on the device, and only one flush of the disk's cache remains.
//!
//! The page in which the last record ends is written again with the next record. Its earlier content does not
//! change, so a write that is torn between two sectors leaves that record intact.

use std::{fs::File, io, os::unix::fs::FileExt as _, path::PathBuf};

use rustix::fs::{AtFlags, StatxFlags, statx};

use super::{
    file::{AlignedBuffer, PAGE, PreallocatedFile},
    record::{self, HEADER_BYTES},
};
use crate::error::StoreError;

pub(super) struct Segment {
    pub(super) number: u64,
    pub(super) path: PathBuf,
    file: File,
    /// The written part of the last page, followed by what is being added.
    buffer: AlignedBuffer,
    /// Offset of the next record.
    end: u64,
    /// Offset up to which the segment is known to be synced.
    synced: u64,
    /// Size at which the segment is full, in bytes.
    capacity: u64,
    /// Whether the file system counts the names of a file. Some always report none.
    counts_links: bool,
}

impl Segment {
    /// Begins a segment in a file of any content. Nothing is written before the first record.
    pub(super) fn begin(file: PreallocatedFile, first: u64) -> Self {
        let PreallocatedFile { number, path, file, capacity } = file;
        let mut buffer = AlignedBuffer::default();
        buffer.slice_mut(HEADER_BYTES, 0).copy_from_slice(&record::header(number, first));
        let counts_links = !is_deleted(&file);
        Self { number, path, file, buffer, end: HEADER_BYTES as u64, synced: 0, capacity, counts_links }
    }

    /// Makes the header durable, before any record.
    pub(super) fn write_header(&mut self) -> io::Result<()> {
        let page = self.buffer.slice_mut(PAGE, HEADER_BYTES);
        page[HEADER_BYTES..].fill(0);
        self.file.write_all_at(page, 0)?;
        self.sync()
    }

    pub(super) fn is_synced(&self) -> bool {
        self.synced == self.end
    }

    /// Size of the segment so far, in bytes.
    pub(super) fn len(&self) -> u64 {
        self.end
    }

    /// Returns whether a batch fits. The first one always does.
    pub(super) fn fits(&self, payload_bytes: usize) -> bool {
        self.end == HEADER_BYTES as u64
            || self.end + record::record_bytes(payload_bytes) as u64 <= self.capacity
    }

    pub(super) fn append(&mut self, batch: u64, parts: &[&[u8]], payload_bytes: usize) -> io::Result<()> {
        let kept = self.end as usize % PAGE;
        let length = kept + record::record_bytes(payload_bytes);
        let written = length.next_multiple_of(PAGE);
        let start = self.end - kept as u64;
        if start + written as u64 > self.capacity {
            // A record that passes the end of its file is taken for damage, so a crash must not leave one.
            self.capacity = start + written as u64;
            self.file.set_len(self.capacity).and_then(|()| self.file.sync_data())?;
        }
        let buffer = self.buffer.slice_mut(written, kept);
        record::write(self.number, batch, self.synced, parts, &mut buffer[kept..length]);
        buffer[length..].fill(0);
        self.file.write_all_at(buffer, start)?;
        buffer.copy_within(length - length % PAGE..length, 0);
        self.end += (length - kept) as u64;
        self.buffer.shrink(length % PAGE);
        Ok(())
    }

    /// Makes everything appended so far durable.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        if self.synced < self.end {
            self.file.sync_data()?;
            // The sync of a deleted file succeeds, and keeps nothing.
            if self.counts_links && is_deleted(&self.file) {
                return Err(io::Error::other("it was deleted while the store was open"));
            }
            self.synced = self.end;
        }
        Ok(())
    }

    pub(super) fn error(&self, verb: &'static str) -> impl FnOnce(io::Error) -> StoreError + use<> {
        StoreError::file(verb, &self.path)
    }
}

/// Asks for the number of names alone: a query of the times makes Linux record the next ones more finely.
fn is_deleted(file: &File) -> bool {
    statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::NLINK).is_ok_and(|file| file.stx_nlink == 0)
}
