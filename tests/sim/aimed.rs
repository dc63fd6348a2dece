//! Plans that are each aimed at one bug of `tests/mutants/mutants.txt`. The program passes them. With the bug
//! put in, `.ci/mutants` runs more seeds, and demands that one of them shows wrong data.

use super::{
    damage::Harm,
    disk::Crash,
    fault_kinds::Fault,
    injected_bugs::small,
    run::{Plan, run},
    runs::seeds,
    transactions::Load,
    watches::{self, Crowd},
    world::{Failure, Spec},
};

/// Fails if a seed fails. It looks past a node that merely gave up, for a seed with lost or wrong data.
fn passes(plan: &Plan) {
    let mut others = Vec::new();
    for seed in seeds(1) {
        match run(seed, plan) {
            Err((found @ (Failure::NotLinearizable(_) | Failure::InvariantViolated(_)), events)) => {
                panic!("wrong data, SIM_SEED={seed}: {found}\nthe last events:\n{events}");
            }
            Err((other, events)) => others.push(format!("SIM_SEED={seed}: {other}\n{events}")),
            Ok(_) => {}
        }
    }
    assert!(others.is_empty(), "{}", others.join("\n"));
}

/// Returns a plan without transactions and watches, which would only make the seeds take longer.
fn plain() -> Plan {
    Plan { transactions: Load::NONE, watches: watches::Load::NONE, ..Plan::default() }
}

/// Returns a plan in which a cluster is only damaged.
fn damaged(workers: usize, replication: u32, harm: Harm) -> Plan {
    let spec = Spec { coordinators: 1, workers, shards: 1, replication, ..small() };
    let (faults, damage) = (vec![Fault::Reset], vec![harm]);
    Plan { spec, faults, faults_ms: 8_000, damage, clients: 1, owners: 0, ..plain() }
}

/// A node must not delete its damaged state because another one has noticed no damage to its own.
#[test]
fn unread_copies_are_not_trusted() {
    passes(&damaged(3, 2, Harm::BadBlocks));
}

/// The only voter must not give up its store because learners seem to be a majority.
#[test]
fn learners_are_not_counted() {
    passes(&damaged(5, 1, Harm::RottenLogWhileGrowing));
}

#[test]
fn a_clone_is_not_taken_for_its_original() {
    passes(&Plan { spec: Spec { spares: 1, ..small() }, faults_ms: 0, clones: 1, ..plain() });
}

/// Returns a plan with hardly anything but transactions.
fn transacting(faults: &[Fault], faults_ms: u64) -> Plan {
    let spec = Spec { coordinators: 1, shards: 3, ..small() };
    let transactions = Load { range_readers: 0, renewal_ms: None, ..Load::HEAVY };
    Plan { spec, faults: faults.to_vec(), faults_ms, clients: 1, owners: 0, transactions, ..plain() }
}

/// A `Commit` may arrive after its transaction was settled as aborted.
#[test]
fn a_late_commit_is_refused() {
    passes(&transacting(&[Fault::MuteToLeader], 6_000));
}

/// A row whose `Resolve` is late would drop its intent if it found no commit record.
#[test]
fn a_commit_record_outlasts_its_intents() {
    passes(&transacting(&[Fault::MuteToLeader, Fault::Crash(Crash::Killed)], 6_000));
}

/// A transaction may be acknowledged, and not resolved yet.
#[test]
fn a_read_waits_for_intents() {
    passes(&transacting(&[Fault::SlowLink, Fault::SlowDisk], 2_000));
}

/// A read must not see a cell expired that a transaction has found, and goes on to renew.
#[test]
fn a_locked_row_does_not_expire() {
    let transactions = Load { renewal_ms: Some(40), ..Load::NONE };
    passes(&Plan { transactions, ..transacting(&[Fault::Reset], 2_000) });
}

/// Two transactions must not each insert into a range that the other has read without that row.
#[test]
fn a_range_has_no_phantoms() {
    let transactions = Load { range_readers: 8, beat_ms: 20, ..Load::NONE };
    passes(&Plan { transactions, ..transacting(&[Fault::SlowLink, Fault::SplitShard], 2_000) });
}

/// Returns a plan with hardly anything but watchers and their writers.
fn watching(fault: Fault) -> Plan {
    let spec = Spec { coordinators: 1, ..small() };
    let watches = watches::Load { holders: Crowd::NONE, ..watches::Load::HEAVY };
    Plan { spec, faults: vec![fault], faults_ms: 2_000, clients: 1, owners: 0, watches, ..plain() }
}

/// A watcher that is behind at a split needs the changes in the child's arc.
#[test]
fn a_split_leaves_no_gap() {
    passes(&watching(Fault::SplitShard));
}

/// A watcher that is behind at a merge needs the changes of both sources.
#[test]
fn a_merge_leaves_no_gap() {
    passes(&Plan { merges: true, ..watching(Fault::CompactLogs) });
}

/// A write may come after its cell was listed, and before the list ends.
#[test]
fn a_snapshot_leaves_no_gap() {
    passes(&watching(Fault::SlowLink));
}
