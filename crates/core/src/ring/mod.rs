//! Placement as pure functions: row → position → shard → workers.

pub mod frontier;
pub mod map;
pub mod placement;
pub mod restore;
#[doc(hidden)]
pub mod zones;

pub use quoring_api::partitioner;
