//! Snapshots of a group's state, from one store to another: read by `source.rs`, sent in the chunks of
//! `chunk.rs`, received and installed by `sink.rs`.

pub(crate) mod chunk;
pub(crate) mod sink;
pub(crate) mod source;

use crate::state::snapshot::{sink::StagedSnapshot, source::SnapshotSource};

/// The snapshot type that openraft passes around.
#[derive(Debug)]
pub enum SnapshotData {
    /// A snapshot of this node, to be read.
    Source(SnapshotSource),
    /// A received snapshot, to be installed.
    Staged(StagedSnapshot),
}
