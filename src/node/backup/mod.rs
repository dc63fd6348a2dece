//! Backups of the running cluster: a [`cut`] through all shards, whose pinned states go to a sink.
//!
//! Not here: the format and the sinks ([`crate::runtime::backup`]).

mod changes;
mod comparers;
mod copy;
pub mod cut;
pub(super) mod delta;
pub(super) mod destinations;
pub(super) mod job;
mod pinned;
pub(super) mod replica;
pub(super) mod stream;
