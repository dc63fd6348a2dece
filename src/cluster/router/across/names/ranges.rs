//! Ranges of names: those that a request selects, and those that a shard can have.

use quoring_api::{
    ids::{KeyRange, Position},
    names::{NameRange, after_prefix},
};
use quoring_core::auth::Pattern;

/// Returns the names with a prefix in `[from, to)`: one range, or none.
pub fn bounded(prefix: &str, from: Option<&str>, to: Option<&str>) -> Vec<NameRange> {
    let between = NameRange { from: from.unwrap_or_default().to_owned(), to: to.map(str::to_owned) };
    NameRange::of_prefix(prefix).intersect(&between).into_iter().collect()
}

/// Returns the names in `ranges` that match one of the patterns. Both lists of ranges are disjoint and
/// ascend.
pub fn allowed(ranges: &[NameRange], patterns: &[&Pattern]) -> Vec<NameRange> {
    let range_of = |pattern: &&Pattern| match pattern.prefix() {
        name if name == pattern.as_str() => NameRange::of_name(name),
        prefix => NameRange::of_prefix(prefix),
    };
    let mut matched: Vec<_> = patterns.iter().map(range_of).collect();
    matched.sort_unstable_by(|a, b| a.from.cmp(&b.from));
    matched.dedup_by(|later, earlier| {
        let overlaps = earlier.contains(&later.from);
        if overlaps {
            earlier.to = earlier.to.take().zip(later.to.take()).map(|(a, b)| a.max(b));
        }
        overlaps
    });
    matched.iter().flat_map(|matched| within(ranges, matched)).collect()
}

/// Returns the parts of some ranges that lie within another.
pub(super) fn within<'a>(ranges: &'a [NameRange], other: &'a NameRange) -> impl Iterator<Item = NameRange> {
    ranges.iter().filter_map(|range| range.intersect(other))
}

/// Returns the names in an arc if rows keep their order on the ring; `None` if no name can be there.
pub(super) fn of_ordered_arc(arc: KeyRange) -> Option<NameRange> {
    let to = if arc.end == Position(0) { None } else { lowest_name_from(arc.end) };
    Some(NameRange { from: lowest_name_from(arc.start)?, to })
}

/// Returns the lowest text whose first eight bytes, padded with zeros, are at least a position.
fn lowest_name_from(position: Position) -> Option<String> {
    let padded = position.0.to_be_bytes();
    let bytes = &padded[..padded.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)];
    let text = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let rest = &bytes[text.len()..];
    if rest.is_empty() {
        return Some(text.to_owned());
    }
    // UTF-8 keeps the order of characters, so a binary search finds the first one that is not below the rest.
    let character = |code| char::from_u32(code).unwrap_or('\u{e000}');
    let (mut low, mut high) = (0, u32::from(char::MAX) + 1);
    while low < high {
        let middle = low.midpoint(high);
        if character(middle).encode_utf8(&mut [0; 4]).as_bytes() < rest {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    if low > u32::from(char::MAX) { after_prefix(text) } else { Some(format!("{text}{}", character(low))) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quoring_core::{config::Partitioner, ring::partitioner};

    use super::*;

    const NAME: &str = "[\\x00ab\\x7f\u{80}é\u{d7ff}\u{e000}\u{10ffff}]{1,4}";

    /// Positions whose bytes are often near those of the names, and often no UTF-8.
    fn position() -> impl Strategy<Value = u64> {
        let bytes = [0, b'a', 0x7f, 0x80, 0x8f, 0xa0, 0xbf, 0xc2, 0xc3, 0xed, 0xf4, 0xff];
        let byte = proptest::sample::select(bytes.to_vec());
        (proptest::array::uniform8(byte), 0..8_u32)
            .prop_map(|(bytes, zeros)| u64::from_be_bytes(bytes) & (u64::MAX << (8 * zeros)))
    }

    proptest! {
        #[test]
        fn an_ordered_arc_has_exactly_its_names(start in position(), end in position(), name in NAME) {
            let arc = KeyRange { start: Position(start), end: Position(if start < end { end } else { 0 }) };
            let is_in_arc = arc.contains(partitioner::position(Partitioner::Ordered, &name));
            prop_assert_eq!(of_ordered_arc(arc).is_some_and(|range| range.contains(&name)), is_in_arc);
        }

        #[test]
        fn a_name_is_in_one_range_if_it_is_selected_and_allowed(
            patterns in proptest::collection::vec("[ab]{1,2}\\*?|\\*", 0..5),
            prefix in "[ab]?",
            to in proptest::option::of("[ab]{1,3}"),
            name in "[ab]{1,3}",
        ) {
            let patterns: Vec<_> = patterns.into_iter().map(|text| Pattern::new(text).unwrap()).collect();
            let selected = bounded(&prefix, None, to.as_deref());
            let ranges = allowed(&selected, &patterns.iter().collect::<Vec<_>>());
            let is_selected = name.starts_with(&prefix) && to.is_none_or(|to| name < to);
            let expected = is_selected && patterns.iter().any(|pattern| pattern.matches(&name));
            let found = ranges.iter().filter(|range| range.contains(&name)).count();
            prop_assert_eq!(found, usize::from(expected));
            prop_assert!(ranges.is_sorted_by_key(|range| &range.from));
        }
    }
}
