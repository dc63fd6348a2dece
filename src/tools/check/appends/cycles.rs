//! Finds short cycles among the dependencies, and names and explains them.

use std::collections::{HashMap, HashSet, VecDeque};

use petgraph::{
    algo::kosaraju_scc,
    graph::{EdgeReference, NodeIndex},
    visit::EdgeRef as _,
};

use super::{
    anomaly::{Anomaly, Kind},
    graph::{Dependencies, Reason},
    history::Transaction,
};

/// Maximum number of components in which a cycle is shown, and of searches for a shorter one in each. It
/// limits the quality of the explanation only: a history with a cycle always fails.
const MAX_CYCLE_SEARCHES: usize = 32;

/// A dependency between two transactions, by their index.
#[derive(Debug, Clone, Copy)]
struct Link<'a> {
    from: usize,
    to: usize,
    reason: Reason<'a>,
}

/// Returns a short cycle of each of the smallest strongly connected components.
pub(super) fn find(history: &[Transaction], graph: &Dependencies<'_>) -> Vec<Anomaly> {
    // Unlike petgraph's other algorithm for components, this one does not recurse along a long history.
    let mut components = kosaraju_scc(&graph.0);
    components.retain(|nodes| nodes.len() > 1 || graph.0.contains_edge(nodes[0], nodes[0]));
    components.sort_by_key(Vec::len);
    let shortest = |nodes: &Vec<NodeIndex>| {
        let members = nodes.iter().copied().collect();
        let starts: Vec<_> = nodes.iter().filter(|node| node.index() < history.len()).collect();
        let starts = starts.iter().step_by(starts.len().div_ceil(MAX_CYCLE_SEARCHES).max(1));
        starts.filter_map(|start| shortest_cycle(graph, &members, **start)).min_by_key(Vec::len)
    };
    let cycles = components.iter().take(MAX_CYCLE_SEARCHES).filter_map(shortest);
    cycles.map(|cycle| explain(history, &cycle)).collect()
}

/// Returns the cycle through a transaction that has the fewest transactions, by a search in breadth.
fn shortest_cycle<'a>(
    graph: &Dependencies<'a>,
    members: &HashSet<NodeIndex>,
    start: NodeIndex,
) -> Option<Vec<Link<'a>>> {
    let mut reached_by = HashMap::<_, EdgeReference<'_, _>>::new();
    let mut queue = VecDeque::from([start]);
    while !reached_by.contains_key(&start) {
        let mut edges: Vec<_> = graph.0.edges(queue.pop_front()?).collect();
        // Of two edges to one transaction, a missed append says less about what went wrong.
        edges.sort_by_key(|edge| matches!(edge.weight(), Some(Reason::Missed(..))));
        for edge in edges {
            let next = edge.target();
            if members.contains(&next) && !reached_by.contains_key(&next) {
                reached_by.insert(next, edge);
                // A junction adds nothing to the length.
                if edge.weight().is_some() { queue.push_back(next) } else { queue.push_front(next) }
            }
        }
    }
    let (mut cycle, mut node) = (Vec::<Link<'_>>::new(), start);
    while cycle.is_empty() || node != start {
        let edge = reached_by[&node];
        if let Some(reason) = *edge.weight() {
            cycle.push(Link { from: edge.source().index(), to: node.index(), reason });
        } else {
            cycle.last_mut()?.from = edge.source().index();
        }
        node = edge.source();
    }
    cycle.reverse();
    Some(cycle)
}

fn explain(history: &[Transaction], cycle: &[Link<'_>]) -> Anomaly {
    let step = |&Link { from, to, reason }: &Link<'_>| {
        let why = match reason {
            Reason::Followed(key, element) => format!("whose {element} follows T{from}'s append in {key}"),
            Reason::Seen(key, element) => format!("which saw T{from}'s {element} in {key}"),
            Reason::Missed(key, element) => format!("whose {element} it did not see in {key}"),
            Reason::Returned => format!("which was called after T{from} had returned"),
        };
        format!("T{from} precedes T{to}, {why}.")
    };
    let named: Vec<_> = cycle.iter().map(|link| link.from).collect();
    Anomaly::new(classify(history, cycle), cycle.iter().map(step).collect(), &named, history)
}

fn classify(history: &[Transaction], cycle: &[Link<'_>]) -> Kind {
    let key = |link: &Link<'_>| match link.reason {
        Reason::Followed(key, _) | Reason::Seen(key, _) | Reason::Missed(key, _) => Some(key.to_owned()),
        Reason::Returned => None,
    };
    let Some(keys) = cycle.iter().map(key).collect::<Option<Vec<_>>>() else { return Kind::RealTime };
    let is_miss = |link: &Link<'_>| matches!(link.reason, Reason::Missed(..));
    let overwrites =
        |link: &Link<'_>| is_miss(link) && history[link.from].appended(&keys[0]).next().is_some();
    let mut pairs = cycle.iter().zip(cycle.iter().cycle().skip(1));
    match cycle.iter().filter(|link| is_miss(link)).count() {
        0 if cycle.iter().all(|link| matches!(link.reason, Reason::Followed(..))) => Kind::IncompatibleOrder,
        0 => Kind::CircularRead,
        _ if keys.iter().all(|key| *key == keys[0]) && cycle.iter().any(overwrites) => Kind::LostUpdate,
        1 => Kind::FracturedRead,
        _ if pairs.any(|(link, next)| is_miss(link) && is_miss(next)) => Kind::WriteSkew,
        _ => Kind::LongFork,
    }
}
