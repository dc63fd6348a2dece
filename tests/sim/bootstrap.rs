//! Coordinators started with differing `--peers`. Two of them are first in their own lists, and each tries to
//! bootstrap a group with the same others. Two groups never begin, and the refused founder is told whose list
//! differs.

use std::collections::{BTreeMap, BTreeSet};

use quoring_api::ids::GroupId;
use rand::{RngExt, seq::IndexedRandom};
use uuid::Uuid;

use super::{
    disk::Crash,
    net::NodeIndex,
    rng,
    runs::seeds,
    world::{Failure, Spec, World},
};

/// Runs of each plan in `cargo test`. In most of them the founders ask at the same time.
const RUNS: u64 = 8;

/// Maximum time between the starts of the founders, ms.
const APART_MS: u64 = 100;

/// Duration of the phase in which nodes crash and restart, and of the whole run, ms.
const FAULTS_MS: u64 = 4_000;
const ALL_MS: u64 = 12_000;

const FIRST: NodeIndex = 0;
const SECOND: NodeIndex = 1;

/// The `--peers` list of the first founder, and that of the second.
const LISTS: [[NodeIndex; 3]; 2] = [[0, 2, 3], [1, 2, 3]];

impl Spec {
    /// Returns the coordinators named in the `--peers` of this node.
    pub(crate) fn named(&self, place: NodeIndex) -> impl Iterator<Item = NodeIndex> {
        let misled = self.peers_overrides.iter().find(|(misled, _)| *misled == place);
        misled.map_or_else(|| (0..self.coordinators).collect(), |(_, named)| named.clone()).into_iter()
    }
}

/// Four coordinators: two founders, and the list that each of the other two was given.
fn spec(third: usize, fourth: usize) -> Spec {
    let lists = [0, 1, third, fourth].into_iter().enumerate();
    Spec {
        coordinators: 4,
        workers: 0,
        spares: 0,
        peers_overrides: lists.map(|(place, list)| (place, LISTS[list].to_vec())).collect(),
        ..Spec::default()
    }
}

/// Returns the members of every group 0 that has begun, as far as any coordinator knows them.
fn groups(world: &World) -> BTreeSet<BTreeMap<u64, Uuid>> {
    let members = |place: NodeIndex| {
        let group = world.nodes[place].headless()?.host().get(GroupId::COORDINATOR)?;
        Some(group.members().into_iter().map(|(id, member)| (id.0, member.store)).collect())
    };
    let known = (0..world.spec.coordinators).filter_map(members);
    known.filter(|members: &BTreeMap<_, _>| !members.is_empty()).collect()
}

/// Runs a seed: the founders start at random moments, with crashes in between if `crashes`.
fn play(seed: u64, spec: &Spec, crashes: bool) -> Result<World, Failure> {
    let mut world = World::new(seed, spec.clone())?;
    let mut rng = rng(seed, "founders", 0);
    let late = *[FIRST, SECOND].choose(&mut rng).expect("two");
    world.pause(late, rng.random_range(0..=APART_MS));
    let mut begun = BTreeSet::new();
    for now in 0..ALL_MS {
        world.tick()?;
        if crashes && now < FAULTS_MS && rng.random_bool(0.004) {
            let place = rng.random_range(0..spec.coordinators);
            let how = *[Crash::Killed, Crash::Unpowered].choose(&mut rng).expect("two");
            world.crash(place, how, rng.random_range(0..500))?;
        }
        begun.append(&mut groups(&world));
        if begun.len() > 1 {
            return Err(Failure::InvariantViolated(format!("two groups have begun: {begun:?}")));
        }
    }
    Ok(world)
}

fn each_seed(what: &str, spec: &Spec, crashes: bool, check: impl Fn(&World) -> Result<(), String>) {
    for seed in seeds(RUNS) {
        let told = match play(seed, spec, crashes) {
            Ok(world) => check(&world).map_err(|why| format!("{why}\nthe last events:\n{}", world.events())),
            Err(failure) => Err(failure.to_string()),
        };
        if let Err(why) = told {
            panic!("{what}, SIM_SEED={seed}: {why}");
        }
    }
}

/// Checks that the founder without followers reports which coordinator has which list, and its own.
fn is_told(world: &World, founder: NodeIndex) -> Result<(), String> {
    let named = |list: &[NodeIndex]| {
        let addrs = list.iter().map(|place| format!("{}:7000", world.nodes[*place].name));
        addrs.collect::<Vec<_>>().join(",")
    };
    let headless = world.nodes[founder].headless().ok_or("it is down")?;
    let Err(told) = headless.ready() else { return Err("the second founder is ready".into()) };
    let parts = [named(&LISTS[0]), named(&LISTS[1])];
    match parts.iter().all(|list| told.contains(list)) && !told.contains('\n') {
        true => Ok(()),
        false => Err(format!("{}: {told}", world.nodes[founder].name)),
    }
}

fn first_has_bootstrapped(world: &World) -> Result<(), String> {
    let (_, group) = world.leader(GroupId::COORDINATOR).ok_or("the coordinators have no leader")?;
    let places: Vec<_> = LISTS[0].iter().map(|place| format!("{}:7000", world.nodes[*place].name)).collect();
    let members: Vec<_> = group.members().into_values().map(|member| member.addr).collect();
    if members != places {
        return Err(format!("the group has {members:?}, not {places:?}"));
    }
    is_told(world, SECOND)
}

#[test]
fn only_the_founder_named_by_the_others_bootstraps() {
    each_seed("one misled founder", &spec(0, 0), false, first_has_bootstrapped);
}

#[test]
fn crashes_during_bootstrap_create_no_second_group() {
    each_seed("one misled founder and crashes", &spec(0, 0), true, first_has_bootstrapped);
}

/// Each founder wins one of the other two, so neither has the votes of its whole list.
///
/// Differing lists of `--peers` must not make two coordinator groups.
#[test]
fn split_promises_bootstrap_no_group() {
    each_seed("a follower each", &spec(0, 1), true, |world| {
        if !groups(world).is_empty() {
            return Err("a group has begun without the promise of a member".into());
        }
        is_told(world, FIRST)?;
        is_told(world, SECOND)
    });
}
