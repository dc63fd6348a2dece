//! The client's side of a restore: sends a backup to a new cluster, or a part of it to a running one.
//!
//! Not here: what keeps a half-restored cluster closed (`ring::restore`, `shard::import`).

mod answers;
mod cluster;
pub(crate) mod keyspace;
mod pipeline;
pub(crate) mod settings;
#[doc(hidden)]
pub mod standby;
pub(crate) mod undo;

pub use self::{cluster::restore_cluster, pipeline::Error};

#[cfg(not(test))]
#[doc(hidden)]
pub use crate::released::defaults::restore_table;
