//! Names nodes, shards and amounts in the sentences of findings and events.

use std::{fmt::Display, time::Duration};

use quoring_api::ids::{GroupId, NodeId};
use quoring_core::ring::map::{ClusterMap, Worker};

use crate::runtime::shell::quote;

/// The most items that a sentence names.
const MAX_NAMED_ITEMS: usize = 5;

/// Returns the `host:port` of a member.
pub(crate) fn addr(map: &ClusterMap, node: NodeId) -> Option<&String> {
    let coordinator = map.coordinators.get(&node).map(|coordinator| &coordinator.addr);
    coordinator.or_else(|| Some(&map.workers.get(&node)?.addr))
}

/// Names a node, such as `worker abcde at 10.0.0.1:8080`.
pub(crate) fn node(map: &ClusterMap, node: NodeId) -> String {
    match (map.workers.get(&node), map.coordinators.get(&node)) {
        (Some(worker), _) => format!("worker {} at {}", worker.id, worker.addr),
        (None, Some(coordinator)) => format!("coordinator {node} at {}", coordinator.addr),
        (None, None) => format!("node {node}"),
    }
}

/// Returns the flag that a worker's successor needs, with a space before it.
pub(crate) fn zone_flag(worker: &Worker) -> String {
    worker.zone.as_ref().map(|zone| format!(" --zone {}", quote(zone))).unwrap_or_default()
}

/// Returns the command that asks a node why it is not ready.
pub(crate) fn health_command(addr: impl Display, is_secure: bool) -> String {
    format!("quoring health --server {}", quote(&url(addr, is_secure)))
}

/// Returns the URL of the node at `host:port`.
pub(crate) fn url(addr: impl Display, is_secure: bool) -> String {
    format!("{}://{addr}", if is_secure { "https" } else { "http" })
}

/// Joins items, such as `a, b and c`. A long list ends with the number of the rest.
pub(crate) fn list<T: Display>(items: impl IntoIterator<Item = T>) -> String {
    let mut items = items.into_iter();
    let mut named: Vec<_> = items.by_ref().take(MAX_NAMED_ITEMS).map(|item| item.to_string()).collect();
    let last = match items.count() {
        0 => named.pop().unwrap_or_default(),
        more => format!("{more} more"),
    };
    if named.is_empty() { last } else { format!("{} and {last}", named.join(", ")) }
}

/// Names shards, such as `shards 1 and 2`.
pub(crate) fn shards(shards: &[GroupId]) -> String {
    format!("{} {}", if shards.len() == 1 { "shard" } else { "shards" }, list(shards))
}

/// Returns an amount with its noun, such as `1 time` or `2 times`.
pub(crate) fn counted(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

/// Formats a duration in whole seconds.
pub(crate) fn duration(time: Duration) -> impl Display {
    humantime::format_duration(Duration::from_secs(time.as_secs()))
}

/// Makes a clause the beginning of a sentence.
pub(crate) fn sentence(mut clause: String) -> String {
    if let Some(first) = clause.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    clause
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_is_cut() {
        let lists = [1, 2, 5, 8].map(|count| list(1..=count));
        assert_eq!(lists, ["1", "1 and 2", "1, 2, 3, 4 and 5", "1, 2, 3, 4, 5 and 3 more"]);
    }
}
