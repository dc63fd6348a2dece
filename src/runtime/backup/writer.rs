//! Writes a backup from the keys of all shards.
//!
//! An increment has the cells whose version or TTL differs from the base, and an empty value for each
//! cell that is gone. A shard keeps no trace of a delete, and a new TTL takes no version, so "newer than
//! the base" would miss both. The writer therefore walks the base beside the shard, unless a replica has
//! [compared](super::comparison) them.

use std::{mem, sync::Arc, time::Duration};

use bytes::Bytes;
use quoring_api::{
    format,
    ids::{ClusterId, KeyRange, PinId},
    partitioner::AnyPartitioner,
};
use quoring_core::{
    config::ClusterSettings,
    shard::{
        import::{self, Export, Kept},
        keys,
    },
};
use ring::digest::{Context, SHA256};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    error::{Error, blocking, within},
    frame::{Codec, END_MARK, Key, Kind},
    frame_index::IndexBuilder,
    inventories::SectionId,
    manifest::{Head, Manifest, Section},
    pace::Work,
    reader::{Backup, MAX_CHAIN_BACKUPS},
    storage::Sink,
};
use crate::runtime::authenticator::random;

/// The size at which a chunk is closed, bytes before compression.
const BACKUP_CHUNK_BYTES: usize = 1 << 20;

/// The most shards of an increment that were one in the full backup. Without an index of its frames,
/// each of them reads all of that one.
const MAX_DESCENDANTS: usize = 16;

/// A backup that is being written. After an error or a cancelled call, only [`Writer::abort`] is of use.
pub struct Writer {
    sink: Sink,
    codec: Arc<Codec>,
    checksum: Box<Context>,
    manifest: Manifest,
    base: Option<Backup>,
    /// The first cell of the base that the shard has not reached.
    base_cell: Option<(Bytes, Bytes)>,
    /// The shard that is being written.
    shard: Option<(Section, Export)>,
    /// Whether only its changes arrive.
    has_only_changes: bool,
    /// Its idempotency records, whose size the shard bounds.
    answers: Vec<(Vec<u8>, Bytes)>,
    /// The JSON of the cluster's settings, if they are known.
    settings: String,
    chunk: Vec<u8>,
    index: IndexBuilder,
    /// The time limit for one access to the sink.
    timeout: Option<Duration>,
}

impl Writer {
    /// Begins a full backup, or an incremental backup on top of `base`, which was opened with the same key.
    /// The partitioner is an argument because the released [`Head`] cannot name every partitioner.
    pub fn under(
        partitioner: AnyPartitioner,
        sink: Sink,
        head: Head,
        key: Option<&Key>,
        base: Option<Backup>,
    ) -> Result<Self, Error> {
        Self::of_cut(PinId(u64::from_be_bytes(random())), partitioner, sink, head, key, base)
    }

    /// Works as [`Self::under`]. The salt names a backup's states, so its lower half is the cut's random id.
    pub(crate) fn of_cut(
        cut: PinId,
        partitioner: AnyPartitioner,
        mut sink: Sink,
        head: Head,
        key: Option<&Key>,
        base: Option<Backup>,
    ) -> Result<Self, Error> {
        base.iter().try_for_each(|base| Self::check_base(base, head.cluster))?;
        let link = base.as_ref().map(|base| (base.chain()[0].0.to_string(), base.fingerprint()));
        let salt = u128::from(u64::from_be_bytes(random())) << u64::BITS | u128::from(cut.0);
        let codec = Arc::new(Codec::new(salt, key, partitioner == AnyPartitioner::Folders));
        sink.name(xxh3_64(format!("{} {}", head.cluster, head.id).as_bytes()), codec.salt as u64);
        let mut writer = Self {
            sink,
            codec: codec.clone(),
            checksum: Box::new(Context::new(&SHA256)),
            manifest: Manifest { head, base: link, sections: Vec::new() },
            base,
            base_cell: None,
            shard: None,
            has_only_changes: false,
            answers: Vec::new(),
            settings: String::new(),
            chunk: Vec::new(),
            index: IndexBuilder::default(),
            timeout: None,
        };
        writer.append(&codec.header);
        Ok(writer)
    }

    /// Has the backup carry the settings of its cluster.
    pub(crate) fn with_settings(self, settings: &ClusterSettings) -> Self {
        Self { settings: serde_json::json!(settings.for_backup()).to_string(), ..self }
    }

