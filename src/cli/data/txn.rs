//! `quoring txn`: a transaction from a file.

use std::path::PathBuf;

use bytes::Bytes;
use clap::Args;
use quoring_api::text::printable;
use quoring_client::{self as client, Client};

use super::{Connection, block_on, input};
use crate::cli::exit::{Failure, print_line};

/// Apply a transaction, and print its results as JSON
///
/// A transaction may use any rows and ranges. Either all of its operations are applied, or none.
#[derive(Debug, Args)]
#[command(after_help = "FILE contains the JSON body of POST /txn:\n\n  \
    {\"if\":   [{\"key\": \"frozen\", \"exists\": false}],\n   \
    \"then\": [{\"op\": \"add\", \"key\": \"ann\", \"by\": -30, \"min\": 0},\n            \
    {\"op\": \"add\", \"key\": \"bob\", \"by\": 30}]}\n\n\
    {\"op\": \"list\", \"prefix\": \"room/\"} reads a range, and returns a digest. The condition \
    {\"prefix\": \"room/\", \"digest\": \"…\"} holds while that range is unchanged.\n\n\
    A get, a delete or a condition with a table and a row, but no column, means the whole row.\n\n\
    If a condition does not hold or an update is refused, nothing is changed, and the exit code is 1.\n\n\
    Examples:\n  quoring txn transfer.json\n  quoring txn - --idempotency-key order-17 < transfer.json")]
pub(in crate::cli) struct Txn {
    /// The file with the transaction, or - for stdin
    file: PathBuf,
    /// Make retries safe: within ten minutes, a transaction with this key is applied only once
    #[arg(long, value_name = "TEXT")]
    idempotency_key: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

impl Txn {
    pub(in crate::cli) fn run(self) -> Result<(), Failure> {
        let client = self.connection.client()?;
        let body = match self.file.to_str() {
            Some("-") => input::json("stdin", input::stdin()?)?,
            _ => input::json(&self.file.display().to_string(), input::file(&self.file)?)?,
        };
        block_on(transact(&client, body, self.idempotency_key.as_deref()))
    }
}

/// Sends a transaction, and prints its results.
pub(in crate::cli) async fn transact(client: &Client, body: Bytes, key: Option<&str>) -> Result<(), Failure> {
    let results = client.transact_json(body, key).await.map_err(rejected)?;
    print_line(String::from_utf8_lossy(&results).trim_end())
}

fn rejected(error: client::Error) -> Failure {
    let why = printable::line(&error.to_string()).into_owned();
    // The node's text names the item.
    let is_rejected = error.failed().is_some() && !error.may_have_been_applied();
    Failure::Failed(if is_rejected { format!("nothing was changed: {why}") } else { why })
}
