//! Reads a whole row within the node's memory for rows.
//!
//! Every other query reads a page, but a row may have 64 MiB. A scan permit ends with the scan, while its
//! result lives until it is encoded. For example, 500 clients ask for one such row, and the threads that
//! encode are slower than those that scan: without a budget, the results pile up between the two.

use std::{
    cell::{Cell, RefCell},
    mem,
    ops::ControlFlow,
};

use bytes::Bytes;
use quoring_api::{command::QueryResult, error::Error};
use quoring_core::{
    additions::{AnyReading, AnyResult},
    shard::view::{Fatal, View, Visit},
};

use super::view::ShardView;
use crate::runtime::memory::{self, Reservation};

/// What a column takes beyond its name and its value: its place in a list that doubles, and its allocations.
const COLUMN_OVERHEAD_BYTES: usize = 192;

/// A view whose scans reserve memory for what they visit, and end if there is none.
pub(super) struct MeteredView {
    view: ShardView,
    memory: RefCell<Reservation>,
    visited_bytes: Cell<usize>,
    refusal: RefCell<Option<Error>>,
}

impl MeteredView {
    pub(super) fn new(view: ShardView, memory: Reservation) -> Self {
        Self { view, memory: memory.into(), visited_bytes: Cell::new(0), refusal: None.into() }
    }

    /// Returns a reading of this view, whose row holds the memory from now on. A scan that has ended for lack
    /// of memory has seen only a part of the row, so its reading is refused.
    pub(super) fn finish(self, mut reading: Option<AnyReading>) -> Result<Option<AnyReading>, Error> {
        if let Some(refusal) = self.refusal.into_inner() {
            return Err(refusal);
        }
        if let Some(AnyReading { result: AnyResult::Released(QueryResult::Row(columns)), .. }) = &mut reading
            && let Some((_, cell)) = columns.first_mut()
        {
            cell.bytes = memory::attach(mem::take(&mut cell.bytes), self.memory.into_inner());
        }
        Ok(reading)
    }
}

impl View for MeteredView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        self.view.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Fatal> {
        self.view.scan(from, to, &mut |key, value| {
            let bytes = self.visited_bytes.get() + key.len() + value.len() + COLUMN_OVERHEAD_BYTES;
            self.visited_bytes.set(bytes);
            if let Err(refusal) = self.memory.borrow_mut().grow_to(bytes) {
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
}
