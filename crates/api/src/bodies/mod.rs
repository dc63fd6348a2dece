//! The JSON bodies of the HTTP API (docs/reference). The OpenAPI schemas are derived from these types.
//!
//! Nodes also send some of them to each other, or store them, in postcard's encoding. The order of their
//! fields and variants is therefore part of a format (docs/internals/formats.md).

pub mod backups;
pub mod cluster;
pub mod data;
pub mod diagnosis;
pub mod events;
pub mod keyspaces;
pub mod leases;
pub mod plans;
pub mod recovery;
pub mod settings;
pub mod shapes;
#[doc(hidden)]
pub mod standby;
pub mod status;
pub mod tokens;
pub mod verification;
pub mod versions;
pub mod watch;
