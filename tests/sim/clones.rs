//! Starts a copy of a running node's disk on another machine. The original must go on, and the clone stay
//! out.

use rand::{RngExt as _, rngs::StdRng, seq::IndexedRandom as _};

use super::{
    net::NodeIndex,
    recovery::cut,
    scenario::violation,
    world::{Failure, World},
};

/// Time without clients before the copy, ms. A copy that lacks a write is merely rolled back.
const QUIET_MS: u64 = 1_500;

/// Time after the clone's start at which the clients return, and at which it ends, ms.
const CLIENTS_RETURN_MS: u64 = 3_500;
const CLONE_LIFE_MS: u64 = 6_000;

/// Clones a random node of a healthy cluster. `step` runs the clients for one ms, and pauses them if told to.
pub(crate) fn clone_a_node(
    world: &mut World,
    rng: &mut StdRng,
    mut step: impl FnMut(&mut World, bool) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (spares, members): (Vec<NodeIndex>, Vec<NodeIndex>) =
        (0..world.nodes.len()).partition(|place| world.nodes[*place].is_spare());
    let (clone, original) = (spares[0], *members.choose(rng).expect("it has nodes"));
    let is_quiet = rng.random_bool(0.8);
    for _ in 0..QUIET_MS {
        world.tick()?;
        step(world, is_quiet)?;
    }
    // The first other node is one that the clone greets: a coordinator, or a worker of the only one.
    let others: Vec<NodeIndex> = members.into_iter().filter(|place| *place != original).collect();
    let reach = match rng.random_range(0..3) {
        0 => "all nodes",
        1 => {
            cut(world, &[clone], &[original]);
            "all but the original"
        }
        _ => {
            cut(world, &[clone], &[&others[1..], &[original]].concat());
            cut(world, &[original], &others[..1]);
            "only a node that the original does not reach"
        }
    };
    world.log_event(format!("{} is cloned, and the clone reaches {reach}", world.nodes[original].name));
    let [copy, source] = world.nodes.get_disjoint_mut([clone, original]).expect("two nodes");
    copy.become_clone(source).map_err(Failure::Node)?;
    world.start(clone)?;
    let is_fenced = |world: &World, place: NodeIndex| {
        world.nodes[place].headless().is_some_and(|node| node.links().rolled_back_from().is_some())
    };
    for ms in 0..CLONE_LIFE_MS {
        world.tick()?;
        step(world, is_quiet && ms < CLIENTS_RETURN_MS)?;
        if world.nodes[clone]
            .headless()
            .is_some_and(|node| !node.host().all().is_empty() || node.ready().is_ok())
        {
            return Err(violation("a clone takes part beside its original"));
        }
        if is_fenced(world, original) {
            return Err(violation("the original was fenced for the sake of its clone"));
        }
    }
    if !is_fenced(world, clone) {
        return Err(violation("the clone does not know what it is"));
    }
    world.end_clone(clone)?;
    world.heal()
}
