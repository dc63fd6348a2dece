//! The commands that a shard's leader owes its log, and puts before all others until they are applied.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use quoring_api::format::ClusterVersion;
use quoring_core::{
    additions::{AddedProposal, AnyProposal},
    shard::{
        Shard, revision,
        view::{Fatal, View},
    },
};

use super::codec::encode;

/// What one replica knows about those commands.
#[derive(Default)]
pub(crate) struct Prelude {
    is_revised: AtomicBool,
}

impl Prelude {
    /// Reads from the shard's state which commands are applied.
    pub(super) fn reload(&self, view: &impl View, shard: Shard) -> Result<(), Fatal> {
        self.is_revised.store(revision::is_on(view, shard)?, Relaxed);
        Ok(())
    }

    /// Returns the commands for an entry that is made now.
    pub(super) fn commands(&self, active: ClusterVersion) -> Vec<Bytes> {
        if active < ClusterVersion::REVISED_RULES || self.is_revised.load(Relaxed) {
            return Vec::new();
        }
        let revise: AnyProposal = AnyProposal::Added(AddedProposal::Revise);
        vec![encode(&revise)]
    }
}
