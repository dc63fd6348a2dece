//! The index of a section's frames of cells. It is one frame between the section's end and whatever follows,
//! so a reader that follows only the manifest's offsets never meets it.
//!
//! Each pair has a key and an offset. The cells before that offset sort before the key, and no other does.
//! Any subset of the pairs is thus a valid index, and so is none.

use std::ops::Range;

use bytes::{Buf as _, Bytes};
use quoring_core::shard::import;

use super::error::{Error, damaged};

/// The size beyond which an index gets no further pair, bytes. That covers a section of about a terabyte.
const MAX_FRAME_INDEX_BYTES: usize = 32 << 20;

#[derive(Default)]
pub(super) struct FrameIndex(Vec<(Bytes, u64)>);

impl FrameIndex {
    pub(super) fn decode(frame: Bytes) -> Result<Self, Error> {
        let pair = |(key, mut offset): (Bytes, Bytes)| Some((key, offset.try_get_u64().ok()?));
        let pairs = import::pairs(frame).and_then(|pairs| pairs.into_iter().map(pair).collect());
        pairs.map(Self).ok_or_else(|| damaged("an index is malformed"))
    }

    /// Returns those of the frames that can hold keys from `from` on, and before `to`.
    pub(super) fn narrow(&self, frames: Range<u64>, from: &[u8], to: Option<&[u8]>) -> Range<u64> {
        let first = self.0[..self.0.partition_point(|(key, _)| **key <= *from)].last();
        let behind = to.and_then(|to| self.0.get(self.0.partition_point(|(key, _)| **key < *to)));
        first.map_or(0, |it| it.1).max(frames.start)..behind.map_or(u64::MAX, |it| it.1).min(frames.end)
    }
}

#[derive(Default)]
pub(super) struct IndexBuilder {
    pairs: Vec<u8>,
    frames: usize,
    last_key: Vec<u8>,
}

impl IndexBuilder {
    /// Notes the next cell, and the offset of its frame if it is the first cell there.
    pub(super) fn note(&mut self, key: &[u8], begins_frame_at: Option<u64>) {
        if let Some(offset) = begins_frame_at.filter(|_| self.pairs.len() < MAX_FRAME_INDEX_BYTES) {
            let shared = key.iter().zip(&self.last_key).take_while(|(one, other)| one == other).count();
            let shortest = if self.frames == 0 { key } else { &key[..=shared] };
            import::put_pair(&mut self.pairs, shortest, &offset.to_be_bytes());
            self.frames += 1;
        }
        key.clone_into(&mut self.last_key);
    }

    /// Returns the index of frames that end at this offset. It is empty for a single frame.
    pub(super) fn finish(mut self, end: u64) -> Vec<u8> {
        self.last_key.push(0);
        import::put_pair(&mut self.pairs, &self.last_key, &end.to_be_bytes());
        if self.frames > 1 { self.pairs } else { Vec::new() }
    }
}
