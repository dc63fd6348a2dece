//! The shards as one page of a list sees them. The page keeps the rows of one shard while it waits for the
//! others, so those rows count against the memory for responses from the moment at which they arrive.

use std::sync::Arc;

use parking_lot::Mutex;
use quoring_api::{
    command::{Cell, Command, Query, QueryResult, Reply, ScannedRow},
    error::Error,
    names::NameItem,
};
use quoring_core::ring::map::IndexedMap;
use tokio::time::Instant;

use crate::{
    cluster::{
        router::{Consistency, QueryResponse, Target, across::Shards},
        rpc::shard::Covered,
    },
    runtime::{clock::Clock, memory::Reservation, read_cell::ReadCell},
};

/// About the memory of a row or a cell, besides its name and its value.
const ITEM_BYTES: usize = 96;

pub(crate) struct Metered<'a, S> {
    pub(crate) backend: &'a S,
    /// The bytes that have arrived, and their memory. A caller outside a gateway has no budget.
    held: Mutex<(usize, Option<&'a mut Reservation>)>,
}

impl<'a, S> Metered<'a, S> {
    pub(crate) fn new(backend: &'a S, memory: impl Into<Option<&'a mut Reservation>>) -> Self {
        Self { backend, held: Mutex::new((0, memory.into())) }
    }
}

impl<S: Shards> Shards for Metered<'_, S> {
    fn require_map(&self) -> Result<Arc<IndexedMap>, Error> {
        self.backend.require_map()
    }

    fn clock(&self) -> &Clock {
        self.backend.clock()
    }

    async fn write_covered(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<(Reply, Option<Covered>), Error> {
        self.backend.write_covered(command, deadline).await
    }

    async fn query_covered(
        &self,
        target: Target<'_>,
        query: Query,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<(QueryResponse, Option<Covered>), Error> {
        let reply = self.backend.query_covered(target, query, consistency, deadline).await?;
        let (bytes, memory) = &mut *self.held.lock();
        *bytes += size_bytes(&reply.0.result);
        memory.iter_mut().try_for_each(|memory| memory.grow_to(*bytes))?;
        Ok(reply)
    }
}

/// Counts values as in JSON, so that a page without room is refused before the work of escaping them.
fn size_bytes(result: &QueryResult) -> usize {
    let of_columns = |columns: &[(String, Cell)]| -> usize {
        columns.iter().map(|(name, cell)| ITEM_BYTES + name.len() + ReadCell::max_json_bytes(cell)).sum()
    };
    let of_row = |ScannedRow { row, columns, .. }: &ScannedRow| ITEM_BYTES + row.len() + of_columns(columns);
    let of_item = |item: &NameItem| match item {
        NameItem::Row(row) => of_row(row),
        NameItem::Prefix(prefix) => ITEM_BYTES + prefix.len(),
    };
    match result {
        QueryResult::Rows { rows, .. } => rows.iter().map(of_row).sum(),
        QueryResult::Names(page) => page.items.iter().map(of_item).sum(),
        QueryResult::Columns { columns, .. } => of_columns(columns),
        QueryResult::Cell(cell) => ITEM_BYTES + ReadCell::max_json_bytes(cell),
        QueryResult::Tables(tables) => tables.iter().map(|table| ITEM_BYTES + table.len()).sum(),
        _ => 0,
    }
}
