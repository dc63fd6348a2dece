//! The contract of docs/reference, row by row, on a running cluster and through every node.

mod batch;
mod bounds;
mod by_name;
mod cells;
mod conditions;
mod contention;
mod expiry;
mod flat_keys;
mod idempotency;
mod membership;
mod message;
mod million;
mod names;
mod observing;
pub(crate) mod openapi;
mod ranges;
mod replicas;
mod rows;
mod scans;
mod schema;
mod stale;
mod statuses;
mod transactions;
mod updates;