    /// Limits the time of each access to the sink and to the base.
    pub(crate) fn with_timeout(self, limit: Duration) -> Self {
        Self { timeout: Some(limit), base: self.base.map(|base| base.with_timeout(limit)), ..self }
    }

    /// Checks that a cluster can make an increment of `base`.
    pub fn check_base(base: &Backup, cluster: ClusterId) -> Result<(), Error> {
        let why = if base.manifest().head.cluster != cluster {
            "is of another cluster".into()
        } else if base.chain().len() == MAX_CHAIN_BACKUPS {
            format!("ends a chain of {MAX_CHAIN_BACKUPS} backups")
        } else {
            return Ok(());
        };
        Err(Error::Invalid(format!("the base {why}: make a full backup")))
    }

    /// Returns why a backup of these arcs must be full, if it cannot be an increment of `base`.
    pub(crate) fn why_full(base: &Backup, arcs: &[KeyRange]) -> Option<String> {
        let are_one = |arcs: &[KeyRange]| {
            base.full().section_of(arcs[0]) == base.full().section_of(arcs[MAX_DESCENDANTS])
        };
        if base.chain().len() == MAX_CHAIN_BACKUPS {
            Some(format!("the base ends a chain of {MAX_CHAIN_BACKUPS} backups"))
        } else if arcs.iter().any(|arc| base.check_arc(*arc).is_err()) {
            Some("shards were merged since the base".into())
        } else if arcs.windows(MAX_DESCENDANTS + 1).any(are_one) {
            Some(format!("a shard of the base has split into more than {MAX_DESCENDANTS}"))
        } else {
            None
        }
    }

    /// Returns the size of the backup so far, bytes.
    pub fn bytes(&self) -> u64 {
        self.sink.length()
    }

    /// Returns how much of the base was read since the last call.
    pub(crate) fn take_work(&mut self) -> Work {
        self.base.as_mut().map(Backup::take_work).unwrap_or_default()
    }

    /// Returns the section of a shard in this backup, and the one that has its arc in the base.
    pub(crate) fn section_ids(&self, arc: KeyRange) -> (SectionId, Option<SectionId>) {
        (SectionId { salt: self.codec.salt, arc }, self.base.as_ref().and_then(|base| base.section_id(arc)))
    }

    /// Begins the next shard, of which only the changes follow. The base has its `unchanged` other cells.
    pub(crate) async fn begin_changes(&mut self, key_range: KeyRange, unchanged: u64) -> Result<(), Error> {
        self.begin_section(key_range, Some(unchanged)).await
    }

    /// Begins a section of a [run](super::deltas::fold), whose cells follow by [`Self::push_cell`].
    pub(super) async fn begin_run(
        &mut self,
        like: &Section,
        answers: Vec<(Vec<u8>, Bytes)>,
    ) -> Result<(), Error> {
        self.begin_section(like.key_range, Some(like.cells)).await?;
        self.shard.iter_mut().for_each(|(section, _)| section.version = like.version);
        self.answers = answers;
        Ok(())
    }

    async fn begin_section(&mut self, key_range: KeyRange, unchanged: Option<u64>) -> Result<(), Error> {
        self.end_shard().await?;
        let cells = unchanged.unwrap_or(0);
        let section = Section { key_range, version: 0, cells, answers: 0, offsets: [self.bytes(); 3] };
        (self.shard, self.has_only_changes) = (Some((section, Export::new(key_range))), unchanged.is_some());
        Ok(())
    }

    /// Begins the next shard in ring order.
    pub async fn begin_shard(&mut self, key_range: KeyRange) -> Result<(), Error> {
        self.begin_section(key_range, None).await?;
        if let Some(base) = &mut self.base {
            if let Some(earlier) = self.manifest.sections.iter().nth_back(MAX_DESCENDANTS - 1)
                && base.full().section_of(earlier.key_range) == base.full().section_of(key_range)
            {
                let why = format!("a shard has split into more than {MAX_DESCENDANTS}: make a full backup");
                return Err(Error::Invalid(why));
            }
            base.seek_cells(key_range).await?;
            self.base_cell = base.next().await?;
        }
        Ok(())
    }

