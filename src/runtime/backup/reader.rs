//! Reads a backup, merged with the backups that it builds on. It holds one part and one chunk of each.

use std::{mem, sync::Arc, time::Duration};

use bytes::Bytes;
use quoring_api::{
    ids::{GroupId, KeyRange, PinId},
    partitioner::AnyPartitioner,
};
use quoring_core::{
    config::SettingsDocument,
    shard::{RawKeyRange, import, keys},
};

use super::{
    error::{Error, damaged},
    frame::Key,
    inventories::SectionId,
    layer::Layer,
    location::Location,
    manifest::{Manifest, Section},
    pace::{Pace, Work},
};

/// A chain up to this size costs less than one frame of a large one, bytes.
const SMALL_CHAIN_BYTES: u64 = 1 << 20;

/// Roughly what the lookup of one row reads: a compressed frame.
const LOOKUP_BYTES: u64 = 512 << 10;

/// The most backups in a chain: a full one and its increments.
pub(super) const MAX_CHAIN_BACKUPS: usize = 32;

/// A complete backup, and a cursor in it.
pub struct Backup {
    /// The chain, newest first.
    layers: Vec<Layer>,
    /// The arc whose cells the cursor gives; `None` if all that it passes belong to it.
    filter: Option<KeyRange>,
    /// The cursor passes over the keys before this one. Some layers may have left them out.
    from: Vec<u8>,
    /// The key before which the cursor ends.
    to: Option<Vec<u8>>,
    /// What the cursor has passed since the last [`Backup::take_work`], in all layers.
    work: Work,
    folded: Option<Arc<Folded>>,
    /// Whether the cursor also gives the cells that are gone, with empty values.
    shows_removals: bool,
}

/// The deltas that were [folded](super::deltas::fold) into the first layers.
pub(super) struct Folded {
    /// The last delta, and the size of all of them.
    pub(super) place: Location,
    pub(super) bytes: u64,
    pub(super) runs: usize,
    pub(super) _directory: tempfile::TempDir,
}

impl Backup {
    fn of_layers(layers: Vec<Layer>) -> Self {
        Self {
            layers,
            filter: None,
            from: Vec::new(),
            to: None,
            work: Work::default(),
            folded: None,
            shows_removals: false,
        }
    }

    /// Returns a cursor over the changes in some layers.
    pub(super) fn of_changes(layers: Vec<Layer>) -> Self {
        Self { shows_removals: true, ..Self::of_layers(layers) }
    }

    /// Returns this backup with further layers on top.
    pub(super) fn under(self, runs: Vec<Layer>, folded: Arc<Folded>) -> Self {
        Self { folded: Some(folded), ..Self::of_layers([runs, self.layers].concat()) }
    }

    /// Returns whether deltas were folded into it. The numbers of its cells are then only estimates, until it
    /// is verified.
    pub(crate) fn is_folded(&self) -> bool {
        self.folded.is_some()
    }

