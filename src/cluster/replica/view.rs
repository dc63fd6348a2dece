//! A shard's state in the store, as the pure code reads it.

use std::{cell::Cell, ops::ControlFlow};

use bytes::Bytes;
use quoring_core::shard::{
    keys,
    view::{self, Fatal, Visit},
};
use raft_store::{StoreError, View};

/// Budget of a bounded scan: one for each cell, and one for each [`SCAN_BUDGET_BYTES`] of its value. That
/// takes a few ms at most.
const SCAN_BUDGET: usize = 4_096;
/// See [`SCAN_BUDGET`].
const SCAN_BUDGET_BYTES: usize = 1_024;
/// What it costs of [`SCAN_BUDGET`] to find a key, by a lookup or at the start of a scan.
const SEEK_COST: usize = 8;

/// Maximum number of consecutive deleted cells that a bounded scan skips.
const MAX_SKIPPED_TOMBSTONES: u64 = 4_096;

/// The budget of a bounded scan.
struct ScanBudget {
    remaining: Cell<usize>,
    /// Whether the scan ended before it was complete.
    is_exhausted: Cell<bool>,
}

impl ScanBudget {
    fn new() -> Self {
        Self { remaining: Cell::new(SCAN_BUDGET), is_exhausted: Cell::new(false) }
    }

    /// Spends a part of the budget, or breaks if less is left.
    fn spend(&self, cost: usize) -> ControlFlow<()> {
        let remaining = self.remaining.get().checked_sub(cost);
        self.remaining.set(remaining.unwrap_or(0));
        self.note(remaining.is_none());
        if remaining.is_some() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }

    /// Spends what a value that was read has cost. That ends only the next read.
    fn spend_on(&self, value: &[u8]) {
        self.remaining.set(self.remaining.get().saturating_sub(value.len() / SCAN_BUDGET_BYTES));
    }

    fn note(&self, is_incomplete: bool) {
        self.is_exhausted.set(self.is_exhausted.get() || is_incomplete);
    }

    /// Visits a cell, unless the budget is spent.
    fn visit(&self, key: &[u8], value: &[u8], visit: &mut Visit<'_>) -> ControlFlow<()> {
        self.spend(1)?;
        self.spend_on(value);
        visit(key, value)
    }
}

/// A view of a shard's applied state at one moment, for queries.
pub(crate) struct AppliedView {
    view: View,
    budget: Option<ScanBudget>,
    /// Whether a bounded view may read from files. If not, a read that needs them exhausts the budget.
    uses_files: bool,
    /// Whether its unbounded scans keep blocks in the cache.
    pub(super) fills_cache: bool,
}

impl AppliedView {
    /// Returns a view of the current state.
    pub(crate) fn of(reader: &raft_store::Reader) -> Result<Self, StoreError> {
        reader.view().map(Self::over)
    }

    /// Returns a view whose scans and lookups stop when they become many, for use on threads that must not be
    /// blocked. Without files, only lookups that the store's memory answers are within the budget.
    pub(crate) fn bounded_over(view: View, uses_files: bool) -> Self {
        Self { view, budget: Some(ScanBudget::new()), uses_files, fills_cache: true }
    }

    pub(super) fn over(view: View) -> Self {
        Self { view, budget: None, uses_files: true, fills_cache: true }
    }

    /// Returns whether a read of a bounded view has ended early: its results must not be used then.
    pub(crate) fn exceeded_budget(&self) -> bool {
        self.budget.as_ref().is_some_and(|budget| budget.is_exhausted.get())
    }

    /// Returns whether a scan may begin. Any scan may need files.
    fn may_scan(&self, budget: &ScanBudget) -> bool {
        self.budget.iter().for_each(|own| own.note(!self.uses_files));
        self.uses_files && budget.spend(SEEK_COST).is_continue()
    }

