//! Reads a backup, merged with the backups that it builds on. It holds one part and one chunk of each.

use std::{mem, ops::Range, sync::Arc};

use bytes::{Buf as _, Bytes};
use quoring_api::{ids::KeyRange, partitioner::AnyPartitioner};
use quoring_core::{
    config::SettingsDocument,
    shard::{import, keys},
};
use ring::digest::{Context, SHA256, digest};

use super::{
    error::{Error, blocking, damaged},
    frame::{Codec, END_MARK, FOOTER_BYTES, HEADER_BYTES, Key, Kind, MAX_BACKUP_FRAME_BYTES},
    location::Location,
    manifest::{Manifest, Section},
    pace::{Pace, Work},
    storage::Source,
};

/// The most backups in a chain: a full one and its increments.
pub(super) const MAX_CHAIN_BACKUPS: usize = 32;

/// One backup of a chain, and a cursor in it.
#[derive(Clone)]
struct Layer {
    source: Source,
    codec: Arc<Codec>,
    manifest: Arc<Manifest>,
    settings: SettingsDocument,
    fingerprint: u128,
    /// The offsets of the frames that the cursor has not read yet.
    frames: Range<u64>,
    /// The rest of the current frame.
    chunk: Bytes,
    /// The pair at the cursor.
    current: Option<(Bytes, Bytes)>,
}

/// Returns the content of a frame, and the offset of the next one.
async fn frame(source: &mut Source, codec: Arc<Codec>, kind: Kind, at: u64) -> Result<(Bytes, u64), Error> {
    let length = u64::from(source.read(at, 4).await?.as_slice().get_u32());
    if length > MAX_BACKUP_FRAME_BYTES as u64 {
        return Err(damaged(format!("the chunk at byte {at} is too long")));
    }
    let frame = source.read(at + 4, length).await?;
    Ok((blocking(move || codec.open(kind, at, frame)).await?, at + 4 + length))
}

impl Layer {
    async fn open(location: &Location, key: Option<&Key>) -> Result<Self, Error> {
        let mut source = Source::open(location).await?;
        let header = source.read(0, HEADER_BYTES.min(source.length)).await?;
        let codec = Arc::new(Codec::from_header(&header, key)?);
        let footer_at = source.length.checked_sub(FOOTER_BYTES).ok_or(Error::Incomplete)?;
        let footer = source.read(footer_at, FOOTER_BYTES).await?;
        let manifest_at = footer.strip_suffix(END_MARK).ok_or(Error::Incomplete)?.get_u64();
        let (manifest, end) = frame(&mut source, codec.clone(), Kind::Manifest, manifest_at).await?;
        let hash = digest(&SHA256, &[&header[..], &manifest[..]].concat());
        let fingerprint = hash.as_ref().get_u128();
        let (manifest, settings) = postcard::take_from_bytes::<Manifest>(&manifest).map_err(damaged)?;
        let settings =
            serde_json::from_slice(if settings.is_empty() { b"{}" } else { settings }).map_err(damaged)?;
        if end != footer_at || !manifest.covers_ring() {
            return Err(damaged("its manifest does not describe it"));
        }
        Ok(Self {
            source,
            codec,
            manifest: Arc::new(manifest),
            settings,
            fingerprint,
            frames: 0..0,
            chunk: Bytes::new(),
            current: None,
        })
    }

    /// Opens the base: beside this backup, as in a chain that was copied, or else where it was written.
    async fn open_base(&self, place: &str, fingerprint: u128, key: Option<&Key>) -> Result<Self, Error> {
        if let Some(beside) = self.source.location.sibling(place)
            && let Ok(base) = Self::open(&beside, key).await
            && base.fingerprint == fingerprint
        {
            return Ok(base);
        }
        let base = Self::open(&place.parse()?, key).await?;
        if base.fingerprint != fingerprint {
            return Err(Error::Invalid("another backup lies there now: put the original back".into()));
        }
        Ok(base)
    }

    fn section_of(&self, key_range: KeyRange) -> Result<&Section, Error> {
        let merged = || Error::Invalid("shards were merged since the base: make a full backup".into());
        self.manifest.section_of(key_range).ok_or_else(merged)
    }

    async fn seek(&mut self, frames: Range<u64>) -> Result<(), Error> {
        (self.frames, self.chunk, self.current) = (frames, Bytes::new(), None);
        self.advance().await
    }

