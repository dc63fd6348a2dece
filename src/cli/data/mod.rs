//! `quoring get`, `put`, `update` and `touch`, and what they share with the other commands about data.

mod connection;
mod default_servers;
mod delete;
mod freshness;
pub(super) mod input;
pub(super) mod list;
pub(super) mod slips;
pub(super) mod txn;
pub(super) mod updates;

use std::{
    ffi::{OsStr, OsString},
    future::Future,
    io::{self, Read},
    os::unix::ffi::OsStringExt as _,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use clap::Args;
use quoring_api::{
    command::{Condition, Version},
    units,
};
use quoring_client::{self as client, Client, GetResponse, Key, PutOptions};
use quoring_core::config::Settings;
use serde_json::json;

use self::freshness::Freshness;
pub(super) use self::{
    connection::{Connection, TokenSource, duration},
    default_servers::{Among, SERVE_PORT, Servers},
    delete::Delete,
};
use super::exit::{Failure, print_line, write_value};

/// Runs a future to completion on this thread.
pub(super) fn block_on<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    runtime()?.block_on(work)
}

/// Returns a runtime that runs on this thread.
pub(super) fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| Failure::Failed(format!("cannot start: {error}")))
}

/// Read a value
///
/// The value's bytes go to stdout unchanged. On a terminal, control characters are escaped.
#[derive(Debug, Args)]
#[command(
    override_usage = "quoring get [OPTIONS] KEY\n       quoring get [OPTIONS] TABLE ROW COLUMN",
    after_help = "Exits with 4 if there is no such value.\n\n\
        Examples:\n  quoring get greeting\n  quoring get users alice photo > photo.png\n  \
        quoring get greeting --json | jq .version"
)]
pub(super) struct Get {
    /// KEY, or TABLE ROW COLUMN
    #[arg(value_name = "NAME", required = true, num_args = 1..=3)]
    names: Vec<String>,
    #[command(flatten)]
    freshness: Freshness,
    /// Print JSON with the fields value (or base64), version, content_type and ttl_ms (the remaining TTL)
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Get {
    pub(super) fn run(self) -> Result<(), Failure> {
        let key = key(&self.names)?;
        let client = self.freshness.apply(&self.connection.client()?)?;
        let got = block_on(async {
            client.get(key).await.map_err(|error| slips::of_key(error.into(), key, "list"))
        })?;
        if self.json { print_line(&as_json(got)) } else { write_value(&got.bytes) }
    }
}

fn as_json(GetResponse { bytes, version, content_type, ttl_left_ms, .. }: GetResponse) -> String {
    let mut cell = json!({ "version": version, "content_type": content_type, "ttl_ms": ttl_left_ms });
    match str::from_utf8(&bytes) {
        Ok(text) => cell["value"] = text.into(),
        Err(_) => cell["base64"] = BASE64_STANDARD.encode(&bytes).into(),
    }
    cell.to_string()
}

/// The condition of a change.
#[derive(Debug, Args)]
struct IfVersion {
    /// Change the value only if it has this version (see get --json), and otherwise exit with 1. Version 0
    /// means that the value does not exist
    #[arg(long, value_name = "VERSION")]
    if_version: Option<Version>,
}

impl IfVersion {
    /// Returns the condition, or `otherwise` if none was given.
    fn or(&self, otherwise: Condition) -> Condition {
        match self.if_version {
            None => otherwise,
            Some(0) => Condition::Absent,
            Some(version) => Condition::VersionIn(vec![version]),
        }
    }
}

/// Returns the failure of a change that had this condition.
fn refused(error: client::Error, condition: &Condition) -> Failure {
    let failed =
        |why: &str| Failure::Failed(format!("the condition does not hold, and nothing was changed: {why}"));
    match (error.is_precondition_failed(), error.current(), condition) {
        (false, ..) => error.into(),
        (true, None, Condition::Exists) => Failure::NotFound("the value to update does not exist".to_owned()),
        (true, None, _) => failed("there is no value"),
        (true, Some(version), _) => failed(&format!("the value has version {version}")),
    }
}

/// Options of a write.
#[derive(Debug, Args)]
struct ValueOptions {
    /// Time until the value expires, such as 30s or 7d
    #[arg(long, value_name = "DURATION", value_parser = units::parse_duration_ms)]
    ttl: Option<u64>,
    /// The content type to store with the value
    #[arg(long, value_name = "TYPE")]
    content_type: Option<String>,
    #[command(flatten)]
    condition: IfVersion,
    /// Print the new version as JSON, in place of OK
    #[arg(long)]
    json: bool,
}

/// Write a value, whether it exists or not
#[derive(Debug, Args)]
#[command(
    override_usage = "quoring put [OPTIONS] KEY VALUE\n       quoring put [OPTIONS] TABLE ROW COLUMN VALUE",
    after_help = "If VALUE is -, the value is read from stdin, and may contain any bytes. To write a \
    value that begins with a dash, put all options first, and -- before the value.\n\n\
        Examples:\n  quoring put greeting hello\n  quoring put users alice photo - < photo.png\n  \
        quoring put session x --ttl 30m\n  quoring put services/web 10.0.0.7:80 --lease \"$id\"\n  \
        quoring put lock me --if-absent --ttl 30s\n  quoring put counter 8 --if-version 17\n  \
        quoring put empty ''\n  quoring put flag -- --verbose"
)]
pub(super) struct Put {
    /// KEY VALUE, or TABLE ROW COLUMN VALUE
    #[arg(value_name = "WORD", required = true, num_args = 1..=4, allow_negative_numbers = true)]
    words: Vec<OsString>,
    #[command(flatten)]
    value_options: ValueOptions,
    /// Write the value only if it does not exist; the same as --if-version 0
    #[arg(long, conflicts_with = "if_version")]
    if_absent: bool,
    /// Delete the value when this lease ends
    #[arg(long, value_name = "ID", conflicts_with = "ttl")]
    lease: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

impl Put {
    pub(super) fn run(self) -> Result<(), Failure> {
        let condition = if self.if_absent { Condition::Absent } else { Condition::Always };
        write("put", self.words, self.value_options, condition, self.lease.as_deref(), &self.connection)
    }
}

/// Write a value only if it exists already
#[derive(Debug, Args)]
#[command(
    override_usage = "quoring update [OPTIONS] KEY VALUE\n       quoring update [OPTIONS] TABLE ROW COLUMN VALUE",
    after_help = "If VALUE is -, the value is read from stdin. Exits with 4 if there is no such value.\n\n\
        Example:\n  quoring update greeting 'good evening'"
)]
pub(super) struct Update {
    /// KEY VALUE, or TABLE ROW COLUMN VALUE
    #[arg(value_name = "WORD", required = true, num_args = 1..=4, allow_negative_numbers = true)]
    words: Vec<OsString>,
    #[command(flatten)]
    value_options: ValueOptions,
    #[command(flatten)]
    connection: Connection,
}

