//! Reads a whole row within the node's memory for rows.
//!
//! Most queries read a page, but a row may have 64 MiB. A scan permit ends with the scan, while its
//! result lives until it is encoded. For example, 500 clients ask for one such row, and the threads that
//! encode are slower than those that scan: without a budget, the results pile up between the two.
//!
//! A page of a list finishes the row that it has begun, and a million tiny columns take 200 MB. A list
//! therefore takes the whole budget once its columns alone outgrow the budget. Ordinary pages reserve nothing
//! here, because the pages of one list from many shards would otherwise refuse each other.

use std::{
    cell::{Cell, RefCell},
    mem,
    ops::ControlFlow,
};

use bytes::Bytes;
use quoring_api::{
    command::QueryResult,
    error::Error,
    names::{Detail, NameItem},
};
use quoring_core::shard::{
    SCAN_MAX_CELLS,
    request::{Answer, Answered, Query},
    view::{Fatal, View, Visit},
};

use super::view::AppliedView;
use crate::runtime::memory::{self, Reservation, budgets::ROW_BUDGET};

/// What a column takes beyond its name and its value: its place in a list that doubles, and its allocations.
const COLUMN_OVERHEAD_BYTES: usize = 192;

/// How a query reserves memory for the columns that it visits.
#[derive(Clone, Copy)]
pub(super) struct Metering {
    /// A list skips many names and values, so it counts only the overhead of each column.
    counts_contents: bool,
    /// The bytes that need no reservation.
    free_bytes: usize,
}

impl Metering {
    /// Returns `None` for a query that returns no whole row.
    pub(super) fn of(query: &Query) -> Option<Self> {
        match query {
            Query::Row { .. } => Some(Self { counts_contents: true, free_bytes: 0 }),
            Query::Names(scan) if scan.detail == Detail::Count => None,
            Query::Scan(_) | Query::Names(_) => {
                let free_bytes = ROW_BUDGET.bytes().max(2 * SCAN_MAX_CELLS * COLUMN_OVERHEAD_BYTES);
                Some(Self { counts_contents: false, free_bytes })
            }
            _ => None,
        }
    }
}

/// A view whose scans reserve memory for what they visit, and end if there is none.
pub(super) struct MeteredView {
    view: AppliedView,
    metering: Metering,
    memory: RefCell<Reservation>,
    visited_bytes: Cell<usize>,
    refusal: RefCell<Option<Error>>,
}

impl MeteredView {
    pub(super) fn new(view: AppliedView, metering: Metering, memory: Reservation) -> Self {
        Self { view, metering, memory: memory.into(), visited_bytes: Cell::new(0), refusal: None.into() }
    }

    /// Returns a reading of this view, whose row holds the memory from now on. A scan that has ended for lack
    /// of memory has seen only a part of the row, so its reading is refused.
    pub(super) fn finish(self, mut reading: Option<Answered>) -> Result<Option<Answered>, Error> {
        if let Some(refusal) = self.refusal.into_inner() {
            return Err(refusal);
        }
        if let Some(Answered { answer: Answer::Plain(result), .. }) = &mut reading
            && self.memory.borrow().bytes() > 0
            && let Some(value) = value_of_widest_row(result)
        {
            *value = memory::attach(mem::take(value), self.memory.into_inner());
        }
        Ok(reading)
    }
}

/// Returns a value that lives as long as the row with the most columns.
fn value_of_widest_row(result: &mut QueryResult) -> Option<&mut Bytes> {
    let rows: Vec<_> = match result {
        QueryResult::Row(columns) => vec![columns],
        QueryResult::Rows { rows, .. } => rows.iter_mut().map(|row| &mut row.columns).collect(),
        QueryResult::Names(page) => page
            .items
            .iter_mut()
            .filter_map(|item| match item {
                NameItem::Row(row) => Some(&mut row.columns),
                NameItem::Prefix(_) => None,
            })
            .collect(),
        _ => return None,
    };
    let (_, cell) = rows.into_iter().max_by_key(|columns| columns.len())?.first_mut()?;
    Some(&mut cell.bytes)
}

impl View for MeteredView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        self.view.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Fatal> {
        self.view.scan(from, to, &mut |key, value| {
            let content_bytes = if self.metering.counts_contents { key.len() + value.len() } else { 0 };
            let bytes = self.visited_bytes.get() + content_bytes + COLUMN_OVERHEAD_BYTES;
            self.visited_bytes.set(bytes);
            if bytes > self.metering.free_bytes
                && let Err(refusal) = self.memory.borrow_mut().grow_to(bytes)
            {
                self.refusal.replace(Some(refusal));
                return ControlFlow::Break(());
            }
            visit(key, value)
        })
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Fatal> {
        self.view.scan_back(from, to, visit)
    }

    fn probe(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<bool, Fatal> {
        self.view.probe(from, to, visit)
    }

    fn approximate_bytes(&self, from: &[u8], to: &[u8]) -> u64 {
        self.view.approximate_bytes(from, to)
    }
}