    fn scan_within(
        &self,
        budget: &ScanBudget,
        from: &[u8],
        to: &[u8],
        visit: &mut Visit<'_>,
    ) -> Result<(), Fatal> {
        if self.may_scan(budget) {
            let mut cells = self.view.scan_bounded(from, Some(to), MAX_SKIPPED_TOMBSTONES);
            cells.visit(|key, value| budget.visit(key, value, visit)).map_err(unreadable)?;
            budget.note(cells.is_incomplete());
        }
        Ok(())
    }
}

impl view::View for AppliedView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        let Some(budget) = &self.budget else { return self.view.get(key).map_err(unreadable) };
        // Every query begins with the counters of its shard, which would be half of the lookups of a get.
        if let Some(counters) = self.view.recall(key) {
            return Ok(counters);
        }
        if budget.spend(SEEK_COST).is_break() {
            return Ok(None);
        }
        let value = if self.uses_files { self.view.get(key).map(Some) } else { self.view.get_cached(key) };
        let value = value.map_err(unreadable)?;
        budget.note(value.is_none());
        if let Some(counters) = value.as_ref().filter(|_| keys::is_meta(key)) {
            self.view.remember(key, counters);
        }
        let value = value.flatten();
        budget.spend_on(value.as_deref().unwrap_or_default());
        Ok(value)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Fatal> {
        match &self.budget {
            Some(budget) => self.scan_within(budget, from, to, visit),
            None if self.fills_cache => self.view.scan(from, Some(to)).visit(visit).map_err(unreadable),
            None => self.view.scan_uncached(from, Some(to)).visit(visit).map_err(unreadable),
        }
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Fatal> {
        let Some(budget) = &self.budget else { return walk(self.view.scan_back(from, Some(to)), visit) };
        if self.may_scan(budget) {
            let mut cells = self.view.scan_back_bounded(from, Some(to), MAX_SKIPPED_TOMBSTONES);
            walk(cells.by_ref(), &mut |key, value| budget.visit(key, value, visit))?;
            budget.note(cells.is_incomplete());
        }
        Ok(())
    }

    fn probe(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<bool, Fatal> {
        let budget = ScanBudget::new();
        self.scan_within(&budget, from, to, visit)?;
        Ok(!budget.is_exhausted.get())
    }

    fn approximate_bytes(&self, from: &[u8], to: &[u8]) -> u64 {
        self.view.approximate_bytes(from, to)
    }
}

pub(super) fn unreadable(error: StoreError) -> Fatal {
    Fatal(error.to_string())
}

fn walk<K: AsRef<[u8]>, V: AsRef<[u8]>>(
    cells: impl Iterator<Item = Result<(K, V), StoreError>>,
    visit: &mut Visit<'_>,
) -> Result<(), Fatal> {
    for cell in cells {
        let (key, value) = cell.map_err(unreadable)?;
        if let ControlFlow::Break(()) = visit(key.as_ref(), value.as_ref()) {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use raft_store::{Options, Store};

    use super::{view::View as _, *};

    #[test]
    fn a_cached_view_leaves_every_scan_to_another_thread() {
        let reader = Store::open(Options::in_memory()).unwrap().reader(1);
        let exceeds = |read: &dyn Fn(&AppliedView)| {
            [true, false].map(|uses_files| {
                let view = AppliedView::bounded_over(reader.view().unwrap(), uses_files);
                read(&view);
                view.exceeded_budget()
            })
        };
        let visit = |_: &[u8], _: &[u8]| ControlFlow::Continue(());
        assert_eq!(exceeds(&|view| assert_eq!(view.get(b"a"), Ok(None))), [false, false]);
        assert_eq!(exceeds(&|view| view.scan(b"a", b"b", &mut { visit }).unwrap()), [false, true]);
        assert_eq!(exceeds(&|view| view.scan_back(b"a", b"b", &mut { visit }).unwrap()), [false, true]);
        assert_eq!(exceeds(&|view| _ = view.probe(b"a", b"b", &mut { visit }).unwrap()), [false, true]);
    }
}
