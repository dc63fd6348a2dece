//! The way from any node to an etcd [keyspace](quoring_core::shard::etcd), and its watches.

pub(super) mod counts;
pub(super) mod feed;
mod follow;
mod keyspace;
mod watches;

pub(crate) use self::follow::HISTORY_PAGE_BYTES;
pub use self::{
    feed::Failure,
    keyspace::Keyspace,
    watches::{Notice, Order, WatchSpec, Watches},
};
