//! The unit in which snapshots are transferred.
//!
//! A snapshot is a sequence of chunks, numbered from 0, with the last one marked. Each holds cells in key
//! order, and a checksum over everything else in it. The last key before a chunk determines where it begins,
//! so a transfer can resume after any chunk when its connection has broken.

use bytes::{Buf, BufMut, Bytes};

use crate::{
    codec::{put_varint, take, take_varint},
    error::StoreError,
};

/// Size at which a chunk is closed, in bytes. A chunk is larger by at most one cell.
pub const CHUNK_BYTES: usize = 1 << 20;

/// Size of [`Chunk::header`], in bytes.
pub const CHUNK_HEADER_BYTES: usize = 8 + 8 + 1 + 4;

/// A part of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    /// Identifies the snapshot, so that the chunks of two snapshots cannot be mixed.
    pub snapshot: u64,
    /// Position in the sequence, from 0.
    pub seq: u64,
    /// Whether this is the last chunk.
    pub last: bool,
    /// CRC-32 of all fields above and the body.
    pub crc32: u32,
    /// Cells: for each, the lengths of key and value as varints, then both.
    pub body: Bytes,
}

/// The progress of a transfer: where the next chunk begins.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SnapshotPosition {
    /// The number of the next chunk.
    pub seq: u64,
    /// The last key received; `None` at the start.
    pub after: Option<Bytes>,
}

impl Chunk {
    pub(crate) fn new(snapshot: u64, seq: u64, last: bool, body: Bytes) -> Chunk {
        let mut chunk = Chunk { snapshot, seq, last, crc32: 0, body };
        chunk.crc32 = chunk.checksum();
        chunk
    }

    /// Returns a chunk with these cells, which is not the last one.
    pub fn of_cells(cells: &[(Bytes, Bytes)]) -> Chunk {
        let mut body = Vec::new();
        cells.iter().for_each(|(key, value)| put_cell(key, value, &mut body));
        Chunk::new(0, 0, false, body.into())
    }

    /// Returns the bytes that precede the body on the wire.
    pub fn header(&self) -> [u8; CHUNK_HEADER_BYTES] {
        let mut header = [0; CHUNK_HEADER_BYTES];
        let mut rest = &mut header[..];
        rest.put_u64(self.snapshot);
        rest.put_u64(self.seq);
        rest.put_u8(self.last.into());
        rest.put_u32(self.crc32);
        header
    }

    /// Decodes a header and the body after it. The sink verifies the checksum, not this function.
    pub fn decode(mut bytes: Bytes) -> Result<Chunk, StoreError> {
        if bytes.len() < CHUNK_HEADER_BYTES {
            return Err(StoreError::Decode { what: "a chunk of a snapshot", reason: "it is cut short" });
        }
        let (snapshot, seq, last, crc32) =
            (bytes.get_u64(), bytes.get_u64(), bytes.get_u8(), bytes.get_u32());
        Ok(Chunk { snapshot, seq, last: last != 0, crc32, body: bytes })
    }

    /// Returns the cells, after verifying the checksum and that their keys are in order and greater than
    /// `after`.
    pub fn cells(&self, after: Option<&Bytes>) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        let damaged = |reason| StoreError::SnapshotChunk { seq: self.seq, reason };
        if self.crc32 != self.checksum() {
            return Err(damaged("its checksum does not match"));
        }
        let what = "a cell of a snapshot";
        let mut body = self.body.clone();
        let mut cells = Vec::new();
        let mut before = after.cloned();
        while body.has_remaining() {
            let key_bytes = take_varint(&mut body, what)? as usize;
            let value_bytes = take_varint(&mut body, what)? as usize;
            let key = take(&mut body, key_bytes, what)?;
            if before.as_ref().is_some_and(|before| *before >= key) {
                return Err(damaged("its keys are not in order"));
            }
            before = Some(key.clone());
            cells.push((key, take(&mut body, value_bytes, what)?));
        }
        Ok(cells)
    }

    fn checksum(&self) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&self.snapshot.to_be_bytes());
        hasher.update(&self.seq.to_be_bytes());
        hasher.update(&[self.last.into()]);
        hasher.update(&self.body);
        hasher.finalize()
    }
}

pub(crate) fn put_cell(key: &[u8], value: &[u8], body: &mut Vec<u8>) {
    put_varint(key.len() as u64, body);
    put_varint(value.len() as u64, body);
    body.extend_from_slice(key);
    body.extend_from_slice(value);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::fixed_bytes::{check, parse};

    #[test]
    fn chunks_have_fixed_bytes() {
        let mut body = Vec::new();
        put_cell(b"key", b"value", &mut body);
        let chunk = Chunk::new(258, 3, true, body.into());
        let text = "00*6 0102 | 00*7 03 | 01 | fba97852 | 03 05 'key' 'value'";
        check(&[&chunk.header()[..], &chunk.body].concat(), text);
        assert_eq!(Chunk::decode(parse(text).into()).unwrap(), chunk);
        assert_eq!(chunk.cells(None).unwrap(), [(Bytes::from_static(b"key"), Bytes::from_static(b"value"))]);
    }
}
