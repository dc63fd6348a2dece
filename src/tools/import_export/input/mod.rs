//! Turns an input of any format into cells, one record at a time.

mod csv;
mod csv_headers;
mod csv_records;
mod csv_titles;
mod dump;
mod record;
#[cfg(test)]
mod tests;

use std::io::{self, BufRead, BufReader, Read};

use quoring_api::text::{Decoder, Lines, MARK, Unreadable};
use serde::de::IgnoredAny;

pub use self::dump::Leased;
use self::record::{JsonError, MAX_IMPORT_RECORD_BYTES, Sink};
use super::{
    cell::{Cell, Line, Place},
    error::Error,
};
use crate::runtime::clock::Clock;

/// How much of an input is looked at to tell its format and its delimiter, bytes.
const SAMPLE_BYTES: u64 = 64 << 10;

/// The format of an input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// A cell on each line, as quoring export writes it
    Ndjson,
    /// The output of etcdctl get --prefix '' -w json
    Etcd,
    /// The output of consul kv export
    Consul,
    /// A line with the names of the columns, then a row on each line
    Csv,
}

/// How to read an input.
#[derive(Debug, Clone, Default)]
pub struct Input {
    /// Its format; by default its first bytes tell.
    pub format: Option<Format>,
    /// The table for all cells.
    pub table: Option<String>,
    /// The column of a CSV file that names the rows; by default the first.
    pub row_column: Option<String>,
    /// The delimiter of a CSV file; by default its header tells.
    pub delimiter: Option<u8>,
    /// What becomes of etcd's keys with a lease; by default they are an error.
    pub leased: Option<Leased>,
}

impl Input {
    /// Hands each cell of `source` to `sink`, in order, until either fails.
    pub fn read(&self, source: &mut dyn Read, sink: Sink<'_>) -> Result<(), Error> {
        let mut source = Decoder::new(source).map_err(unreadable(1))?;
        let mut sample = Vec::new();
        source.by_ref().take(SAMPLE_BYTES).read_to_end(&mut sample)?;
        if sample.is_empty() {
            return Err(Error::at_line(1, "the input is empty; did the command that made it fail?"));
        }
        let sample = &sample[..];
        let source = &mut BufReader::new(sample.chain(source));
        let (mut only_table, now_ms) = (None, Clock::system().wall().0);
        let sink = &mut |place, mut cell: Cell| {
            if let Some(table) = &self.table {
                let own = std::mem::replace(&mut cell.table, table.clone());
                if *only_table.get_or_insert_with(|| own.clone()) != own {
                    let why = "--table would mix several tables; export one with quoring export --table";
                    return Err(Error::Invalid(place, why.into()));
                }
            }
            cell.check(now_ms).map_err(|why| Error::Invalid(place, why))?;
            sink(place, cell)
        };
        match self.format.unwrap_or_else(|| detect(sample)) {
            Format::Ndjson => ndjson(source, sink),
            Format::Etcd => dump::etcd(source, self.leased, self.format.is_some(), sink),
            Format::Consul => dump::consul(source, sink),
            Format::Csv => {
                let delimiter = self.delimiter.map_or_else(|| csv::delimiter(sample), Ok)?;
                csv::read(source, delimiter, self.row_column.as_deref(), self.table.as_deref(), sink)
            }
        }
    }
}

/// Returns a function that gives the error of a text its line.
fn unreadable(line: u64) -> impl Fn(io::Error) -> Error {
    move |error| match error.kind() {
        io::ErrorKind::InvalidData => Error::at_line(line, error.to_string()),
        _ => error.into(),
    }
}

fn detect(sample: &[u8]) -> Format {
    let begins_with = |members: &[u8], name: &str| members.trim_ascii_start().starts_with(name.as_bytes());
    let mut sample = sample.trim_ascii_start();
    while let Some(rest) = sample.strip_prefix(MARK) {
        sample = rest.trim_ascii_start();
    }
    match sample {
        [b'{', rest @ ..] if begins_with(rest, "\"header\"") || begins_with(rest, "\"count\"") => {
            Format::Etcd
        }
        [] | [b'{', ..] => Format::Ndjson,
        [b'[', rest @ ..] if begins_with(rest, "{") || may_be_json(sample) => Format::Consul,
        _ => Format::Csv,
    }
}

/// Returns whether a text is JSON, or the beginning of it. The header `[id],[name]` of SQL Server is not.
fn may_be_json(sample: &[u8]) -> bool {
    serde_json::from_slice::<IgnoredAny>(sample).err().is_none_or(|error| error.is_eof())
}

fn ndjson(source: &mut dyn BufRead, sink: Sink<'_>) -> Result<(), Error> {
    let mut lines = Lines::new(source, MAX_IMPORT_RECORD_BYTES);
    for line in 1.. {
        let mut text = Vec::new();
        if !lines.read(&mut text).map_err(unreadable(line))? {
            break;
        }
        if text.trim_ascii().is_empty() {
            continue;
        }
        // serde's own error would quote all of the string, escaped.
        if text.trim_ascii_start().starts_with(b"\"") {
            return Err(Error::at_line(line, "this is a string; expected one JSON object on each line"));
        }
        let explain = |error: serde_json::Error| {
            match text.trim_ascii_end() {
            [.., b'{' | b','] if error.is_eof() => {
                "the object goes on in the next line, as in indented JSON; write one object on each line, such \
                 as with jq -c"
                    .to_owned()
            }
            _ if str::from_utf8(&text).is_err_and(|error| error.error_len().is_some()) => {
                Unreadable::NotUtf8.to_string()
            }
            _ if text.get(error.column().saturating_sub(1)..).is_some_and(|rest| rest.starts_with(MARK)) => {
                "a byte order mark shows that a file was appended here without a line end".to_owned()
            }
            _ => JsonError::from(error).to_string(),
        }
        };
        let cell = serde_json::from_slice::<Line>(&text).map_err(explain).and_then(Cell::try_from);
        drop(text);
        sink(Place { line, entry: None }, cell.map_err(|why| Error::at_line(line, why))?)?;
    }
    Ok(())
}
