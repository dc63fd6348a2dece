//! Quoring: a distributed key-value store over plain HTTP, sharded by a consistent-hash ring; each shard is
//! a Raft group. `docs/ARCHITECTURE.md` follows a write and a read through the layers.
//!
//! Layers, lowest first; a module uses its own folder and lower layers only (`tests/tidy.rs`).

pub mod command;
pub mod config;
pub mod error;
#[cfg(test)]
pub mod fixed_bytes;
pub mod format;
pub mod ids;
pub mod quorum;
pub mod text;
pub mod units;
pub mod version_epoch;

pub mod auth;

pub mod ring;

pub mod coordinator;
pub mod shard;

pub mod clock;
pub mod metrics;
pub mod throttle;

pub mod authenticator;
pub mod tls;
pub mod trace;

pub mod backup;

pub mod peer;

pub mod consensus;

pub mod rpc;

pub mod client;
pub mod migrate;
pub mod router;

pub mod http;

pub mod node;

pub mod launcher;
pub mod load;
pub mod restore;
pub mod transfer;

pub mod check;

pub mod cli;

#[cfg(any(test, feature = "fuzz"))]
#[path = "../fuzz/mod.rs"]
pub mod fuzz;
