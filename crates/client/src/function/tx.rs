//! The handle through which a function reads and writes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use quoring_api::{
    command::KV_COLUMN,
    error::Outcome,
    names::{NameRange, after_name},
    transaction::MAX_TXN_ITEMS,
};
use tokio::task::coop::consume_budget;

use super::{
    reads::{CellName, Contradiction, Reads, Span},
    source::{MAX_FUNCTION_LISTS, Source},
    writes::{Pending, TxPutOptions, Update},
};
use crate::{
    BatchOp, BatchReply, Client, Column, Consistency, Error, GetResponse, Key, ListOptions, ListedKey,
    Listing, Row, Transaction, listing::ListJson, value::now_ms,
};

/// The highest limit that a node accepts for a list.
const MAX_FUNCTION_LIST_ITEMS: usize = 10_000;

/// What a plain get reports for a value that was stored without a type.
const UNTYPED: &str = "application/octet-stream";

/// The store, as one run of a [transaction function](Client::transact_with) sees it.
///
/// Reads are linearizable and repeatable, and show the run's own writes, which have the version 0. Writes are
/// buffered until the function returns. After a call has failed, all further calls fail, and the run commits
/// nothing. Clones belong to the same run, and fail once it has ended.
#[derive(Debug, Clone)]
pub struct Tx {
    client: Client,
    /// `None` after the run.
    run: Arc<Mutex<Option<Run>>>,
}

/// What a run has done.
#[derive(Debug, Default)]
pub(super) struct Run {
    pub(super) source: Source,
    pub(super) reads: Reads,
    pub(super) writes: BTreeMap<CellName, Pending>,
    /// The first error of a call, which the function may have ignored.
    pub(super) failure: Option<Error>,
}

impl Tx {
    /// Reads a cell; `None` if it is missing.
    pub async fn get(&self, key: Key<'_>) -> Result<Option<GetResponse>, Error> {
        Ok(self.get_many(&[key]).await?.pop().flatten())
    }

