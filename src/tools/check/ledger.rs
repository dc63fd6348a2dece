//! A load that shows whether acknowledged writes are lost: it writes numbered rows, and reads each back.
//!
//! A write is repeated until it is acknowledged, so one number says which rows must exist.

use std::{ops::Range, time::Duration};

use futures_util::future::try_join_all;
use http::{Method, uri::PathAndQuery};
use quoring_client::{Key, Request};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::gateway::{Gateway, retry};

const TABLE: &str = "demo";
const COLUMN: &str = "value";

/// Rows that one request reads back.
const READ_BATCH_ROWS: u64 = 500;

/// Time limit for all attempts at one request.
const LEDGER_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a ledger cannot go on.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum LedgerError {
    /// A row is missing, or has another value.
    #[error("the acknowledged write of row {0} is lost")]
    Lost(String),
    /// A request has failed again and again.
    #[error("the cluster has not served for {seconds} s: {0}", seconds = LEDGER_TIMEOUT.as_secs())]
    Unavailable(String),
}

/// The result of a read in a batch.
#[derive(Deserialize)]
struct Read {
    status: u16,
    value: Option<String>,
}

/// The rows that a cluster has acknowledged.
#[derive(Debug)]
pub struct Ledger {
    gateways: Vec<Gateway>,
    acknowledged: u64,
}

fn row(number: u64) -> String {
    format!("row-{number:06}")
}

fn value(number: u64) -> String {
    format!("write number {number}")
}

fn unavailable(why: impl ToString) -> LedgerError {
    LedgerError::Unavailable(why.to_string())
}

impl Ledger {
    /// Creates an empty ledger that is kept at these nodes.
    pub fn new(gateways: Vec<Gateway>) -> Self {
        Self { gateways, acknowledged: 0 }
    }

    /// Returns the number of acknowledged rows.
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Writes this many new rows, all at once.
    pub async fn append(&mut self, rows: u64) -> Result<(), LedgerError> {
        let (gateways, deadline) = (&self.gateways, Instant::now() + LEDGER_TIMEOUT);
        let writes = (self.acknowledged..self.acknowledged + rows).map(|number| {
            retry(gateways.len(), deadline, move |server| async move {
                let key = Key::Cell { table: TABLE, row: &row(number), column: COLUMN };
                gateways[server].client().put(key, value(number).into()).await
            })
        });
        try_join_all(writes).await.map_err(unavailable)?;
        self.acknowledged += rows;
        Ok(())
    }

    /// Reads back every acknowledged row from number `first` on.
    pub async fn read_back(&self, first: u64) -> Result<(), LedgerError> {
        for start in (first..self.acknowledged).step_by(READ_BATCH_ROWS as usize) {
            let numbers = start..self.acknowledged.min(start + READ_BATCH_ROWS);
            let deadline = Instant::now() + LEDGER_TIMEOUT;
            let reads =
                retry(self.gateways.len(), deadline, |server| self.read(server, numbers.clone())).await?;
            let mut values = reads.into_iter().map(|read| read.value);
            for number in numbers {
                if values.next().flatten() != Some(value(number)) {
                    return Err(LedgerError::Lost(row(number)));
                }
            }
        }
        Ok(())
    }

    async fn read(&self, server: usize, numbers: Range<u64>) -> Result<Vec<Read>, LedgerError> {
        let get = |number| json!({"op": "get", "table": TABLE, "row": row(number), "column": COLUMN});
        let body = numbers.map(get).collect::<Value>().to_string().into();
        let request = Request { body, ..Request::new(Method::POST, PathAndQuery::from_static("/batch")) };
        let response = self.gateways[server].client().send(request).await.map_err(unavailable)?;
        let reads: Vec<Read> = serde_json::from_slice(&response.body).map_err(unavailable)?;
        match reads.iter().find(|read| !matches!(read.status, 200 | 404)) {
            Some(read) => Err(unavailable(format!("a read was answered with {}", read.status))),
            None => Ok(reads),
        }
    }
}
