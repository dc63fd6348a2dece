//! This node's part in the list of the cluster's events ([`crate::cluster::events`]). No decision depends on
//! it, and the simulation runs without it.
//!
//! Each event is recorded by the one node that knows it best: an election by its winner (`own`), an order by
//! its gateway, and a change of the map or a death by a coordinator (`node::coordinator::chronicle`).

pub(super) mod changes;
pub(super) mod deaths;
pub(super) mod file;
pub(super) mod list;
pub(super) mod own;
pub(super) mod spread;
