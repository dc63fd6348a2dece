//! Raft groups: many in one process, over one store and shared connections.
//!
//! [`host::Host`] starts and stops the groups of a node, and passes other nodes' calls to them.
//! [`group::Group`] is the interface for the layers above: propose, read, change members. No layer above
//! depends on openraft.
//!
//! Commands and replies are bytes here. The layer above brings their meaning ([`machine`]); `tests/tidy`
//! checks that nothing here imports it.

pub mod copies;
mod dispatch;
pub(crate) mod early;
mod election;
pub mod entry;
mod forms;
#[cfg(any(test, feature = "fuzz"))]
#[path = "../../../fuzz/messages.rs"]
pub(crate) mod fuzz;
pub mod group;
pub mod host;
mod leadership_check;
pub mod log_compaction;
pub mod machine;
pub mod membership;
mod proposer;
mod read_index;
pub mod rebuild;
mod refill;
mod replication;
mod room;
mod rounds;
pub(crate) mod snapshot;
mod staleness;
#[cfg(test)]
mod tests;
pub mod types;
mod wire;

pub(crate) use election::FAILOVER_TIMEOUT;
pub(crate) use replication::ahead::AHEAD_FROM_BYTES;
pub(crate) use room::{Admission, spare_bytes};

pub use read_index::Confirmation;
