//! Turns an input of any format into cells, one record at a time.

mod compression;
mod csv;
mod csv_headers;
mod csv_records;
mod csv_titles;
mod dump;
mod json;
mod json_objects;
mod record;
mod rows;
#[cfg(test)]
mod tests;
mod ttl_column;
mod wrapper;

use std::io::{self, BufReader, Read};

use quoring_api::text::{Decoder, MARK};
use serde::de::IgnoredAny;

pub use self::dump::Leased;
pub(crate) use self::{compression::Packed, record::Options};
use self::{
    compression::Unpacked,
    json::Allowed,
    record::{Sink, Warn},
};
use super::{cell::Cell, error::Error};
use crate::runtime::clock::Clock;

/// How much of an input is looked at to tell its format and its delimiter, bytes.
const SAMPLE_BYTES: u64 = 64 << 10;

/// The format of an input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// JSON objects, on lines or in an array: cells as quoring export writes them, or records (also: json)
    #[value(alias = "json", alias = "jsonl")]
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
    /// The field of the records that names the rows; by default the first.
    pub row_column: Option<String>,
    /// The delimiter of a CSV file; by default its header tells.
    pub delimiter: Option<u8>,
    /// What becomes of etcd's keys with a lease; by default they are an error.
    pub leased: Option<Leased>,
}

impl Input {
    /// Hands each cell of `source` to `sink`, in order, until either fails.
    pub fn read(&self, source: &mut dyn Read, sink: Sink<'_>) -> Result<(), Error> {
        let Self { format, table, row_column, delimiter, leased } = self.clone();
        let options = Options { table, row_columns: Vec::from_iter(row_column), ttl_column: None };
        Reader { format, delimiter, leased, options }.read(source, sink, &mut |why| tracing::warn!("{why}"))
    }
}

/// An [`Input`] with all options of the command line.
#[derive(Debug, Clone, Default)]
pub(crate) struct Reader {
    pub(crate) format: Option<Format>,
    pub(crate) delimiter: Option<u8>,
    pub(crate) leased: Option<Leased>,
    pub(crate) options: Options,
}

impl Reader {
    /// Hands each cell of `source` to `sink`, in order, until either fails.
    pub(crate) fn read(&self, source: &mut dyn Read, sink: Sink<'_>, warn: Warn<'_>) -> Result<(), Error> {
        let mut source = Unpacked::new(source)?;
        let read = self.read_text(&mut source, sink, warn);
        if matches!(read, Err(Error::Invalid(..))) {
            source.verify()?;
        }
        read
    }

    fn read_text(&self, source: &mut dyn Read, sink: Sink<'_>, warn: Warn<'_>) -> Result<(), Error> {
        let mut source = Decoder::new(source).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => Error::at_line(1, error.to_string()),
            _ => error.into(),
        })?;
        let mut sample = Vec::new();
        source.by_ref().take(SAMPLE_BYTES).read_to_end(&mut sample)?;
        if sample.is_empty() {
            return Err(Error::at_line(1, "the input is empty; did the command that made it fail?"));
        }
        let sample = &sample[..];
        let source = &mut BufReader::new(sample.chain(source));
        let (mut only_table, now_ms) = (None, Clock::system().wall().0);
        let sink = &mut |place, mut cell: Cell| {
            if let Some(table) = &self.options.table {
                let own = std::mem::replace(&mut cell.table, table.clone());
                if *only_table.get_or_insert_with(|| own.clone()) != own {
                    let why = "--table would mix several tables; export one with quoring export --table";
                    return Err(Error::Invalid(place, why.into()));
                }
            }
            cell.check(now_ms).map_err(|why| Error::Invalid(place, why))?;
            sink(place, cell)
        };
        match self.format.unwrap_or_else(|| detect(sample, &self.options)) {
            Format::Ndjson => {
                let allowed = if self.format.is_some() { Allowed::NotConsul } else { Allowed::Any };
                json::read(source, allowed, &self.options, sink, warn)
            }
            Format::Etcd => dump::etcd(source, self.leased, self.format.is_some(), sink),
            Format::Consul => json::read(source, Allowed::Consul, &self.options, sink, warn),
            Format::Csv => {
                let delimiter = self.delimiter.map_or_else(|| csv::delimiter(sample), Ok)?;
                csv::read(source, delimiter, &self.options, sink, warn)
            }
        }
    }
}

/// Tells the format by the first bytes. Consul's dump is JSON, whose reader recognizes it.
fn detect(sample: &[u8], options: &Options) -> Format {
    let mut sample = sample.trim_ascii_start();
    while let Some(rest) = sample.strip_prefix(MARK) {
        sample = rest.trim_ascii_start();
    }
    match sample {
        [b'{', ..] if is_etcd(sample, options) => Format::Etcd,
        [] | [b'{', ..] => Format::Ndjson,
        [b'[', rest @ ..] if rest.trim_ascii_start().starts_with(b"{") || may_be_json(sample) => {
            Format::Ndjson
        }
        _ => Format::Csv,
    }
}

/// Returns whether a text begins as etcd's dump. A record may begin with `count`, too, but has other fields,
/// or one that `--row-column` names.
fn is_etcd(sample: &[u8], options: &Options) -> bool {
    let names = json_objects::first_names(sample);
    !options.row_columns_among(&[]).iter().any(|wanted| names.iter().any(|name| name == wanted))
        && names.first().is_some_and(|name| name == "header" || name == "count")
        && names.iter().all(|name| ["header", "kvs", "more", "count"].contains(&&**name))
}

/// Returns whether a text is JSON, or the beginning of it. The header `[id],[name]` of SQL Server is not.
fn may_be_json(sample: &[u8]) -> bool {
    serde_json::from_slice::<IgnoredAny>(sample).err().is_none_or(|error| error.is_eof())
}
