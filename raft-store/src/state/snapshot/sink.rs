//! Receives a snapshot, and makes it the state of its group.
//!
//! The receiver writes the files, instead of the sender shipping its own, because a cell's key on disk begins
//! with its space, a number that is local to one node. (If it were the group's number, the new state could
//! not be built beside the old one, and a crash in between would leave neither.) Cells therefore travel with
//! their group-local keys, and the sink writes them into SST files under a space of its own. As they arrive
//! sorted and their range is empty, RocksDB ingests the files whole, at the lowest level, without a
//! compaction.
//!
//! `Data::install` does the rest: the files are ingested under the fresh space; one batch makes the group's
//! record point to it; a flush makes that durable; then the old space is deleted. A crash before the flush
//! leaves the old state, and a space that no record names, which is deleted when the store is opened. A crash
//! after it leaves the new state, and the old space to be deleted.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rocksdb::SstFileWriter;

use crate::{
    codec::keys::DataKey,
    error::StoreError,
    gate::Stage,
    log::Logs,
    state::{
        engine::{Data, blocking},
        fork::SnapshotContents,
        group::{DataGroup, PendingFork, Space},
        snapshot::chunk::{Chunk, SnapshotPosition},
    },
    types::SnapshotMeta,
};

self_cell::self_cell! {
    /// An open file together with the options that it borrows.
    struct FileWriter {
        owner: Arc<rocksdb::Options>,
        #[covariant]
        dependent: SstFileWriter,
    }
}

/// The files of one snapshot under a space of their own, until they are installed or discarded.
struct SnapshotFiles {
    logs: Arc<Logs>,
    data: Arc<Data>,
    group: u64,
    /// `None` once it was passed on.
    space: Option<Space>,
    /// Finished files.
    paths: Vec<PathBuf>,
    open: Option<(FileWriter, PathBuf)>,
}

impl SnapshotFiles {
    fn new(logs: Arc<Logs>, data: Arc<Data>, group: u64) -> SnapshotFiles {
        let space = Some(data.new_space());
        SnapshotFiles { logs, data, group, space, paths: Vec::new(), open: None }
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        let Some(space) = &self.space else { return Err(StoreError::Closed) };
        let key = DataKey::Cell(space.id, key).encode();
        let (mut writer, path) = match self.open.take() {
            Some(open) => open,
            None => {
                let name = format!("{}-{}-{}.sst", self.group, space.id, self.paths.len());
                let path = self.data.staging.dir.join(name);
                let options = self.data.staging.options.clone();
                let writer = FileWriter::try_new(options, |options| {
                    let writer = SstFileWriter::create(options);
                    writer.open(&path)?;
                    Ok(writer)
                });
                (writer.map_err(StoreError::engine("create a snapshot's file"))?, path)
            }
        };
        let written = writer.with_dependent_mut(|_, file| file.put(key, value));
        let full = writer.borrow_dependent().file_size() >= self.data.staging.file_bytes;
        self.open = Some((writer, path));
        written.map_err(StoreError::engine("write a snapshot's file"))?;
        if full { self.close() } else { Ok(()) }
    }

    /// Finishes and syncs the open file.
    fn close(&mut self) -> Result<(), StoreError> {
        if let Some((mut writer, path)) = self.open.take() {
            self.paths.push(path);
            let finished = writer.with_dependent_mut(|_, file| file.finish());
            finished.map_err(StoreError::engine("sync a snapshot's file"))?;
        }
        Ok(())
    }
}

impl Drop for SnapshotFiles {
    fn drop(&mut self) {
        let Some(space) = self.space.take() else { return };
        let closed = self.close();
        if self.data.staging.in_memory {
            // The memory environment offers no way to delete a file, but RocksDB deletes its own.
            if closed.is_ok() && self.data.ingest(std::mem::take(&mut self.paths)).is_ok() {
                space.set_delete_on_drop(true);
            }
            return;
        }
        for path in &self.paths {
            if let Err(error) = std::fs::remove_file(path) {
                // The next open of the store removes it.
                tracing::warn!(path = %path.display(), %error, "cannot remove a file of a partial snapshot");
            }
        }
    }
}

/// Receives one snapshot. Dropping it discards the snapshot.
pub struct SnapshotSink {
    group: u64,
    contents: SnapshotContents,
    /// Shared with the thread that writes, which may outlive a cancelled call.
    state: Arc<Mutex<SinkState>>,
}

struct SinkState {
    files: SnapshotFiles,
    /// Set by the first chunk.
    snapshot: Option<u64>,
    position: SnapshotPosition,
    complete: bool,
    /// The error of a file that could not be written. The transfer must start again.
    failed: Option<StoreError>,
}

impl SnapshotSink {
    pub(crate) fn new(
        logs: Arc<Logs>,
        data: Arc<Data>,
        group: u64,
        contents: SnapshotContents,
    ) -> SnapshotSink {
        let files = SnapshotFiles::new(logs, data, group);
        let position = SnapshotPosition::default();
        let state = SinkState { files, snapshot: None, position, complete: false, failed: None };
        SnapshotSink { group, contents, state: Arc::new(Mutex::new(state)) }
    }

