//! Plans with random faults. Each runs the seeds that once failed, and then fixed ones. `.ci/hunt`
//! runs every test of this file, by its name, with fresh seeds.

use std::time::Instant;

use quoring_api::partitioner::AnyPartitioner;

pub(crate) use super::seeds::seeds;
use super::{
    damage,
    fault_kinds::{self, Fault},
    full_disks,
    lost_majorities::{self, Recoveries},
    regions::Regions,
    run::{Plan, Report, WRONG_OFF_MS, replicas, run},
    seeds::{PlanName, are_fixed, are_representative, for_plan},
    stale_copies,
    transactions::Load,
    watches::{self, etcd::USUAL_CASES},
    world::{Failure, Spec, Tally, World},
};

/// Runs the seeds of a plan. `test` is the name of the calling test.
fn all(plan: PlanName, test: &str, of: impl Fn(u64) -> Plan) -> Tally {
    let mut tally = Tally::default();
    reports(plan, test, of).iter().for_each(|report| tally += report.tally);
    tally
}

fn reports(plan: PlanName, test: &str, of: impl Fn(u64) -> Plan) -> Vec<Report> {
    let mut reports = Vec::new();
    for seed in for_plan(plan) {
        let began = Instant::now();
        let mut of_seed = of(seed);
        of_seed.spec.partitioner = partitioner(seed);
        match run(seed, &of_seed) {
            Ok(report) => {
                println!("{plan:?}, seed {seed}: {report}, {:.1} s", began.elapsed().as_secs_f64());
                reports.push(report);
            }
            Err((failure, events)) => {
                panic!(
                    "plan {plan:?}, seed {seed}: {failure}\nthe last events:\n{events}\
                     again: SIM_SEED={seed} cargo test --test sim {test} -- --nocapture"
                )
            }
        }
    }
    reports
}

/// Returns the partitioner of a seed. The plans vary by 2, 3 and 4, so each variant meets both partitioners.
fn partitioner(seed: u64) -> AnyPartitioner {
    if matches!(seed % 5, 1 | 2) { AnyPartitioner::Folders } else { AnyPartitioner::Xxh3 }
}

/// Returns whether a seed has `auto_shards` on, in the plans that use it.
fn scales(seed: u64) -> bool {
    seed.is_multiple_of(3)
}

#[test]
fn faults_of_machines_and_network() {
    let plan = |seed| Plan {
        spec: Spec { auto_shards: scales(seed), ..Spec::random(seed) },
        writes_large_values: seed % 2 == 1,
        ..Plan::default()
    };
    let tally = all(PlanName::Faults, "faults_of_machines_and_network", plan);
    assert!(!are_representative() || (tally.crashes > 20 && tally.stops > 0), "{tally:?}");
}

#[test]
fn faults_while_the_cluster_changes() {
    let plan = |seed| Plan {
        spec: Spec { workers: 4, spares: 1, shards: 2, auto_shards: scales(seed), ..Spec::default() },
        faults: fault_kinds::with_changes(),
        writes_large_values: seed % 4 == 1,
        ..Plan::default()
    };
    let tally = all(PlanName::Changes, "faults_while_the_cluster_changes", plan);
    assert!(!are_representative() || (tally.splits > 0 && tally.snapshots > 0), "{tally:?}");
}

/// Two or three regions, whose links are cut and whose home changes, beside the other faults.
#[test]
fn cuts_between_regions() {
    let plan = |seed: u64| {
        let regions = if seed % 4 == 2 { Regions::two() } else { Regions::three() };
        let others = if seed % 2 == 1 { fault_kinds::GENTLE.to_vec() } else { fault_kinds::with_changes() };
        Plan {
            spec: Spec::random(seed).in_regions(regions),
            faults: [fault_kinds::OF_REGIONS.repeat(others.len().div_ceil(6)), others].concat(),
            faults_ms: 12_000,
            ..Plan::default()
        }
    };
    all(PlanName::Regions, "cuts_between_regions", plan);
}

/// The same with the longest round trips that the manual allows, while the cluster changes.
#[test]
fn faults_between_continents() {
    let plan = |seed: u64| Plan {
        spec: Spec { has_default_timeouts: true, ..Spec::random(seed) }.in_regions(Regions::farthest()),
        faults: [fault_kinds::OF_REGIONS.repeat(2), fault_kinds::with_changes()].concat(),
        ..Plan::default()
    };
    all(PlanName::Continents, "faults_between_continents", plan);
}

