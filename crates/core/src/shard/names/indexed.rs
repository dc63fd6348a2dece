//! A page by name from a complete index. It costs what it returns: the walk seeks past the rest of a wide
//! row, and past the rest of a folded prefix.

use std::ops::ControlFlow;

use quoring_api::names::{Detail, NameItem, NamePage, NameRange, NameScan};

use super::page::{Met, Page, STEPS_PER_SEEK};
use crate::shard::{
    keys,
    query::{PROBE_CELLS, Reader},
    view::{Fatal, View, try_scan},
};

/// Returns a page that ends before the first row that it meets after `budget` entries.
pub(super) fn page<V: View + ?Sized>(
    reader: &Reader<'_, V>,
    scan: &NameScan,
    budget: usize,
) -> Result<NamePage, Fatal> {
    let mut walk = Walk { page: Page::new(reader, scan, true), budget, met: None, folded: 0, passed: None };
    let mut ranges = scan.ranges.iter();
    while walk.page.result.boundary.is_none()
        && let Some(range) = if scan.reverse { ranges.next_back() } else { ranges.next() }
    {
        walk.range(range.clone())?;
    }
    Ok(walk.page.result)
}

struct Walk<'a, V: ?Sized> {
    page: Page<'a, V>,
    budget: usize,
    /// The row being read.
    met: Option<Met>,
    /// The entries stepped over within the last item's prefix.
    folded: usize,
    /// The names that the walk is about to seek past.
    passed: Option<NameRange>,
}

impl<V: View + ?Sized> Walk<'_, V> {
    fn range(&mut self, mut range: NameRange) -> Result<(), Fatal> {
        let (reader, scan) = (self.page.reader, self.page.scan);
        loop {
            let (from, to) = reader.meta.name_index(reader.group).entries_in(&scan.table, &range);
            try_scan(reader.view, (&from, &to), scan.reverse, |key, bytes| self.visit(key, bytes))?;
            self.end_row()?;
            let reached = self.passed.take().and_then(|passed| passed.into_end(scan.reverse));
            match reached.and_then(|reached| range.intersect(&NameRange::beyond(&reached, scan.reverse))) {
                Some(rest) if self.page.result.boundary.is_none() => range = rest,
                _ => return Ok(()),
            }
        }
    }

    fn visit(&mut self, key: &[u8], bytes: &[u8]) -> Result<ControlFlow<()>, Fatal> {
        let (_, row, column) = keys::read_name(key)?;
        if self.met.as_ref().is_some_and(|met| met.row != row) {
            self.end_row()?;
            if self.page.result.boundary.is_some() {
                return Ok(ControlFlow::Break(()));
            }
        }
        let is_spent = self.page.examined >= self.budget;
        self.page.examined += 1;
        if let Some(NameItem::Prefix(prefix)) = self.page.result.items.last()
            && row.starts_with(prefix)
        {
            self.folded += 1;
            self.passed = (self.folded >= STEPS_PER_SEEK).then(|| NameRange::of_prefix(prefix));
        } else if self.met.is_none() && is_spent {
            self.page.stop_before(NameRange::of_name(&row));
            return Ok(ControlFlow::Break(()));
        } else {
            let met = self.met.get_or_insert_with(|| {
                let (reader, scan) = (self.page.reader, self.page.scan);
                let position = reader.partitioner.position(&row);
                Met::new(
                    row.into_owned(),
                    position,
                    reader.key_range.contains(position),
                    scan.detail != Detail::Count,
                )
            });
            self.page.meet(met, column, bytes)?;
            self.passed = met.is_wide().then(|| NameRange::of_name(&met.row));
        }
        Ok(if self.passed.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    }

    fn end_row(&mut self) -> Result<(), Fatal> {
        if let Some(met) = self.met.take()
            && self.page.is_listed(&met)?
        {
            self.page.add(met)?;
            self.folded = 0;
            // A full page looks only a little further, to tell whether anything follows.
            if self.page.is_full() {
                self.budget = self.budget.min(self.page.examined + PROBE_CELLS);
            }
        }
        Ok(())
    }
}
