//! What nodes do together: connections, Raft groups, calls, and the way of a request to its shard's leader.
//!
//! The groups below are layers, lowest first.

pub mod peer;

pub(crate) mod error_text;

pub mod consensus;

pub mod rpc;

pub mod replica;

pub mod migrate;
pub mod router;

pub(crate) mod diagnosis;

pub(crate) mod events;
