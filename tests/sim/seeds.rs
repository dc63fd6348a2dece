//! The seeds that a test runs: those that once failed, and one more. With `SIM_SEEDS=all`, as in the release
//! tier, a test runs all its seeds: 1, 2, 3 … up to a fixed number.
//!
//! No seed is random here, and none depends on the machine's speed, as a failing run must say something about
//! the change that it tests. Fresh seeds are for `.ci/hunt`.

use std::{env, sync::Once};

use tracing_subscriber::EnvFilter;

/// The plans of [`super::runs`]. A seed cannot be recorded for a plan that does not exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PlanName {
    Faults,
    Changes,
    Verify,
    Stalls,
    Decay,
    Members,
    BothRoles,
    Merges,
    Transactions,
    Watches,
    Damage,
    Clones,
    Recoveries,
    Scarcity,
    FullDisks,
    Room,
    Keyspaces,
    RecoveredKeyspaces,
    Duplicates,
    StaleCopies,
    PreparedSplits,
    Regions,
    Continents,
}

/// Seeds that once failed: the plan, the seed, and the bug. Add the seed here when you fix what it found.
const ONCE_FAILED: &[(PlanName, u64, &str)] = &[
    (PlanName::Changes, 28, "a wiped replica voted as if it had never acknowledged anything: two leaders"),
    (
        PlanName::Changes,
        1_017_086_959,
        "the simulation played a node's role on beside its stop, and took the end for a failure",
    ),
    (
        PlanName::Damage,
        495_382_146,
        "the simulation's operator emptied a coordinator whose worker was still joining",
    ),
    (
        PlanName::Damage,
        887_954_505,
        "copies on nodes killed before the first count were missed; failed starts never paused",
    ),
    (
        PlanName::Damage,
        2_260_093_521,
        "a move to one worker with a damaged log never ended, and the shard never grew",
    ),
    (PlanName::Damage, 3_910_078_266, "a full disk had a state compacted that was known to be damaged"),
    (
        PlanName::Decay,
        326_389_245,
        "the confirmed time of a leader's first entry was counted on, and the entry refused",
    ),
    (
        PlanName::Members,
        497_914_084,
        "a change to two voters, one just dead, was begun; a silent node put a wipe off for long",
    ),
    (
        PlanName::Members,
        3_471_197_858,
        "the coordinators' leader took itself for cut off, though it heard all that kept the data",
    ),
    (PlanName::PreparedSplits, 3_476_059_162, "the simulation drew a shard from a map that had none yet"),
    (
        PlanName::Recoveries,
        2_736_956_379,
        "the simulation's operator gave its order to a node that was no member yet",
    ),
    (PlanName::RecoveredKeyspaces, 745_537_589, "each job of a sweep began the grace for watches again"),
    (PlanName::Stalls, 17, "a leader whose time nobody confirmed showed what had expired"),
    (
        PlanName::Stalls,
        729_787_590,
        "a leader died with the entry that took it out on its disk alone: nobody could lead again",
    ),
];

/// Seeds that each plan has beside those that once failed.
const FIXED: u64 = 4;

/// Reads a number from the environment.
fn number(name: &str) -> Option<u64> {
    env::var(name)
        .ok()
        .map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is a number, not {text:?}")))
}

fn are_all_wanted() -> bool {
    env::var("SIM_SEEDS").is_ok_and(|text| text == "all")
}

/// Returns the seeds that `SIM_SEED`, or a number in `SIM_SEEDS`, asks for in place of a test's own.
fn asked() -> Option<Vec<u64>> {
    log();
    match number("SIM_SEED") {
        Some(seed) => Some(vec![seed]),
        None if are_all_wanted() => None,
        None => number("SIM_SEEDS").map(|count| (1..=count).collect()),
    }
}

/// Returns the seeds of a fixed scenario, which has `few` in all.
pub(crate) fn seeds(few: u64) -> Vec<u64> {
    every_seed(if are_all_wanted() { few } else { 1 })
}

/// Returns the seeds of a test that needs `count` of them in every tier.
pub(crate) fn every_seed(count: u64) -> Vec<u64> {
    asked().unwrap_or_else(|| (1..=count).collect())
}

/// Returns the seeds of a plan: those that once failed and the fixed ones, unless others are asked for.
pub(crate) fn for_plan(plan: PlanName) -> Vec<u64> {
    let failed = ONCE_FAILED.iter().filter(|(of, ..)| *of == plan).map(|(_, seed, _)| *seed);
    // A seed also selects the partitioner and the mix of faults, so the plans do not all take the same one.
    let own = FIXED - plan as u64 % FIXED;
    // These runs are long, and `Recoveries` has the same faults.
    let all = if plan == PlanName::RecoveredKeyspaces { 2..=3 } else { 1..=FIXED };
    let fixed = (1..=FIXED).filter(|seed| *seed == own || (are_all_wanted() && all.contains(seed)));
    asked().unwrap_or_else(|| failed.chain(fixed).collect())
}

/// Returns whether the tests run their own seeds, which are known to meet certain cases.
pub(crate) fn are_fixed() -> bool {
    asked().is_none()
}

/// Returns whether enough seeds run that an event missing in all of them is a fault of the simulation.
pub(crate) fn are_representative() -> bool {
    seeds(FIXED).len() as u64 >= FIXED
}

/// Starts the nodes' own log if `SIM_LOG` is set.
fn log() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        if let Ok(filter) = env::var("SIM_LOG") {
            tracing_subscriber::fmt().with_env_filter(EnvFilter::new(filter)).without_time().init();
        }
    });
}
