//! The typed HTTP client of a cluster, used by the command line, the shell, tests and load.
//!
//! A client has one or more servers, any of which can answer any request. It stays with one server until
//! that fails, and then tries the next, but only if the request was certainly not applied or may be
//! repeated: reads, and writes with an `Idempotency-Key`. Every write of a cell has one, as a proxy may
//! repeat it, too. Therefore no write is applied twice. Each request has one deadline for all attempts
//! together.
//!
//! Not here: which shard holds a key; the servers know that.

#![warn(missing_docs)]

mod bodies;
mod cluster;
mod connection;
mod data;
mod error;
mod message;
mod order;
mod target;
#[cfg(test)]
mod tests;
pub mod tls;
mod tokens;
pub mod types;
mod url;

pub use self::{
    bodies::{Column, Columns, CoordinatorChange, KeyEntry, Keys, Row, RowLocation, Rows},
    connection::{Client, Options},
    data::{GetResponse, PutOptions, ScanOptions},
    error::Error,
    message::{IDEMPOTENCY_KEY, Request, Response},
    order::Order,
    target::{Target, TargetError},
    tokens::Issued,
    url::{InvalidServer, Key, Server},
};
