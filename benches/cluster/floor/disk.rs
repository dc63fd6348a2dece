//! A log that is written over and over, in whole pages and with direct I/O, so that a sync writes nothing but
//! data: the cheapest that is known (decision 17 compares the ways to sync).

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::Path,
};

const PAGE: usize = 4096;
const LOG_BYTES: usize = 64 << 20;
const MAX_BATCH_BYTES: usize = 16 << 20;

pub(super) struct Disk {
    file: File,
    at: usize,
    buffer: Vec<u8>,
}

impl Disk {
    pub(super) fn create(path: &Path) -> io::Result<Disk> {
        fs::write(path, vec![0; LOG_BYTES])?;
        File::open(path)?.sync_all()?;
        let direct = rustix::fs::OFlags::DIRECT.bits().cast_signed();
        let file = File::options().write(true).custom_flags(direct).open(path)?;
        Ok(Disk { file, at: 0, buffer: vec![0; MAX_BATCH_BYTES + 2 * PAGE] })
    }

    /// Writes these pieces and syncs them. What exceeds the buffer is left out.
    pub(super) fn write<'a>(&mut self, pieces: impl Iterator<Item = &'a [u8]>) -> io::Result<()> {
        let address = self.buffer.as_ptr().addr();
        let start = address.next_multiple_of(PAGE) - address;
        let mut end = start;
        for piece in pieces {
            let length = piece.len().min(start + MAX_BATCH_BYTES - end);
            self.buffer[end..end + length].copy_from_slice(&piece[..length]);
            end += length;
        }
        let length = (end - start).next_multiple_of(PAGE);
        if self.at + length > LOG_BYTES {
            self.at = 0;
        }
        self.file.write_all_at(&self.buffer[start..start + length], self.at as u64)?;
        self.at += length;
        self.file.sync_data()
    }
}
