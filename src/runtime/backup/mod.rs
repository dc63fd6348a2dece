//! Backups: their format, and the places where they lie (docs/internals/formats.md, decision 24).
//!
//! A backup is one sequence of bytes. A [`Writer`] makes it from the keys of all shards and hands it to a
//! [`Sink`]. A [`Backup`] reads it, together with the backups that it builds on.
//!
//! Not here: how the shards agree on a moment, and how a cluster takes the data back.

mod checksum;
pub(crate) mod comparison;
mod error;
mod frame;
mod frame_index;
#[cfg(any(test, feature = "fuzz"))]
#[path = "../../../fuzz/backup.rs"]
pub(crate) mod fuzz;
pub(crate) mod inventories;
mod layer;
mod location;
mod manifest;
mod pace;
mod reader;
mod s3;
pub(crate) mod scheduled;
mod source;
mod storage;
#[cfg(test)]
mod tests;
mod writer;

pub(crate) use self::{
    checksum::Checksum,
    error::within,
    pace::{Pace, Pacer, Work},
    scheduled::{Destination, absolute, deltas, unapplied_schedule},
};
pub use self::{
    error::Error,
    frame::Key,
    location::Location,
    manifest::{Head, Manifest, Section},
    reader::Backup,
    storage::Sink,
    writer::Writer,
};
