//! The buffered writes of a run: the operations that commit them, and what the function reads meanwhile.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use quoring_api::update::Refusal;
use serde_json::Value;

use super::{
    merge::merge,
    names::{CellName, Span},
};
use crate::{
    BatchOp, BatchReply, Bounds, Key, Timestamp,
    listing::RowName,
    turns::Subject,
    value::{now_ms, number},
};

/// The options of [`Tx::put_with`](crate::Tx::put_with). Of those about expiry and leases, the last counts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[must_use]
pub struct TxPutOptions {
    content_type: Option<String>,
    life: Option<Life>,
}

impl TxPutOptions {
    /// Gives the value a `Content-Type`.
    pub fn content_type(self, content_type: impl Into<String>) -> Self {
        Self { content_type: Some(content_type.into()), ..self }
    }

    /// Gives the cell a TTL in milliseconds, and no lease.
    pub fn ttl_ms(self, ttl_ms: u64) -> Self {
        Self { life: Some(Life::TtlMs(ttl_ms)), ..self }
    }

    /// Lets the cell expire at this time, and gives it no lease.
    pub fn expires_at(self, time: Timestamp) -> Self {
        Self { life: Some(Life::Until(time)), ..self }
    }

    /// Leaves the cell with the expiry that it has, even if the function has not read it, and with no lease.
    pub fn keep_ttl(self) -> Self {
        Self { life: Some(Life::KeptTtl), ..self }
    }

    /// Gives the cell to a lease, without a TTL of its own.
    pub fn lease(self, lease: impl Into<String>) -> Self {
        Self { life: Some(Life::Lease(lease.into())), ..self }
    }

