//! Consul's API for keys, sessions and transactions (docs/reference/consul-api.md).
//!
//! **An answer keeps Consul's promise, or it is an error.** The rules of a datacenter are those of
//! [`quoring_core::shard::consul`]. A handler checks the rights to keys, and returns our problems, which
//! `routing/dialect.rs` turns into Consul's errors.

mod agent;
mod answers;
mod bodies;
mod datacenter;
mod duration;
#[cfg(any(test, feature = "fuzz"))]
#[path = "../../../fuzz/consul.rs"]
pub(crate) mod fuzz;
mod keys;
mod long_lists;
mod owners;
mod paths;
mod reading;
mod room;
mod routes;
mod sessions;
mod txn;

pub(super) use self::routes::ROUTES;
