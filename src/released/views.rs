//! The view of a shard's state that releases have given to programs.
//!
//! In those releases, an entry of the name index is its cell's header, and nothing else. From cluster version
//! 14, the stored entry of a large value also has that value's size. A program would take the size for a
//! value, or the index for damaged, so this view leaves the size out.

use std::ops::{ControlFlow, Deref};

use bytes::Bytes;
use quoring_api::error::Error;
use quoring_core::shard::{
    cell, keys,
    view::{Fatal, View, Visit},
};
use raft_store::{Reader, StoreError};

use crate::cluster::{
    consensus::group::Group,
    replica::{AppliedView, ShardReplica, pins::Pin},
};

/// A view of a shard's applied state at one moment, for queries.
pub struct ShardView(AppliedView);

impl ShardView {
    /// Returns a view of the current state.
    pub fn of(reader: &Reader) -> Result<Self, StoreError> {
        AppliedView::of(reader).map(Self)
    }

    /// Returns a view of the current state whose scans and lookups stop when they become many, for use on
    /// threads that must not be blocked.
    pub fn bounded(reader: &Reader) -> Result<Self, StoreError> {
        Ok(Self(AppliedView::bounded_over(reader.view()?, true)))
    }

    /// Returns whether a read of a bounded view has ended early: its results must not be used then.
    pub fn exceeded_budget(&self) -> bool {
        self.0.exceeded_budget()
    }
}

impl View for ShardView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        Ok(self.0.get(key)?.map(|stored| stored.slice_ref(without_size(key, &stored))))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Fatal> {
        self.0.scan(from, to, &mut without_sizes(visit))
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Fatal> {
        self.0.scan_back(from, to, &mut without_sizes(visit))
    }

    fn probe(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<bool, Fatal> {
        self.0.probe(from, to, &mut without_sizes(visit))
    }

    fn approximate_bytes(&self, from: &[u8], to: &[u8]) -> u64 {
        self.0.approximate_bytes(from, to)
    }
}

/// Returns the header of an entry of a name index, and any other stored value whole.
fn without_size<'v>(key: &[u8], stored: &'v [u8]) -> &'v [u8] {
    // The first test spares each cell the cost of an error.
    if key >= keys::DATA_END
        && let Ok((_, size)) = cell::read(stored)
        && keys::read_name(key).is_ok()
    {
        return &stored[..stored.len() - size.len()];
    }
    stored
}

fn without_sizes(visit: &mut Visit<'_>) -> impl FnMut(&[u8], &[u8]) -> ControlFlow<()> {
    move |key, stored| visit(key, without_size(key, stored))
}

#[doc(hidden)]
impl<G: Deref<Target = Group>> ShardReplica<G> {
    pub fn view(&self) -> Result<ShardView, Error> {
        self.applied_view().map(ShardView)
    }
}

#[doc(hidden)]
impl Pin {
    pub fn view(&self) -> ShardView {
        ShardView(self.applied_view())
    }
}
