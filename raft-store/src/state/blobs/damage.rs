//! Finds the blob file in which a read has met damage. RocksDB's message does not name it.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;

use super::{
    file::{BlobFile, HEADER_BYTES, Record},
    listing::Listed,
    sample::BlobSizes,
};

/// The most records whose keys one search reads.
const MAX_KEYS: usize = 32_768;
/// The most bytes of values that it checks.
const MAX_VALUE_BYTES: u64 = 64 << 20;
/// Number of suspects in each file. Dead records may lie between the last key read and the damaged one.
const FILE_SUSPECTS: usize = 8;

/// Returns a file that is damaged at `key` or soon after it, if the search finds one within its bounds.
/// Blocks.
pub(super) fn find(dir: &Path, files: &[Listed], sizes: &BlobSizes, key: &[u8]) -> Option<u64> {
    let is_damage = |error: io::Error| error.kind() == ErrorKind::InvalidData;
    let starts: BTreeMap<_, _> =
        sizes.before(key).iter().map(|(point, number)| (*number, point.offset)).collect();
    let (mut suspects, mut keys) = (Vec::<(Vec<u8>, u64, Record)>::new(), 0);
    for &Listed { number, .. } in files {
        let mut walk = || {
            let (file, most) = (BlobFile::open(dir, number)?, suspects.len() + FILE_SUSPECTS);
            let mut offset = starts.get(&number).copied().unwrap_or(HEADER_BYTES);
            while keys < MAX_KEYS
                && suspects.len() < most
                && let Some(record) = file.record(offset)?
            {
                (keys, offset) = (keys + 1, offset + record.bytes);
                let found = file.key(&record)?;
                if *found >= *key {
                    suspects.push((found, number, record));
                }
            }
            Ok(())
        };
        if walk().is_err_and(is_damage) {
            return Some(number);
        }
        if keys == MAX_KEYS {
            break;
        }
    }
    suspects.sort_by(|a, b| a.0.cmp(&b.0));
    let mut bytes = 0;
    for (_, number, record) in suspects {
        if BlobFile::open(dir, number).and_then(|file| file.verify(&record)).is_err_and(is_damage) {
            return Some(number);
        }
        bytes += record.bytes;
        if bytes >= MAX_VALUE_BYTES {
            break;
        }
    }
    None
}
