//! What every replica must come to once the clients are gone: no open transaction, and a name index that
//! equals its cells.

use std::{collections::BTreeMap, ops::ControlFlow};

use quoring::cluster::replica::ShardReplica;
use quoring_api::ids::KeyRange;
use quoring_core::shard::{
    cell, etcd, intent, keys,
    names::preparation,
    ranges::range_intents,
    view::{Fatal, View},
};

use crate::world::World;

/// Fails while a replica has an intent or a commit record, or its index differs from its cells.
pub(crate) fn shards_are_at_rest(world: &World) -> Result<(), String> {
    let map = world.map().ok_or("no node has a map")?;
    for (key_range, shard) in map.arcs() {
        for node in &world.nodes {
            let replica =
                node.headless().and_then(|headless| ShardReplica::get(headless.host(), shard.group));
            if let Some(replica) = replica {
                is_at_rest(&replica, key_range)
                    .map_err(|why| format!("shard {} on {}: {why}", shard.group, node.name))?;
            }
        }
    }
    Ok(())
}

fn is_at_rest(replica: &ShardReplica, key_range: KeyRange) -> Result<(), Fatal> {
    let (view, shard) = (replica.view().map_err(|error| Fatal(error.to_string()))?, replica.shard());
    let (locks, records) = intent::open_transactions(&view, shard)?;
    let ranges = range_intents(&view, shard.group)?;
    if !locks.is_empty() || !ranges.is_empty() || !records.is_empty() {
        return Err(Fatal(format!("{locks:?}, {ranges:?} and the records of {records:?} are left")));
    }
    let (from, to) = preparation::own_entries(&view, replica.any_shard())?;
    let mut wanted = BTreeMap::new();
    for (key, value) in pairs(&view, &[], keys::DATA_END)? {
        let Ok(name) = keys::read_cell(&key) else { continue };
        // The index has only the head of a keyspace.
        if key_range.contains(name.position) && (etcd::keyspace_of(&key).is_none() || name.column == "M") {
            let header_bytes = value.len() - cell::read(&value)?.1.len();
            let entry = [&from, &keys::name_of_cell(shard.group, &key)?[from.len()..]].concat();
            wanted.insert(entry, value[..header_bytes].to_vec());
        }
    }
    let entries = pairs(&view, &from, &to)?;
    match entries.keys().chain(wanted.keys()).find(|key| entries.get(*key) != wanted.get(*key)) {
        Some(key) => {
            let (name, entry, header) = (keys::read_name(key)?, entries.get(key), wanted.get(key));
            Err(Fatal(format!("the index has {entry:?} for {name:?}, whose header is {header:?}")))
        }
        None => Ok(()),
    }
}

fn pairs(view: &impl View, from: &[u8], to: &[u8]) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, Fatal> {
    let mut pairs = BTreeMap::new();
    view.scan(from, to, &mut |key, value| {
        pairs.insert(key.to_vec(), value.to_vec());
        ControlFlow::Continue(())
    })?;
    Ok(pairs)
}
