//! Turns an input of any format into cells, one record at a time.

mod csv;
mod dump;
mod record;
#[cfg(test)]
mod tests;

use std::io::{BufRead, BufReader, Read};

pub use self::dump::Leased;
use self::record::{MAX_IMPORT_RECORD_BYTES, Sink, json_error, too_long};
use super::{
    cell::{Cell, Line, Place},
    error::Error,
};
use crate::clock::Clock;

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
        let mut sample = Vec::new();
        source.take(SAMPLE_BYTES).read_to_end(&mut sample)?;
        let sample = text(&sample).map_err(|why| Error::at_line(1, why))?;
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
            Format::Etcd => dump::etcd(source, self.leased, sink),
            Format::Consul => dump::consul(source, sink),
            Format::Csv => {
                let delimiter = self.delimiter.map_or_else(|| csv::delimiter(sample), Ok)?;
                csv::read(source, delimiter, self.row_column.as_deref(), self.table.is_some(), sink)
            }
        }
    }
}

/// Removes a byte order mark, and recognises files that are not UTF-8 text.
fn text(sample: &[u8]) -> Result<&[u8], &'static str> {
    match sample {
        [] => Err("the input is empty; did the command that made it fail?"),
        [0xef, 0xbb, 0xbf, rest @ ..] => Ok(rest),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [_, 0, _, 0, ..] | [0, _, 0, _, ..] => {
            Err("this is UTF-16; save it as UTF-8, or convert it with iconv -f UTF-16 -t UTF-8")
        }
        [b'P', b'K', 3, 4, ..] | [0xd0, 0xcf, 0x11, 0xe0, ..] => {
            Err("this is a workbook or an archive; save it as CSV UTF-8")
        }
        [0x1f, 0x8b, ..] => Err("this is compressed; use zcat FILE | quoring import -"),
        _ => Ok(sample),
    }
}

fn detect(sample: &[u8]) -> Format {
    let begins_with = |members: &[u8], name: &str| members.trim_ascii_start().starts_with(name.as_bytes());
    match sample.trim_ascii_start() {
        [b'{', rest @ ..] if begins_with(rest, "\"header\"") || begins_with(rest, "\"count\"") => {
            Format::Etcd
        }
        [] | [b'{', ..] => Format::Ndjson,
        [b'[', ..] => Format::Consul,
        _ => Format::Csv,
    }
}

fn ndjson(source: &mut dyn BufRead, sink: Sink<'_>) -> Result<(), Error> {
    for line in 1.. {
        let mut text = Vec::new();
        match source.take(MAX_IMPORT_RECORD_BYTES as u64).read_until(b'\n', &mut text)? {
            0 => break,
            MAX_IMPORT_RECORD_BYTES => return Err(Error::at_line(line, too_long())),
            _ if text.trim_ascii().is_empty() => continue,
            _ => {}
        }
        let cell = serde_json::from_slice::<Line>(&text).map_err(json_error).and_then(Cell::try_from);
        drop(text);
        sink(Place { line, entry: None }, cell.map_err(|why| Error::at_line(line, why))?)?;
    }
    Ok(())
}