/// No fault raises a false alarm.
#[test]
fn replicas_that_are_compared_all_the_time() {
    let plan = |_| Plan {
        spec: Spec { shards: 2, ..Spec::default() },
        faults: fault_kinds::with_changes(),
        writes_large_values: true,
        verifies: true,
        ..Plan::default()
    };
    let tally = all(PlanName::Verify, "replicas_that_are_compared_all_the_time", plan);
    assert!(!are_representative() || (tally.splits > 0 && tally.snapshots > 0), "{tally:?}");
}

/// Many clients on few keys, while nodes are slow inside.
///
/// A shard must not go on in 1970 after a rejected entry, and a leader whose time is unconfirmed must not
/// serve an expired cell.
#[test]
fn stalls_inside_of_nodes() {
    let plan = |_| Plan {
        spec: Spec { coordinators: 1, workers: 4, spares: 0, shards: 1, ..Spec::default() },
        faults: fault_kinds::STALLS.to_vec(),
        clients: 8,
        keys: 2,
        ..Plan::default()
    };
    let tally = all(PlanName::Stalls, "stalls_inside_of_nodes", plan);
    assert!(!are_representative() || (tally.splits > 0 && tally.snapshots > 0), "{tally:?}");
}

/// Among other things, a starting coordinator must not list every table as empty.
#[test]
fn wrong_clocks_and_rot() {
    let plan = |_| Plan {
        spec: Spec { shards: 2, ..Spec::default() },
        faults: fault_kinds::with_skew_and_corruption(),
        off_ms: WRONG_OFF_MS,
        ..Plan::default()
    };
    let tally = all(PlanName::Decay, "wrong_clocks_and_rot", plan);
    assert!(!are_representative() || tally.corrupted > 0, "{tally:?}");
}

#[test]
fn members_that_are_lost_and_removed() {
    let plan = |_| Plan {
        spec: Spec { workers: 5, spares: 0, shards: 2, ..Spec::default() },
        faults: fault_kinds::with_members(),
        ..Plan::default()
    };
    let tally = all(PlanName::Members, "members_that_are_lost_and_removed", plan);
    assert!(!are_representative() || tally.lost > 0, "{tally:?}");
}

/// The same, where each coordinator is a worker, too.
///
/// A worker that suspects a newer map must still pause between its heartbeats.
#[test]
fn members_with_both_roles() {
    let plan = |_| Plan {
        spec: Spec { both_roles: true, workers: 1, spares: 0, shards: 2, ..Spec::default() },
        faults: fault_kinds::with_members(),
        ..Plan::default()
    };
    let tally = all(PlanName::BothRoles, "members_with_both_roles", plan);
    assert!(!are_representative() || tally.lost > 0, "{tally:?}");
}

/// Merges and splits all the time, with faults aimed at the frozen shards.
#[test]
fn merges_under_faults() {
    let plan = |seed: u64| Plan {
        spec: Spec::random(seed),
        faults: match seed % 4 {
            0 => fault_kinds::with_skew_and_corruption(),
            1 => fault_kinds::STALLS.to_vec(),
            _ => fault_kinds::with_changes(),
        },
        off_ms: if seed.is_multiple_of(4) { WRONG_OFF_MS } else { Plan::default().off_ms },
        verifies: seed % 4 == 3,
        merges: true,
        ..Plan::default()
    };
    let reports = reports(PlanName::Merges, "merges_under_faults", plan);
    assert!(!are_representative() || reports.iter().any(|report| report.merges.1 > 0), "{reports:?}");
}

/// Transactions all the time, while their shards split, merge and move, and their gateways are cut off.
#[test]
fn transactions_under_faults() {
    let plan = |seed: u64| Plan {
        spec: Spec { shards: 3, ..Spec::random(seed) },
        // Hardly any merge would begin while nodes are down all the time.
        faults: match seed % 4 {
            0 | 1 => [fault_kinds::with_changes(), vec![Fault::MuteToLeader; 4]].concat(),
            _ => [&fault_kinds::GENTLE[..], &[Fault::QuickRestart]].concat(),
        },
        faults_ms: 6_000,
        merges: seed.is_multiple_of(2),
        clients: 1,
        owners: 0,
        transactions: Load::HEAVY,
        ..Plan::default()
    };
    let reports = reports(PlanName::Transactions, "transactions_under_faults", plan);
    assert!(!are_representative() || reports.iter().any(|report| report.merges.1 > 0), "{reports:?}");
}

