//! What one run of a function has read, and the conditions under which all of that still holds.

use std::collections::BTreeMap;

use quoring_api::{
    command::{KV_COLUMN, KV_TABLE, Version},
    names::NameRange,
};

use crate::{
    BatchReply, Key, RangeCondition, Transaction,
    listing::{ListJson, RangeJson},
    turns::Subject,
};

/// The one name of a cell that both forms of a [`Key`] may stand for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CellName {
    table: String,
    pub(super) row: String,
    pub(super) column: String,
}

impl CellName {
    pub(super) fn of(key: Key<'_>) -> Self {
        let (table, row, column) = match key {
            Key::Flat(key) => (KV_TABLE, key, KV_COLUMN),
            Key::Cell { table, row, column } => (table, row, column),
        };
        Self { table: table.into(), row: row.into(), column: column.into() }
    }

    pub(super) fn key(&self) -> Key<'_> {
        if self.is_flat() { Key::Flat(&self.row) } else { Key::cell(&self.table, &self.row, &self.column) }
    }

    fn subject(&self) -> Subject {
        Subject::Cell([&self.table, &self.row, &self.column].map(String::clone))
    }

    fn is_flat(&self) -> bool {
        self.table == KV_TABLE && self.column == KV_COLUMN
    }
}

/// The cells of some rows of a table, or else some flat keys.
#[derive(Debug)]
pub(super) struct Span {
    pub(super) table: Option<String>,
    pub(super) names: NameRange,
}

impl Span {
    fn contains(&self, cell: &CellName) -> bool {
        self.table.as_ref().map_or_else(|| cell.is_flat(), |table| *table == cell.table)
            && self.names.contains(&cell.row)
    }

    fn intersect(&self, other: &Self) -> Option<NameRange> {
        self.names.intersect(&other.names).filter(|_| self.table == other.table)
    }

    /// Returns the entries of its cells.
    pub(super) fn among<'a, V>(
        &'a self,
        cells: &'a BTreeMap<CellName, V>,
    ) -> impl Iterator<Item = (&'a CellName, &'a V)> {
        let table = self.table.as_deref().unwrap_or(KV_TABLE);
        cells
            .range(CellName::of(Key::cell(table, &self.names.from, ""))..)
            .take_while(move |(cell, _)| cell.table == table && self.names.contains(&cell.row))
            .filter(move |(cell, _)| self.contains(cell))
    }
}

#[derive(Debug)]
struct Listed {
    bounds: RangeJson,
    digest: String,
    /// The part of the bounds that the list has reached.
    span: Span,
    has_values: bool,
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
    fn version(&self, cell: &CellName) -> Option<Version> {
        let is_read =
            || self.single.contains_key(cell) || self.lists.iter().any(|list| list.span.contains(cell));
        self.present.get(cell).map(|known| known.version).or_else(|| is_read().then_some(0))
    }

    /// Returns whether the cell's value, or its absence, is known.
    pub(super) fn knows(&self, cell: &CellName) -> bool {
        self.present.get(cell).map_or_else(|| self.version(cell).is_some(), |known| known.bytes.is_some())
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

    /// Notes that `span` has exactly these cells.
    pub(super) fn note_list(
        &mut self,
        list: ListJson,
        digest: String,
        span: Span,
        cells: Vec<(CellName, BatchReply)>,
    ) -> Result<(), Contradiction> {
        let count = cells.len();
        cells.into_iter().try_for_each(|(cell, found)| self.note(cell, Some(found)))?;
        if span.among(&self.present).count() != count {
            return Err(Contradiction);
        }
        // The digest now stands for these reads, which would otherwise count twice against the limits.
        self.single.retain(|cell, _| !span.contains(cell));
        self.lists.retain(|old| {
            (old.has_values && !list.values) || old.span.intersect(&span).as_ref() != Some(&old.span.names)
        });
        self.lists.push(Listed { bounds: list.range, digest, span, has_values: list.values });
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
    pub(super) fn changed_by<V>(&self, writes: &BTreeMap<CellName, V>) -> Vec<Subject> {
        let cells = writes.keys().filter(|cell| self.single.contains_key(*cell)).map(CellName::subject);
        let lists = self.lists.iter().filter(|list| list.span.among(writes).next().is_some());
        cells.chain(lists.map(|list| Subject::Range(list.bounds.clone()))).collect()
    }

    /// Returns the subject of the condition with this index.
    pub(super) fn subject(&self, index: usize) -> Option<Subject> {
        match self.single.keys().nth(index) {
            Some(cell) => Some(cell.subject()),
            None => Some(Subject::Range(self.lists.get(index - self.single.len())?.bounds.clone())),
        }
    }

    pub(super) fn add_conditions(&self, mut transaction: Transaction) -> Transaction {
        for (cell, version) in &self.single {
            transaction = transaction.if_version(cell.key(), *version);
        }
        for list in &self.lists {
            transaction =
                transaction.if_range(list.bounds.clone(), RangeCondition::Digest(list.digest.clone()));
        }
        transaction
    }
}
