//! Nodes that are killed, stopped, paused and started again, under a steady load.

mod alerts;
mod backups;
mod clock;
mod coordinators;
mod corruption;
mod dead_shard;
mod descriptors;
mod discovery;
mod disk;
mod disk_full;
mod graceful;
mod idempotency;
mod idle;
mod kill;
mod lease_outage;
mod log;
mod log_compaction;
mod majority;
pub(crate) mod merges;
mod pause;
mod restored_leases;
mod restores;
mod shard_load;
mod splits;
mod tokens;
pub(crate) mod verify;
mod watches;
