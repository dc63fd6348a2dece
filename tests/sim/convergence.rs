//! The state that all replicas of a shard must reach once no fault is left.

use quoring::cluster::replica::ShardReplica;
use quoring_api::{
    command::{Query, QueryResult, Scan, Timestamp},
    ids::KeyRange,
    lease::LEASE_TABLE,
};
use quoring_core::shard::query;

use super::{clients, row_writers, transactions, watches, world::World};

/// The tables that clients write to.
const TABLES: [&str; 5] =
    [clients::TABLE, row_writers::TABLE, transactions::TABLE, watches::TABLE, LEASE_TABLE];

impl World {
    /// Fails if the replicas of some shard differ in rows, versions or times, or if a replica exists where
    /// the map has none.
    pub(crate) fn replicas_agree(&self) -> Result<(), String> {
        let map = self.map().ok_or("no node has a map")?;
        for (key_range, shard) in map.arcs() {
            let mut first = None;
            for node in &self.nodes {
                let Some(headless) = node.headless() else { continue };
                let Some(group) = ShardReplica::get(headless.host(), shard.group) else { continue };
                if !headless.links().identity().node.is_some_and(|me| shard.replicas.contains(&me)) {
                    return Err(format!("{} still has shard {}", node.name, shard.group));
                }
                let shown = TABLES.map(|table| rows(&group, key_range, table));
                let shown = shown.into_iter().collect::<Result<Vec<_>, String>>()?;
                let (known, by) = first.get_or_insert_with(|| (shown.clone(), node.name.clone()));
                if *known != shown {
                    return Err(format!(
                        "shard {}: {by} shows {known:?}, {} {shown:?}",
                        shard.group, node.name
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Returns the applied index of a replica, and all its rows of a table.
fn rows(
    group: &ShardReplica,
    key_range: KeyRange,
    table: &str,
) -> Result<(u64, Option<QueryResult>), String> {
    let scan = Scan {
        table: table.into(),
        prefix: String::new(),
        from: None,
        to: None,
        after: None,
        column: None,
        values: true,
        limit: 10_000,
        max_bytes: 1 << 20,
    };
    let applied = group.reader().applied().map_or(0, |id| id.index);
    let view = group.view().map_err(|error| error.to_string())?;
    let answer = query::evaluate(&view, group.shard(), key_range, &Query::Scan(scan), Timestamp(0));
    Ok((applied, answer.map_err(|fatal| fatal.to_string())?))
}
