//! Writes cells to a cluster in the order of their input.
//!
//! - One batch is under way at a time, and is repeated under one `Idempotency-Key` until it is decided. So a
//!   late attempt changes nothing, and of two lines for a cell the later wins. Shards still work in parallel.
//! - The key is in the checkpoint before the batch is sent. A resumed import uses it first, which also
//!   disarms the last request of the process that was killed.
//! - A batch that is halved or resumed may differ from a request with its key that is still under way. That
//!   request can then be applied after later lines, until its `request_timeout` is over.

use std::{mem, path::Path};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use quoring_api::{command::Timestamp, error::Outcome};
use quoring_client::{Key, PutOptions, Target, TargetError};
use quoring_core::coordinator::status::rfc3339;
use serde::{Deserialize, Serialize};
use serde_json::json;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    cell::{Cell, Expiry, Place},
    checkpoint::Checkpoint,
    error::Error,
};
use crate::runtime::clock::Clock;

/// The most bytes of names and values in a batch. A larger cell travels alone.
const IMPORT_BATCH_BYTES: usize = 1 << 20;
/// The most cells in a batch: few enough that other clients hardly wait behind it.
const IMPORT_BATCH_CELLS: usize = 2_000;

/// The first cells of an input. The rest of the input may change between two runs.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Prefix {
    cells: u64,
    hash: u64,
}

impl Prefix {
    fn add(&mut self, cell: &Cell) {
        self.cells += 1;
        self.hash = xxh3_64_with_seed(&postcard::to_stdvec(cell).expect("texts and numbers"), self.hash);
    }
}

#[derive(Serialize, Deserialize)]
struct Position {
    done: Prefix,
    next_key: u128,
}

/// What has become of the cells of an input.
#[derive(Debug, Clone, Copy)]
pub struct Imported {
    /// Written by this run.
    pub written: u64,
    /// Left out by this run, because their time had passed.
    pub expired: u64,
}

/// An import under way.
pub struct Import {
    target: Target,
    checkpoint: Option<Checkpoint>,
    /// What earlier runs have done, and the key of their last request until it has been used again.
    earlier: Prefix,
    inherited_key: Option<u128>,
    done: Prefix,
    expired: u64,
    batch: Vec<(Place, Cell)>,
    batch_bytes: usize,
    /// The most bytes of a batch: fewer, once a proxy has refused one for its size.
    most_bytes: usize,
    refused_column: Option<String>,
}

impl Import {
    /// Begins an import, or resumes that of the checkpoint.
    pub async fn begin(target: Target, checkpoint: Option<&Path>) -> Result<Self, Error> {
        let (checkpoint, position) = match checkpoint {
            Some(path) => {
                Checkpoint::open::<Position>(path, &target).await.map(|(file, at)| (Some(file), at))?
            }
            None => (None, None),
        };
        let (earlier, inherited_key) = position.map(|at| (at.done, Some(at.next_key))).unwrap_or_default();
        let (done, batch) = Default::default();
        Ok(Self {
            target,
            checkpoint,
            earlier,
            inherited_key,
            done,
            expired: 0,
            batch,
            batch_bytes: 0,
            most_bytes: IMPORT_BATCH_BYTES,
            refused_column: None,
        })
    }

    /// Returns the number of cells that are done, with those of earlier runs.
    pub fn done(&self) -> u64 {
        self.done.cells.max(self.earlier.cells)
    }

    /// Returns the column of the cell that the cluster has refused. A record has many cells on its line.
    pub(crate) fn refused_column(&self) -> Option<&str> {
        self.refused_column.as_deref()
    }

    /// Takes the next cell. A resumed import needs the input from its start, too.
    pub async fn push(&mut self, place: Place, cell: Cell) -> Result<(), Error> {
        if self.done.cells < self.earlier.cells {
            self.done.add(&cell);
            return Ok(());
        }
        if self.batch.len() == IMPORT_BATCH_CELLS || self.batch_bytes + cell.bytes() > self.most_bytes {
            self.flush().await?;
        }
        self.batch_bytes += cell.bytes();
        self.batch.push((place, cell));
        Ok(())
    }

