//! The byte format of a WAL segment, without file access.
//!
//! A segment is a header followed by records, each at a multiple of [`ALIGN`]. It overwrites the files of
//! earlier segments, so the bytes after its last record are arbitrary. A record belongs to a segment only if
//! it carries the segment's number. Clients cannot guess that number, which matters because their data is
//! stored verbatim. Integers are little-endian.
//!
//! | at | segment header | record |
//! |---|---|---|
//! | 0 | magic, 8 bytes | CRC-32 of the rest and the payload, u32; length of the payload, u32 |
//! | 8 | segment number, u64 | segment number, u64 |
//! | 16 | number of its first batch, u64 | batch number, u64 |
//! | 24 | CRC-32 of the bytes before, u32; zeros | synced size of the segment at the time of writing, u64 |
//! | 32 | | payload |

/// Size of a segment's header and of a record's header, in bytes.
pub(super) const HEADER_BYTES: usize = 32;

/// Alignment of records, in bytes.
pub(super) const ALIGN: usize = 8;

/// The last byte is the version of the format.
const MAGIC: &[u8; 8] = b"QUORWAL\x01";

/// Returns the header of segment `number`, whose first record is batch `first`.
pub(crate) fn header(number: u64, first: u64) -> [u8; HEADER_BYTES] {
    let mut bytes = [0; HEADER_BYTES];
    bytes[..8].copy_from_slice(MAGIC);
    bytes[8..16].copy_from_slice(&number.to_le_bytes());
    bytes[16..24].copy_from_slice(&first.to_le_bytes());
    let crc = crc32fast::hash(&bytes[..24]);
    bytes[24..28].copy_from_slice(&crc.to_le_bytes());
    bytes
}

/// Returns the number of the first batch, if `bytes` begin with the header of segment `number`.
pub(super) fn first_of(bytes: &[u8], number: u64) -> Option<u64> {
    let first = u64_at(bytes, 16)?;
    (bytes.get(..HEADER_BYTES)? == header(number, first)).then_some(first)
}

/// Returns the size of a record with a payload of this size, in bytes.
pub(crate) fn record_bytes(payload: usize) -> usize {
    (HEADER_BYTES + payload).next_multiple_of(ALIGN)
}

/// One batch in a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Record<'a> {
    pub(crate) batch: u64,
    /// Size of the segment that was known to be synced at the time of writing, in bytes.
    pub(crate) synced: u64,
    pub(crate) payload: &'a [u8],
}

/// Writes a record whose payload is in parts to `out`, whose length must be [`record_bytes`].
pub(super) fn write(segment: u64, batch: u64, synced: u64, parts: &[&[u8]], out: &mut [u8]) {
    let mut end = HEADER_BYTES;
    for part in parts {
        out[end..end + part.len()].copy_from_slice(part);
        end += part.len();
    }
    out[end..].fill(0);
    // The writer's limits (`writer/thread.rs` and the largest command) keep batches far below this.
    let length = u32::try_from(end - HEADER_BYTES).expect("a batch is smaller than 4 GiB");
    out[4..8].copy_from_slice(&length.to_le_bytes());
    out[8..16].copy_from_slice(&segment.to_le_bytes());
    out[16..24].copy_from_slice(&batch.to_le_bytes());
    out[24..32].copy_from_slice(&synced.to_le_bytes());
    let crc = crc32fast::hash(&out[4..end]);
    out[..4].copy_from_slice(&crc.to_le_bytes());
}

impl<'a> Record<'a> {
    /// Writes the record to `out`, whose length must be [`record_bytes`].
    #[cfg(any(test, feature = "fuzz"))]
    pub(crate) fn write(&self, segment: u64, out: &mut [u8]) {
        write(segment, self.batch, self.synced, &[self.payload], out);
    }

    /// Reads the record of a segment at offset `at`, if it is intact. Also returns the offset of the next
    /// one.
    fn read(bytes: &'a [u8], segment: u64, at: usize) -> Option<(Record<'a>, usize)> {
        let bytes = bytes.get(at..)?;
        if u64_at(bytes, 8)? != segment {
            return None;
        }
        let length = usize::try_from(u32_at(bytes, 4)?).ok()?;
        let end = HEADER_BYTES.checked_add(length)?;
        if crc32fast::hash(bytes.get(4..end)?) != u32_at(bytes, 0)? {
            return None;
        }
        let (batch, synced) = (u64_at(bytes, 16)?, u64_at(bytes, 24)?);
        let record = Record { batch, synced, payload: &bytes[HEADER_BYTES..end] };
        Some((record, at + end.next_multiple_of(ALIGN)))
    }
}

/// Iterates over the records of a segment, up to the first that is not intact.
pub(crate) struct Records<'a> {
    bytes: &'a [u8],
    segment: u64,
    /// Offset of the next record; 0 if the segment has no header and therefore no records.
    at: usize,
}

impl<'a> Records<'a> {
    pub(crate) fn new(bytes: &'a [u8], segment: u64) -> Self {
        let at = if first_of(bytes, segment).is_some() { HEADER_BYTES } else { 0 };
        Self { bytes, segment, at }
    }

    /// Returns the length that the file must have had, to judge by the place where the records end: up to the
    /// end of a record that begins there, or else of its header. Returns `None` if the file has no room for
    /// that header.
    ///
    /// A crash leaves a record's length right or zero. Where a sector ends between the length and the
    /// segment's number, the record before has filled the rest of that sector with zeros.
    pub(super) fn needed_bytes(&self) -> Option<usize> {
        let header = self.bytes.get(self.at..self.at + HEADER_BYTES)?;
        let is_record = self.at > 0 && u64_at(header, 8)? == self.segment;
        let payload = if is_record { u32_at(header, 4)? as usize } else { 0 };
        Some(self.at + HEADER_BYTES + payload)
    }

    /// Returns the offset of damaged data that had been synced, if there is any after batch `last`.
    ///
    /// A later record proves it, as it states how much was synced before it. What a crash cut off was not
    /// synced, so no later record claims that it was, even if the disk wrote later data first.
    pub(crate) fn damaged_at(&self, last: u64) -> Option<usize> {
        (self.at..self.bytes.len())
            .step_by(ALIGN)
            .filter_map(|place| Record::read(self.bytes, self.segment, place))
            .any(|(record, _)| record.synced > self.at as u64 && record.batch > last)
            .then_some(self.at)
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Record<'a>;

    fn next(&mut self) -> Option<Record<'a>> {
        if self.at == 0 {
            return None;
        }
        let (record, next) = Record::read(self.bytes, self.segment, self.at)?;
        self.at = next;
        Some(record)
    }
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(bytes.get(at..at + 8)?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::fixed_bytes::{check, parse};

    const SEGMENT: u64 = 0x0102_0304_0506_0708;

    #[test]
    fn a_segment_has_fixed_bytes() {
        let text = "'QUORWAL' 01 | 0807060504030201 | 0201 00*6 | 93655446 | 00*4";
        check(&header(SEGMENT, 258), text);
        assert_eq!(first_of(&parse(text), SEGMENT), Some(258));

        let record = Record { batch: 259, synced: 32, payload: b"batch" };
        let mut written = vec![1; record_bytes(record.payload.len())];
        record.write(SEGMENT, &mut written);
        let text = "aeb17286 | 05 00*3 | 0807060504030201 | 0301 00*6 | 20 00*7 | 'batch' 00*3";
        check(&written, text);
        assert_eq!(Record::read(&parse(text), SEGMENT, 0), Some((record, 40)));
    }
}