    /// Removes the cell's TTL and lease.
    pub fn permanent(self) -> Self {
        Self { life: Some(Life::Permanent), ..self }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Life {
    /// The TTL and the lease from before the transaction.
    Kept,
    /// Only that TTL.
    KeptTtl,
    Permanent,
    TtlMs(u64),
    Until(Timestamp),
    Lease(String),
}

/// What the updates of a cell start from.
#[derive(Debug, Default)]
enum Base {
    #[default]
    Stored,
    Deleted,
    /// The deletion of its row removes the cell.
    RowDeleted,
    Put {
        bytes: Bytes,
        content_type: Option<String>,
        life: Life,
    },
}

#[derive(Debug)]
struct Update {
    change: Change,
    /// The TTL of a cell that the update creates.
    ttl_ms: Option<u64>,
}

#[derive(Debug)]
pub(super) enum Change {
    Add { by: i64, bounds: Bounds },
    Append(Bytes),
    Merge(Value),
}

/// The writes of a run, which take effect in the order of the fields.
#[derive(Debug, Default)]
pub(super) struct Writes {
    /// Writes that later ones hide, but which may still refuse the commit.
    hidden: Vec<BatchOp>,
    deleted_rows: BTreeSet<RowName>,
    cells: BTreeMap<CellName, Pending>,
}

impl Writes {
    pub(super) fn is_empty(&self) -> bool {
        self.cells.is_empty() && self.deleted_rows.is_empty()
    }

    pub(super) fn put(
        &mut self,
        cell: CellName,
        bytes: Bytes,
        options: &TxPutOptions,
        is_read_as_present: bool,
    ) {
        let old = self.cells.remove(&cell).unwrap_or_else(|| self.unwritten(&cell));
        let life = match (&options.life, old.life(is_read_as_present)) {
            (None, life) => life,
            (Some(Life::KeptTtl), _) if matches!(old.base, Base::Stored) => Life::KeptTtl,
            (Some(Life::KeptTtl), Life::Kept) => Life::KeptTtl,
            (Some(Life::KeptTtl), Life::Lease(_)) => Life::Permanent,
            (Some(Life::KeptTtl), life) => life,
            (Some(life), _) => life.clone(),
        };
        let touch = old.touch.filter(|_| matches!(options.life, None | Some(Life::KeptTtl)));
        self.hide(&cell, old);
        let base = Base::Put { bytes, content_type: options.content_type.clone(), life };
        self.cells.insert(cell, Pending { base, updates: Vec::new(), touch });
    }

    pub(super) fn delete(&mut self, cell: CellName) {
        if let Some(old) =
            self.cells.insert(cell.clone(), Pending { base: Base::Deleted, ..Pending::default() })
        {
            self.hide(&cell, old);
        }
    }

    pub(super) fn delete_row(&mut self, row: RowName) {
        for cell in Vec::from_iter(self.cells_in(&Span::of_row(&row)).cloned()) {
            if let Some(old) = self.cells.remove(&cell) {
                self.hide(&cell, old);
            }
        }
        self.deleted_rows.insert(row);
    }

    pub(super) fn update(&mut self, cell: CellName, change: Change, ttl_ms: Option<u64>) {
        self.pending(cell).updates.push(Update { change, ttl_ms });
    }

    /// Sets the TTL of a cell that exists.
    pub(super) fn touch(&mut self, cell: CellName, ttl_ms: Option<u64>) {
        self.pending(cell).touch = Some(ttl_ms);
    }

    fn pending(&mut self, cell: CellName) -> &mut Pending {
        let unwritten = self.unwritten(&cell);
        self.cells.entry(cell).or_insert(unwritten)
    }

    fn unwritten(&self, cell: &CellName) -> Pending {
        let is_deleted = !self.deleted_rows.is_empty() && self.has_deleted(&cell.row_name());
        Pending { base: if is_deleted { Base::RowDeleted } else { Base::Stored }, ..Pending::default() }
    }

    fn hide(&mut self, cell: &CellName, mut old: Pending) {
        let is_a_check = |update: &Update| match update.change {
            Change::Add { bounds, .. } => bounds != Bounds::default(),
            Change::Append(_) => false,
            Change::Merge(_) => true,
        };
        if old.updates.iter().any(is_a_check) {
            // The deletion of the row comes only after the hidden writes.
            if matches!(old.base, Base::RowDeleted) {
                old.base = Base::Deleted;
            }
            self.hidden.extend(old.into_operations(cell.key()));
        }
    }

    pub(super) fn has_deleted(&self, row: &RowName) -> bool {
        self.deleted_rows.contains(row)
    }

    pub(super) fn changes(&self, cell: &CellName) -> bool {
        self.cells.contains_key(cell) || !self.needs_stored(cell)
    }

    pub(super) fn changes_any(&self, span: &Span) -> bool {
        self.cells_in(span).next().is_some() || self.deleted_rows.iter().any(|row| span.has_row(row))
    }

    /// Returns the cells of a span that have writes of their own.
    pub(super) fn cells_in<'a>(&'a self, span: &'a Span) -> impl Iterator<Item = &'a CellName> {
        span.among(&self.cells).map(|(cell, _)| cell)
    }

    /// Returns the most items that a list of a span loses by these writes.
    pub(super) fn deletions_in(&self, span: &Span) -> usize {
        let is_deleted = |cell: &Pending| matches!(cell.base, Base::Deleted) && cell.updates.is_empty();
        span.among(&self.cells).filter(|(_, pending)| is_deleted(pending)).count()
            + self.deleted_rows.iter().filter(|row| span.has_row(row)).count()
    }

    /// Returns whether the function must have read a cell to know what the commit makes of it.
    pub(super) fn needs_stored(&self, cell: &CellName) -> bool {
        let unwritten = self.unwritten(cell);
        let base = &self.cells.get(cell).unwrap_or(&unwritten).base;
        matches!(base, Base::Stored | Base::Put { life: Life::KeptTtl, .. })
    }

    /// Returns what the commit will make of a stored cell.
    pub(super) fn applied_to(
        &self,
        cell: &CellName,
        stored: Option<&BatchReply>,
    ) -> Result<Option<BatchReply>, Refusal> {
        self.cells.get(cell).unwrap_or(&self.unwritten(cell)).applied_to(stored)
    }

    /// Returns the written cells and their rows.
    pub(super) fn subjects(&self) -> impl Iterator<Item = Arc<Subject>> {
        let rows = self.deleted_rows.iter().cloned().chain(self.cells.keys().map(CellName::row_name));
        rows.map(|row| Arc::new(Subject::Row(row))).chain(self.cells.keys().map(CellName::subject))
    }

    /// Takes the operations of the commit. The names of the written cells and rows stay.
    pub(super) fn take_operations(&mut self) -> Vec<BatchOp> {
        let mut operations = std::mem::take(&mut self.hidden);
        operations.extend(self.deleted_rows.iter().map(|row| BatchOp::delete_row(&row.table, &row.row)));
        for (cell, pending) in &mut self.cells {
            operations.extend(std::mem::take(pending).into_operations(cell.key()));
        }
        operations
    }
}

/// The writes to a cell, which take effect in the order of the fields.
#[derive(Debug, Default)]
struct Pending {
    base: Base,
    updates: Vec<Update>,
    /// The new TTL, or `Some(None)` for its removal. Only a cell that exists has one.
    touch: Option<Option<u64>>,
}

impl Pending {
    /// Returns what a further put keeps.
    fn life(&self, is_read_as_present: bool) -> Life {
        match (&self.base, self.updates.first()) {
            (Base::Put { life, .. }, _) => life.clone(),
            (Base::Stored, _) if is_read_as_present => Life::Kept,
            (_, Some(Update { ttl_ms: Some(ttl_ms), .. })) => Life::TtlMs(*ttl_ms),
            _ => Life::Permanent,
        }
    }

    fn applied_to(&self, stored: Option<&BatchReply>) -> Result<Option<BatchReply>, Refusal> {
        let mut cell = match &self.base {
            Base::Stored => stored.cloned(),
            Base::Deleted | Base::RowDeleted => None,
            Base::Put { bytes, content_type, life } => {
                let expires_at_ms = match life {
                    Life::Kept | Life::KeptTtl => stored.and_then(|stored| stored.expires_at_ms),
                    Life::TtlMs(ttl_ms) => Some(expiry(*ttl_ms)),
                    Life::Until(time) => Some(time.0),
                    Life::Permanent | Life::Lease(_) => None,
                };
                Some(BatchReply::new(0, Some(bytes.clone()), content_type.clone(), expires_at_ms))
            }
        };
        for update in &self.updates {
            let cell = cell.get_or_insert_with(|| update.missing_cell());
            cell.version = 0;
            cell.bytes = cell.bytes.as_deref().map(|bytes| update.applied_to(bytes)).transpose()?;
        }
        if let (Some(cell), Some(ttl_ms)) = (&mut cell, self.touch) {
            cell.expires_at_ms = ttl_ms.map(expiry);
        }
        Ok(cell)
    }

    fn into_operations(self, key: Key<'_>) -> impl Iterator<Item = BatchOp> {
        let base = match self.base {
            Base::Stored | Base::RowDeleted => None,
            Base::Deleted => Some(BatchOp::delete(key)),
            Base::Put { bytes, content_type, life } => {
                let put = content_type.into_iter().fold(BatchOp::put(key, bytes), BatchOp::content_type);
                Some(match life {
                    Life::Kept => put.keep_ttl().keep_lease(),
                    Life::KeptTtl => put.keep_ttl(),
                    Life::Permanent => put,
                    Life::TtlMs(ttl_ms) => put.ttl_ms(ttl_ms),
                    Life::Until(time) => put.expires_at(time),
                    Life::Lease(lease) => put.lease(lease),
                })
            }
        };
        let updates = self.updates.into_iter().map(move |Update { change, ttl_ms }| {
            let update = match change {
                Change::Add { by, bounds } => BatchOp::add(key, by).within(bounds),
                Change::Append(bytes) => BatchOp::append(key, bytes),
                Change::Merge(patch) => BatchOp::merge(key, patch),
            };
            ttl_ms.into_iter().fold(update, BatchOp::ttl_ms)
        });
        base.into_iter().chain(updates).chain(self.touch.map(|ttl_ms| BatchOp::touch(key, ttl_ms)))
    }
}

impl Update {
    /// Returns what a missing cell counts as.
    fn missing_cell(&self) -> BatchReply {
        let (value, content_type) = match self.change {
            Change::Add { .. } => ("0", Some("text/plain")),
            Change::Append(_) => ("", None),
            Change::Merge(_) => ("null", Some("application/json")),
        };
        BatchReply::new(0, Some(value.into()), content_type.map(str::to_owned), self.ttl_ms.map(expiry))
    }

    fn applied_to(&self, bytes: &[u8]) -> Result<Bytes, Refusal> {
        match &self.change {
            Change::Add { by, bounds } => {
                match number(bytes).ok_or(Refusal::NotANumber)?.checked_add(*by).ok_or(Refusal::Overflow)? {
                    sum if bounds.min.is_some_and(|min| sum < min) => Err(Refusal::BelowMin),
                    sum if bounds.max.is_some_and(|max| sum > max) => Err(Refusal::AboveMax),
                    sum => Ok(sum.to_string().into()),
                }
            }
            Change::Append(more) => Ok([bytes, &more[..]].concat().into()),
            Change::Merge(patch) => merge(bytes, patch).map(Bytes::from),
        }
    }
}

fn expiry(ttl_ms: u64) -> u64 {
    now_ms().saturating_add(ttl_ms)
}
