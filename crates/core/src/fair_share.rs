//! How the owners of places share a bounded table. Watched tables, feeds, waiting requests and the queues of
//! locks take places back by the rule below. Calls and connections are bounded by `FREE_FACTOR`.
//!
//! Any owner may fill a table that has room, so a single application can use all of it. In a full table, an
//! owner takes a place from the one that has most. For example, A has all 1,024 places and B asks for 600: B
//! gets 512, and then both are refused. Neither can take the other's half.

use std::collections::BTreeMap;

/// Where no place can be taken back, an owner may hold this many times what is still free (the dynamic
/// threshold of Choudhury and Hahne, 1998). A lone owner thus gets four fifths, and a newcomer never finds
/// nothing: if A holds 800 of 1,000, B gets 160 at once, and then all that A frees until each has about 444.
/// This constant is not for programs.
#[doc(hidden)]
pub const FREE_FACTOR: usize = 4;

/// Returns whether an owner with `own` places may take a place that is in use from one with `theirs`. The
/// other owner still has as many afterwards, so two owners never take a place back and forth.
pub fn may_displace(own: usize, theirs: usize) -> bool {
    theirs > own + 1
}

/// Returns the index of the place that gives way to `newcomer`. Each place is given as its owner, and whether
/// it is unused. Unused places go first, then those of the largest owner, and then the earlier ones.
pub fn giving_way<O: Ord>(newcomer: &O, places: &[(O, bool)]) -> Option<usize> {
    let mut counts: BTreeMap<&O, usize> = BTreeMap::new();
    places.iter().for_each(|(owner, _)| *counts.entry(owner).or_default() += 1);
    let own = counts.get(newcomer).copied().unwrap_or(0);
    // An unused place may still be a position that its owner returns to, so a flood drops only its own.
    let may_go = |(_, (owner, is_unused)): &(usize, &(O, bool))| {
        may_displace(own, counts[owner]) || (*is_unused && counts[owner] >= own)
    };
    let candidates = places.iter().enumerate().rev().filter(may_go);
    candidates.max_by_key(|(_, (owner, is_unused))| (*is_unused, counts[owner])).map(|(index, _)| index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newcomer_gets_half_of_a_full_table_and_no_more() {
        let mut places = vec![('a', false); 9];
        while let Some(index) = giving_way(&'b', &places) {
            places[index].0 = 'b';
        }
        assert_eq!(places.iter().map(|(owner, _)| owner).collect::<String>(), "bbbbaaaaa");
        assert_eq!(giving_way(&'a', &places), None);
    }

    #[test]
    fn unused_places_go_first_but_not_for_a_larger_owner() {
        let places = [('a', false), ('a', false), ('a', false), ('b', true)];
        assert_eq!(giving_way(&'c', &places), Some(3));
        assert_eq!(giving_way(&'a', &places), None);
        assert_eq!(giving_way(&'a', &[('b', true), ('a', false), ('a', true), ('a', true)]), Some(2));
    }
}
