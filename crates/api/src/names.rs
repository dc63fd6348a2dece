//! Lists by name: the query to one shard, and its page.
//!
//! Every boundary is a text that lies between names, so it means the same at every shard: after a row comes
//! [`after_name`], and after all rows with a prefix comes [`after_prefix`].

use serde::{Deserialize, Serialize};

use crate::row::ScannedRow;

/// What a cell counts for in [`NameItem::size_bytes`], besides its name and its value.
pub const CELL_OVERHEAD_BYTES: usize = 32;

/// The names from `from` up to, but without, `to`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameRange {
    /// The lowest name.
    pub from: String,
    /// The first name after the range; `None` if there is no bound.
    pub to: Option<String>,
}

impl NameRange {
    /// Returns the range of the names that begin with `prefix`.
    pub fn of_prefix(prefix: &str) -> Self {
        Self { from: prefix.to_owned(), to: after_prefix(prefix) }
    }

    /// Returns the range of one name.
    pub fn of_name(name: &str) -> Self {
        Self { from: name.to_owned(), to: Some(after_name(name)) }
    }

    /// Returns the names that remain once a list has reached a boundary.
    pub fn beyond(boundary: &str, reverse: bool) -> Self {
        match reverse {
            false => Self { from: boundary.to_owned(), to: None },
            true => Self { from: String::new(), to: Some(boundary.to_owned()) },
        }
    }

    /// Returns the boundary that a list has reached once it has passed the range; `None` if no name is left.
    pub fn into_end(self, reverse: bool) -> Option<String> {
        if reverse { Some(self.from) } else { self.to }
    }

    /// Returns whether a name is in the range.
    pub fn contains(&self, name: &str) -> bool {
        self.from.as_str() <= name && self.to.as_deref().is_none_or(|to| name < to)
    }

    /// Returns the names that are in both ranges; `None` if there are none.
    pub fn intersect(&self, other: &Self) -> Option<Self> {
        let from = (&self.from).max(&other.from);
        let to = self.to.iter().chain(&other.to).min();
        to.is_none_or(|to| from < to).then(|| Self { from: from.clone(), to: to.cloned() })
    }
}

/// Returns the lowest text after a name.
pub fn after_name(name: &str) -> String {
    format!("{name}\0")
}

/// Returns the lowest text after all that begin with `prefix`; `None` if there is none.
pub fn after_prefix(prefix: &str) -> Option<String> {
    let mut after = prefix.trim_end_matches(char::MAX).to_owned();
    let last = after.pop()?;
    after.extend((last..=char::MAX).nth(1));
    Some(after)
}

/// Folds names at a delimiter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fold {
    /// The delimiter is searched after this prefix.
    pub prefix: String,
    /// The delimiter, which is not empty.
    pub delimiter: String,
}

impl Fold {
    /// Returns a name up to the end of its first delimiter after the prefix; `None` if it has none there.
    pub fn apply<'n>(&self, name: &'n str) -> Option<&'n str> {
        let at = name.strip_prefix(&self.prefix)?.find(&self.delimiter)?;
        Some(&name[..self.prefix.len() + at + self.delimiter.len()])
    }
}

/// What a page says about its rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Detail {
    /// Only their number.
    Count,
    /// Their cells, without values.
    Headers,
    /// Their cells.
    Values,
}

/// Reads a page of a table's rows within one shard, in the order of their names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameScan {
    /// The table.
    pub table: String,
    /// The names to list: disjoint ranges, in ascending order.
    pub ranges: Vec<NameRange>,
    /// Only this column of each row; rows without it are skipped.
    pub column: Option<String>,
    /// Whether the names descend.
    pub reverse: bool,
    /// How names are folded. A count ignores it.
    pub fold: Option<Fold>,
    /// What to return.
    pub detail: Detail,
    /// Maximum number of items to return, or of rows to count with an index.
    pub limit: u32,
    /// Maximum sum of [`NameItem::size_bytes`]; at least one item is returned.
    pub max_bytes: u32,
    /// Whether a shard without a complete index answers with an empty page, instead of walking the table.
    pub only_indexed: bool,
    /// The previous page's [`NamePage::next_part`].
    pub part: Option<(u64, String)>,
}

