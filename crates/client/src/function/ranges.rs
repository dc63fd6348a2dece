//! The reads by which a function also depends on the cells that are not there: those of rows and of ranges.

use std::collections::{BTreeMap, BTreeSet};

use quoring_api::{
    command::KV_COLUMN,
    error::Outcome,
    names::{NameRange, after_name},
};
use tokio::task::coop::consume_budget;

use super::{
    names::{CellName, Span},
    reads::{Contradiction, Listed},
    source::MAX_FUNCTION_LISTS,
    tx::{Run, Tx},
};
use crate::{
    BatchOp, BatchReply, Column, Error, Key, ListOptions, ListedKey, Listing, RangeCondition, Row,
    Transaction,
    listing::{Extent, ListJson, RowName},
};

/// The highest limit that a node accepts for a list.
const MAX_FUNCTION_LIST_ITEMS: usize = 10_000;

impl Tx {
    /// Reads all columns of a row; `None` if it has none. Only the row's own shard takes part, and a column
    /// that appears or vanishes is a conflict.
    pub async fn row(&self, table: &str, row: &str) -> Result<Option<Row>, Error> {
        consume_budget().await;
        let row = RowName::new(table, row);
        if !self.with_run(|run| Ok(run.writes.has_deleted(&row) || run.reads.knows_row(&row)))? {
            Box::pin(self.fetch_row(&row)).await?;
        }
        Ok(self.with_run(|run| self.view_rows(run, &Span::of_row(&row), true))?.pop())
    }

    /// Lists flat keys by name. The [limit](ListOptions::limit) counts as a total, and the function does not
    /// depend on the names beyond it. Delimiters, cursors and the ring's order are refused.
    pub async fn list_keys(&self, options: &ListOptions) -> Result<Vec<ListedKey>, Error> {
        let rows = self.list(options.in_transaction(None)).await?;
        let key = |mut row: Row| Some(ListedKey { cell: row.columns.remove(KV_COLUMN)?, key: row.row });
        Ok(rows.into_iter().filter_map(key).collect())
    }

    /// Works as [`Tx::list_keys`] for the rows of a table. The table need not exist.
    pub async fn list_rows(&self, table: &str, options: &ListOptions) -> Result<Vec<Row>, Error> {
        self.list(options.in_transaction(Some(table))).await
    }

    /// Returns the rows of a span that has been read, as the run sees them, in ascending order.
    fn view_rows(&self, run: &Run, span: &Span, has_values: bool) -> Result<Vec<Row>, Error> {
        let stored = span.among(&run.reads.present).map(|(cell, _)| cell);
        let names: BTreeSet<_> = stored.chain(run.writes.cells_in(span)).collect();
        let mut rows = BTreeMap::<String, BTreeMap<String, Column>>::new();
        for name in names {
            let Some(cell) = self.view(run, name)? else { continue };
            rows.entry(name.row.clone())
                .or_default()
                .insert(name.column.clone(), cell.into_column(has_values));
        }
        Ok(rows.into_iter().map(|(row, columns)| Row { row, columns, too_large: false }).collect())
    }

    /// Walks through a range part by part, and fetches the parts that no earlier list has read.
    async fn list(&self, mut list: ListJson) -> Result<Vec<Row>, Error> {
        consume_budget().await;
        self.with_run(|_| self.check(&list))?;
        let (limit, mut rows) = (list.limit.map_or(usize::MAX, |limit| limit as usize), Vec::new());
        while let Some(names) = list.range.names().filter(|_| rows.len() < limit) {
            let rest = Span { table: list.range.table.clone(), names };
            let Some(names) = self.with_run(|run| Ok(run.reads.known_start(&rest, &list)))? else {
                Box::pin(self.fetch_list(list.clone(), rest, rows.len())).await?;
                continue;
            };
            let part = Span { table: rest.table, names };
            let found = self.with_run(|run| self.view_rows(run, &part, list.values))?;
            let is_last = part.names == rest.names;
            if list.reverse {
                rows.extend(found.into_iter().rev());
                list.range.to = Some(part.names.from);
            } else {
                rows.extend(found);
                list.range.from = part.names.to;
            }
            if is_last {
                break;
            }
        }
        rows.truncate(limit);
        Ok(rows)
    }

