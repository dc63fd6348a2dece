//! One range of a transaction: its names, its arc, and its digest.

use quoring_api::{
    command::ScannedRow,
    format,
    ids::{KeyRange, Position},
    names::{NameRange, after_name},
    partitioner::AnyPartitioner,
};
use serde::{Deserialize, Serialize};

use crate::auth::Digest;

/// A list, or a condition on a range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Range {
    pub table: String,
    /// The only column that counts, as for flat keys.
    pub column: Option<String>,
    pub names: NameRange,
    pub reverse: bool,
    /// The number of rows after which the range is *cut*. Nothing depends on the names behind those rows.
    pub limit: Option<u32>,
    pub purpose: Purpose,
    /// The first names, if the gateway has seen that they fill the limit. Shards read and lock only these.
    pub narrowed: Option<NameRange>,
}

/// What a transaction wants of a range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Purpose {
    /// It lists the cells without their values.
    Headers,
    /// It lists the cells.
    Values,
    /// The cells must have this hash.
    Digest([u8; 32]),
    /// The range must have a cell, or must have none.
    Exists(bool),
}

/// What a list gives its client, so that a later transaction can depend on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeDigest {
    hash: [u8; 32],
    /// The number of rows. A condition reads at most one row more, however much the range has grown.
    rows: u32,
    /// The names up to the last row of a list that is cut.
    cut: Option<NameRange>,
}

impl Range {
    /// Returns an ascending range. A list has no limit yet.
    pub fn new(table: String, column: Option<String>, names: NameRange, purpose: Purpose) -> Self {
        let limit = matches!(purpose, Purpose::Exists(_)).then_some(1);
        Self { table, column, names, reverse: false, limit, purpose, narrowed: None }
    }

    /// Returns the digest of a list that has found these rows.
    pub fn digest(&self, rows: &[ScannedRow]) -> RangeDigest {
        let cut = rows.last().filter(|_| self.is_cut(rows)).map(|last| self.up_to(&last.row));
        RangeDigest { hash: self.hash(&self.within(cut.as_ref()), rows), rows: rows.len() as u32, cut }
    }

    /// Turns a list into the condition that it would find the same again.
    pub fn expecting(self, digest: &RangeDigest) -> Self {
        let (names, limit) = (self.within(digest.cut.as_ref()), Some(digest.rows.saturating_add(1)));
        Self { limit, ..Self::new(self.table, self.column, names, Purpose::Digest(digest.hash)) }
    }

    /// Returns whether these rows fill the limit.
    pub fn is_cut(&self, rows: &[ScannedRow]) -> bool {
        self.limit.is_some_and(|limit| rows.len() >= limit as usize)
    }

    /// Narrows the range to the names up to this row, or widens it again.
    pub fn narrow(&mut self, last_row: Option<&str>) {
        self.narrowed = last_row.map(|row| self.within(Some(&self.up_to(row))));
    }

    /// Returns the names that shards read and lock.
    pub fn read_names(&self) -> &NameRange {
        self.narrowed.as_ref().unwrap_or(&self.names)
    }

    /// Returns an arc with the positions of all those names; `None` if there are no such names.
    pub fn arc(&self, partitioner: AnyPartitioner) -> Option<KeyRange> {
        let names @ NameRange { from, to } = self.read_names();
        if !names.contains(from) {
            return None;
        }
        if partitioner != AnyPartitioner::Ordered {
            return Some(partitioner.arc_of_names(names));
        }
        let end = to.as_deref().map_or(0, |to| {
            // A position is the first eight bytes of a name, padded with zeros.
            let has_lower_names = to.len() > size_of::<Position>() || to.ends_with('\0');
            partitioner.position(to).0.wrapping_add(has_lower_names.into())
        });
        Some(KeyRange { start: partitioner.position(from), end: Position(end) })
    }

    /// Returns the name of a range that has only one. It is not for programs.
    #[doc(hidden)]
    pub fn row(&self) -> Option<&str> {
        let NameRange { from, to } = &self.names;
        (to.as_deref()?.strip_suffix('\0')? == from).then_some(from)
    }

