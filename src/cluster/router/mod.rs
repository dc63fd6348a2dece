//! Routes a client's request from any node to the one that can answer it: row → position → shard → leader,
//! with a cached map, leader hints and bounded retries.
//!
//! Requests that may be retried: any that is known to have had no effect
//! ([`quoring_api::error::Error::outcome`]), every read, and a write with an idempotency key, which is
//! applied once however often it is sent. No other write with an unknown outcome is retried. All retries stay
//! within the request's deadline.

pub mod across;
mod adapters;
mod calls;
mod cluster;
mod consul;
mod early;
pub mod etcd;
mod etcd_cache;
mod expiring;
mod forward;
pub mod leases;
mod quotas;
pub(crate) mod reach;
mod replica_selector;
mod requests;
mod restore;
mod shard_ref;
mod state;
mod tables;
mod transactions;
mod unresponsive;
pub mod watch;
mod zones;

pub use self::{
    requests::Target,
    state::{LocalService, Router, RowLocation},
};
pub(crate) use self::{restore::malformed_upload, state::no_shards};
pub use crate::cluster::rpc::shard::{Consistency, QueryResponse};
