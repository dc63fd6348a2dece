//! The applied state of all groups: what the commands of their logs have made, in one database.
//!
//! This lies above the logs (`log/`): a group is forked only if it has no log here, and a log is repaired to
//! fit an installed state.

pub(crate) mod blobs;
mod cover;
pub(crate) mod engine;
pub(crate) mod fork;
mod gaps;
mod garbage;
mod group;
pub(crate) mod machine;
mod on_disk;
pub(crate) mod orphans;
pub(crate) mod ownership;
pub(crate) mod prefetch;
mod pressure;
pub(crate) mod read;
pub(crate) mod rebuild;
pub(crate) mod record;
mod replaced;
pub(crate) mod snapshot;
pub(crate) mod txn;
mod write_count;
