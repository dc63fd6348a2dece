//! The way from any node to an etcd [keyspace](quoring_core::shard::etcd), and its watches.

mod follow;
mod keyspace;
mod watches;

pub(crate) use self::follow::HISTORY_PAGE_BYTES;
pub use self::{
    keyspace::Keyspace,
    watches::{Notice, Order, WatchSpec, Watches},
};
pub use super::etcd_cache::feed::Failure;
