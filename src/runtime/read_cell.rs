//! A cell that a request has read, with its lease as a field.
//!
//! A shard sends the id of the lease [inside the content type](split_note), because the released [`Cell`] has
//! no field for it. This file is the server's only decoder of that form. A cell that leaves the server either
//! becomes a [`ReadCell`], or passes [`WithoutLeases`].

use quoring_api::{
    command::{Cell, OpResult, QueryResult, Reply, Timestamp, WriteResult},
    names::NameItem,
    transaction::StepReply,
};
use quoring_core::shard::{
    leases::{set_note, split_note},
    ranges::Found,
    reads,
    request::{Answer, Response},
};

use super::json_size;

/// The most bytes that a cell's lease takes in JSON, beyond its id.
const LEASE_BYTES: usize = 64;

#[derive(Debug, Clone)]
pub(crate) struct ReadCell {
    /// The cell as it was written.
    pub(crate) cell: Cell,
    /// Boxed, because most cells have no lease.
    pub(crate) lease: Option<Box<Lease>>,
}

/// The lease that owns a cell.
#[derive(Debug, Clone)]
pub(crate) struct Lease {
    pub(crate) id: String,
    /// Whether the caller may see the id. This begins as false, so a route that forgets to check shows no id.
    pub(crate) is_id_visible: bool,
    /// The end of the lease, once the lease's own shard has reported it.
    pub(crate) ends_at: Option<Timestamp>,
}

impl ReadCell {
    /// Decodes a cell that a shard has sent.
    pub(crate) fn decode(mut cell: Cell) -> Self {
        let lease =
            take_lease(&mut cell).map(|id| Box::new(Lease { id, is_id_visible: false, ends_at: None }));
        Self { cell, lease }
    }

    pub(crate) fn decode_columns(columns: Vec<(String, Cell)>) -> Vec<(String, Self)> {
        columns.into_iter().map(|(name, cell)| (name, Self::decode(cell))).collect()
    }

    /// Returns the size in JSON of the value, the content type and the lease.
    pub(crate) fn json_bytes(&self) -> usize {
        json_size::of_cell(&self.cell) + self.lease.as_ref().map_or(0, |lease| lease.id.len() + LEASE_BYTES)
    }

    /// Returns the size in JSON of these columns, with their names.
    pub(crate) fn json_bytes_of_columns(columns: &[(String, Self)]) -> usize {
        columns.iter().map(|(name, cell)| json_size::of_text(name) + cell.json_bytes()).sum()
    }

    /// Returns an upper bound of [`Self::json_bytes`] for a cell that is not decoded yet.
    pub(crate) fn max_json_bytes(encoded: &Cell) -> usize {
        json_size::of_cell(encoded) + split_note(encoded).0.map_or(0, |_| LEASE_BYTES)
    }
}

/// Removes the id of the lease from a cell that a shard has sent, and returns that id.
pub(crate) fn take_lease(cell: &mut Cell) -> Option<String> {
    let id = split_note(cell).0?.to_owned();
    set_note(cell, None);
    Some(id)
}

/// An answer of a shard that can have cells.
pub(crate) trait WithoutLeases {
    /// Returns the answer with each cell as it was written.
    fn without_leases(self) -> Self;
}

impl WithoutLeases for QueryResult {
    fn without_leases(mut self) -> Self {
        match &mut self {
            Self::Cell(cell) => drop(take_lease(cell)),
            Self::Row(columns) | Self::Columns { columns, .. } => strip_columns(columns),
            Self::Rows { rows, .. } => rows.iter_mut().for_each(|row| strip_columns(&mut row.columns)),
            Self::Names(page) => {
                for item in &mut page.items {
                    if let NameItem::Row(row) = item {
                        strip_columns(&mut row.columns);
                    }
                }
            }
            Self::Snapshot(Some(snapshot)) => strip_results(&mut snapshot.evaluated.results),
            // The other results have no cells, except for events, which name no lease.
            _ => {}
        }
        self
    }
}

impl WithoutLeases for Reply {
    fn without_leases(mut self) -> Self {
        match &mut self {
            Self::Done(results) => strip_results(results),
            Self::Step(reply) => strip_step(reply),
            _ => {}
        }
        self
    }
}

impl WithoutLeases for Response {
    fn without_leases(mut self) -> Self {
        if let Self::Step(reply, found) = &mut self {
            strip_step(reply);
            strip_ranges(found);
        }
        if let Self::Plain(reply) = self { Self::Plain(reply.without_leases()) } else { self }
    }
}

impl WithoutLeases for Answer {
    fn without_leases(mut self) -> Self {
        if let Self::Snapshot(Some(read)) = &mut self {
            strip_results(&mut read.0.evaluated.results);
            strip_ranges(&mut read.1);
        }
        if let Self::Read(answer) = &mut self
            && let reads::Answer::Read(evaluated, found, _) = &mut **answer
        {
            strip_results(&mut evaluated.results);
            strip_ranges(found);
        }
        if let Self::Plain(result) = self { Self::Plain(result.without_leases()) } else { self }
    }
}

fn strip_step(reply: &mut StepReply) {
    match reply {
        StepReply::Decided(results) | StepReply::Repeated(results) => strip_results(results),
        StepReply::Prepared(evaluated) => strip_results(&mut evaluated.results),
        _ => {}
    }
}

fn strip_ranges(found: &mut Found) {
    if let Found::Rows(ranges) = found {
        ranges.iter_mut().flatten().for_each(|row| strip_columns(&mut row.columns));
    }
}

fn strip_columns(columns: &mut [(String, Cell)]) {
    for (_, cell) in columns {
        take_lease(cell);
    }
}

fn strip_results(rows: &mut [WriteResult]) {
    for row in rows {
        let WriteResult::Applied { results, .. } = row else { continue };
        for result in results {
            if let OpResult::Got(Some(cell)) = result {
                take_lease(cell);
            }
        }
    }
}
