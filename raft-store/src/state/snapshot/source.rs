//! Reads a snapshot of this store, chunk by chunk.
//!
//! A source is one RocksDB snapshot. Its meta is read at the same moment, under the group's commit lock, so
//! content and meta match exactly; newer content under an older log id would apply commands twice. Nothing is
//! copied until a chunk is requested, and any chunk can be requested again.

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
        let source = self.clone();
        blocking("read a snapshot", move || source.read(&position, None)).await
    }

    /// Reads the cells at `position` as the disk holds them now, past every cache, to show that they are
    /// whole. The chunk lacks what is not flushed, so it is no part of the snapshot.
    pub async fn chunk_on_disk(&self, position: SnapshotPosition) -> Result<Chunk, StoreError> {
        let source = self.clone();
        let read = move || source.read(&position, OnDisk::open(source.view.data())?.as_ref());
        blocking("read a copy", read).await
    }

    fn read(&self, position: &SnapshotPosition, on_disk: Option<&OnDisk<'_>>) -> Result<Chunk, StoreError> {
        if self.view.is_diverged() {
            let reason = "the state of this node differs from that of other replicas";
            return Err(StoreError::SnapshotRefused { group: self.group, reason });
        }
        // The smallest key greater than `after`.
        let mut from = position.after.as_ref().map_or_else(Vec::new, |after| [after.as_ref(), &[0]].concat());
        let mut body = Vec::new();
        'runs: loop {
            let mut run: Option<KeyRun> = None;
            let cells = match on_disk {
                Some(files) => files.scan(self.view.space(), &from),
                None => self.view.scan_uncached(&from),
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
                put_cell(&key, &value, &mut body);
                if body.len() >= CHUNK_BYTES {
                    return Ok(Chunk::new(self.id, position.seq, false, body.into()));
                }
            }
            break;
        }
        Ok(Chunk::new(self.id, position.seq, true, body.into()))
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
