//! Reads the records of a blob file, which RocksDB offers no way to do. Values for readers never come from
//! here.
//!
//! A file is never changed, and its records are in the order of their keys. Numbers are little endian.
//!
//! ```text
//! header  magic:4 rest:26
//! record  key_bytes:8 value_bytes:8 expiry:8 crc_of_these:4 crc_of_key_and_value:4 key value
//! footer  magic:4 rest:24 crc_of_these:4
//! ```

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::Buf as _;

const MAGIC: [u8; 4] = 0x0024_8f37_u32.to_le_bytes();
/// The offset of the first record.
pub(super) const HEADER_BYTES: u64 = 30;
const RECORD_HEADER_BYTES: u64 = 32;
const FOOTER_BYTES: u64 = 32;

/// Returns the name of a blob file.
pub(super) fn name(number: u64) -> String {
    format!("{number:06}.blob")
}

/// An open blob file. All its methods fail with [`ErrorKind::InvalidData`] where it is damaged.
pub(super) struct BlobFile {
    file: File,
    /// The offset of the footer.
    end: u64,
}

/// The place of one key and its value.
pub(super) struct Record {
    pub(super) offset: u64,
    /// Its whole size, in bytes.
    pub(super) bytes: u64,
    key_bytes: u64,
    crc: u32,
}

impl BlobFile {
    pub(super) fn open(dir: &Path, number: u64) -> io::Result<BlobFile> {
        let file = File::open(dir.join(name(number)))?;
        let bytes = file.metadata()?.len();
        expect(bytes >= HEADER_BYTES + FOOTER_BYTES)?;
        let file = BlobFile { file, end: bytes - FOOTER_BYTES };
        let footer = file.read(file.end, FOOTER_BYTES)?;
        expect(file.read(0, HEADER_BYTES)?.starts_with(&MAGIC) && footer.starts_with(&MAGIC))?;
        expect(footer[28..] == crc(&footer[..28]).to_le_bytes())?;
        Ok(file)
    }

    /// Returns the record that begins at `offset`; `None` after the last one.
    pub(super) fn record(&self, offset: u64) -> io::Result<Option<Record>> {
        if offset >= self.end {
            return Ok(None);
        }
        let header = self.read(offset, RECORD_HEADER_BYTES)?;
        let (mut sizes, mut crcs) = header.split_at(24);
        expect(crcs.get_u32_le() == crc(sizes))?;
        let key_bytes = sizes.get_u64_le();
        let bytes = RECORD_HEADER_BYTES.saturating_add(key_bytes).saturating_add(sizes.get_u64_le());
        expect(bytes <= self.end - offset)?;
        Ok(Some(Record { offset, bytes, key_bytes, crc: crcs.get_u32_le() }))
    }

    pub(super) fn key(&self, record: &Record) -> io::Result<Vec<u8>> {
        self.read(record.offset + RECORD_HEADER_BYTES, record.key_bytes)
    }

    /// Reads the key and the value of a record, and checks them.
    pub(super) fn verify(&self, record: &Record) -> io::Result<()> {
        let body = self.read(record.offset + RECORD_HEADER_BYTES, record.bytes - RECORD_HEADER_BYTES)?;
        expect(crc(&body) == record.crc)
    }

    fn read(&self, offset: u64, bytes: u64) -> io::Result<Vec<u8>> {
        let mut buffer = vec![0; usize::try_from(bytes).map_err(io::Error::other)?];
        self.file.read_exact_at(&mut buffer, offset)?;
        Ok(buffer)
    }
}

fn expect(is_whole: bool) -> io::Result<()> {
    if is_whole { Ok(()) } else { Err(ErrorKind::InvalidData.into()) }
}

/// Returns CRC-32C, rotated and offset as RocksDB stores it.
fn crc(bytes: &[u8]) -> u32 {
    const TABLE: [u32; 256] = {
        let (mut table, mut step) = ([0; 256], 0);
        while step < 256 * 8 {
            let rest = if step % 8 == 0 { step as u32 / 8 } else { table[step / 8] };
            table[step / 8] = (rest >> 1) ^ ((rest & 1) * 0x82f6_3b78);
            step += 1;
        }
        table
    };
    let crc = !bytes.iter().fold(!0, |crc: u32, byte| TABLE[usize::from(crc as u8 ^ byte)] ^ (crc >> 8));
    crc.rotate_right(15).wrapping_add(0xa282_ead8)
}
