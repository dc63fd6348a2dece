//! What the clients and the nodes of Quoring share: identifiers, errors, units, the requests to a shard, the
//! encoding of records, and the reader of users' text.
//!
//! Applications use these types through `quoring-client`.

#![warn(missing_docs)]

pub mod command;
pub mod error;
#[cfg(test)]
mod fixed_bytes;
pub mod format;
pub mod ids;
pub mod restore;
pub mod text;
pub mod units;