    /// Takes the next keys of the shard's state, in ascending order.
    pub async fn write(&mut self, pairs: Vec<(Bytes, Bytes)>) -> Result<(), Error> {
        let (mut section, mut export) = self.shard.take().expect("a shard was begun");
        let (cells, _) = keys::cells();
        for (key, value) in pairs {
            let is_change = self.has_only_changes && key.starts_with(&cells);
            let kept = if is_change && value.is_empty() { Ok(None) } else { export.next(&key, &value) };
            match kept.map_err(|fatal| Error::Storage(fatal.0))? {
                // The cell is deleted, or has expired.
                None if is_change => self.push_cell(&key, &[]).await?,
                None => {}
                Some(Kept::Version(version)) => section.version = version,
                Some(Kept::Cell) => {
                    section.cells += 1;
                    if self.walk_base(Some(&key)).await?.as_ref() != Some(&value) {
                        self.push_cell(&key, &value).await?;
                    }
                }
                Some(Kept::Answer(key, record)) => {
                    let record = import::without_birth(&record).map_err(|fatal| Error::Storage(fatal.0))?;
                    self.answers.push((key, record));
                }
            }
        }
        self.shard = Some((section, export));
        Ok(())
    }

    /// Completes the backup durably, and returns its size in bytes.
    pub async fn finish(&mut self) -> Result<u64, Error> {
        self.end_shard().await?;
        if !self.manifest.covers_ring() {
            return Err(Error::Storage("the shards of the backup do not cover the ring: try again".into()));
        }
        let manifest_at = self.bytes();
        self.chunk = format::encode_plain(&self.manifest, self.settings.as_bytes());
        self.end_frame(Kind::Manifest).await?;
        self.append(&manifest_at.to_be_bytes());
        self.sink.append(self.checksum.clone().finish().as_ref());
        self.sink.append(END_MARK);
        within(self.timeout, Box::pin(self.sink.finish())).await?;
        Ok(self.bytes())
    }

    /// Removes what was written, as far as the place allows.
    pub async fn abort(&mut self) {
        self.sink.abort().await;
    }

    /// Marks the base's cells before `key`, or all, as gone. Returns the base's value at `key`.
    async fn walk_base(&mut self, key: Option<&Bytes>) -> Result<Option<Bytes>, Error> {
        while let Some(base) = &mut self.base
            && let Some((old, value)) = self.base_cell.take_if(|(old, _)| key.is_none_or(|key| *old <= *key))
        {
            self.base_cell = base.next().await?;
            if Some(&old) == key {
                return Ok(Some(value));
            }
            self.push_cell(&old, &[]).await?;
        }
        Ok(None)
    }

    async fn end_shard(&mut self) -> Result<(), Error> {
        let Some((mut section, _)) = self.shard.take() else { return Ok(()) };
        self.walk_base(None).await?;
        self.end_frame(Kind::Chunk).await?;
        let mut answers = mem::take(&mut self.answers);
        (section.offsets[1], section.answers) = (self.bytes(), answers.len() as u64);
        let sorted = blocking(move || {
            import::sort_answers(&mut answers);
            Ok(answers)
        });
        for (key, record) in sorted.await? {
            self.push(&key, &record).await?;
        }
        self.end_frame(Kind::Chunk).await?;
        section.offsets[2] = self.bytes();
        self.manifest.sections.push(section);
        self.chunk = mem::take(&mut self.index).finish(section.offsets[1]);
        self.end_frame(Kind::Index).await
    }

    pub(super) async fn push_cell(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.index.note(key, self.chunk.is_empty().then_some(self.sink.length()));
        self.push(key, value).await
    }

    async fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        import::put_pair(&mut self.chunk, key, value);
        if self.chunk.len() >= BACKUP_CHUNK_BYTES { self.end_frame(Kind::Chunk).await } else { Ok(()) }
    }

    async fn end_frame(&mut self, kind: Kind) -> Result<(), Error> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        let (codec, offset, chunk) = (self.codec.clone(), self.bytes(), mem::take(&mut self.chunk));
        let frame = blocking(move || codec.seal(kind, offset, &chunk)).await?;
        self.append(&(frame.len() as u32).to_be_bytes());
        self.append(&frame);
        within(self.timeout, Box::pin(self.sink.flush())).await
    }

    fn append(&mut self, bytes: &[u8]) {
        self.checksum.update(bytes);
        self.sink.append(bytes);
    }
}
