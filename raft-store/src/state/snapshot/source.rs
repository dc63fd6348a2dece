//! Reads a snapshot of this store, chunk by chunk.
//!
//! A source is one RocksDB snapshot. Its meta is read at the same moment, under the group's commit lock, so
//! content and meta match exactly; newer content under an older log id would apply commands twice. Nothing is
//! copied until a chunk is requested, and any chunk can be requested again.

use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::{
    error::StoreError,
    state::{
        engine::blocking,
        fork::SnapshotContents,
        on_disk::OnDisk,
        ownership::{KeyRun, OwnedKeys},
        read::View,
        snapshot::chunk::{CHUNK_BYTES, Chunk, SnapshotPosition, put_cell},
    },
    types::SnapshotMeta,
};

/// A snapshot of this node's state, read on request. Clones are the same snapshot.
#[derive(Clone)]
pub struct SnapshotSource {
    id: u64,
    group: u64,
    contents: SnapshotContents,
    view: View,
    owned_keys: OwnedKeys,
}

impl SnapshotSource {
    pub(in crate::state) fn new(
        group: u64,
        contents: SnapshotContents,
        view: View,
        owned_keys: OwnedKeys,
    ) -> SnapshotSource {
        SnapshotSource { id: crate::random::value(), group, contents, view, owned_keys }
    }

    /// Returns the id of the snapshot. A transfer can be resumed only from the source that it began with.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns the group whose state this is.
    pub fn group(&self) -> u64 {
        self.group
    }

    /// Returns the last log id and the membership that the snapshot covers.
    pub fn meta(&self) -> &SnapshotMeta {
        &self.contents.meta
    }

    /// Returns the contents of the snapshot, for [`crate::Store::receive_snapshot`].
    pub fn contents(&self) -> &SnapshotContents {
        &self.contents
    }

    /// Returns the state behind the snapshot, with everything else in its space.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Reads the chunk at `position`: the start, or the position that a sink reports. The last chunk is
    /// marked.
    pub async fn chunk(&self, position: SnapshotPosition) -> Result<Chunk, StoreError> {
        self.chunk_within(position, None, CHUNK_BYTES).await
    }

    /// Works as [`Self::chunk`], for the keys before `end`, and closes the chunk at `max_bytes`.
    pub async fn chunk_within(
        &self,
        position: SnapshotPosition,
        end: Option<Bytes>,
        max_bytes: usize,
    ) -> Result<Chunk, StoreError> {
        let source = self.clone();
        blocking("read a snapshot", move || source.read(&position, end.as_deref(), max_bytes, None)).await
    }

    /// Reads the cells at `position` as the disk holds them now, past every cache, to show that they are
    /// whole. The chunk lacks what is not flushed, so it is no part of the snapshot.
    pub async fn chunk_on_disk(&self, position: SnapshotPosition) -> Result<Chunk, StoreError> {
        let source = self.clone();
        let read =
            move || source.read(&position, None, CHUNK_BYTES, OnDisk::open(source.view.data())?.as_ref());
        blocking("read a copy", read).await
    }

    /// Reads as [`Self::chunk_on_disk`] does, but keeps nothing, so that one opening of the files serves many
    /// bytes. Returns their number, and the last key unless that was the end.
    pub async fn check_on_disk(
        &self,
        after: Option<Bytes>,
        max_bytes: usize,
        max_time: Duration,
    ) -> Result<(usize, Option<Bytes>), StoreError> {
        let source = self.clone();
        blocking("read a copy", move || {
            let files = OnDisk::open(source.view.data())?;
            let (began, mut bytes) = (Instant::now(), 0);
            let last = source.walk(after.as_deref(), None, files.as_ref(), &mut |key, value| {
                bytes += key.len() + value.len();
                bytes < max_bytes && (bytes < CHUNK_BYTES || began.elapsed() < max_time)
            })?;
            Ok((bytes, last))
        })
        .await
    }

    fn read(
        &self,
        position: &SnapshotPosition,
        end: Option<&[u8]>,
        max_bytes: usize,
        on_disk: Option<&OnDisk<'_>>,
    ) -> Result<Chunk, StoreError> {
        let mut body = Vec::new();
        let last = self.walk(position.after.as_deref(), end, on_disk, &mut |key, value| {
            put_cell(key, value, &mut body);
            body.len() < max_bytes
        })?;
        Ok(Chunk::new(self.id, position.seq, last.is_none(), body.into()))
    }

    /// Visits the group's cells between two keys. Returns the key at which the visitor wanted no more.
    fn walk(
        &self,
        after: Option<&[u8]>,
        end: Option<&[u8]>,
        on_disk: Option<&OnDisk<'_>>,
        wants_more: &mut impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<Option<Bytes>, StoreError> {
        if self.view.is_diverged() {
            let reason = "the state of this node differs from that of other replicas";
            return Err(StoreError::SnapshotRefused { group: self.group, reason });
        }
        // The smallest key greater than `after`.
        let mut from = after.map_or_else(Vec::new, |after| [after, &[0]].concat());
        'runs: loop {
            let mut run: Option<KeyRun> = None;
            let cells = match on_disk {
                Some(files) => files.scan(self.view.space(), &from, end),
                None => self.view.scan_uncached(&from, end),
            };
            for cell in cells {
                let (key, value) = cell?;
                if let Some(owned) = &self.owned_keys {
                    let is_over = |run: &KeyRun| run.end.as_ref().is_some_and(|end| *end <= key);
                    if run.as_ref().is_none_or(is_over) {
                        run = Some(owned.run(&key));
                    }
                    match &run {
                        Some(KeyRun { owned: false, end: Some(end) }) => {
                            from.clone_from(end);
                            continue 'runs;
                        }
                        Some(KeyRun { owned: false, end: None }) => break 'runs,
                        _ => {}
                    }
                }
                if !wants_more(&key, &value) {
                    return Ok(Some(key));
                }
            }
            break;
        }
        Ok(None)
    }
}

impl std::fmt::Debug for SnapshotSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotSource")
            .field("group", &self.group)
            .field("contents", &self.contents)
            .finish_non_exhaustive()
    }
}