    async fn advance(&mut self) -> Result<(), Error> {
        let before = self.current.take();
        if self.chunk.is_empty() {
            if self.frames.is_empty() {
                return Ok(());
            }
            let next = frame(&mut self.source, self.codec.clone(), Kind::Chunk, self.frames.start);
            (self.chunk, self.frames.start) = Box::pin(next).await?;
        }
        let pair = import::take_pair(&mut self.chunk);
        let pair = pair.filter(|(key, _)| before.is_none_or(|(before, _)| before < *key));
        self.current = Some(pair.ok_or_else(|| damaged("a chunk is malformed"))?);
        Ok(())
    }

    async fn verify_checksum(&mut self, pace: &mut Pace) -> Result<(), Error> {
        const STEP_BYTES: u64 = 1 << 20;
        let (mut whole, end) = (Context::new(&SHA256), self.source.length - FOOTER_BYTES + 8);
        for offset in (0..end).step_by(STEP_BYTES as usize) {
            let bytes = STEP_BYTES.min(end - offset);
            whole.update(&self.source.read(offset, bytes).await?);
            pace.after(Work { cells: 0, bytes }).await;
        }
        if self.source.read(end, 32).await? != whole.finish().as_ref() {
            return Err(damaged("it fails its SHA-256 checksum"));
        }
        Ok(())
    }

    /// Names this backup in an error, if it is a base.
    fn blame(&self, depth: usize, error: Error) -> Error {
        if depth == 0 { error } else { Error::Base(self.source.location.to_string(), error.into()) }
    }
}

/// A complete backup, and a cursor in it.
pub struct Backup {
    /// The chain, newest first.
    layers: Vec<Layer>,
    /// The arc whose cells the cursor gives; `None` if all that it passes belong to it.
    filter: Option<KeyRange>,
    /// What the cursor has passed since the last [`Backup::take_work`], in all layers.
    work: Work,
}

impl Backup {
    /// Opens a backup and its bases. It reads their manifests, but not their data.
    pub async fn open(location: &Location, key: Option<&Key>) -> Result<Self, Error> {
        let mut layers = vec![Box::pin(Layer::open(location, key)).await?];
        while let Some(last) = layers.last()
            && let Some((place, fingerprint)) = &last.manifest.base
        {
            if layers.len() == MAX_CHAIN_BACKUPS {
                return Err(damaged("its chain of bases is too long"));
            }
            let base = Box::pin(last.open_base(place, *fingerprint, key)).await;
            let base = base.map_err(|error| Error::Base(place.clone(), error.into()))?;
            layers.push(base);
        }
        Ok(Self { layers, filter: None, work: Work::default() })
    }

    /// Returns the table of contents of a backup, whether or not its bases exist.
    pub(super) async fn peek(location: &Location, key: Option<&Key>) -> Result<Arc<Manifest>, Error> {
        Ok(Box::pin(Layer::open(location, key)).await?.manifest)
    }

    /// Returns a second cursor at the same place. The two share what has been read so far.
    pub(crate) fn fork(&self) -> Self {
        Self { layers: self.layers.clone(), filter: self.filter, work: Work::default() }
    }

    /// Returns the table of contents.
    pub fn manifest(&self) -> &Manifest {
        &self.layers[0].manifest
    }

    /// Returns the partitioner, whose positions are in the keys.
    pub fn partitioner(&self) -> AnyPartitioner {
        let Layer { codec, manifest, .. } = &self.layers[0];
        if codec.has_folders() { AnyPartitioner::Folders } else { manifest.head.partitioner.into() }
    }

    /// Returns the settings of the backup's cluster. A backup of 0.2.0 or earlier has only the partitioner.
    pub(crate) fn settings(&self) -> SettingsDocument {
        let mut settings = self.layers[0].settings.clone();
        settings.insert("partitioner".into(), serde_json::json!(self.partitioner()));
        settings
    }

    /// Returns the table of contents of the full backup in the chain.
    pub(super) fn full(&self) -> &Manifest {
        &self.layers[self.layers.len() - 1].manifest
    }

    /// Returns the number that tells this backup, and its copies, from all others. It takes the key to know
    /// it, so nobody else can begin a restore in its name, with other tokens.
    pub fn fingerprint(&self) -> u128 {
        self.layers[0].fingerprint
    }

