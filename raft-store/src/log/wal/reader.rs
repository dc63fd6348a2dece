//! Reads entries back from the WAL's segments, while the WAL is being written.
//!
//! Files that are written with direct I/O are read with it, too. A read through the kernel's cache could keep
//! a page that a direct write was just replacing.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use rustix::io::Errno;

use super::{
    file::{self, AlignedBuffer, PAGE},
    pool,
};
use crate::error::StoreError;

/// Entries that are at most this many bytes apart are read at once.
const GAP_BYTES: u64 = 64 << 10;
/// Size beyond which one read takes no further entry, in bytes.
const SPAN_BYTES: u64 = 1 << 20;

/// Where an entry is in the WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) segment: u64,
    pub(crate) offset: u64,
    pub(crate) length: u32,
    /// CRC-32 of the entry. That of its record covers a whole batch, which may have megabytes.
    pub(crate) crc: u32,
}

impl Place {
    fn end(&self) -> u64 {
        self.offset + u64::from(self.length)
    }
}

/// Reads the segments of one WAL. It keeps no file open.
pub(crate) struct SegmentReader {
    pub(super) dir: PathBuf,
    pub(super) is_direct: bool,
}

impl SegmentReader {
    /// Reads entries, which are in the order of the WAL, and passes each one to `take`. Blocks.
    pub(crate) fn read(&self, places: &[Place], mut take: impl FnMut(&[u8])) -> Result<(), StoreError> {
        let mut buffer = AlignedBuffer::default();
        for mut places in places.chunk_by(|one, next| one.segment == next.segment) {
            let path = self.dir.join(pool::name(places[0].segment));
            let file = file::open_to_read(&path, self.is_direct).map_err(|error| unreadable(&path, error))?;
            while let Some(first) = places.first() {
                let start = first.offset - first.offset % PAGE as u64;
                let is_near = |pair: &&[Place]| {
                    pair[1].offset - pair[0].end() <= GAP_BYTES && pair[1].end() - start <= SPAN_BYTES
                };
                let (span, rest) = places.split_at(1 + places.windows(2).take_while(is_near).count());
                let length = (span[span.len() - 1].end() - start) as usize;
                let bytes = buffer.slice_mut(length.next_multiple_of(PAGE), 0);
                read_at_least(&file, bytes, start, length).map_err(|error| unreadable(&path, error))?;
                for place in span {
                    let entry = &bytes[(place.offset - start) as usize..(place.end() - start) as usize];
                    if crc32fast::hash(entry) != place.crc {
                        return Err(corrupted(
                            &path,
                            format!("the entry at byte {} is damaged", place.offset),
                        ));
                    }
                    take(entry);
                }
                places = rest;
            }
        }
        Ok(())
    }
}

fn read_at_least(file: &File, buffer: &mut [u8], offset: u64, length: usize) -> io::Result<()> {
    let mut done = 0;
    while done < length {
        match file.read_at(&mut buffer[done..], offset + done as u64) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => done += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn corrupted(path: &Path, what: String) -> StoreError {
    StoreError::LogCorrupted { verb: "read the WAL", reason: format!("in {}, {what}", path.display()) }
}

/// A lost sector, a lost file or a lost end of it is a corruption; other errors may pass.
fn unreadable(path: &Path, error: io::Error) -> StoreError {
    let is_lost = error.kind() == io::ErrorKind::UnexpectedEof
        || matches!(Errno::from_io_error(&error), Some(Errno::IO | Errno::NOENT | Errno::UCLEAN));
    if is_lost { corrupted(path, error.to_string()) } else { StoreError::file("read", path)(error) }
}
