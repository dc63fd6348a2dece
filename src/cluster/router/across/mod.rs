//! Requests that span shards. Each kind has a file: it divides the request by this node's map, asks the
//! shards, begins again where a shard has been split meanwhile, and joins the replies.
//!
//! All of them reach the cluster through [`Shards`] and keep no state. They therefore run alike on a bare
//! router, as in the simulation, and behind a gateway.
//!
//! Not here: which replica of a shard is asked and what is retried there ([`super`]), and how requests,
//! cursors and errors look to a client.

pub mod batch;
pub(crate) mod metered;
pub mod names;
pub mod scan;
pub mod session;
mod shards;
pub mod tables;
pub mod txn;
pub mod usage;
pub mod visible;

pub use self::shards::Shards;
pub(crate) use self::shards::{MAX_PARALLEL_SHARDS, min_as_of};