    /// Refuses what a node would refuse, since a list may need no request.
    fn check(&self, list: &ListJson) -> Result<(), Error> {
        if list.order.is_some() || list.delimiter.is_some() || list.cursor.is_some() {
            return Err(self.invalid("a list in a transaction is by name, without a delimiter or a cursor"));
        }
        if list.limit.is_some_and(|limit| limit == 0 || limit as usize > MAX_FUNCTION_LIST_ITEMS) {
            return Err(self.invalid(format!("the limit of a list is from 1 to {MAX_FUNCTION_LIST_ITEMS}")));
        }
        Ok(())
    }

    /// Reads a range or a row. The caller passes an error on to the run.
    async fn fetch_extent(&self, read: BatchOp) -> Result<Option<BatchReply>, Error> {
        let fetched = self.with_run(|run| {
            if run.reads.list_count() >= MAX_FUNCTION_LISTS {
                return Err(
                    self.invalid(format!("a transaction reads at most {MAX_FUNCTION_LISTS} ranges and rows"))
                );
            }
            Ok(run.source.list(&read))
        })?;
        let mut replies = match fetched {
            Some(fetched) => fetched,
            None => self.client.transact(&Transaction::new().then(read)).await?,
        };
        Ok(replies.pop().flatten())
    }

    async fn fetch_row(&self, row: &RowName) -> Result<(), Error> {
        let reply = self.fetch_extent(BatchOp::row(&row.table, &row.row)).await;
        self.with_run(|run| {
            let (condition, columns) = match reply?.map(|reply| reply.row) {
                None => (RangeCondition::Empty, BTreeMap::new()),
                Some(Some(found)) => (RangeCondition::Digest(found.digest), found.columns),
                Some(None) => {
                    let what = "a row without its columns";
                    return Err(Error::unexpected_response(self.client.server(), what, Outcome::None));
                }
            };
            let (extent, span) = (Extent::Row(row.clone()), Span::of_row(row));
            let cells = cells_of(&row.table, &row.row, columns).collect();
            let listed = Listed { extent, condition, span, has_values: true };
            run.reads.note_list(listed, cells).map_err(|Contradiction| self.contradiction())
        })
    }

    /// Reads the start of the rest of a list, which has `listed` items so far.
    async fn fetch_list(&self, mut list: ListJson, rest: Span, listed: usize) -> Result<(), Error> {
        let deleted = self.with_run(|run| Ok(run.writes.deletions_in(&rest)))?;
        list.limit =
            list.limit.map(|limit| (limit as usize - listed + deleted).min(MAX_FUNCTION_LIST_ITEMS) as u32);
        let reply = self.fetch_extent(BatchOp::list(list.clone())).await;
        self.with_run(|run| {
            let incomplete =
                || Error::unexpected_response(self.client.server(), "an incomplete list", Outcome::None);
            let listing = reply?.and_then(|reply| reply.listing);
            let Listing { keys, rows, digest, more } = *listing.ok_or_else(incomplete)?;
            let mut cells = Vec::new();
            for ListedKey { key, cell } in keys {
                cells.push((CellName::of(Key::Flat(&key)), BatchReply::of(cell)));
            }
            let table = rest.table.as_deref().unwrap_or_default();
            for Row { row, columns, too_large } in rows {
                if too_large {
                    return Err(incomplete());
                }
                cells.extend(cells_of(table, &row, columns));
            }
            let reached = match cells.last().filter(|_| more) {
                Some((last, _)) if list.reverse => NameRange { from: last.row.clone(), to: None },
                Some((last, _)) => NameRange { from: String::new(), to: Some(after_name(&last.row)) },
                None => NameRange::default(),
            };
            let span =
                Span { names: rest.names.intersect(&reached).ok_or_else(incomplete)?, table: rest.table };
            let (extent, condition) = (Extent::Range(list.range), RangeCondition::Digest(digest));
            let listed = Listed { extent, condition, span, has_values: list.values };
            run.reads.note_list(listed, cells).map_err(|Contradiction| self.contradiction())
        })
    }
}

fn cells_of(
    table: &str,
    row: &str,
    columns: BTreeMap<String, Column>,
) -> impl Iterator<Item = (CellName, BatchReply)> {
    let cell = move |column: &str| CellName::of(Key::cell(table, row, column));
    columns.into_iter().map(move |(column, found)| (cell(&column), BatchReply::of(found)))
}
