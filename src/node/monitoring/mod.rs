//! What a node measures for operators. No decision depends on it, and the simulation runs without it.

mod backups;
mod debug;
pub(super) mod faults;
pub(super) mod gauges;
pub(super) mod keyspaces;
pub(super) mod leaders;
pub(super) mod load;
mod oversize;
pub(super) mod readiness;
pub(super) mod reports;
pub(super) mod sampler;
mod samples;
mod standby;
pub(super) mod state;
mod symptoms;
mod tenants;
mod transfers;
mod zones;