    /// Returns the last log id and the membership that the snapshot will cover.
    pub fn meta(&self) -> &SnapshotMeta {
        &self.contents.meta
    }

    /// Returns the position of the next chunk. The sender needs it to resume after a broken connection.
    pub fn position(&self) -> SnapshotPosition {
        self.state.lock().position.clone()
    }

    /// Returns whether the last chunk has arrived.
    pub fn is_complete(&self) -> bool {
        self.state.lock().complete
    }

    /// Writes the next chunk. If [`StoreError::is_chunk_error`] holds for the error, the transfer may
    /// continue from [`SnapshotSink::position`]; after any other error it has failed.
    pub async fn push(&mut self, chunk: Chunk) -> Result<(), StoreError> {
        let state = self.state.clone();
        let data = state.lock().files.data.clone();
        data.pass(Stage::Receive, self.group).await;
        blocking("write a snapshot", move || state.lock().take(&chunk)).await
    }

    /// Closes the files of the complete snapshot, so that it can be installed.
    pub async fn finish(self) -> Result<StagedSnapshot, StoreError> {
        let SnapshotSink { group, contents, state } = self;
        blocking("finish a snapshot", move || {
            let mut state = state.lock();
            if let Some(error) = &state.failed {
                return Err(error.clone());
            }
            if !state.complete {
                return Err(StoreError::SnapshotRefused { group, reason: "its last chunk is missing" });
            }
            state.files.close()?;
            let SnapshotFiles { logs, data, .. } = &state.files;
            let (logs, data) = (logs.clone(), data.clone());
            let none = SnapshotFiles { logs, data, group, space: None, paths: Vec::new(), open: None };
            Ok(StagedSnapshot { contents, files: std::mem::replace(&mut state.files, none) })
        })
        .await
    }
}

impl SinkState {
    fn take(&mut self, chunk: &Chunk) -> Result<(), StoreError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        if self.complete || chunk.seq != self.position.seq {
            return Err(StoreError::SnapshotOrder { expected: self.position.seq, found: chunk.seq });
        }
        if self.snapshot.is_some_and(|snapshot| snapshot != chunk.snapshot) {
            return Err(StoreError::SnapshotChunk {
                seq: chunk.seq,
                reason: "it belongs to another snapshot",
            });
        }
        // The whole chunk is verified before any of it is written.
        let cells = chunk.cells(self.position.after.as_ref())?;
        for (key, value) in &cells {
            if let Err(error) = self.files.put(key, value) {
                self.failed = Some(error.clone());
                return Err(error);
            }
        }
        self.snapshot = Some(chunk.snapshot);
        self.position.seq += 1;
        if let Some((key, _)) = cells.last() {
            // A copy: a slice would keep the whole chunk in memory.
            self.position.after = Some(Bytes::copy_from_slice(key));
        }
        self.complete = chunk.last;
        Ok(())
    }
}

/// A received snapshot, ready to be installed. Dropping it discards the snapshot.
pub struct StagedSnapshot {
    contents: SnapshotContents,
    files: SnapshotFiles,
}

impl StagedSnapshot {
    /// Returns the last log id and the membership that the snapshot covers.
    pub fn meta(&self) -> &SnapshotMeta {
        &self.contents.meta
    }

    pub(in crate::state) fn group(&self) -> u64 {
        self.files.group
    }

    /// Makes the snapshot the group's state. Durable on return. Blocks.
    pub(in crate::state) fn install(
        mut self,
        group: &DataGroup,
        meta: &SnapshotMeta,
    ) -> Result<(), StoreError> {
        let refused = |reason| StoreError::SnapshotRefused { group: group.id, reason };
        if self.files.group != group.id {
            return Err(refused("it belongs to another group"));
        }
        if self.contents.meta != *meta {
            return Err(refused("its content has another log id than its metadata"));
        }
        let applied = group.last_applied().map(|last| last.index);
        if applied > meta.last_log_id.as_ref().map(|last| last.index) {
            return Err(refused("it is older than the current state"));
        }
        self.files.data.health.check()?;
        let paths = std::mem::take(&mut self.files.paths);
        let space = self.files.space.take().ok_or(StoreError::Closed)?;
        // Until the switch: if a step before it fails, the cells are useless.
        space.set_delete_on_drop(true);
        let (space, forks) = (Arc::new(space), &self.contents.forks);
        let SnapshotFiles { logs, data, .. } = &self.files;
        let pending_forks = || {
            let pending_forks: Vec<_> =
                forks.iter().filter_map(|fork| PendingFork::from_snapshot(data, logs, fork)).collect();
            if pending_forks.len() < forks.len() {
                // The forks that already exist here keep their own state.
                space.set_orphan_scan(Some(Vec::new()));
            }
            pending_forks
        };
        data.install(group, paths, space.clone(), meta, pending_forks)
    }
}

impl std::fmt::Debug for StagedSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StagedSnapshot")
            .field("group", &self.files.group)
            .field("contents", &self.contents)
            .finish_non_exhaustive()
    }
}