    /// Works as [`Self::arc`], but gives a [row](Self::row) only its position. It is not for programs.
    ///
    /// Gateways choose their shards by this arc. Range intents store the other one, on which the replicas of
    /// all releases have to agree.
    #[doc(hidden)]
    pub fn needed_arc(&self, partitioner: AnyPartitioner) -> Option<KeyRange> {
        let Some(start) = self.row().map(|row| partitioner.position(row)) else {
            return self.arc(partitioner);
        };
        Some(KeyRange { start, end: Position(start.0.wrapping_add(1)) })
    }

    /// Returns whether it is a list, or a condition that holds for these rows.
    pub fn holds(&self, rows: &[ScannedRow]) -> bool {
        match self.purpose {
            Purpose::Headers | Purpose::Values => true,
            Purpose::Digest(hash) => self.hash(&self.names, rows) == hash,
            Purpose::Exists(is_wanted) => rows.is_empty() != is_wanted,
        }
    }

    /// Returns whether it is a condition that fixes the state of each name. One name in another state then
    /// refutes it, so its parts need not be read at one instant for that. In contrast, a cell that moves
    /// between two shards can make a range look empty that never was.
    pub fn is_exact(&self) -> bool {
        matches!(self.purpose, Purpose::Digest(_) | Purpose::Exists(false))
    }

    /// Returns whether its transaction may commit although the limit has cut it.
    pub fn may_be_cut(&self) -> bool {
        self.limit.is_some() && !self.is_exact()
    }

    /// Returns whether the client gets its rows.
    pub fn is_list(&self) -> bool {
        matches!(self.purpose, Purpose::Headers | Purpose::Values)
    }

    fn up_to(&self, row: &str) -> NameRange {
        if self.reverse { NameRange::beyond(row, false) } else { NameRange::beyond(&after_name(row), true) }
    }

    fn within(&self, cut: Option<&NameRange>) -> NameRange {
        let Some(cut) = cut else { return self.names.clone() };
        self.names.intersect(cut).unwrap_or_else(|| NameRange::beyond("", true))
    }

    /// Hashes the bounds and the cells, in ascending order. Users choose the names, so the hash is SHA-256 of
    /// an encoding that has every length. A sum or an XOR of the cells' hashes could be forged.
    fn hash(&self, names: &NameRange, rows: &[ScannedRow]) -> [u8; 32] {
        let versions = rows.iter().map(|ScannedRow { row, columns, .. }| {
            (row, columns.iter().map(|(column, cell)| (column, cell.version)).collect::<Vec<_>>())
        });
        let versions: Vec<_> = if self.reverse { versions.rev().collect() } else { versions.collect() };
        Digest::of(format::encode_plain(&(&self.table, &self.column, names, versions), &[])).prefix()
    }
}

#[cfg(test)]
mod tests {
    use proptest::{option, prelude::*};

    use super::*;

    const NAME: &str = "(aaaaaa)?[\\x00ab/]{0,4}";

    proptest! {
        #[test]
        fn the_arc_has_every_name(from in NAME, to in option::of(NAME), name in NAME) {
            let range = Range::new("t".into(), None, NameRange { from, to }, Purpose::Values);
            for (_, partitioner) in AnyPartitioner::NAMES.iter().filter(|_| range.names.contains(&name)) {
                prop_assert!(range.arc(*partitioner).unwrap().contains(partitioner.position(&name)));
                prop_assert!(range.needed_arc(*partitioner).unwrap().contains(partitioner.position(&name)));
            }
        }

        #[test]
        fn a_row_needs_one_position(name in NAME) {
            let range = Range::new("t".into(), None, NameRange::of_name(&name), Purpose::Values);
            for (_, partitioner) in AnyPartitioner::NAMES {
                let (arc, position) = (range.needed_arc(*partitioner).unwrap(), partitioner.position(&name));
                prop_assert_eq!((arc.start, arc.last()), (position, position));
                prop_assert!(range.arc(*partitioner).unwrap().covers(&arc));
            }
        }
    }
}
