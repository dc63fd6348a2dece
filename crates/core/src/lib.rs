//! The pure core of Quoring: the two state machines, the placement of shards, and the settings.
//!
//! Nothing here waits, reads a clock, draws a random number, takes a lock or writes a log. Every replica
//! therefore computes the same result from the same entries, and a test needs no cluster.
//!
//! The groups below are layers, lowest first. A module uses only its own layer and lower ones.

#![cfg_attr(test, allow(deprecated, reason = "tests also use the released adapters"))]

pub mod config;
pub mod fair_share;
#[cfg(test)]
#[path = "../../api/src/fixed_bytes.rs"]
mod fixed_bytes;
#[doc(hidden)]
pub mod footprint;
pub mod quorum;
pub mod version_epoch;

pub mod auth;

pub mod ring;

pub mod coordinator;
pub mod shard;

pub mod additions;
