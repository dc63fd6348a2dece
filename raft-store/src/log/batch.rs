//! One batch of the log: its bytes for the WAL, and what it changes.
//!
//! The bytes are RocksDB's encoding of a `WriteBatch`, so that an opening can replay them unparsed. They
//! are encoded here, because RocksDB would copy every entry, and would not tell where it has put one.

use crate::{codec::keys::LogKey, error::StoreError};

/// A sequence number, which RocksDB ignores, and the number of operations as u32le.
const HEADER_BYTES: usize = 12;
const COUNT_AT: usize = 8;

/// The tags of RocksDB's operations.
const DELETE: u8 = 0x00;
const PUT: u8 = 0x01;
const DELETE_RANGE: u8 = 0x0f;

/// A change that a batch makes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Edit {
    /// Sets or deletes a record that is no entry.
    Record { key: Vec<u8>, value: Option<Vec<u8>> },
    /// Appends an entry, whose bytes begin at `offset` in the batch.
    Entry { group: u64, index: u64, offset: usize, length: usize, crc: u32 },
    /// Removes the entries `from..to`.
    Removal { group: u64, from: u64, to: u64 },
}

/// A batch that borrows its entries.
pub(crate) struct Batch<'a> {
    /// The encoding without the entries.
    frame: Vec<u8>,
    /// Each entry, with the length of the frame before it.
    entries: Vec<(usize, &'a [u8])>,
    entry_bytes: usize,
    count: u32,
    pub(super) edits: Vec<Edit>,
}

impl<'a> Batch<'a> {
    pub(super) fn new() -> Batch<'a> {
        Batch {
            frame: vec![0; HEADER_BYTES],
            entries: Vec::new(),
            entry_bytes: 0,
            count: 0,
            edits: Vec::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the size of the encoding, in bytes.
    pub(super) fn len(&self) -> usize {
        self.frame.len() + self.entry_bytes
    }

    pub(super) fn put(&mut self, key: LogKey<'_>, value: &[u8]) {
        self.put_for_replay(key, value);
        self.edits.push(Edit::Record { key: key.encode(), value: Some(value.to_vec()) });
    }

    /// Sets a record only where the batch is replayed: it is not among the edits.
    pub(super) fn put_for_replay(&mut self, key: LogKey<'_>, value: &[u8]) {
        self.begin(PUT, key);
        self.field(value);
    }

    pub(super) fn delete(&mut self, key: LogKey<'_>) {
        self.begin(DELETE, key);
        self.edits.push(Edit::Record { key: key.encode(), value: None });
    }

    pub(super) fn put_entry(&mut self, group: u64, index: u64, entry: &'a [u8]) {
        self.begin(PUT, LogKey::Entry(group, index));
        self.varint(entry.len());
        let (offset, length, crc) = (self.len(), entry.len(), crc32fast::hash(entry));
        self.edits.push(Edit::Entry { group, index, offset, length, crc });
        self.entries.push((self.frame.len(), entry));
        self.entry_bytes += length;
    }

    /// Removes the entries `from..to`.
    pub(super) fn remove_entries(&mut self, group: u64, from: u64, to: u64) {
        if from < to {
            self.begin(DELETE_RANGE, LogKey::Entry(group, from));
            self.field(&LogKey::Entry(group, to).encode());
            self.edits.push(Edit::Removal { group, from, to });
        }
    }

    /// Returns the encoding in parts.
    pub(super) fn parts(&self) -> Vec<&[u8]> {
        let mut parts = Vec::with_capacity(2 * self.entries.len() + 1);
        let mut start = 0;
        for &(end, entry) in &self.entries {
            parts.extend([&self.frame[start..end], entry]);
            start = end;
        }
        parts.push(&self.frame[start..]);
        parts
    }

    fn begin(&mut self, tag: u8, key: LogKey<'_>) {
        self.count += 1;
        self.frame[COUNT_AT..HEADER_BYTES].copy_from_slice(&self.count.to_le_bytes());
        self.frame.push(tag);
        self.field(&key.encode());
    }

    fn field(&mut self, bytes: &[u8]) {
        self.varint(bytes.len());
        self.frame.extend_from_slice(bytes);
    }

    fn varint(&mut self, mut number: usize) {
        while number >= 0x80 {
            self.frame.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.frame.push(number as u8);
    }
}

/// An operation of an encoded batch, with its keys and its value.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Operation<'a> {
    Put(&'a [u8], &'a [u8]),
    Delete(&'a [u8]),
    DeleteRange(&'a [u8], &'a [u8]),
}

/// Returns the operations of an encoded batch.
pub(super) fn decode(batch: &[u8]) -> Result<Vec<Operation<'_>>, StoreError> {
    let all = || {
        let (mut rest, mut operations) = (batch.get(HEADER_BYTES..)?, Vec::new());
        while let Some(tag) = rest.split_off_first() {
            let key = take_field(&mut rest)?;
            operations.push(match *tag {
                PUT => Operation::Put(key, take_field(&mut rest)?),
                DELETE => Operation::Delete(key),
                DELETE_RANGE => Operation::DeleteRange(key, take_field(&mut rest)?),
                _ => return None,
            });
        }
        Some(operations)
    };
    all().ok_or(StoreError::Decode {
        what: "a batch of the WAL",
        reason: "an operation is unknown or cut off",
    })
}

fn take_field<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut length = 0;
    for shift in (0..u32::BITS).step_by(7) {
        let byte = *bytes.split_off_first()?;
        length |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return bytes.split_off(..length);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use rocksdb::WriteBatch;

    use super::*;

    #[test]
    fn the_bytes_are_those_of_rocksdb() {
        let entries = [0, 1, 127, 128, 20_000].map(|length| vec![length as u8; length]);
        let (mut ours, mut theirs) = (Batch::new(), WriteBatch::default());
        assert_eq!(ours.parts().concat(), theirs.data());
        for (index, entry) in (300..).zip(&entries) {
            ours.put_entry(7, index, entry);
            theirs.put(LogKey::Entry(7, index).encode(), entry);
            ours.put(LogKey::Vote(index), entry);
            theirs.put(LogKey::Vote(index).encode(), entry);
        }
        ours.delete(LogKey::Meta("name"));
        theirs.delete(LogKey::Meta("name").encode());
        ours.remove_entries(7, 1, 301);
        theirs.delete_range(LogKey::Entry(7, 1).encode(), LogKey::Entry(7, 301).encode());
        assert_eq!((ours.parts().concat().as_slice(), ours.len()), (theirs.data(), theirs.size_in_bytes()));

        let found = ours.edits.iter().filter_map(|edit| match edit {
            Edit::Entry { offset, length, .. } => Some(&theirs.data()[*offset..offset + length]),
            _ => None,
        });
        assert!(found.eq(entries.iter().map(Vec::as_slice)));

        let mut again = WriteBatch::default();
        for operation in decode(theirs.data()).unwrap() {
            match operation {
                Operation::Put(key, value) => again.put(key, value),
                Operation::Delete(key) => again.delete(key),
                Operation::DeleteRange(from, to) => again.delete_range(from, to),
            }
        }
        assert_eq!(again.data(), theirs.data());
        assert!(decode(&theirs.data()[..theirs.size_in_bytes() - 1]).is_err());
    }
}
