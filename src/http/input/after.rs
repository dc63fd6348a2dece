//! What `after` leaves of a list by name.

use quoring_api::names::{Fold, NameRange};

/// Returns the names of the items that follow `after` in the direction of a list; `None` if there are none.
///
/// A group of folded names is one item, which sorts by its prefix. It is thus listed whole or not at all,
/// even if `after` lies within it.
pub(crate) fn names_after(after: &str, reverse: bool, fold: Option<&Fold>) -> Option<NameRange> {
    let group = fold.and_then(|fold| fold.apply(after));
    if !reverse {
        let passed = group.map_or_else(|| NameRange::of_name(after), NameRange::of_prefix);
        return passed.to.map(|end| NameRange::beyond(&end, false));
    }
    Some(match group {
        Some(group) if group != after => NameRange { from: String::new(), ..NameRange::of_prefix(group) },
        _ => NameRange::beyond(after, true),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NAME: &str = "[\\x00a/\u{10ffff}]{1,4}";

    proptest! {
        #[test]
        fn a_name_remains_if_its_item_follows(
            after in NAME,
            rest in NAME,
            prefix in "(a|a/)?",
            delimiter in proptest::option::of("/|//|a/|\u{10ffff}"),
            reverse: bool,
        ) {
            let name = format!("{prefix}{rest}");
            let fold = delimiter.map(|delimiter| Fold { prefix, delimiter });
            let item = fold.as_ref().and_then(|fold| fold.apply(&name)).unwrap_or(&name);
            let follows = if reverse { item < after.as_str() } else { item > after.as_str() };
            let remains = names_after(&after, reverse, fold.as_ref()).is_some_and(|names| names.contains(&name));
            prop_assert_eq!(remains, follows);
        }
    }
}