    /// Works as [`Tx::get`] for several cells, with one request.
    pub async fn get_many(&self, keys: &[Key<'_>]) -> Result<Vec<Option<GetResponse>>, Error> {
        // An inconsistent view may lead a function in a circle of cached reads, which its deadline must end.
        consume_budget().await;
        let cells: Vec<_> = keys.iter().copied().map(CellName::of).collect();
        let unknown = self.with_run(|run| {
            let is_unknown = |cell: &&CellName| {
                run.writes.get(*cell).is_none_or(Pending::needs_stored_value) && !run.reads.knows(cell)
            };
            let unknown = Vec::from_iter(cells.iter().filter(is_unknown).cloned().collect::<BTreeSet<_>>());
            if run.reads.conditions_with(&unknown) > MAX_TXN_ITEMS {
                return Err(self
                    .invalid(format!("a transaction reads at most {MAX_TXN_ITEMS} cells outside of lists")));
            }
            Ok(unknown)
        })?;
        if !unknown.is_empty() {
            // Boxed, so that the futures of functions stay small.
            let found = Box::pin(self.fetch(&unknown)).await;
            self.with_run(|run| {
                for (cell, found) in unknown.into_iter().zip(found?) {
                    if run.reads.note(cell, found).is_err() {
                        // A function that fetches the values of listed names would get only a little further.
                        let bare = run.reads.present.iter().filter(|(_, known)| known.bytes.is_none());
                        run.source.asked_cells.extend(bare.map(|(cell, _)| cell.clone()));
                        return Err(self.contradiction());
                    }
                }
                Ok(())
            })?;
        }
        let shown = |mut cell: BatchReply| {
            cell.content_type.get_or_insert_with(|| UNTYPED.to_owned());
            GetResponse::of(cell)
        };
        self.with_run(|run| cells.iter().map(|cell| Ok(self.view(run, cell)?.map(shown))).collect())
    }

    /// Lists flat keys by name. The [limit](ListOptions::limit) is that of the whole list, and the function
    /// does not depend on the names beyond it. Delimiters, cursors and the ring's order are refused.
    pub async fn list_keys(&self, options: &ListOptions) -> Result<Vec<ListedKey>, Error> {
        let rows = self.list(options.in_transaction(None)).await?;
        let key = |mut row: Row| Some(ListedKey { cell: row.columns.remove(KV_COLUMN)?, key: row.row });
        Ok(rows.into_iter().filter_map(key).collect())
    }

    /// Works as [`Tx::list_keys`] for the rows of a table. The table need not exist.
    pub async fn list_rows(&self, table: &str, options: &ListOptions) -> Result<Vec<Row>, Error> {
        self.list(options.in_transaction(Some(table))).await
    }

    /// Writes a cell. If the function has read or put it before, it keeps its TTL and its lease.
    pub fn put(&self, key: Key<'_>, value: Bytes) -> Result<(), Error> {
        self.put_with(key, value, &TxPutOptions::default())
    }

    /// Works as [`Tx::put`], with options.
    pub fn put_with(&self, key: Key<'_>, value: Bytes, options: &TxPutOptions) -> Result<(), Error> {
        self.with_run(|run| {
            let cell = CellName::of(key);
            let is_read_as_present = run.reads.present.contains_key(&cell);
            run.writes.entry(cell).or_default().put(value, options, is_read_as_present);
            Ok(())
        })
    }

    /// Removes a cell, which need not exist.
    pub fn delete(&self, key: Key<'_>) -> Result<(), Error> {
        self.write(key, Pending::delete)
    }

    /// Adds to a number, as [`Client::add`] does. This does not read the cell, so it causes no conflict.
    pub fn add(&self, key: Key<'_>, by: i64) -> Result<(), Error> {
        self.write(key, |pending| pending.updates.push(Update::Add(by)))
    }

    /// Appends to a value, as [`Client::append`] does. This does not read the cell either.
    pub fn append(&self, key: Key<'_>, bytes: Bytes) -> Result<(), Error> {
        self.write(key, |pending| pending.updates.push(Update::Append(bytes)))
    }

    /// Reads a cell and sets its TTL, in milliseconds; `None` removes it. Returns whether the cell exists.
    pub async fn touch(&self, key: Key<'_>, ttl_ms: Option<u64>) -> Result<bool, Error> {
        let exists = self.get(key).await?.is_some();
        if exists {
            self.write(key, |pending| pending.touch = Some(ttl_ms))?;
        }
        Ok(exists)
    }

    pub(super) fn begin(client: &Client, source: Source) -> Self {
        let run = Arc::new(Mutex::new(Some(Run { source, ..Run::default() })));
        Self { client: client.with_consistency(Consistency::Linearizable), run }
    }

    pub(super) fn end(&self) -> Run {
        self.lock().take().unwrap_or_default()
    }

    fn lock(&self) -> MutexGuard<'_, Option<Run>> {
        self.run.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes a step of a run that has neither ended nor failed. Every error of a call must come from here.
    fn with_run<T>(&self, step: impl FnOnce(&mut Run) -> Result<T, Error>) -> Result<T, Error> {
        let mut run = self.lock();
        let run =
            run.as_mut().ok_or_else(|| self.invalid("this run of the transaction function has ended"))?;
        if let Some(failure) = &run.failure {
            return Err(failure.clone());
        }
        step(run).inspect_err(|error| run.failure = Some(error.clone()))
    }

    fn write(&self, key: Key<'_>, change: impl FnOnce(&mut Pending)) -> Result<(), Error> {
        self.with_run(|run| {
            change(run.writes.entry(CellName::of(key)).or_default());
            Ok(())
        })
    }

    fn invalid(&self, why: impl Into<String>) -> Error {
        Error::invalid(self.client.server(), why.into())
    }

    fn contradiction(&self) -> Error {
        Error::conflict(self.client.server(), "another write has changed what the function has read".into())
    }

    /// Returns a cell as the run sees it.
    fn view(&self, run: &Run, cell: &CellName) -> Result<Option<BatchReply>, Error> {
        let stored = run.reads.present.get(cell);
        let Some(pending) = run.writes.get(cell) else { return Ok(stored.cloned()) };
        pending.applied_to(stored).map_err(|why| Error::refused(self.client.server(), &cell.row, why))
    }

    /// Returns the rows of a span that has been listed, as the run sees them, in ascending order.
    fn view_rows(&self, run: &Run, span: &Span, has_values: bool) -> Result<Vec<Row>, Error> {
        let stored = span.among(&run.reads.present).map(|(cell, _)| cell);
        let names: BTreeSet<_> = stored.chain(span.among(&run.writes).map(|(cell, _)| cell)).collect();
        let mut rows = BTreeMap::<String, BTreeMap<String, Column>>::new();
        for name in names {
            let Some(cell) = self.view(run, name)? else { continue };
            rows.entry(name.row.clone())
                .or_default()
                .insert(name.column.clone(), cell.into_column(has_values));
        }
        Ok(rows.into_iter().map(|(row, columns)| Row { row, columns, too_large: false }).collect())
    }

    async fn fetch(&self, cells: &[CellName]) -> Result<Vec<Option<BatchReply>>, Error> {
        if let Some(fetched) = self.with_run(|run| Ok(run.source.cells(cells)))? {
            return Ok(fetched);
        }
        let [cell] = cells else {
            let gets =
                cells.iter().fold(Transaction::new(), |gets, cell| gets.then(BatchOp::get(cell.key())));
            return self.client.transact(&gets).await;
        };
        match self.client.get(cell.key()).await {
            Ok(got) => {
                let expires_at_ms = got.ttl_left_ms.map(|left| now_ms().saturating_add(left));
                let content_type = got.content_type.filter(|name| name != UNTYPED);
                Ok(vec![Some(BatchReply::new(got.version, Some(got.bytes), content_type, expires_at_ms))])
            }
            Err(error) if error.is_not_found() => Ok(vec![None]),
            Err(error) => Err(error),
        }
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

    /// Reads the start of the rest of a list, which has `listed` items so far.
    async fn fetch_list(&self, mut list: ListJson, rest: Span, listed: usize) -> Result<(), Error> {
        let deleted = self.with_run(|run| {
            if run.reads.list_count() >= MAX_FUNCTION_LISTS {
                return Err(self.invalid(format!("a transaction reads at most {MAX_FUNCTION_LISTS} ranges")));
            }
            Ok(rest.among(&run.writes).filter(|(_, pending)| pending.is_deleted()).count())
        })?;
        list.limit =
            list.limit.map(|limit| (limit as usize - listed + deleted).min(MAX_FUNCTION_LIST_ITEMS) as u32);
        let replies = match self.with_run(|run| Ok(run.source.list(&list)))? {
            Some(fetched) => Ok(fetched),
            None => self.client.transact(&Transaction::new().then(BatchOp::list(list.clone()))).await,
        };
        self.with_run(|run| {
            let incomplete =
                || Error::unexpected_response(self.client.server(), "an incomplete list", Outcome::None);
            let listing = replies?.pop().flatten().and_then(|reply| reply.listing);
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
                for (column, cell) in columns {
                    cells.push((CellName::of(Key::cell(table, &row, &column)), BatchReply::of(cell)));
                }
            }
            let reached = match cells.last().filter(|_| more) {
                Some((last, _)) if list.reverse => NameRange { from: last.row.clone(), to: None },
                Some((last, _)) => NameRange { from: String::new(), to: Some(after_name(&last.row)) },
                None => NameRange::default(),
            };
            let span =
                Span { names: rest.names.intersect(&reached).ok_or_else(incomplete)?, table: rest.table };
            run.reads.note_list(list, digest, span, cells).map_err(|Contradiction| self.contradiction())
        })
    }
}
