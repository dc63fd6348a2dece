//! Quoring: a distributed key-value store over plain HTTP, sharded by a consistent-hash ring; each shard is
//! a Raft group. This crate is the server and its command line. Applications use `quoring-client`.
//!
//! The groups below are layers, lowest first. A module uses only its own layer and lower ones.
//! `docs/internals/architecture.md` follows a write and a read through them.

#![cfg_attr(test, allow(deprecated, reason = "tests also use the released adapters"))]

#[cfg(test)]
#[path = "../crates/api/src/fixed_bytes.rs"]
mod fixed_bytes;

pub mod runtime;

pub mod cluster;

pub mod http;

pub mod node;

pub mod tools;

pub mod cli;

// The build of the unit tests lacks this, so the crate itself cannot come to rely on it.
#[cfg(not(test))]
mod released;

#[cfg(any(test, feature = "fuzz"))]
#[path = "../fuzz/mod.rs"]
pub mod fuzz;

#[doc(hidden)]
pub use quoring_api::{command, error, format, ids, text, units};
pub use quoring_client as client;
#[doc(hidden)]
pub use quoring_core::{auth, config, coordinator, quorum, ring, shard, version_epoch};

// Releases had these modules at the top, and programs that were written against them keep compiling.
#[doc(hidden)]
pub use self::{
    cluster::{migrate, peer, rpc},
    runtime::{authenticator, backup, clock, metrics, throttle, tls, trace},
    tools::{bench as load, check, import_export as transfer, launcher, restore},
};
#[cfg(not(test))]
#[doc(hidden)]
pub use released::groups::{consensus, router};