impl NameScan {
    /// Returns whether a row is in one of the ranges.
    pub fn selects(&self, row: &str) -> bool {
        let behind = self.ranges.partition_point(|range| range.from.as_str() <= row);
        self.ranges[..behind].last().is_some_and(|range| range.contains(row))
    }
}

/// An item of a list by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NameItem {
    /// A row.
    Row(ScannedRow),
    /// The beginning of folded names, with the delimiter.
    Prefix(String),
}

impl NameItem {
    /// Returns the name of the row, or the prefix. Items sort by it.
    pub fn name(&self) -> &str {
        match self {
            NameItem::Row(row) => &row.row,
            NameItem::Prefix(prefix) => prefix,
        }
    }

    /// Returns the names that the item stands for.
    pub fn range(&self) -> NameRange {
        match self {
            NameItem::Row(row) => NameRange::of_name(&row.row),
            NameItem::Prefix(prefix) => NameRange::of_prefix(prefix),
        }
    }

    /// Returns the bytes that the item counts for in a page.
    pub fn size_bytes(&self) -> usize {
        let NameItem::Row(row) = self else { return self.name().len() };
        let cells =
            row.columns.iter().map(|(name, cell)| CELL_OVERHEAD_BYTES + name.len() + cell.bytes.len());
        row.row.len() + cells.sum::<usize>()
    }
}

/// The reply to a [`NameScan`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamePage {
    /// The items in the order of the scan; none for [`Detail::Count`].
    pub items: Vec<NameItem>,
    /// The number of rows, for [`Detail::Count`].
    pub count: u64,
    /// Where the page ends: it covers all names below this one, or in reverse all names from this one on.
    /// It is `None` if the page covers all ranges.
    pub boundary: Option<String>,
    /// Whether the page comes from a complete index.
    pub is_indexed: bool,
    /// Without an index, a page covers only a part of the table in ring order. The next part begins after
    /// this position and row.
    pub next_part: Option<(u64, String)>,
}

#[cfg(test)]
pub(crate) mod tests {
    //! Ranges and folds, and samples with their bytes, which the tests of [`crate::command`] check.

    use proptest::prelude::*;

    use super::*;

    pub(crate) const SCAN: &str = "01 't' | 01 | 01 'a' 01 01 'b' | 01 01 'c' | 01 \
        | 01 01 'p' 01 '/' | 02 | 06 | 07 | 00 | 01 05 01 'r'";
    pub(crate) const PAGE: &str = "01 | 01 02 'a/' | 03 | 01 01 'b' | 01 | 01 05 01 'r'";

    pub(crate) fn scan() -> NameScan {
        NameScan {
            table: "t".into(),
            ranges: vec![NameRange { from: "a".into(), to: Some("b".into()) }],
            column: Some("c".into()),
            reverse: true,
            fold: Some(Fold { prefix: "p".into(), delimiter: "/".into() }),
            detail: Detail::Values,
            limit: 6,
            max_bytes: 7,
            only_indexed: false,
            part: Some((5, "r".into())),
        }
    }

    pub(crate) fn page() -> NamePage {
        NamePage {
            items: vec![NameItem::Prefix("a/".into())],
            count: 3,
            boundary: Some("b".into()),
            is_indexed: true,
            next_part: Some((5, "r".into())),
        }
    }

    const NAME: &str = "[\\x00a\\x7f\u{80}\u{d7ff}\u{e000}\u{10ffff}]{0,3}";

    proptest! {
        #[test]
        fn ranges_contain_exactly_their_names(prefix in NAME, name in NAME) {
            prop_assert_eq!(NameRange::of_prefix(&prefix).contains(&name), name.starts_with(&prefix));
            prop_assert_eq!(NameRange::of_name(&prefix).contains(&name), name == prefix);
        }
    }

    #[test]
    fn names_are_folded_at_the_first_delimiter_after_the_prefix() {
        let fold = Fold { prefix: "a::".into(), delimiter: "::".into() };
        let folded = ["a::b::c::d", "a:::b", "a::::", "a::", "a"].map(|name| fold.apply(name));
        assert_eq!(folded, [Some("a::b::"), None, Some("a::::"), None, None]);
    }
}