#[test]
fn prepared_splits_and_incremental_backups() {
    let plan = |seed: u64| Plan {
        spec: Spec { workers: 4, spares: 1, shards: 2, ..Spec::default() },
        // Hardly any backup would get its cut while nodes are down all the time.
        faults: match seed % 2 {
            0 => fault_kinds::with_changes(),
            _ => vec![Fault::CompactLogs, Fault::Drain, Fault::Join, Fault::QuickRestart, Fault::Reset],
        },
        faults_ms: 12_000,
        clients: 2,
        keys: 24,
        verifies: true,
        has_keyspaces: seed % 4 == 3,
        prepares_splits: true,
        takes_increments: true,
        ..Plan::default()
    };
    let reports = reports(PlanName::PreparedSplits, "prepared_splits_and_incremental_backups", plan);
    let is_telling = |it: &Report| it.prepared_shards > 0 && it.increments > 2 && it.tally.snapshots > 0;
    assert!(!are_representative() || reports.iter().any(is_telling), "{reports:?}");
}

#[test]
fn late_duplicates_with_tiny_record_limits() {
    let plan = |seed: u64| Plan {
        spec: Spec { shards: 3, ..Spec::random(seed) },
        faults: match seed % 2 {
            0 => [fault_kinds::with_changes(), vec![Fault::MuteToLeader; 4]].concat(),
            _ => [&fault_kinds::GENTLE[..], &[Fault::QuickRestart]].concat(),
        },
        faults_ms: 8_000,
        merges: !seed.is_multiple_of(4),
        clients: 1,
        owners: 0,
        transactions: Load::NONE,
        watches: watches::Load::NONE,
        has_duplicates: true,
        ..Plan::default()
    };
    let reports = reports(PlanName::Duplicates, "late_duplicates_with_tiny_record_limits", plan);
    assert!(!are_representative() || reports.iter().any(|report| report.merges.1 > 0), "{reports:?}");
}

/// Watchers and holders of a lock all the time, while their shards split, merge and move.
#[test]
fn watches_and_locks_under_faults() {
    let plan = |seed: u64| Plan {
        spec: Spec { shards: 3, ..Spec::random(seed) },
        faults: match seed % 4 {
            0 | 1 => fault_kinds::with_changes(),
            _ => [&fault_kinds::GENTLE[..], &[Fault::QuickRestart]].concat(),
        },
        faults_ms: 6_000,
        merges: seed.is_multiple_of(2),
        clients: 1,
        owners: 0,
        transactions: Load::NONE,
        watches: watches::Load::HEAVY,
        ..Plan::default()
    };
    let reports = reports(PlanName::Watches, "watches_and_locks_under_faults", plan);
    assert!(!are_representative() || reports.iter().any(|report| report.merges.1 > 0), "{reports:?}");
}

/// Two etcd keyspaces. Any four seeds in a row together draw from all kinds of faults.
#[test]
fn keyspaces_under_faults() {
    let plan = |seed: u64| {
        let spec = Spec { shards: 2, spares: 0, ..Spec::default() };
        let plan = Plan {
            spec: spec.clone(),
            faults_ms: 10_000,
            clients: 1,
            owners: 0,
            transactions: Load::NONE,
            has_keyspaces: true,
            ..Plan::default()
        };
        match seed % 4 {
            0 => {
                let faults = [&fault_kinds::GENTLE[..], &[Fault::Reset, Fault::QuickRestart]].concat();
                Plan {
                    spec: Spec { coordinators: 1, workers: 3, shards: 3, ..spec },
                    faults,
                    faults_ms: 8_000,
                    merges: true,
                    ..plan
                }
            }
            1 => Plan { spec: Spec { workers: 5, ..spec }, faults: fault_kinds::with_members(), ..plan },
            2 => {
                let mut faults = fault_kinds::with_skew_and_corruption();
                faults.extend([Fault::MuteToLeader, Fault::SlowFollower, Fault::SmallDisk, Fault::FullDisk]);
                Plan { spec: Spec { spares: 1, ..spec }, faults, clones: 1, off_ms: WRONG_OFF_MS, ..plan }
            }
            _ => Plan {
                spec: Spec { both_roles: true, workers: 1, ..spec },
                faults: fault_kinds::with_changes(),
                damage: damage::HARMS.to_vec(),
                ..plan
            },
        }
    };
    let reports = reports(PlanName::Keyspaces, "keyspaces_under_faults", plan);
    let has_met = |case: &str| reports.iter().flat_map(|it| &it.keyspaces).any(|met| met.contains_key(case));
    for case in USUAL_CASES {
        assert!(!are_fixed() || has_met(case), "the clients have met no {case}");
    }
    if are_representative() {
        assert!(has_met("unacknowledged writes") && reports.iter().any(|report| report.merges.1 > 0));
        assert!(reports.iter().any(|report| report.tally.splits > 0));
        assert!(reports.iter().any(|report| report.tally.snapshots > 0));
    }
}

