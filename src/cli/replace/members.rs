//! Decides which member `quoring replace` takes out, and which node takes its place.
//!
//! Nothing records a replacement, so these rules must also recognize one that was interrupted or is complete.
//! They rely on node numbers, which rise in the order in which nodes join.

use quoring_api::bodies::diagnosis::NodeState;

/// The result of looking for both nodes.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Found<'a> {
    /// The dead member, and the address of its successor.
    Both(&'a NodeState, &'a str),
    /// The dead member, whose successor has not joined.
    OnlyOld(&'a NodeState),
    /// The member to replace still answers.
    Running,
    /// No member has that name, although this other member is dead, or none has ever left.
    Unknown(Option<&'a NodeState>),
    /// No member is dead, and one has left, which may be the named one.
    Nothing,
}

pub(super) fn is_dead(node: &NodeState) -> bool {
    matches!(&*node.state, "down" | "unreachable")
}

/// Finds the member `old`, a worker's id or an address, and its successor.
pub(super) fn find<'a>(members: &'a [NodeState], old: &str, new: Option<&'a str>) -> Found<'a> {
    let is_named = |node: &&NodeState| node.addr == old || node.worker.as_deref() == Some(old);
    let (dead, live): (Vec<_>, Vec<_>) = members.iter().partition(|node| is_dead(node));
    let newest = live.iter().copied().max_by_key(|node| node.node);
    let Some(gone) = dead.iter().copied().find(is_named) else {
        // A gap in the numbers shows that a member has left.
        let has_gap = newest.is_some_and(|node| node.node.0 > members.len() as u64);
        let is_successor = |node: &NodeState| {
            newest == Some(node) && has_gap && node.addr == old && new.is_none_or(|new| new == old)
        };
        return match (live.iter().copied().find(is_named), dead.first()) {
            (Some(node), None) if is_successor(node) => Found::Nothing,
            (Some(_), _) => Found::Running,
            (None, None) if has_gap => Found::Nothing,
            (None, other) => Found::Unknown(other.copied()),
        };
    };
    if gone.worker.is_none() {
        // A new coordinator is no member before it is added.
        return Found::Both(gone, new.unwrap_or(&gone.addr));
    }
    // Groups have odd sizes. In one of four, an interrupted run has added the newest member.
    let coordinators = members.iter().filter(|node| node.coordinates).count();
    let is_added =
        |node: &NodeState| coordinators > 2 && coordinators.is_multiple_of(2) && newest == Some(node);
    let is_spare = |node: &&NodeState| {
        node.node > gone.node
            && (!gone.coordinates || !node.coordinates || is_added(node))
            && !dead.iter().any(|other| other.addr == node.addr)
    };
    let workers = || live.iter().copied().filter(|node| node.worker.is_some());
    let at = |addr: &str| workers().find(|node| node.addr == addr);
    let successor = match new {
        Some(new) => at(new).filter(|node| !gone.coordinates || !node.coordinates || coordinators > 3),
        None => at(&gone.addr).or_else(|| workers().filter(is_spare).max_by_key(|node| node.node)),
    };
    successor.map_or(Found::OnlyOld(gone), |node| Found::Both(gone, &node.addr))
}

#[cfg(test)]
mod tests {
    use quoring_api::ids::NodeId;

    use super::*;

    /// Reads a member such as `1a:cw-`: its number, its address, its roles, and a dash if it is dead.
    fn member(text: &str) -> NodeState {
        let (mut node, roles) = (NodeState::default(), &text[3..]);
        (node.node, node.addr) = (NodeId(text[..1].parse().unwrap()), text[1..2].to_owned());
        (node.coordinates, node.worker) =
            (roles.contains('c'), roles.contains('w').then(|| format!("w{}", node.node)));
        node.state = if roles.contains('-') { "down" } else { "ready" }.to_owned();
        node
    }

    #[test]
    fn every_stage_of_a_replacement_is_recognized() {
        for (members, old, new, expected) in [
            ("1a:cw 2b:cw 3c:cw", "c", None, "running"),
            ("1a:cw 2b:cw 3c:cw", "x", None, "unknown"),
            ("1a:cw- 2b:cw 3c:cw", "a", None, "alone"),
            ("1a:cw- 2b:cw 3c:cw", "x", None, "unknown"),
            ("1a:cw- 2b:cw 3c:cw 4d:w", "a", Some("c"), "alone"),
            ("1a:cw- 2b:cw 3c:cw 4d:w", "w1", None, "1 by d"),
            ("1a:cw- 2b:cw 3c:cw 4d:w 5e:cw", "a", None, "1 by e"),
            ("1a:w- 2b:cw 3c:cw 4d:cw", "a", None, "1 by d"),
            ("2b:cw 3c:cw 4d:cw", "a", None, "nothing"),
            ("1a:cw- 2b:cw 3c:cw 4a:w 5e:w", "a", None, "1 by a"),
            ("2b:cw 3c:cw 4a:cw", "a", None, "nothing"),
            ("1a:cw- 2b:cw- 3c:cw 4d:cw 5e:cw 6b:w", "a", None, "alone"),
            ("1a:c- 2b:c 3c:c 4d:w", "a", None, "1 by a"),
        ] {
            let all: Vec<_> = members.split(' ').map(member).collect();
            let found = match find(&all, old, new) {
                Found::Both(old, new) => format!("{} by {new}", old.node),
                Found::OnlyOld(_) => "alone".into(),
                Found::Running => "running".into(),
                Found::Unknown(_) => "unknown".into(),
                Found::Nothing => "nothing".into(),
            };
            assert_eq!(found, expected, "{members}");
        }
    }
}
