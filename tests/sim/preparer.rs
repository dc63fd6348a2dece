//! Prepares splits in tiny steps, and abandons or takes them. These shards are too small to prepare
//! themselves.

use quoring::cluster::{replica::ShardReplica, rpc::coordinator::SplitShard};
use quoring_api::{format::encode_plain, ids::KeyRange};
use quoring_core::{
    additions::{AddedProposal, AnyProposal},
    shard::{keys, names::preparation},
};
use rand::{RngExt as _, rngs::StdRng};

use super::{requests::spawn_on, world::World};

const STEP_INTERVAL_MS: u64 = 50;
const MAX_SHARDS: usize = 8;

pub(crate) fn step(world: &World, rng: &mut StdRng) {
    let Some(map) = world.now.is_multiple_of(STEP_INTERVAL_MS).then(|| world.map()).flatten() else { return };
    // The only node that is up may be a restarted coordinator, which has replayed only the start of its log.
    if map.shards.is_empty() {
        return;
    }
    let (arc, shard) = map.arcs().nth(rng.random_range(0..map.shards.len())).unwrap();
    let (group, middle) = (shard.group, arc.middle());
    let Some((place, _)) = world.leader(group) else { return };
    let at = match rng.random_range(0..16) {
        0 => None,
        1 => Some(KeyRange { end: middle, ..arc }.middle()),
        _ => Some(middle),
    };
    let splits = rng.random_ratio(1, 25) && map.shards.len() < MAX_SHARDS;
    drop(spawn_on(world, place, move |node, deadline| async move {
        if splits {
            return node.router().coordinate(SplitShard { group, at }, deadline).await.ok().map(drop);
        }
        let step = <AnyProposal>::Added(AddedProposal::PrepareSplit { at, max_entries: 3 });
        node.host().get(group)?.propose(encode_plain(&step, &[]).into(), deadline).await.ok().map(drop)
    }));
}

/// Returns the number of shards that serve from a prepared index.
pub(crate) fn prepared_shards(world: &World) -> usize {
    let leaders = world
        .map()
        .into_iter()
        .flat_map(|map| map.shards.into_values())
        .filter_map(|it| ShardReplica::of(world.leader(it.group)?.1));
    leaders
        .filter(|it| {
            preparation::own_entries(&it.view().unwrap(), it.any_shard()) != Ok(keys::names(it.id()))
        })
        .count()
}
