//! `quoring watch`: the changes of a table, as lines of JSON.

use std::{
    future,
    io::{self, Write as _},
    os::fd::AsFd as _,
};

use clap::Args;
use quoring_api::{command::KV_TABLE, text::printable};
use quoring_client::{self as client, CellChange, WatchEvent, WatchOptions};
use serde::Serialize;
use tokio::{io::Interest, net::unix::pipe};

use super::{
    data::{Connection, block_on},
    exit::{Failure, print_line},
    hints,
};
use crate::runtime::shell::quote;

/// Print the changes of keys or of a table as they happen
///
/// Each event is one line of JSON. The argument names a table. To watch one key, use --row KEY.
#[derive(Debug, Args)]
#[command(
    after_help = "The events are put, delete, expire, synced (the watch has caught up) and reset (changes \
    were missed: discard your copy). The watch reconnects by itself, and repeats no change. Some lines \
    have a position for --after.\n\n\
    Examples:\n  quoring watch --row greeting\n  quoring watch --prefix config/\n  \
    quoring watch users --row alice\n  \
    quoring watch services --snapshot | jq -c 'select(.event == \"put\")'"
)]
pub(super) struct Watch {
    /// The table to watch [default: the flat keys]
    table: Option<String>,
    /// Watch only the keys or rows with this prefix
    #[arg(long, value_name = "PREFIX", conflicts_with = "row")]
    prefix: Option<String>,
    /// Watch only this key or row
    #[arg(long, value_name = "ROW")]
    row: Option<String>,
    /// Print every existing value as a put event first, and again after a reset
    #[arg(long)]
    snapshot: bool,
    /// Resume at the position of an earlier line
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    after: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Serialize)]
struct Line<'a> {
    event: &'static str,
    #[serde(flatten)]
    change: Option<CellChange>,
    #[serde(skip_serializing_if = "Option::is_none")]
    position: Option<&'a str>,
}

impl Watch {
    /// Returns a note for a bare `quoring watch NAME`. `get NAME` reads a key, so its user may expect the
    /// changes of that key, and would wait for them in vain.
    fn table_note(&self) -> Option<String> {
        let is_bare = self.prefix.is_none() && self.row.is_none() && self.after.is_none() && !self.snapshot;
        let name = printable::line(self.table.as_deref().filter(|table| is_bare && *table != KV_TABLE)?);
        let (what, flag) = if name.ends_with('/') {
            ("the keys with this prefix", "--prefix")
        } else {
            ("the key", "--row")
        };
        let command = hints::complete(&format!("`quoring watch {flag} {}`", quote(&name)));
        Some(format!("watching the table '{name}'; to watch {what}, run {command}"))
    }

    pub(super) fn run(self) -> Result<(), Failure> {
        let note = self.table_note();
        let mut options = match (self.prefix, self.row) {
            (Some(prefix), _) => WatchOptions::prefix(prefix),
            (None, Some(row)) => WatchOptions::row(row),
            (None, None) => WatchOptions::all(),
        };
        if self.snapshot {
            options = options.snapshot();
        }
        if let Some(position) = self.after {
            options = options.after(position);
        }
        let client = self.connection.client()?;
        let table = self.table.as_deref().unwrap_or(KV_TABLE);
        block_on(async {
            tokio::select! {
                printed = print_events(client.watch(table, &options), note) => printed,
                () = until_output_closes() => Err(Failure::Closed),
            }
        })
    }
}

async fn print_events(mut watch: client::Watch, mut note: Option<String>) -> Result<(), Failure> {
    loop {
        let (event, change) = match watch.next().await? {
            WatchEvent::Put(change) => ("put", Some(change)),
            WatchEvent::Delete(change) => ("delete", Some(change)),
            WatchEvent::Expire(change) => ("expire", Some(change)),
            WatchEvent::Synced => ("synced", None),
            WatchEvent::Reset => ("reset", None),
            _ => continue,
        };
        // The note waits for the first event, so that a refused watch prints only its error.
        if let Some(note) = note.take() {
            let _ = writeln!(io::stderr(), "{note}");
        }
        let line = Line { event, change, position: watch.position() };
        print_line(&serde_json::to_string(&line).expect("an event is texts and numbers"))?;
    }
}

/// Waits until the reader of stdout has gone, so that `quoring watch | head -1` needs no further event to
/// end. A file has no reader, and cannot be polled.
async fn until_output_closes() {
    // The checked constructor would make stdout non-blocking, for all processes that share it.
    let output = io::stdout().as_fd().try_clone_to_owned().and_then(pipe::Sender::from_owned_fd_unchecked);
    let Ok(output) = output else { return future::pending().await };
    if output.ready(Interest::ERROR).await.is_err() {
        future::pending::<()>().await;
    }
}
