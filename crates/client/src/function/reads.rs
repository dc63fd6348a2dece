//! What one run of a function has read, and the conditions under which all of that still holds.

use std::{collections::BTreeMap, sync::Arc};

use quoring_api::{command::Version, names::NameRange};

use super::{
    names::{CellName, Span},
    writes::Writes,
};
use crate::{
    BatchReply, RangeCondition, Transaction,
    listing::{Extent, ListJson, RowName},
    turns::{Subject, Subjects},
};

/// The read of a range or of a row.
#[derive(Debug)]
pub(super) struct Listed {
    pub(super) extent: Extent,
    pub(super) condition: RangeCondition,
    /// The part of the extent that the read has reached.
    pub(super) span: Span,
    pub(super) has_values: bool,
}

impl Listed {
    fn subject(&self) -> Arc<Subject> {
        Arc::new(match &self.extent {
            Extent::Range(range) => Subject::Range(range.clone()),
            Extent::Row(row) => Subject::Row(row.clone()),
        })
    }
}

/// Two reads have shown different states of a cell.
pub(super) struct Contradiction;

#[derive(Debug, Default)]
pub(super) struct Reads {
    /// The cells that exist. One from a list without values has no bytes.
    pub(super) present: BTreeMap<CellName, BatchReply>,
    /// The versions of the cells that no list covers; 0 for an absent cell.
    single: BTreeMap<CellName, Version>,
    lists: Vec<Listed>,
}

impl Reads {
    /// Returns the version at which a cell was read, if it was; 0 for an absent cell.
    pub(super) fn version(&self, cell: &CellName) -> Option<Version> {
        let is_read =
            || self.single.contains_key(cell) || self.lists.iter().any(|list| list.span.contains(cell));
        self.present.get(cell).map(|known| known.version).or_else(|| is_read().then_some(0))
    }

    /// Returns whether the cell's value, or its absence, is known.
    pub(super) fn knows(&self, cell: &CellName) -> bool {
        self.present.get(cell).map_or_else(|| self.version(cell).is_some(), |known| known.bytes.is_some())
    }

    /// Returns whether all columns of a row are known, with their values.
    pub(super) fn knows_row(&self, row: &RowName) -> bool {
        let span = Span::of_row(row);
        self.lists.iter().any(|list| list.span.intersect(&span).is_some())
            && span.among(&self.present).all(|(_, known)| known.bytes.is_some())
    }

    /// Returns the names with which a list of `span` begins, as far as an earlier list has read them.
    pub(super) fn known_start(&self, span: &Span, list: &ListJson) -> Option<NameRange> {
        let suitable = self.lists.iter().filter(|known| known.has_values || !list.values);
        suitable
            .filter_map(|known| known.span.intersect(span))
            .find(|part| if list.reverse { part.to == span.names.to } else { part.from == span.names.from })
    }

    pub(super) fn note(&mut self, cell: CellName, found: Option<BatchReply>) -> Result<(), Contradiction> {
        let version = found.as_ref().map_or(0, |found| found.version);
        match self.version(&cell) {
            Some(known) if known != version => return Err(Contradiction),
            Some(_) => {}
            None => self.single.extend([(cell.clone(), version)]),
        }
        if let Some(found) = found
            && self.present.get(&cell).is_none_or(|known| known.bytes.is_none())
        {
            self.present.insert(cell, found);
        }
        Ok(())
    }

    /// Notes that the span of a read has exactly these cells.
    pub(super) fn note_list(
        &mut self,
        list: Listed,
        cells: Vec<(CellName, BatchReply)>,
    ) -> Result<(), Contradiction> {
        let (count, span) = (cells.len(), &list.span);
        cells.into_iter().try_for_each(|(cell, found)| self.note(cell, Some(found)))?;
        if span.among(&self.present).count() != count {
            return Err(Contradiction);
        }
        // The digest now stands for these reads, which would otherwise count twice against the limits.
        self.single.retain(|cell, _| !span.contains(cell));
        self.lists.retain(|old| {
            (old.has_values && !list.has_values) || old.span.intersect(span).as_ref() != Some(&old.span.names)
        });
        self.lists.push(list);
        Ok(())
    }

    pub(super) fn list_count(&self) -> usize {
        self.lists.len()
    }

    /// Returns the number of conditions once these cells are read, too.
    pub(super) fn conditions_with(&self, cells: &[CellName]) -> usize {
        self.single.len()
            + self.lists.len()
            + cells.iter().filter(|cell| self.version(cell).is_none()).count()
    }

    /// Returns the subjects of the conditions that a commit of these writes makes false.
    pub(super) fn changed_by(&self, writes: &Writes) -> Subjects {
        let cells = self.single.keys().filter(|cell| writes.changes(cell)).map(CellName::subject);
        let lists = self.lists.iter().filter(|list| writes.changes_any(&list.span));
        cells.chain(lists.map(Listed::subject)).collect()
    }

    /// Returns the subjects of all conditions.
    pub(super) fn subjects(&self) -> impl Iterator<Item = Arc<Subject>> {
        self.single.keys().map(CellName::subject).chain(self.lists.iter().map(Listed::subject))
    }

    pub(super) fn add_conditions(&self, mut transaction: Transaction) -> Transaction {
        for (cell, version) in &self.single {
            transaction = transaction.if_version(cell.key(), *version);
        }
        for list in &self.lists {
            transaction = transaction.if_extent(list.extent.clone(), list.condition.clone());
        }
        transaction
    }
}
