//! The seeds that a test runs: those that once failed, and then 1, 2, 3 … for as long as there is time.
//!
//! No seed is random here, as a failing run must say something about the change that it tests. Fresh seeds
//! are for `.ci/hunt`.

use std::{
    env,
    sync::Once,
    time::{Duration, Instant},
};

use tracing_subscriber::EnvFilter;

/// Seeds that once failed: the plan, the seed, and the bug. Add the seed here when you fix what it found.
const ONCE_FAILED: [(&str, u64, &str); 12] = [
    ("changes", 28, "a wiped replica voted as if it had never acknowledged anything: two leaders"),
    (
        "changes",
        1_017_086_959,
        "the simulation played a node's role on beside its stop, and took the end for a failure",
    ),
    ("damage", 495_382_146, "the simulation's operator emptied a coordinator whose worker was still joining"),
    (
        "damage",
        887_954_505,
        "copies on nodes killed before the first count were missed; failed starts never paused",
    ),
    (
        "damage",
        2_260_093_521,
        "a move to one worker with a damaged log never ended, and the shard never grew",
    ),
    ("damage", 3_910_078_266, "a full disk had a state compacted that was known to be damaged"),
    (
        "decay",
        326_389_245,
        "the confirmed time of a leader's first entry was counted on, and the entry refused",
    ),
    (
        "members",
        497_914_084,
        "a change to two voters, one just dead, was begun; a silent node put a wipe off for long",
    ),
    (
        "members",
        3_471_197_858,
        "the coordinators' leader took itself for cut off, though it heard all that kept the data",
    ),
    (
        "recoveries",
        2_736_956_379,
        "the simulation's operator gave its order to a node that was no member yet",
    ),
    ("stalls", 17, "a leader whose time nobody confirmed showed what had expired"),
    (
        "stalls",
        729_787_590,
        "a leader died with the entry that took it out on its disk alone: nobody could lead again",
    ),
];

/// Seeds that every run of a plan includes, however slow the machine is.
pub(crate) const FIXED: u64 = 4;

/// Time for which each plan goes on to further seeds unless `SIM_SECONDS` is set, s. With this value the
/// whole binary takes about five minutes on two busy processors.
const SECONDS: u64 = 20;

/// Reads a number from the environment.
fn number(name: &str) -> Option<u64> {
    env::var(name)
        .ok()
        .map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is a number, not {text:?}")))
}

/// Returns the seeds of a test with a fixed scenario: `few` of them unless `SIM_SEEDS` or `SIM_SEED` is set.
pub(crate) fn seeds(few: u64) -> Vec<u64> {
    log();
    match (number("SIM_SEED"), number("SIM_SEEDS")) {
        (Some(seed), _) => vec![seed],
        (None, count) => (1..=count.unwrap_or(few)).collect(),
    }
}

/// Returns the seeds of a plan.
pub(crate) fn for_plan(plan: &str) -> impl Iterator<Item = u64> {
    log();
    let asked = number("SIM_SEED").map(|seed| seed..=seed).or(number("SIM_SEEDS").map(|count| 1..=count));
    let failed = ONCE_FAILED.iter().filter(|(of, ..)| *of == plan).map(|(_, seed, _)| *seed);
    let failed: Vec<u64> = if asked.is_some() { Vec::new() } else { failed.collect() };
    let until = Instant::now() + Duration::from_secs(number("SIM_SECONDS").unwrap_or(SECONDS));
    let is_asked = asked.is_some();
    let counted = asked.unwrap_or(1..=u64::MAX);
    let counted = counted.take_while(move |seed| is_asked || *seed <= FIXED || Instant::now() < until);
    failed.into_iter().chain(counted)
}

/// Returns whether enough seeds run that an event missing in all of them is a fault of the simulation.
pub(crate) fn are_representative() -> bool {
    number("SIM_SEED").is_none() && number("SIM_SEEDS").is_none_or(|count| count >= FIXED)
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
