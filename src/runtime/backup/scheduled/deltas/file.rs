//! The bytes of a delta.
//!
//! ```text
//! "QRDELTA1" | the header of a backup | frame of the summary | frames of pieces… | frame of the end
//! ```
//!
//! The [frames](crate::runtime::backup::frame) are those of a backup, with kinds of their own. The bytes are
//! cut into files of equal size, and one shorter file ends them. The first file is written last, so a delta
//! appears as a whole.

use std::{collections::BTreeMap, sync::Arc};

use bytes::{Buf as _, Bytes, BytesMut};
use quoring_api::{
    command::{Timestamp, Version},
    format,
    ids::{ClusterId, KeyRange, PinId},
    partitioner::AnyPartitioner,
};
use quoring_core::{
    coordinator::standby::Point,
    shard::{cell, import},
};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::{name::DeltaName, store::Deltas};
use crate::runtime::{
    authenticator::random,
    backup::{
        Error, Head, Key,
        error::{blocking, damaged},
        frame::{Codec, HEADER_BYTES, Kind, MAX_BACKUP_FRAME_BYTES},
        storage::PART_BYTES,
    },
};

/// The last byte is the format.
const MAGIC: &[u8] = b"QRDELTA1";

/// What a delta says about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) cluster: ClusterId,
    pub(crate) partitioner: AnyPartitioner,
    pub(crate) cut: PinId,
    pub(crate) at: Timestamp,
    /// The earlier cuts that this delta can follow.
    pub(crate) follows: Vec<PinId>,
    /// The highest version that was assigned before the cut.
    pub(crate) version: Version,
    /// The tokens, and the JSON of the settings, unless all earlier cuts have the same.
    pub(crate) facts: Option<(Head, String)>,
}

/// A part of a delta's data. Its chunks have the form that a backup's have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Piece {
    /// Cells, each of which is empty if it is gone.
    Cells(Bytes),
    /// Idempotency records of the shard with this arc.
    Answers(KeyRange, Bytes),
}

/// Makes the files of a delta.
pub(crate) struct Encoder {
    codec: Arc<Codec>,
    /// The first file, once it is full.
    first: Option<Bytes>,
    buffer: BytesMut,
    /// The number of files before the buffer.
    files: u64,
}

impl Encoder {
    pub(crate) async fn begin(summary: &Summary, key: Option<&Key>) -> Result<Self, Error> {
        let codec = Arc::new(Codec::new(u128::from_be_bytes(random()), key, false));
        let buffer = [MAGIC, &codec.header].concat()[..].into();
        let mut encoder = Self { codec, first: None, buffer, files: 0 };
        encoder.add_frame(Kind::DeltaSummary, format::encode_plain(summary, &[])).await?;
        Ok(encoder)
    }

    /// Returns the size so far, bytes.
    fn bytes(&self) -> u64 {
        self.files * PART_BYTES + self.buffer.len() as u64
    }

    /// Adds a piece, or the end. Returns the files to write next, with their numbers.
    pub(crate) async fn push(&mut self, piece: Option<Piece>) -> Result<Vec<(u64, Bytes)>, Error> {
        self.add_frame(Kind::DeltaPiece, format::encode_plain(&piece, &[])).await?;
        let count = self.buffer.len() / PART_BYTES as usize + usize::from(piece.is_none());
        let mut files = Vec::new();
        for _ in 0..count {
            let file = self.buffer.split_to(self.buffer.len().min(PART_BYTES as usize)).freeze();
            match self.files {
                0 => self.first = Some(file),
                number => files.push((number, file)),
            }
            self.files += 1;
        }
        files.extend(self.first.take_if(|_| piece.is_none()).map(|first| (0, first)));
        Ok(files)
    }

    async fn add_frame(&mut self, kind: Kind, plain: Vec<u8>) -> Result<(), Error> {
        let codec = self.codec.clone();
        let offset = self.bytes();
        let frame = blocking(move || codec.seal(kind, offset, &plain)).await?;
        self.buffer.extend_from_slice(&(frame.len() as u32).to_be_bytes());
        self.buffer.extend_from_slice(&frame);
        Ok(())
    }
}

/// Returns whether the files of a folder, with their sizes, include all of a delta's.
pub(super) fn has_all_files(name: DeltaName, sizes: &BTreeMap<String, u64>) -> bool {
    (0..).map_while(|part| sizes.get(&name.file(part))).any(|bytes| *bytes < PART_BYTES)
}

/// A stored delta, and a cursor in it. A clone has a cursor of its own.
#[derive(Clone)]
pub(crate) struct Delta {
    pub(crate) summary: Arc<Summary>,
    pub(crate) fingerprint: u128,
    codec: Arc<Codec>,
    cursor: Cursor,
}

#[derive(Clone)]
struct Cursor {
    deltas: Deltas,
    name: DeltaName,
    offset: u64,
    /// The rest of the file that was read last.
    rest: Bytes,
}