/// Bad blocks on several replicas, states and logs that do not open, full disks and changes of replication.
#[test]
fn damage_and_repair() {
    let plan = |seed: u64| {
        let spec = Spec { spares: 0, shards: 1 + seed as u32 % 2, ..Spec::default() };
        let spec = match seed % 3 {
            0 => Spec { both_roles: true, workers: 1, ..spec },
            1 => Spec { coordinators: 1, ..spec },
            _ => Spec { coordinators: 1, workers: 5, replication: 1 + seed as u32 % 4, ..spec },
        };
        let faults = if seed % 4 < 2 { fault_kinds::with_changes() } else { fault_kinds::GENTLE.to_vec() };
        Plan { spec, faults, damage: damage::HARMS.to_vec(), clients: 3, owners: 1, ..Plan::default() }
    };
    let tally = all(PlanName::Damage, "damage_and_repair", plan);
    assert!(!are_representative() || (tally.corrupted > 0 && tally.snapshots > 0), "{tally:?}");
}

#[test]
fn slow_followers_and_small_disks() {
    let plan = |_| Plan {
        spec: Spec { coordinators: 1, workers: 3, spares: 0, shards: 1, ..Spec::default() },
        faults: fault_kinds::SCARCITY.to_vec(),
        faults_ms: 10_000,
        writes_large_values: true,
        ..Plan::default()
    };
    let tally = all(PlanName::Scarcity, "slow_followers_and_small_disks", plan);
    assert!(!are_representative() || tally.snapshots > 0, "{tally:?}");
}

#[test]
fn full_disks_while_the_cluster_changes() {
    let plan = |seed: u64| Plan {
        spec: Spec { shards: 2, replication: [3, 1, 2, 3][seed as usize % 4], ..Spec::random(seed) },
        faults: [fault_kinds::with_changes(), vec![Fault::FullDisk; 12], vec![Fault::CompactLogs; 4]]
            .concat(),
        faults_ms: 10_000,
        clients: 3,
        ..Plan::default()
    };
    all(PlanName::FullDisks, "full_disks_while_the_cluster_changes", plan);
}

fn with_full_disks(plan: PlanName, test: &str, play: fn(&mut World, u64) -> Result<(), Failure>) {
    for seed in for_plan(plan) {
        let mut world = World::new(seed, full_disks::spec(seed)).unwrap();
        if let Err(failure) = play(&mut world, seed) {
            panic!(
                "plan {plan:?}, seed {seed}: {failure}\nthe last events:\n{}{}\
                 again: SIM_SEED={seed} cargo test --test sim {test} -- --nocapture",
                world.events(),
                replicas(&world)
            );
        }
        println!("{plan:?}, seed {seed}: {} ms", world.now);
    }
}

#[test]
fn writes_follow_the_majority_with_room() {
    with_full_disks(PlanName::Room, "majority_with_room", full_disks::play);
}

#[test]
fn full_replicas_give_up_stale_copies() {
    with_full_disks(PlanName::StaleCopies, "give_up_stale_copies", stale_copies::play);
}

#[test]
fn clones_of_running_nodes() {
    let plan =
        |seed| Plan { spec: Spec::random(seed), faults_ms: 2_000, clones: 2, clients: 3, ..Plan::default() };
    all(PlanName::Clones, "clones_of_running_nodes", plan);
}

fn recoveries(plan: PlanName, test: &str) -> Vec<Recoveries> {
    let play = |seed| {
        let spec = Spec { spares: 0, partitioner: partitioner(seed), ..Spec::random(seed) };
        let mut world = World::new(seed, spec).unwrap();
        let done = lost_majorities::play(&mut world, seed, plan == PlanName::RecoveredKeyspaces);
        let done = done.unwrap_or_else(|failure| {
            panic!(
                "plan {plan:?}, seed {seed}: {failure}\nthe last events:\n{}{}\
                 again: SIM_SEED={seed} cargo test --test sim {test} -- --nocapture",
                world.events(),
                replicas(&world)
            )
        });
        println!("{plan:?}, seed {seed}: {} ms, {done:?}", world.now);
        done
    };
    for_plan(plan).into_iter().map(play).collect()
}

#[test]
fn forced_recoveries() {
    let done = recoveries(PlanName::Recoveries, "forced_recoveries");
    assert!(!are_representative() || done.iter().any(|done| done.groups > 0));
}

/// A keyspace either keeps its whole history, or goes on above every revision that a client has seen.
#[test]
fn keyspaces_through_recoveries() {
    let done = recoveries(PlanName::RecoveredKeyspaces, "keyspaces_through_recoveries");
    assert!(!are_representative() || done.iter().any(|done| done.has_raised_keyspaces));
}
