//! `quoring add`, `append` and `patch`: atomic changes of one value.

use std::{ffi::OsString, io, os::unix::ffi::OsStringExt as _};

use bytes::Bytes;
use clap::Args;
use quoring_api::{command::Condition, text::printable, units};
use quoring_client::{Bounds, PutOptions};
use serde_json::json;

use super::{Connection, IfVersion, block_on, input, key, name, read_value, refused};
use crate::cli::exit::{Failure, print_line};

/// What every update takes.
#[derive(Debug, Args)]
struct Shared {
    /// KEY OPERAND, or TABLE ROW COLUMN OPERAND; the operand - is read from stdin
    #[arg(value_name = "WORD", required = true, num_args = 1..=4, allow_negative_numbers = true)]
    words: Vec<OsString>,
    /// Time until the value expires, such as 30s, if this command creates it
    #[arg(long, value_name = "DURATION", value_parser = units::parse_duration_ms)]
    ttl: Option<u64>,
    #[command(flatten)]
    condition: IfVersion,
    /// Make retries safe: within ten minutes, a change with this key is applied only once
    #[arg(long, value_name = "TEXT")]
    idempotency_key: Option<String>,
    /// Print the result as JSON, with the new version
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Shared {
    /// Returns the names, and the operand unless it is on stdin.
    fn split(&self, command: &str, operand: &str) -> Result<(Vec<&str>, Option<OsString>), Failure> {
        let Some((last, names @ ([_] | [_, _, _]))) = self.words.split_last() else {
            return Err(Failure::Usage(format!(
                "use quoring {command} KEY {operand}, or quoring {command} TABLE ROW COLUMN {operand}"
            )));
        };
        let names = names.iter().map(|word| name(word)).collect::<Result<_, _>>()?;
        Ok((names, (last != "-").then(|| last.clone())))
    }

    /// Works as `split` for an operand that is text.
    fn split_text(&self, command: &str, operand: &str) -> Result<(Vec<&str>, String), Failure> {
        let (names, word) = self.split(command, operand)?;
        let not_text = |_| Failure::Usage(format!("{operand} is not UTF-8"));
        Ok((names, word.map_or_else(input::stdin, |word| word.into_string().map_err(not_text))?))
    }

    fn only(&self) -> Condition {
        self.condition.or(Condition::Always)
    }

    fn options(&self) -> PutOptions {
        let idempotency_key = self.idempotency_key.clone();
        PutOptions { content_type: None, ttl_ms: self.ttl, condition: Some(self.only()), idempotency_key }
    }

    fn print_version(&self, version: u64) -> Result<(), Failure> {
        print_line(&if self.json { json!({ "version": version }).to_string() } else { "OK".to_owned() })
    }
}

/// Add to a number atomically, and print the result
#[derive(Debug, Args)]
#[command(
    override_usage = "quoring add [OPTIONS] KEY NUMBER\n       quoring add [OPTIONS] TABLE ROW COLUMN NUMBER",
    after_help = "A missing value counts as 0. If the value is not an integer, or the result is out of \
        bounds, nothing is changed, and the exit code is 1.\n\n\
        Examples:\n  quoring add visits 1\n  quoring add accounts ann balance -30 --min 0"
)]
pub(in crate::cli) struct Add {
    /// The lowest result allowed
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    min: Option<i64>,
    /// The highest result allowed
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    max: Option<i64>,
    #[command(flatten)]
    shared: Shared,
}

impl Add {
    pub(in crate::cli) fn run(self) -> Result<(), Failure> {
        let Self { min, max, shared } = self;
        let (names, operand) = shared.split_text("add", "NUMBER")?;
        let (key, by) = (key(&names)?, integer(&operand).map_err(Failure::Usage)?);
        let client = shared.connection.client()?;
        let sum = block_on(async {
            let sum = client.add_with(key, by, Bounds { min, max }, &shared.options()).await;
            sum.map_err(|error| refused(error, &shared.only()))
        })?;
        let value = sum.value.to_string();
        print_line(&if shared.json {
            json!({ "value": value, "version": sum.version }).to_string()
        } else {
            value
        })
    }
}

/// Parses the operand of an addition.
pub(in crate::cli) fn integer(text: &str) -> Result<i64, String> {
    let text = text.trim_ascii();
    text.parse().map_err(|_| {
        printable::shortened(&format_args!("not a decimal integer of 64 bits, such as 5 or -5: '{text}'"))
    })
}

/// Append to a value atomically
#[derive(Debug, Args)]
#[command(
    override_usage = "quoring append [OPTIONS] KEY VALUE\n       quoring append [OPTIONS] TABLE ROW COLUMN VALUE",
    after_help = "A missing value counts as empty. After --, a VALUE may begin with a dash.\n\n\
        Examples:\n  quoring append tags ,new\n  date | quoring append jobs nightly log -"
)]
pub(in crate::cli) struct Append {
    /// The content type of the value, if this command creates the value
    #[arg(long, value_name = "TYPE")]
    content_type: Option<String>,
    #[command(flatten)]
    shared: Shared,
}

impl Append {
    pub(in crate::cli) fn run(self) -> Result<(), Failure> {
        let Self { content_type, shared } = self;
        let (names, operand) = shared.split("append", "VALUE")?;
        let (key, client) = (key(&names)?, shared.connection.client()?);
        let bytes = operand.map_or_else(|| read_value(io::stdin().lock()), |word| Ok(word.into_vec()))?;
        let options = PutOptions { content_type, ..shared.options() };
        shared.print_version(block_on(async {
            client
                .append_with(key, bytes.into(), &options)
                .await
                .map_err(|error| refused(error, &shared.only()))
        })?)
    }
}

/// Change fields of a JSON value atomically
///
/// The JSON argument is a merge patch (RFC 7396).
#[derive(Debug, Args)]
#[command(
    override_usage = "quoring patch [OPTIONS] KEY JSON\n       quoring patch [OPTIONS] TABLE ROW COLUMN JSON",
    after_help = "A field of the patch replaces the value's field, and null removes it. If the value is not \
        JSON, nothing is changed, and the exit code is 1.\n\n\
        Examples:\n  quoring patch config '{\"port\": 80, \"debug\": null}'\n  quoring patch config - < patch.json"
)]
pub(in crate::cli) struct Patch {
    #[command(flatten)]
    shared: Shared,
}

impl Patch {
    pub(in crate::cli) fn run(self) -> Result<(), Failure> {
        let Self { shared } = self;
        let (names, operand) = shared.split_text("patch", "JSON")?;
        let (key, patch): (_, Bytes) = (key(&names)?, input::json("the patch", operand)?);
        let client = shared.connection.client()?;
        shared.print_version(block_on(async {
            client
                .merge_with(key, patch, &shared.options())
                .await
                .map_err(|error| refused(error, &shared.only()))
        })?)
    }
}
