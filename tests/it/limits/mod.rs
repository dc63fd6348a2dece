//! What a node records of its callers, and how much it allows them.

mod audit;
mod changes;
mod lease_use;
mod leases;
mod memory;
mod quotas;
mod rights;
mod shared_events;
pub(crate) mod tenant;
mod watchers;
