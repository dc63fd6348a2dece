//! Runs whole nodes of the program in one process: real groups, real stores and the real placement driver, on
//! a simulated network, on disks that lose unsynced data in a crash, and on a clock that advances only while
//! every task is idle. Minutes of a cluster's life take seconds.
//!
//! ```sh
//! source .ci/env                                # without it, a seed does not repeat its whole run
//! SIM_SEEDS=all cargo test --test sim           # all fixed seeds of each test, not only one
//! SIM_SEEDS=100 cargo test --test sim           # the first 100 seeds of each plan
//! SIM_SEED=17 cargo test --test sim             # only this one, in each of the tests
//! SIM_LOG=info SIM_SEED=17 cargo test --test sim faults -- --nocapture
//! ```
//!
//! docs/internals/testing.md says what a seed does not decide.

#![allow(deprecated, reason = "tests also use the released adapters")]
// A panic is a test's verdict here, and the reader of a test is its only user.
#![allow(clippy::unwrap_used, missing_docs)]

mod aborted_transfers;
mod aimed;
mod backup_cuts;
mod backup_schedule;
mod bootstrap;
mod both_roles;
mod clients;
mod clock;
mod clock_skew;
mod clones;
mod convergence;
mod coordinator_changes;
mod corruption;
mod damage;
mod disk;
mod distance;
mod duplicates;
mod early_answers;
mod failover;
mod fault_kinds;
mod faults;
mod forwarded_reads;
mod full_disks;
mod home;
mod increments;
mod injected_bugs;
mod invariants;
mod last_copies;
mod leader_removal;
mod lease_faults;
mod lost_majorities;
mod lost_splits;
mod merger;
mod merges;
mod moves;
mod near_traffic;
mod net;
mod net_model;
mod node;
mod operator;
mod panics;
mod partial_partitions;
mod pipe;
mod preparer;
mod reads;
mod recovery;
mod recovery_forks;
mod regions;
mod released_reads;
mod removal_attacks;
mod repetition;
mod replication;
mod requests;
mod restores;
mod round_trips;
mod row_checker;
mod row_writers;
mod run;
mod runs;
mod safe_stops;
mod scaling;
mod scenario;
mod scheduler;
mod seeds;
mod served_time;
mod silent_zones;
mod slow_links;
mod spec;
mod split_copies;
mod stale_copies;
mod stale_maps;
mod standby;
mod torn_writes;
mod transactions;
mod truthful_answers;
mod unresponsive_nodes;
mod verifier;
mod watchdog;
mod watches;
mod wiped;
mod witnesses;
mod worker_removal;
mod world;
mod write_outcomes;

use rand::{SeedableRng, rngs::StdRng};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Returns a random source for one component. Its draws do not change those of the others.
fn rng(seed: u64, what: &str, number: u64) -> StdRng {
    StdRng::seed_from_u64(xxh3_64_with_seed(format!("{what}-{number}").as_bytes(), seed))
}

/// The allocator of the program, which is also faster than the C library's.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