    /// Writes the last cells, and removes the checkpoint.
    pub async fn finish(mut self) -> Result<Imported, Error> {
        self.flush().await?;
        self.checkpoint.iter().try_for_each(Checkpoint::remove)?;
        Ok(Imported { written: self.done.cells - self.earlier.cells - self.expired, expired: self.expired })
    }

    /// Writes the batch. If the cluster refuses it, it is halved until the cell at fault is found.
    pub(crate) async fn flush(&mut self) -> Result<(), Error> {
        if let Some(checkpoint) = &self.checkpoint
            && self.done.cells <= self.earlier.cells
            && self.done != self.earlier
        {
            return Err(checkpoint.other_job("other input or options"));
        }
        let batch = mem::take(&mut self.batch);
        self.batch_bytes = 0;
        let mut parts = vec![&batch[..]];
        while let Some(part) = parts.pop().filter(|part| !part.is_empty()) {
            let inherited = self.inherited_key.take();
            let position = Position { done: self.done, next_key: inherited.unwrap_or_else(rand::random) };
            self.checkpoint.iter().try_for_each(|checkpoint| checkpoint.save(&position))?;
            match write(self.target.clone(), part, position.next_key).await {
                Ok(expired) => {
                    self.expired += expired;
                    part.iter().for_each(|(_, cell)| self.done.add(cell));
                }
                Err(TargetError::Refused(why)) if why.is_too_large() && part.len() > 1 => {
                    let (first, second) = part.split_at(part.len() / 2);
                    parts.extend([second, first]);
                    // A proxy's refusal has not reached the cluster, so the key is still to be used there.
                    if why.status().is_none() {
                        // Another server may have got the whole part, which must not be applied after later
                        // lines.
                        let is_unknown = why.outcome() == Outcome::Unknown;
                        self.inherited_key = inherited.or(is_unknown.then_some(position.next_key));
                        self.most_bytes = part.iter().map(|(_, cell)| cell.bytes()).sum::<usize>() / 2;
                    }
                }
                // The cluster knows the key with other TTLs, or with a refusal that may no longer hold.
                Err(TargetError::Refused(_)) if inherited.is_some() => parts.push(part),
                // A wrong token is no cell's fault.
                Err(TargetError::Refused(why))
                    if why.status().is_some_and(|status| status != 401) || why.is_too_large() =>
                {
                    if let [(place, cell)] = part {
                        self.refused_column = Some(cell.column.clone());
                        return Err(Error::Refused(*place, why));
                    }
                    let (first, second) = part.split_at(part.len() / 2);
                    parts.extend([second, first]);
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

/// Writes cells by one request, and returns the number of those that had expired.
async fn write(target: Target, cells: &[(Place, Cell)], key: u128) -> Result<u64, TargetError> {
    let now_ms = Clock::system().wall().0;
    let live: Vec<_> =
        cells.iter().map(|(_, cell)| cell).filter(|cell| cell.ttl_ms(now_ms) != Some(0)).collect();
    match live[..] {
        [] => {}
        // The largest values do not fit into a batch.
        [cell] => {
            let name = Key::Cell { table: &cell.table, row: &cell.row, column: &cell.column };
            let options = &PutOptions {
                content_type: cell.content_type.clone(),
                ttl_ms: cell.ttl_ms(now_ms),
                condition: None,
                idempotency_key: Some(key.to_string()),
            };
            target
                .call(|client| async move {
                    client.put_until(name, cell.value.clone(), options, cell.expires_at()).await
                })
                .await?;
        }
        _ => {
            let put = |cell: &&Cell| {
                let mut put = json!({
                    "op": "put", "table": cell.table, "row": cell.row, "column": cell.column,
                    "base64": STANDARD.encode(&cell.value), "content_type": cell.content_type,
                });
                match cell.expiry {
                    // A TTL would begin anew with each repeat of the batch.
                    Some(Expiry::At(at_ms)) => put["expires_at"] = rfc3339(Timestamp(at_ms)).into(),
                    Some(Expiry::After(ttl_ms)) => put["ttl"] = format!("{ttl_ms}ms").into(),
                    None => {}
                }
                put
            };
            let body = &Bytes::from(live.iter().map(put).collect::<serde_json::Value>().to_string());
            target.call(|client| async move { client.write_batch(key, body.clone()).await }).await?;
        }
    }
    Ok((cells.len() - live.len()) as u64)
}
