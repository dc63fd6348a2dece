//! Injected bugs: the simulation must find each of them within a bounded number of seeds. Otherwise a clean
//! run would prove nothing.

use quoring::node::headless::Bug;

use super::{
    clients::Reads,
    damage::Harm,
    disk::Crash,
    fault_kinds::Fault,
    run::{Plan, run},
    runs::seeds,
    transactions::Load,
    watches::{self, Crowd},
    world::{Failure, Spec},
};

/// Seeds within which the bug must be found. With a lying disk about one seed in eight finds it, and not
/// always the same one: most often a node is told that its store was rolled back, and takes part in nothing
/// any more.
const MAX_SEEDS: u64 = 60;

/// Looks for a bug that plain requests show. Transactions and watches would only make the seeds take longer.
fn some_seed_finds_the_bug(plan: &Plan) {
    search(&Plan { transactions: Load::NONE, watches: watches::Load::NONE, ..plan.clone() });
}

/// Runs seeds until one of them finds the bug by lost or wrong data, not by a node that gave up. Returns
/// that seed, and what it has found.
fn search(plan: &Plan) -> (u64, Failure) {
    let mut others = Vec::new();
    for seed in seeds(MAX_SEEDS).into_iter().take(MAX_SEEDS as usize) {
        match run(seed, plan) {
            Err((found @ (Failure::NotLinearizable(_) | Failure::InvariantViolated(_)), _)) => {
                println!("found by seed {seed}: {found}");
                return (seed, found);
            }
            Err((other, events)) => others.push(format!("seed {seed}: {other}\n{events}")),
            Ok(report) => others.push(format!("seed {seed}: nothing: {report}")),
        }
    }
    panic!("not found by {MAX_SEEDS} seeds:\n{}", others.join("\n"));
}

/// A small cluster, in which data lost on one disk is not on all the others.
fn small() -> Spec {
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

/// A cluster that is only damaged, and has a bug.
fn damaged(workers: usize, replication: u32, harm: Harm, bug: Bug) -> Plan {
    let spec = Spec { coordinators: 1, workers, shards: 1, replication, bug: Some(bug), ..small() };
    let (faults, damage) = (vec![Fault::Reset], vec![harm]);
    Plan { spec, faults, faults_ms: 8_000, damage, clients: 1, owners: 0, ..Plan::default() }
}

/// A node deletes its damaged state because another one has noticed no damage to its own.
#[test]
fn trust_in_unread_copies_is_found() {
    some_seed_finds_the_bug(&damaged(3, 2, Harm::BadBlocks, Bug::TrustsUnreadCopies));
}

/// The only voter gives up its store, as learners count as a majority.
#[test]
fn counting_learners_is_found() {
    some_seed_finds_the_bug(&damaged(5, 1, Harm::RottenLogWhileGrowing, Bug::CountsLearners));
}

/// A copy of a running node is taken for that node.
#[test]
fn admitted_clones_are_found() {
    let spec = Spec { spares: 1, bug: Some(Bug::AdmitsClones), ..small() };
    some_seed_finds_the_bug(&Plan { spec, faults_ms: 0, clones: 1, ..Plan::default() });
}

/// A cluster that runs hardly anything but transactions, and has a bug.
fn transacting(bug: Bug, faults: &[Fault], faults_ms: u64) -> Plan {
    let spec = Spec { coordinators: 1, shards: 3, bug: Some(bug), ..small() };
    let transactions = Load { renewal_ms: None, ..Load::HEAVY };
    let (faults, watches) = (faults.to_vec(), watches::Load::NONE);
    Plan { spec, faults, faults_ms, clients: 1, owners: 0, transactions, watches, ..Plan::default() }
}

/// A `Commit` that arrives after its transaction was settled as aborted is applied.
#[test]
fn missing_refusal_mark_is_found() {
    search(&transacting(Bug::NoRefusalMark, &[Fault::MuteToLeader], 6_000));
}

/// A row whose `Resolve` is late finds no commit record, and drops its intent.
#[test]
fn early_forget_is_found() {
    search(&transacting(Bug::ForgetsEarly, &[Fault::MuteToLeader, Fault::Crash(Crash::Killed)], 6_000));
}

/// A read misses a transaction that is acknowledged, and not resolved yet.
#[test]
fn read_that_passes_an_intent_is_found() {
    search(&transacting(Bug::ReadsPassIntents, &[Fault::SlowLink, Fault::SlowDisk], 2_000));
}

/// A read sees a cell expired that a transaction has found, and goes on to renew.
#[test]
fn expiry_of_a_locked_row_is_found() {
    let transactions = Load { renewal_ms: Some(40), ..Load::NONE };
    search(&Plan { transactions, ..transacting(Bug::LockedRowsExpire, &[Fault::Reset], 2_000) });
}

/// Finds a gap by what a watcher saw, and runs the same seed without the bug.
fn watchers_find(bug: Bug, fault: Fault) {
    let spec = Spec { coordinators: 1, ..small() };
    let sound = Plan {
        spec: spec.clone(),
        faults: vec![fault],
        faults_ms: 2_000,
        merges: bug == Bug::GapAtMerge,
        clients: 1,
        owners: 0,
        transactions: Load::NONE,
        watches: watches::Load { holders: Crowd::NONE, ..watches::Load::HEAVY },
        ..Plan::default()
    };
    let (seed, found) = search(&Plan { spec: Spec { bug: Some(bug), ..spec }, ..sound.clone() });
    assert!(found.to_string().contains("the watcher of"), "{found}");
    if let Err((failure, events)) = run(seed, &sound) {
        panic!("seed {seed} fails without the bug: {failure}\n{events}");
    }
}

/// A watcher that is behind at a split misses the changes in the child's arc.
#[test]
fn gap_at_a_split_is_found() {
    watchers_find(Bug::GapAtSplit, Fault::SplitShard);
}

/// A watcher that is behind at a merge misses the changes of both sources.
#[test]
fn gap_at_a_merge_is_found() {
    watchers_find(Bug::GapAtMerge, Fault::CompactLogs);
}

/// A copy misses a write that comes after its cell was listed, and before the list ends.
#[test]
fn gap_at_a_snapshot_is_found() {
    watchers_find(Bug::GapAtSnapshot, Fault::SlowLink);
}