impl Cursor {
    async fn read(&mut self, length: usize) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::with_capacity(length);
        while bytes.len() < length {
            if self.rest.is_empty() && self.offset.is_multiple_of(PART_BYTES) {
                self.rest = self.deltas.get(self.name, self.offset / PART_BYTES).await?;
            }
            let piece = self.rest.split_to(self.rest.len().min(length - bytes.len()));
            if piece.is_empty() {
                return Err(Error::Incomplete);
            }
            self.offset += piece.len() as u64;
            bytes.extend_from_slice(&piece);
        }
        Ok(bytes)
    }

    async fn frame(&mut self, codec: Arc<Codec>, kind: Kind) -> Result<Bytes, Error> {
        let at = self.offset;
        let length = self.read(4).await?.as_slice().get_u32() as usize;
        if length > MAX_BACKUP_FRAME_BYTES {
            return Err(damaged(format!("the chunk at byte {at} is too long")));
        }
        let frame = self.read(length).await?;
        blocking(move || codec.open(kind, at, frame)).await
    }
}

impl Deltas {
    pub(crate) async fn open(&self, name: DeltaName, key: Option<&Key>) -> Result<Delta, Error> {
        Box::pin(Delta::open(self, name, key)).await.map_err(|error| blame(name, error))
    }
}

impl Delta {
    /// Opens a delta, and reads its summary.
    async fn open(deltas: &Deltas, name: DeltaName, key: Option<&Key>) -> Result<Self, Error> {
        let mut cursor = Cursor { deltas: deltas.clone(), name, offset: 0, rest: Bytes::new() };
        let header = cursor.read(MAGIC.len() + HEADER_BYTES as usize).await?;
        let Some(header) = header.strip_prefix(MAGIC) else {
            let stem = &MAGIC[..MAGIC.len() - 1];
            let is_newer = header.starts_with(stem) && header[stem.len()].is_ascii_digit();
            return Err(if is_newer {
                Error::Future(header[stem.len()] - b'0')
            } else {
                damaged("it is no delta")
            });
        };
        let codec = Arc::new(Codec::from_header(header, key)?);
        let bytes = cursor.frame(codec.clone(), Kind::DeltaSummary).await?;
        let summary: Summary = format::decode_plain(&bytes).map_err(damaged)?;
        let has_base = name.base.is_none_or(|base| summary.follows.contains(&base));
        if !deltas.is_of(summary.cluster) || (summary.cut, summary.at) != (name.cut, name.at) || !has_base {
            return Err(damaged("it is a foreign file, which another cluster or another moment has written"));
        }
        let fingerprint = digest(&SHA256, &[header, &bytes].concat()).as_ref().get_u128();
        Ok(Self { summary: summary.into(), fingerprint, codec, cursor })
    }

    pub(crate) fn name(&self) -> DeltaName {
        self.cursor.name
    }

    pub(crate) fn point(&self) -> Point {
        let Summary { cut, at, version, .. } = *self.summary;
        Point { name: self.name().to_string(), fingerprint: self.fingerprint, cut, at, version }
    }

    /// Returns the bytes up to the cursor.
    pub(super) fn bytes_read(&self) -> u64 {
        self.cursor.offset
    }

    /// Returns the next piece; `None` at the end, after which it must not be called again.
    pub(crate) async fn next(&mut self) -> Result<Option<Piece>, Error> {
        let read = async {
            let bytes = self.cursor.frame(self.codec.clone(), Kind::DeltaPiece).await?;
            let piece: Option<Piece> = format::decode_plain(&bytes).map_err(damaged)?;
            if piece.is_none() && !self.cursor.rest.is_empty() {
                return Err(damaged("it goes on after its end"));
            }
            Ok(piece)
        };
        read.await.map_err(|error| blame(self.name(), error))
    }

    /// Checks every byte, and that shards would accept every piece.
    pub(crate) async fn verify(&self) -> Result<(), Error> {
        let mut reader = self.clone();
        while let Some(piece) = reader.next().await? {
            self.check(piece).map_err(|error| blame(self.name(), error))?;
        }
        Ok(())
    }

    fn check(&self, piece: Piece) -> Result<(), Error> {
        let is_of_cells = matches!(piece, Piece::Cells(_));
        for pair in piece.pairs()? {
            if !is_of_cells {
                import::check_answer(&pair.0, &pair.1).map_err(damaged)?;
                continue;
            }
            import::read_change(self.summary.partitioner, &pair.0, &pair.1).map_err(damaged)?;
            if cell::read(&pair.1).is_ok_and(|cell| cell.0.version > self.summary.version) {
                return Err(damaged("a cell is newer than its backup"));
            }
        }
        Ok(())
    }
}

impl Piece {
    pub(super) fn pairs(self) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let (Self::Cells(chunk) | Self::Answers(_, chunk)) = self;
        import::pairs(chunk).ok_or_else(|| damaged("a chunk is malformed"))
    }
}

/// Names a delta in an error that lacks its name.
pub(super) fn blame(name: DeltaName, error: Error) -> Error {
    match error {
        Error::Storage(_) => error,
        error => Error::Invalid(format!("{name}: {error}")),
    }
}