impl Update {
    pub(super) fn run(self) -> Result<(), Failure> {
        if self.value_options.condition.if_version == Some(0) {
            return Err(Failure::Usage(
                "update needs a value to replace; use quoring put --if-absent".into(),
            ));
        }
        write("update", self.words, self.value_options, Condition::Exists, None, &self.connection)
    }
}

/// Set or remove a value's TTL
#[derive(Debug, Args)]
#[command(
    override_usage = "quoring touch [OPTIONS] --ttl <DURATION> KEY\n       \
        quoring touch [OPTIONS] --ttl <DURATION> TABLE ROW COLUMN",
    after_help = "Exits with 4 if there is no such value.\n\n\
        Examples:\n  quoring touch session --ttl 30m\n  quoring touch session --ttl none"
)]
pub(super) struct Touch {
    /// KEY, or TABLE ROW COLUMN
    #[arg(value_name = "NAME", required = true, num_args = 1..=3)]
    names: Vec<String>,
    /// Time from now until the value expires, such as 30s or 7d; none removes the TTL
    #[arg(long, value_name = "DURATION", value_parser = new_ttl)]
    ttl: NewTtl,
    #[command(flatten)]
    condition: IfVersion,
    #[command(flatten)]
    connection: Connection,
}

/// A TTL in milliseconds, or none.
#[derive(Debug, Clone, Copy)]
struct NewTtl(Option<u64>);

