//! The handle through which a function reads and writes.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use quoring_api::transaction::MAX_TXN_ITEMS;
use serde_json::Value;
use tokio::task::coop::consume_budget;

use super::{
    names::CellName,
    outside::OutsideWrites,
    reads::Reads,
    source::Source,
    writes::{Change, TxPutOptions, Writes},
};
use crate::{
    BatchOp, BatchReply, Bounds, Client, Error, GetResponse, Key, Request, Server, Transaction,
    calls::Outside, data::UNTYPED, listing::RowName, value::now_ms,
};

/// The store, as one run of a [transaction function](Client::transact_with) sees it.
///
/// Reads are linearizable and repeatable, and show the run's own writes, which have the version 0. Writes are
/// buffered until the function returns. After a call has failed, all further calls fail, and the run commits
/// nothing. Clones belong to the same run, and fail once it has ended.
#[derive(Debug, Clone)]
pub struct Tx {
    pub(super) client: Client,
    /// `None` after the run.
    run: Arc<Mutex<Option<Run>>>,
}

/// What a run has done.
#[derive(Debug, Default)]
pub(super) struct Run {
    pub(super) source: Source,
    pub(super) reads: Reads,
    pub(super) writes: Writes,
    pub(super) outside: OutsideWrites,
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
            let is_unknown = |cell: &&CellName| run.writes.needs_stored(cell) && !run.reads.knows(cell);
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
        self.with_run(|run| {
            cells.iter().map(|cell| Ok(self.view(run, cell)?.map(GetResponse::typed))).collect()
        })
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
            run.writes.put(cell, value, options, is_read_as_present);
            Ok(())
        })
    }

    /// Removes a cell, which need not exist.
    pub fn delete(&self, key: Key<'_>) -> Result<(), Error> {
        self.write(|writes| writes.delete(CellName::of(key)))
    }

    /// Removes all columns of a row, which need not exist. This does not read the row, so it causes no
    /// conflict.
    pub fn delete_row(&self, table: &str, row: &str) -> Result<(), Error> {
        self.write(|writes| writes.delete_row(RowName::new(table, row)))
    }

    /// Adds to a number, as [`Client::add`] does. This does not read the cell, so it causes no conflict.
    pub fn add(&self, key: Key<'_>, by: i64) -> Result<(), Error> {
        self.add_with(key, by, Bounds::default(), None)
    }

    /// Works as [`Tx::add`]. If the sum breaks a bound, the transaction [is refused](Error::is_refused). The
    /// TTL, in milliseconds, applies only to a new cell.
    pub fn add_with(&self, key: Key<'_>, by: i64, bounds: Bounds, ttl_ms: Option<u64>) -> Result<(), Error> {
        self.write(|writes| writes.update(CellName::of(key), Change::Add { by, bounds }, ttl_ms))
    }

    /// Appends to a value, as [`Client::append`] does. This does not read the cell either.
    pub fn append(&self, key: Key<'_>, bytes: Bytes) -> Result<(), Error> {
        self.append_with(key, bytes, None)
    }

    /// Works as [`Tx::append`]. The TTL, in milliseconds, applies only to a new cell.
    pub fn append_with(&self, key: Key<'_>, bytes: Bytes, ttl_ms: Option<u64>) -> Result<(), Error> {
        self.write(|writes| writes.update(CellName::of(key), Change::Append(bytes), ttl_ms))
    }

    /// Applies a JSON merge patch, as [`Client::merge`] does. This does not read the cell either.
    pub fn merge(&self, key: Key<'_>, patch: &Value) -> Result<(), Error> {
        self.merge_with(key, patch, None)
    }

    /// Works as [`Tx::merge`]. The TTL, in milliseconds, applies only to a new cell.
    pub fn merge_with(&self, key: Key<'_>, patch: &Value, ttl_ms: Option<u64>) -> Result<(), Error> {
        self.write(|writes| writes.update(CellName::of(key), Change::Merge(patch.clone()), ttl_ms))
    }

    /// Reads a cell and sets its TTL, in milliseconds; `None` removes it. Returns whether the cell exists.
    pub async fn touch(&self, key: Key<'_>, ttl_ms: Option<u64>) -> Result<bool, Error> {
        let exists = self.get(key).await?.is_some();
        if exists {
            self.write(|writes| writes.touch(CellName::of(key), ttl_ms))?;
        }
        Ok(exists)
    }

    pub(super) fn begin(client: Client, run: Run) -> Self {
        Self { client, run: Arc::new(Mutex::new(Some(run))) }
    }

    pub(super) fn end(&self) -> Run {
        self.lock().take().unwrap_or_default()
    }

    fn lock(&self) -> MutexGuard<'_, Option<Run>> {
        self.run.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes a step of a run that has neither ended nor failed. Every error of a call must come from here.
    pub(super) fn with_run<T>(&self, step: impl FnOnce(&mut Run) -> Result<T, Error>) -> Result<T, Error> {
        let mut run = self.lock();
        let run =
            run.as_mut().ok_or_else(|| self.invalid("this run of the transaction function has ended"))?;
        if let Some(failure) = &run.failure {
            return Err(failure.clone());
        }
        step(run).inspect_err(|error| run.failure = Some(error.clone()))
    }

    fn write(&self, change: impl FnOnce(&mut Writes)) -> Result<(), Error> {
        self.with_run(|run| {
            change(&mut run.writes);
            Ok(())
        })
    }

    pub(super) fn invalid(&self, why: impl Into<String>) -> Error {
        Error::invalid(self.client.server(), why.into())
    }

    pub(super) fn contradiction(&self) -> Error {
        Error::conflict(self.client.server(), "another write has changed what the function has read".into())
    }

    /// Returns a cell as the run sees it.
    pub(super) fn view(&self, run: &Run, cell: &CellName) -> Result<Option<BatchReply>, Error> {
        let shown = run.writes.applied_to(cell, run.reads.present.get(cell));
        shown.map_err(|why| Error::refused(self.client.server(), &cell.row, why))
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
}

impl Outside for Tx {
    fn note(
        &self,
        request: &Request,
        servers: &[Server],
        is_transaction: bool,
    ) -> Result<Option<u64>, Error> {
        let mut run = self.lock();
        // A client of another cluster changes other cells.
        let is_same_cluster = servers.iter().any(|server| self.client.servers().contains(server));
        let Some(run) = run.as_mut().filter(|_| is_same_cluster) else { return Ok(None) };
        let number = run.outside.note(request, &run.reads, is_transaction);
        if number.is_some() && run.outside.is_forbidden {
            return Err(run
                .failure
                .insert(Error::spoiled(self.client.server(), run.outside.explain()))
                .clone());
        }
        Ok(number)
    }

    fn retract(&self, number: u64) {
        if let Some(run) = self.lock().as_mut() {
            run.outside.retract(number);
        }
    }
}
