//! Bugs that the simulation plays itself, in its disks and clients: it must find each of them within a
//! bounded number of seeds. Otherwise a clean run would prove nothing. [`super::aimed`] is for bugs of the
//! program.

use super::{
    clients::Reads,
    disk::Crash,
    fault_kinds::Fault,
    run::{Plan, run},
    seeds::every_seed,
    transactions::Load,
    watches,
    world::{Failure, Spec},
};

/// Seeds within which the bug must be found. With a lying disk about one seed in eight finds it: most often a
/// node is told that its store was rolled back, and takes part in nothing any more.
const MAX_SEEDS: u64 = 60;

/// Runs seeds until one of them finds the bug by lost or wrong data, not by a node that gave up. Plain
/// requests show these bugs, so transactions and watches would only make the seeds take longer.
fn some_seed_finds_the_bug(plan: &Plan) {
    let plan = Plan { transactions: Load::NONE, watches: watches::Load::NONE, ..plan.clone() };
    let mut others = Vec::new();
    for seed in every_seed(MAX_SEEDS).into_iter().take(MAX_SEEDS as usize) {
        match run(seed, &plan) {
            Err((found @ (Failure::NotLinearizable(_) | Failure::InvariantViolated(_)), _)) => {
                return println!("found by seed {seed}: {found}");
            }
            Err((other, events)) => others.push(format!("seed {seed}: {other}\n{events}")),
            Ok(report) => others.push(format!("seed {seed}: nothing: {report}")),
        }
    }
    panic!("not found by {MAX_SEEDS} seeds:\n{}", others.join("\n"));
}

/// A small cluster, in which data lost on one disk is not on all the others.
pub(crate) fn small() -> Spec {
    Spec { workers: 3, spares: 0, shards: 2, ..Spec::default() }
}

/// Acknowledges before the sync: entries that a majority acknowledged were on no disk.
#[test]
fn acknowledgement_before_the_sync_is_found() {
    let faults = vec![Fault::CrashMany(Crash::Unpowered), Fault::Isolate];
    some_seed_finds_the_bug(&Plan { spec: Spec { lies_ms: 60, ..small() }, faults, ..Plan::default() });
}

/// A disk that reports "synced", and forgets the votes and entries of the last second.
#[test]
fn lying_disk_is_found() {
    let faults = vec![Fault::Crash(Crash::Unpowered), Fault::CrashMany(Crash::Unpowered)];
    some_seed_finds_the_bug(&Plan { spec: Spec { lies_ms: 1_000, ..small() }, faults, ..Plan::default() });
}

/// A wiped replica that returns votes as if it had never acknowledged anything.
#[test]
fn voter_that_forgets_its_log_floor_is_found() {
    let spec = Spec { coordinators: 1, workers: 4, shards: 1, forgets_floors: true, ..small() };
    some_seed_finds_the_bug(&Plan {
        spec,
        faults: vec![Fault::MoveAwayAndBack, Fault::SlowLink],
        ..Plan::default()
    });
}

/// Reads from a node that believes it leads, without a leadership check.
#[test]
fn unconfirmed_reads_are_found() {
    let spec = Spec { coordinators: 1, shards: 1, ..small() };
    let faults = vec![Fault::IsolateLeader, Fault::PauseLeader];
    some_seed_finds_the_bug(&Plan { spec, faults, keys: 3, reads: Reads::Unconfirmed, ..Plan::default() });
}

/// The source of a merge that serves again without knowing the outcome, as after a timeout.
#[test]
fn early_thaw_is_found() {
    let (spec, faults) = (Spec { coordinators: 1, ..small() }, vec![Fault::CompactLogs]);
    let plan = Plan { spec, faults, faults_ms: 4_000, owners: 0, ..Plan::default() };
    some_seed_finds_the_bug(&Plan { merges: true, thaws_early: true, ..plan });
}
