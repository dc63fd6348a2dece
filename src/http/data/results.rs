//! The memory for the results of a batch or a transaction.
//!
//! A request that has taken effect must be answered, so it reserves this memory before it runs, or is
//! refused. The values that it will read have the sizes that any replica knows now. Only a value that grows
//! in between makes a response take more memory than there is.

use futures_util::{StreamExt as _, stream};
use quoring_api::{command::Cell, error::Error};
use serde::Serialize;
use tokio::time::Instant;

use super::batch_ops::{Op, OpKind};
use crate::{
    cluster::{
        router::{Consistency, Target, across::Shards as _},
        rpc::shard::GetCell,
    },
    http::{
        error::Problem,
        limits::CLAIM_TIMEOUT_DIVISOR,
        routing::{
            request::{Call, CellName},
            response::Response,
            text::Text,
        },
    },
    runtime::{
        memory::Reservation,
        read_cell::ReadCell,
        trace::{self, Phase},
    },
};

/// About the most bytes of a result besides its value. A problem has that many.
const RESULT_BYTES: usize = 256;

/// The cells of one request whose sizes are asked for at once.
const MAX_MEASURED_IN_FLIGHT: usize = 32;

/// The most bytes that a shard stores with a value, besides its content type.
const CELL_HEADER_BYTES: usize = 64;

fn stored_bytes(cell: &Cell) -> usize {
    CELL_HEADER_BYTES + cell.content_type.as_ref().map_or(0, String::len) + cell.bytes.len()
}

pub(super) struct ResultMemory {
    memory: Reservation,
    bytes: usize,
}

impl ResultMemory {
    pub(super) fn empty(call: &Call) -> Self {
        Self { memory: call.gateway.response_memory.nothing(), bytes: 0 }
    }

    /// Reserves memory for this many results without values.
    pub(super) fn new(call: &Call, results: usize) -> Result<Self, Error> {
        let mut this = Self::empty(call);
        this.add(results * RESULT_BYTES).map(|()| this)
    }

    /// Reserves memory for the values that these operations will read, as far as they fit into `most_bytes`.
    /// Returns the number of the first `get`s that fit.
    pub(super) async fn add_stored(
        &mut self,
        call: &Call,
        ops: Vec<&Op>,
        most_bytes: usize,
    ) -> Result<usize, Error> {
        let gets = ops.into_iter().filter(|op| op.kind == OpKind::Get);
        let cells: Vec<CellName> = gets.map(|op| op.cell.clone()).collect();
        if cells.is_empty() {
            return Ok(0);
        }
        trace::opaque(Phase::Route, Box::pin(self.measure(call, cells, most_bytes))).await
    }

    async fn measure(
        &mut self,
        call: &Call,
        cells: Vec<CellName>,
        most_bytes: usize,
    ) -> Result<usize, Error> {
        let deadline = call.deadline.min(Instant::now() + call.timeout / CLAIM_TIMEOUT_DIVISOR);
        let read = |CellName { table, row, column }| async move {
            let query = GetCell { table, row: row.clone(), column };
            // The session has no interest in these reads.
            match call.gateway.backend.ask(Target::Row(&row), query, Consistency::Stale, deadline).await {
                Ok(reply) => Ok(reply
                    .result
                    .map_or((0, 0), |cell| (stored_bytes(&cell), ReadCell::max_json_bytes(&cell)))),
                Err(full @ Error::Busy(_)) => Err(full),
                // The request itself reports a shard that is down.
                Err(_) => Ok((0, 0)),
            }
        };
        let mut sizes = stream::iter(cells).map(read).buffered(MAX_MEASURED_IN_FLIGHT);
        let (mut fitting, mut all_bytes) = (0, 0);
        while let Some((stored_bytes, shown_bytes)) = sizes.next().await.transpose()? {
            self.add(shown_bytes)?;
            all_bytes += stored_bytes;
            if all_bytes > most_bytes {
                break;
            }
            fitting += 1;
        }
        Ok(fitting)
    }

    /// Reserves this many further bytes.
    pub(super) fn add(&mut self, bytes: usize) -> Result<(), Error> {
        self.memory.grow_to(self.bytes + bytes)?;
        self.bytes += bytes;
        Ok(())
    }

    /// Takes this many further bytes for results that must be sent, even if the node has no room. Other
    /// requests are then refused until they are sent. Returns all that it has taken, or `None` without room.
    pub(super) fn force(&mut self, bytes: usize) -> Option<usize> {
        self.bytes += bytes;
        self.memory.grow_to(self.bytes).inspect_err(|_| self.memory.force_to(self.bytes)).ok()?;
        Some(self.bytes)
    }

    /// Returns the response. Only a request without an effect may still be refused for lack of memory.
    pub(super) fn respond(mut self, may_refuse: bool, results: &impl Serialize) -> Result<Response, Problem> {
        Text::new(&mut self.memory, may_refuse).into_json(results)
    }
}
