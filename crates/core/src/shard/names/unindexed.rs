//! A page by name while the index is incomplete: the first names of one part of the table. The parts follow
//! each other in ring order, and the caller merges their pages.

use std::{collections::BTreeMap, ops::ControlFlow};

use quoring_api::{
    ids::Position,
    names::{Detail, NamePage, NameRange, NameScan},
};

use super::page::{Met, Page};
use crate::{
    ring::partitioner::AnyPartitioner,
    shard::{
        keys,
        query::Reader,
        view::{Fatal, View, try_scan},
    },
};

/// This many bytes of a value count as one more cell of a part.
const BYTES_PER_CELL: usize = 1 << 10;

/// Returns the page of a part that ends with the row in which it reaches `budget` cells.
pub(super) fn page<V: View + ?Sized>(
    reader: &Reader<'_, V>,
    scan: &NameScan,
    budget: usize,
) -> Result<NamePage, Fatal> {
    let mut walk =
        Walk { page: Page::new(reader, scan, false), budget, met: None, last: None, first: BTreeMap::new() };
    let (mut from, to) = walk.keys();
    loop {
        try_scan(reader.view, (&from, &to), false, |key, bytes| walk.visit(key, bytes))?;
        let Some(met) = &walk.met else { break };
        from = keys::after_row(&scan.table, met.position, &met.row);
        let goes_on = met.is_wide();
        walk.end_row()?;
        if !goes_on {
            break;
        }
    }
    let Walk { mut page, mut first, .. } = walk;
    while page.result.boundary.is_none()
        && let Some((_, met)) = if scan.reverse { first.pop_last() } else { first.pop_first() }
    {
        page.add(met)?;
    }
    Ok(page.result)
}

struct Walk<'a, V: ?Sized> {
    page: Page<'a, V>,
    budget: usize,
    /// The row being read.
    met: Option<Met>,
    /// The position and the name of the row with which the budget was spent.
    last: Option<(u64, String)>,
    /// The first items so far by their names, each with one of its rows. It has one more than the page takes,
    /// which becomes the boundary.
    first: BTreeMap<String, Met>,
}

impl<V: View + ?Sized> Walk<'_, V> {
    /// Returns the keys from the start of the part to the last row that may be selected: `[from, to)`.
    fn keys(&self) -> (Vec<u8>, Vec<u8>) {
        let (reader, scan) = (self.page.reader, self.page.scan);
        let all = scan.ranges.first().zip(scan.ranges.last());
        let all = all.map(|(first, last)| NameRange { from: first.from.clone(), to: last.to.clone() });
        let arc = all.and_then(|names| reader.partitioner.arc_of_names(&names).intersect(&reader.key_range));
        let (mut from, mut to) = keys::table_in(&scan.table, arc.unwrap_or(reader.key_range));
        if reader.partitioner == AnyPartitioner::Ordered {
            let at = |row: &str| keys::at_row(&scan.table, AnyPartitioner::Ordered.position(row), row);
            if let Some(first) = scan.ranges.first() {
                from = from.max(at(&first.from));
            }
            if let Some(end) = scan.ranges.last().and_then(|last| last.to.as_deref()) {
                to = to.min(at(end));
            }
        }
        if let Some((position, row)) = &scan.part {
            from = from.max(keys::after_row(&scan.table, Position(*position), row));
        }
        (from, to)
    }

    fn visit(&mut self, key: &[u8], bytes: &[u8]) -> Result<ControlFlow<()>, Fatal> {
        let (name, scan) = (keys::read_cell(key)?, self.page.scan);
        if self.met.as_ref().is_some_and(|met| met.row != name.row) {
            self.end_row()?;
        }
        if self.met.is_none() {
            // Where rows keep their order on the ring, no later row can be among the first.
            let is_in_order = self.page.reader.partitioner == AnyPartitioner::Ordered && !scan.reverse;
            if is_in_order && self.first.len() > self.page.limit() {
                return Ok(ControlFlow::Break(()));
            }
            if self.page.examined >= self.budget {
                self.page.result.next_part = self.last.take();
                return Ok(ControlFlow::Break(()));
            }
        }
        self.page.examined += 1 + bytes.len() / BYTES_PER_CELL;
        let met = self.met.get_or_insert_with(|| {
            let is_selected = scan.selects(&name.row);
            Met::new(name.row.into_owned(), name.position, is_selected, false)
        });
        self.page.meet(met, name.column, bytes)?;
        Ok(if met.is_wide() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    }

    fn end_row(&mut self) -> Result<(), Fatal> {
        let Some(met) = self.met.take() else { return Ok(()) };
        let is_listed = self.page.is_listed(&met)?;
        if self.page.examined >= self.budget {
            self.last = Some((met.position.0, met.row.clone()));
        }
        if is_listed && self.page.scan.detail == Detail::Count {
            self.page.result.count += 1;
        } else if is_listed {
            self.first.insert(self.page.prefix_of(&met.row).unwrap_or(&met.row).to_owned(), met);
            if self.first.len() > self.page.limit() + 1 {
                let _ = if self.page.scan.reverse { self.first.pop_first() } else { self.first.pop_last() };
            }
        }
        Ok(())
    }
}
