//! The files of the WAL: whole pages, written with direct I/O where the file system supports it.

use std::{
    fs::File,
    io,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

/// Alignment of all writes, in the file and in memory.
pub(super) const PAGE: usize = 4096;

/// Maximum size of a buffer that is kept after a large batch.
const BUFFER_KEPT_BYTES: usize = 4 << 20;

/// A file that is ready for a segment.
pub(super) struct PreallocatedFile {
    pub(super) number: u64,
    pub(super) path: PathBuf,
    pub(super) file: File,
    /// Bytes that can be written before the next file is needed.
    pub(super) capacity: u64,
}

/// Opens a file of the WAL for writing; with `direct`, for direct I/O.
pub(super) fn open(path: &Path, direct: bool) -> io::Result<File> {
    File::options().create(true).truncate(false).write(true).custom_flags(flags(direct)).open(path)
}

/// Opens a file of the WAL for reading; with `direct`, for direct I/O.
pub(super) fn open_to_read(path: &Path, direct: bool) -> io::Result<File> {
    File::options().read(true).custom_flags(flags(direct)).open(path)
}

fn flags(direct: bool) -> i32 {
    if direct { rustix::fs::OFlags::DIRECT.bits().cast_signed() } else { 0 }
}

/// Returns whether files at this path support direct I/O. File systems without it, such as those in memory,
/// reject it on opening, and some only on writing.
pub(super) fn supports_direct_io(path: &Path) -> io::Result<bool> {
    match open(path, true).and_then(|file| file.write_all_at(AlignedBuffer::default().slice_mut(PAGE, 0), 0))
    {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(false),
        Err(error) => Err(error),
    }
}

/// Fills a file with zeros up to `length`, a multiple of [`PAGE`], and syncs it.
pub(super) fn prefill(file: &File, length: u64) -> io::Result<()> {
    /// Small, so that other syncs can run in between.
    const STEP: usize = 256 << 10;
    let mut buffer = AlignedBuffer::default();
    let zeros = buffer.slice_mut(STEP, 0);
    zeros.fill(0);
    for at in (0..length).step_by(STEP) {
        let step = STEP.min((length - at) as usize);
        file.write_all_at(&zeros[..step], at)?;
    }
    file.sync_all()
}

/// A buffer that is aligned to [`PAGE`] in memory.
#[derive(Default)]
pub(super) struct AlignedBuffer {
    /// Longer than the used part: up to a page of padding before it, and spare capacity after it.
    bytes: Vec<u8>,
    skip: usize,
}

impl AlignedBuffer {
    /// Returns the first `length` bytes, of which the first `kept` are preserved.
    pub(super) fn slice_mut(&mut self, length: usize, kept: usize) -> &mut [u8] {
        if self.bytes.len() < self.skip + length {
            let mut bytes = vec![0; length.next_multiple_of(PAGE) + PAGE];
            let address = bytes.as_ptr().addr();
            let skip = address.next_multiple_of(PAGE) - address;
            bytes[skip..skip + kept].copy_from_slice(&self.bytes[self.skip..self.skip + kept]);
            *self = Self { bytes, skip };
        }
        &mut self.bytes[self.skip..self.skip + length]
    }

    pub(super) fn shrink(&mut self, kept: usize) {
        if self.bytes.len() > BUFFER_KEPT_BYTES {
            let old = std::mem::take(self);
            self.slice_mut(PAGE, 0)[..kept].copy_from_slice(&old.bytes[old.skip..old.skip + kept]);
        }
    }
}
