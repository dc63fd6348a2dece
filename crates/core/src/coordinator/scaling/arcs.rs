//! Where to cut the ring so that its arcs are as equal as they can be. The *grid* of a number is the starts
//! of that many equal arcs.

use std::{cmp::Reverse, collections::BinaryHeap};

use quoring_api::ids::{KeyRange, Position};

/// The number of positions on the ring.
pub(super) const RING: u128 = 1 << 64;

/// How much longer than an equal arc the longest arc of an even ring may be, percent.
const EVEN_PERCENT: u128 = 10;

/// A cut that rounding leaves this close to the grid is put on it, or a sliver would remain between the two.
const ROUNDING_POSITIONS: u64 = 1 << 16;

pub(super) fn length(arc: KeyRange) -> u128 {
    u128::from(arc.last().0 - arc.start.0) + 1
}

/// Returns the point of the grid that is nearest to a position; 0 for the end of the ring.
fn nearest_on_grid(at: Position, count: usize) -> Position {
    let count = count as u128;
    let index = (u128::from(at.0) * count + RING / 2) / RING;
    Position((index * RING / count) as u64)
}

pub(super) fn is_on_grid(at: Position, count: usize) -> bool {
    nearest_on_grid(at, count) == at
}

/// Returns the middle one of the grid's points inside an arc. Both halves can then be cut at the same time.
pub(super) fn grid_cut(arc: KeyRange, count: usize) -> Option<Position> {
    let at = nearest_on_grid(arc.middle(), count);
    (at != arc.start && arc.contains(at)).then_some(at)
}

/// Returns into how many equal pieces each arc is cut, so that there are `count` in all and the longest is as
/// short as possible. The result stays the best one while the cuts are made, in any order.
pub(super) fn pieces(arcs: &[KeyRange], count: usize) -> Vec<u128> {
    let mut pieces = vec![1; arcs.len()];
    let mut longest: BinaryHeap<_> =
        arcs.iter().enumerate().map(|(index, arc)| (length(*arc), Reverse(index))).collect();
    for _ in arcs.len()..count {
        let Some((_, Reverse(index))) = longest.pop() else { break };
        pieces[index] += 1;
        longest.push((length(arcs[index]) / pieces[index], Reverse(index)));
    }
    pieces
}

/// Returns the middle one of the cuts that divide an arc into pieces, on a ring that is to have `count` arcs.
pub(super) fn piece_cut(arc: KeyRange, pieces: u128, count: usize) -> Option<Position> {
    let exact = Position(arc.start.0 + (length(arc) * (pieces / 2) / pieces) as u64);
    let near = nearest_on_grid(exact, count);
    let at = if near.0.abs_diff(exact.0) <= ROUNDING_POSITIONS { near } else { exact };
    (pieces > 1 && at != arc.start && arc.contains(at)).then_some(at)
}

/// Returns whether these pieces are `count` arcs of about equal length.
pub(super) fn are_even(arcs: &[KeyRange], pieces: &[u128], count: usize) -> bool {
    let longest = RING * (100 + EVEN_PERCENT) / 100 / count as u128;
    pieces.iter().sum::<u128>() == count as u128
        && arcs.iter().zip(pieces).all(|(arc, pieces)| length(*arc) / pieces <= longest)
}