    /// Returns the place and the stored bytes of this backup, then those of its bases.
    pub fn chain(&self) -> Vec<(&Location, u64)> {
        self.layers.iter().map(|layer| (&layer.source.location, layer.source.length)).collect()
    }

    /// Checks that an increment of this backup can have a shard with this arc.
    pub fn check_arc(&self, key_range: KeyRange) -> Result<(), Error> {
        self.layers[0].section_of(key_range).map(drop)
    }

    /// Puts the cursor before the cells of an arc, which must be within one section.
    pub async fn seek_cells(&mut self, key_range: KeyRange) -> Result<(), Error> {
        self.filter = None;
        for (depth, layer) in self.layers.iter_mut().enumerate() {
            let section = *layer.section_of(key_range)?;
            self.filter = self.filter.or((section.key_range != key_range).then_some(key_range));
            let [cells, answers, _] = section.offsets;
            layer.seek(cells..answers).await.map_err(|error| layer.blame(depth, error))?;
        }
        Ok(())
    }

    /// Puts the cursor before the idempotency records of a section. An increment has all of them itself.
    pub async fn seek_answers(&mut self, section: &Section) -> Result<(), Error> {
        self.filter = None;
        self.layers.iter_mut().for_each(|layer| layer.current = None);
        self.layers[0].seek(section.offsets[1]..section.offsets[2]).await
    }

    /// Returns the next key and its value, as a shard stores them.
    pub async fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, Error> {
        self.next_up_to(None).await
    }

    /// Returns the next pair. If its key sorts after `last`, the cursor stays before that pair.
    pub(crate) async fn next_up_to(&mut self, last: Option<&[u8]>) -> Result<Option<(Bytes, Bytes)>, Error> {
        loop {
            // Of equal keys this takes the first, which is the newest.
            let least =
                self.layers.iter().filter_map(|layer| layer.current.as_ref()).min_by_key(|pair| &pair.0);
            let least = least.filter(|(key, _)| last.is_none_or(|last| key[..] <= *last));
            let Some((key, value)) = least.cloned() else { return Ok(None) };
            for (depth, layer) in self.layers.iter_mut().enumerate() {
                if let Some((_, passed)) = layer.current.as_ref().filter(|(current, _)| *current == key) {
                    self.work.cells += 1;
                    self.work.bytes += (key.len() + passed.len()) as u64;
                    layer.advance().await.map_err(|error| layer.blame(depth, error))?;
                }
            }
            let is_within = match self.filter {
                Some(key_range) => key_range.contains(keys::read_cell(&key).map_err(damaged)?.position),
                None => true,
            };
            if is_within && !value.is_empty() {
                return Ok(Some((key, value)));
            }
        }
    }

    pub(super) fn take_work(&mut self) -> Work {
        mem::take(&mut self.work)
    }

    /// Checks every byte of the chain, and that shards would accept all that the manifest promises. Calls
    /// `visit` with the key of each cell.
    pub async fn verify(&mut self, mut visit: impl FnMut(&[u8])) -> Result<(), Error> {
        self.verify_at(Pace::default(), |key, _| visit(key)).await
    }

    /// Works as [`Self::verify`], at a pace. `visit` also gets the encoded cell.
    pub(crate) async fn verify_at(
        &mut self,
        mut pace: Pace,
        mut visit: impl FnMut(&[u8], &[u8]),
    ) -> Result<(), Error> {
        let partitioner = self.partitioner();
        for section in self.manifest().sections.clone() {
            let (mut cells, mut answers) = (0, 0);
            self.seek_cells(section.key_range).await?;
            while let Some((key, value)) = self.next().await? {
                let (position, header) = import::read_cell(partitioner, &key, &value).map_err(damaged)?;
                if !section.key_range.contains(position) || header.version > section.version {
                    return Err(damaged("a cell does not belong to its shard"));
                }
                visit(&key, &value);
                pace.after(self.take_work()).await;
                cells += 1;
            }
            self.seek_answers(&section).await?;
            while let Some((key, value)) = self.next().await? {
                import::check_answer(&key, &value).map_err(damaged)?;
                pace.after(self.take_work()).await;
                answers += 1;
            }
            if (cells, answers) != (section.cells, section.answers) {
                return Err(damaged("a shard does not have what the manifest counts"));
            }
        }
        for (depth, layer) in self.layers.iter_mut().enumerate() {
            layer.verify_checksum(&mut pace).await.map_err(|error| layer.blame(depth, error))?;
        }
        Ok(())
    }
}
