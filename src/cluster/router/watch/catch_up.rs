//! Moves the position of a watch that is behind over the pages that it has read from the shards.
//!
//! **Under `folders`, no position divides a transaction that lay in one shard.** Its changes have one number,
//! so only a later split can divide it. Call a position *whole* if it divides no such transaction. The
//! shards' present numbers are whole, and so are those of a feed, which ends at a split. The higher of two
//! whole positions is whole, and so is one that is capped at a number. A watch therefore moves to its target,
//! capped at the number that all its pages reach. Two shards are independent only if the numbers that the
//! watch lacks of them do not overlap. This argument needs nothing of the history of splits and merges.
//!
//! For example, a watcher is at (10, 50) in two shards. They merge, a transaction changes `app/a` and `app/b`
//! under the number 53, and the shard splits between those rows. One half's page ends at 42, and the other's
//! at 60. The watch moves to (42, 50). Had it taken (42, 60), a mirror would show the new `app/b` beside the
//! old `app/a`.

use quoring_api::{
    changes::{ChangePage, RowChange},
    command::Version,
    ids::KeyRange,
};
use quoring_core::ring::frontier::Frontier;

/// The most shards that a watch catches up with together. Each page may have a whole transaction, so this
/// bounds the memory of one step.
pub(super) const MAX_JOINT_SHARDS: usize = 64;

/// Moves a position over about `most_bytes` of changes, or over one number if that has more. With a target,
/// the position stays whole. The changes that it does not pass are read again.
pub(super) fn advance(
    position: &mut Frontier,
    target: Option<&Frontier>,
    pages: &[(KeyRange, ChangePage)],
    most_bytes: usize,
) {
    let mut pages: Vec<_> = pages.iter().collect();
    pages.sort_by_key(|(arc, _)| position.lowest(*arc));
    let goal =
        |(arc, page): &(KeyRange, ChangePage)| target.map_or(page.reached, |target| target.at(arc.start));
    let (mut rest, mut bytes) = (&pages[..], 0);
    while let Some(first) = rest.first().filter(|_| bytes < most_bytes.max(1)) {
        let (mut end, mut count) = (goal(first), 1);
        while let Some(next) =
            rest.get(count).filter(|(arc, _)| target.is_some() && position.lowest(*arc) < end)
        {
            (end, count) = (end.max(goal(next)), count + 1);
        }
        let (joint, later) = rest.split_at(count);
        let short = joint.iter().filter(|it| it.1.reached < goal(it));
        let mut cap = short.map(|(_, page)| page.reached).min().unwrap_or(Version::MAX);
        let mut changes: Vec<&RowChange> = joint.iter().flat_map(|(_, page)| &page.changes).collect();
        changes.sort_by_key(|change| change.number);
        for change in changes {
            bytes += if change.number <= cap { change.size_bytes() } else { 0 };
            if count > 1 && bytes >= most_bytes {
                cap = cap.min(change.number);
            }
        }
        joint.iter().for_each(|it| position.raise(it.0, goal(it).min(cap)));
        rest = later;
    }
}

#[cfg(test)]
mod tests {
    use quoring_api::ids::Position;

    use super::*;

    /// Returns the position after one step in three shards.
    fn step(before: [Version; 3], reached: [Version; 3], target: [Version; 3]) -> [Version; 3] {
        let arcs = [0, 1, 2].map(|at| KeyRange { start: Position(at), end: Position((at + 1) % 3) });
        let frontier = |numbers: [Version; 3]| {
            let mut frontier = Frontier::default();
            arcs.into_iter().zip(numbers).for_each(|(arc, number)| frontier.raise(arc, number));
            frontier
        };
        let pages = reached.map(|reached| ChangePage { changes: Vec::new(), reached, needs_renewal: false });
        let (mut position, pages) = (frontier(before), Vec::from_iter(arcs.into_iter().zip(pages)));
        advance(&mut position, Some(&frontier(target)), &pages, 1);
        arcs.map(|arc| position.at(arc.start))
    }

    #[test]
    fn shards_that_may_share_a_transaction_move_together() {
        assert_eq!(step([40, 40, 900], [42, 60, 950], [60, 60, 990]), [42, 42, 950], "a split");
        assert_eq!(step([10, 50, 900], [42, 60, 990], [60, 60, 990]), [42, 50, 990], "a merge, and a split");
        assert_eq!(step([40, 1, 40], [42, 5, 60], [60, 5, 60]), [42, 5, 42], "they need not be neighbors");
    }
}