    /// Returns the id of its cut, by which a delta follows it.
    pub(crate) fn cut(&self) -> PinId {
        PinId(self.layers[0].codec.salt as u64)
    }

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
        Ok(Self::of_layers(layers))
    }

    /// Returns the table of contents of a backup, whether or not its bases exist.
    pub(super) async fn peek(location: &Location, key: Option<&Key>) -> Result<Arc<Manifest>, Error> {
        Ok(Box::pin(Layer::open(location, key)).await?.manifest)
    }

    /// Returns a second cursor at the same place. The two share what has been read so far.
    pub(crate) fn fork(&self) -> Self {
        Self {
            layers: self.layers.clone(),
            filter: self.filter,
            from: self.from.clone(),
            to: self.to.clone(),
            work: Work::default(),
            folded: self.folded.clone(),
            shows_removals: self.shows_removals,
        }
    }

    /// Limits the time of each later access to the backup's places, however long the whole reading takes.
    pub(crate) fn with_timeout(mut self, limit: Duration) -> Self {
        self.layers.iter_mut().for_each(|layer| layer.source.timeout = Some(limit));
        self
    }

    /// Returns whether the chain is so small that reading only a part of it would save nothing.
    pub(crate) fn is_small(&self) -> bool {
        self.layers.iter().map(|layer| layer.source.length).sum::<u64>() <= SMALL_CHAIN_BYTES
    }

    /// Returns whether this many rows of a section are cheaper to look up one by one than in one pass.
    pub(crate) fn are_few_rows(&self, key_range: KeyRange, rows: usize) -> bool {
        let full = &self.layers[self.layers.len() - 1];
        full.section_of(key_range).is_ok_and(|section| {
            let bytes = section.offsets[1].saturating_sub(section.offsets[0]);
            !full.place_of_index(section).is_empty() && rows as u64 <= bytes / LOOKUP_BYTES
        })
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

    /// Returns the beginning of its SHA-256, by which a scrub knows it again without the key.
    pub(super) fn checksum(&self) -> u32 {
        self.layers[0].checksum
    }

    /// Returns the place and the stored bytes of this backup, then those of its bases.
    pub fn chain(&self) -> Vec<(&Location, u64)> {
        let stored = &self.layers[self.folded.as_ref().map_or(0, |folded| folded.runs)..];
        let stored = stored.iter().map(|layer| (&layer.source.location, layer.source.length));
        self.folded.iter().map(|folded| (&folded.place, folded.bytes)).chain(stored).collect()
    }

    /// Returns the section that has an arc.
    pub(super) fn section_id(&self, arc: KeyRange) -> Option<SectionId> {
        Some(SectionId { salt: self.layers[0].codec.salt, arc: self.manifest().section_of(arc)?.key_range })
    }

    /// Checks that an increment of this backup can have a shard with this arc.
    pub fn check_arc(&self, key_range: KeyRange) -> Result<(), Error> {
        self.layers[0].section_of(key_range).map(drop)
    }

    /// Puts the cursor before the cells of an arc, which must be within one section.
    pub async fn seek_cells(&mut self, key_range: KeyRange) -> Result<(), Error> {
        self.seek_keys(key_range, None).await
    }

    /// Works as [`Self::seek_cells`]. With a range of keys, the cursor reads only frames that can hold them.
    pub(crate) async fn seek_keys(
        &mut self,
        key_range: KeyRange,
        keys: Option<RawKeyRange>,
    ) -> Result<(), Error> {
        let (from, to) = keys.unzip();
        (self.filter, self.from, self.to) = (None, from.unwrap_or_default(), to);
        for (depth, layer) in self.layers.iter_mut().enumerate() {
            let section = *layer.section_of(key_range)?;
            self.filter = self.filter.or((section.key_range != key_range).then_some(key_range));
            let seek = async {
                let mut frames = section.offsets[0]..section.offsets[1];
                if self.to.is_some() {
                    frames = layer.index_of(&section).await?.narrow(frames, &self.from, self.to.as_deref());
                }
                layer.seek(frames).await
            };
            Box::pin(seek).await.map_err(|error| layer.blame(depth, error))?;
        }
        Ok(())
    }

    /// Puts the cursor before the idempotency records of a section. An increment has all of them itself.
    pub async fn seek_answers(&mut self, section: &Section) -> Result<(), Error> {
        (self.filter, self.from, self.to) = (None, Vec::new(), None);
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
            let least = least.filter(|(key, _)| self.to.as_ref().is_none_or(|to| key[..] < to[..]));
            let Some((key, value)) = least.cloned() else { return Ok(None) };
            for (depth, layer) in self.layers.iter_mut().enumerate() {
                if let Some((_, passed)) = layer.current.as_ref().filter(|(current, _)| *current == key) {
                    self.work.cells += 1;
                    self.work.bytes += (key.len() + passed.len()) as u64;
                    layer.advance().await.map_err(|error| layer.blame(depth, error))?;
                }
            }
            if key < self.from {
                continue;
            }
            if let Some(arc) = self.filter
                && !arc.contains(keys::read_cell(&key).map_err(damaged)?.position)
            {
                Box::pin(self.skip_sibling(arc, &key)).await?;
            } else if !value.is_empty() || self.shows_removals {
                return Ok(Some((key, value)));
            }
        }
    }

    /// Leaves out the cells from `key` on that a later split has given to another shard.
    async fn skip_sibling(&mut self, arc: KeyRange, key: &[u8]) -> Result<(), Error> {
        self.from = keys::ownership(key, GroupId(0), arc).1.unwrap_or_default();
        for (depth, layer) in self.layers.iter_mut().enumerate() {
            layer.skip_to(arc, &self.from).await.map_err(|error| layer.blame(depth, error))?;
        }
        Ok(())
    }

    pub(super) fn take_work(&mut self) -> Work {
        mem::take(&mut self.work)
    }

    /// Checks every byte of the chain, and that shards would accept all that the manifest promises. Calls
    /// `visit` with the key of each cell.
    pub async fn verify(&mut self, mut visit: impl FnMut(&[u8])) -> Result<(), Error> {
        self.verify_at(Pace::default(), |key, _| visit(key)).await
    }

    /// Checks every byte of this backup, but none of its bases.
    pub(crate) async fn verify_newest(&self, pace: Pace) -> Result<(), Error> {
        let mut alone = self.fork();
        alone.layers.truncate(1);
        alone.verify_at(pace, |_, _| ()).await
    }

    /// Works as [`Self::verify`], at a pace. `visit` also gets the encoded cell.
    pub(crate) async fn verify_at(
        &mut self,
        mut pace: Pace,
        mut visit: impl FnMut(&[u8], &[u8]),
    ) -> Result<(), Error> {
        let (partitioner, has_all_cells) = (self.partitioner(), self.full().base.is_none());
        self.layers.iter_mut().for_each(|layer| layer.source.begin_checksum());
        for (number, mut section) in self.manifest().sections.clone().into_iter().enumerate() {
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
            if self.is_folded() {
                section.cells = cells;
                Arc::make_mut(&mut self.layers[0].manifest).sections[number] = section;
            }
            if (has_all_cells && cells != section.cells) || answers != section.answers {
                return Err(damaged("a shard does not have what the manifest counts"));
            }
        }
        for (depth, layer) in self.layers.iter_mut().enumerate() {
            let check = async {
                for section in &layer.manifest.clone().sections {
                    layer.index_of(section).await?;
                }
                layer.source.end_checksum().await
            };
            Box::pin(check).await.map_err(|error| layer.blame(depth, error))?;
        }
        Ok(())
    }
}