fn new_ttl(text: &str) -> Result<NewTtl, units::InvalidUnit> {
    match text {
        "none" => Ok(NewTtl(None)),
        _ => units::parse_duration_ms(text).map(|ttl_ms| NewTtl(Some(ttl_ms))),
    }
}

impl Touch {
    pub(super) fn run(self) -> Result<(), Failure> {
        let key = key(&self.names)?;
        let client = self.connection.client()?;
        let only = self.condition.or(Condition::Always);
        block_on(async {
            client.touch_if(key, self.ttl.0, &only).await.map_err(|error| refused(error, &only))
        })?;
        print_line("OK")
    }
}

/// Returns the cell that these names refer to.
pub(super) fn key<T: AsRef<str>>(names: &[T]) -> Result<Key<'_>, Failure> {
    match names {
        [key] => Ok(Key::Flat(key.as_ref())),
        [table, row, column] => {
            Ok(Key::Cell { table: table.as_ref(), row: row.as_ref(), column: column.as_ref() })
        }
        _ => Err(Failure::Usage("specify a value with KEY, or with TABLE ROW COLUMN".to_owned())),
    }
}

fn write(
    command: &str,
    mut words: Vec<OsString>,
    ValueOptions { ttl: ttl_ms, content_type, condition, json }: ValueOptions,
    otherwise: Condition,
    lease: Option<&str>,
    connection: &Connection,
) -> Result<(), Failure> {
    if !matches!(words.len(), 2 | 4) {
        let usage = format!("use quoring {command} KEY VALUE, or quoring {command} TABLE ROW COLUMN VALUE");
        return Err(Failure::Usage(usage));
    }
    let value = words.pop().unwrap_or_default();
    let names = words.iter().map(|word| name(word)).collect::<Result<Vec<_>, _>>()?;
    let key = key(&names)?;
    let client = connection.client()?;
    let value = if value == "-" { read_value(io::stdin().lock())? } else { value.into_vec() };
    let only = condition.or(otherwise);
    let options = PutOptions { content_type, ttl_ms, condition: Some(only.clone()), idempotency_key: None };
    let version = block_on(async {
        let Some(lease) = lease else { return put(&client, key, value.into(), &options).await };
        client.put_leased(key, value.into(), lease, &options).await.map_err(|error| refused(error, &only))
    })?;
    print_line(&if json { json!({ "version": version }).to_string() } else { "OK".to_owned() })
}

/// Reads a whole value, up to the largest that any cluster accepts. This cluster enforces its own limit.
fn read_value(input: impl Read) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    let read = input.take(Settings::MAX_VALUE_BYTES + 1).read_to_end(&mut bytes);
    read.map_err(|error| Failure::Failed(format!("cannot read stdin: {error}")))?;
    if bytes.len() as u64 > Settings::MAX_VALUE_BYTES {
        let most = units::display_size_bytes(Settings::MAX_VALUE_BYTES);
        return Err(Failure::Failed(format!("stdin has more than {most}, the upper limit of max_value")));
    }
    Ok(bytes)
}

/// Writes a value, and returns its version. If it was to replace one and there is none, the failure is "not
/// found".
pub(super) async fn put(
    client: &Client,
    key: Key<'_>,
    value: Bytes,
    options: &PutOptions,
) -> Result<Version, Failure> {
    let condition = options.condition.as_ref().unwrap_or(&Condition::Always);
    client.put_with(key, value, options).await.map_err(|error| refused(error, condition))
}

fn name(word: &OsStr) -> Result<&str, Failure> {
    word.to_str().ok_or_else(|| Failure::Usage(format!("{} is not UTF-8, as names must be", word.display())))
}
