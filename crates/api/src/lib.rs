//! What the clients and the nodes of Quoring share: identifiers, errors, units, the requests to a shard, the
//! JSON bodies, the encoding of records, and the reader of users' text.
//!
//! Applications use these types through `quoring-client`.

#![warn(missing_docs)]

pub mod bodies;
pub mod changes;
pub mod command;
pub mod error;
#[cfg(test)]
mod fixed_bytes;
pub mod format;
pub mod ids;
pub mod lease;
pub mod limits;
pub mod names;
pub mod partitioner;
#[doc(hidden)]
pub mod released;
pub mod restore;
mod row;
pub mod schema;
pub mod secret;
pub mod strict;
pub mod text;
pub mod time;
pub mod transaction;
pub mod units;
pub mod update;
