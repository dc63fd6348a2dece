//! Reads CSV (RFC 4180) as spreadsheets save it. Fields are stored as the text that they are.
//!
//! The `csv` crate is not used, as it accepts every input: one stray quote would silently turn the following
//! rows into a value.

use std::{collections::BTreeSet, io::BufRead, mem};

use xxhash_rust::xxh3::xxh3_64;

use super::record::{MAX_IMPORT_RECORD_BYTES, Sink, too_long};
use crate::{
    command::KV_COLUMN,
    transfer::{
        cell::{Cell, Place},
        error::Error,
    },
};

/// The most rows whose names are kept to find a repeated one.
const MAX_COMPARED_ROWS: usize = 100_000;

const HEADER_RULE: &str = "the first line must name two or more columns; remove any title above it";

/// Returns the delimiter that the first line uses outside quotes. That may be Excel's line `sep=;`.
pub(super) fn delimiter(sample: &[u8]) -> Result<u8, Error> {
    let unquoted = sample.trim_ascii_start().split(|byte| *byte == b'"').step_by(2).flatten();
    let header = unquoted.take_while(|byte| !b"\r\n".contains(byte));
    let mut found: BTreeSet<u8> = header.filter(|byte| b",;\t|".contains(byte)).copied().collect();
    match (found.pop_first(), found.pop_first()) {
        (Some(only), None) => Ok(only),
        (Some(one), Some(other)) => {
            let (one, other) = (char::from(one), char::from(other));
            Err(Error::at_line(
                1,
                format!("the header has both {one:?} and {other:?}; choose with --delimiter"),
            ))
        }
        _ => {
            Err(Error::at_line(1, format!("this is not JSON, and in CSV {HEADER_RULE}, or use --delimiter")))
        }
    }
}

pub(super) fn read(
    source: &mut dyn BufRead,
    delimiter: u8,
    row_column: Option<&str>,
    has_table: bool,
    sink: Sink<'_>,
) -> Result<(), Error> {
    let mut header: Option<Header> = None;
    records(source, delimiter, |line, fields| {
        let invalid = |why| Error::at_line(line, why);
        match &mut header {
            _ if fields.iter().all(|field| field.trim().is_empty()) => {}
            None if fields == ["sep=", ""] => {}
            None => header = Some(Header::new(&fields, row_column, has_table).map_err(invalid)?),
            Some(header) => {
                let cells = header.cells(fields).map_err(invalid)?;
                cells.into_iter().try_for_each(|cell| sink(Place { line, entry: None }, cell))?;
            }
        }
        Ok(())
    })
}

struct Header {
    /// Spreadsheets also save columns without a name or values.
    names: Vec<String>,
    /// The index of the column that names the rows.
    row: usize,
    /// Whether the only other column is `value`. Then an empty field is a value, too.
    is_flat: bool,
    /// Hashes of the names so far, if their column is a guess. A wrong guess would merge different rows.
    seen: Option<BTreeSet<u64>>,
}

impl Header {
    fn new(fields: &[String], row_column: Option<&str>, has_table: bool) -> Result<Self, String> {
        let names: Vec<_> = fields.iter().map(|name| name.trim().to_owned()).collect();
        let mut named = BTreeSet::new();
        if let Some(name) = names.iter().find(|name| !name.is_empty() && !named.insert(name.as_str())) {
            return Err(format!("two columns are named '{name:.200}'; rename one"));
        }
        if named.len() < 2 {
            return Err(HEADER_RULE.into());
        }
        let row = names.iter().position(|name| row_column.map_or(!name.is_empty(), |wanted| wanted == name));
        let row = row.ok_or_else(|| format!("--row-column must be one of: {:.200}", names.join(", ")))?;
        named.remove(names[row].as_str());
        let is_flat = named.into_iter().eq([KV_COLUMN]);
        if !has_table && !is_flat {
            return Err("name the table with --table; only the columns key,value make flat keys".into());
        }
        Ok(Self { names, row, is_flat, seen: (row_column.is_none() && !is_flat).then(BTreeSet::new) })
    }

    fn cells(&mut self, mut fields: Vec<String>) -> Result<Vec<Cell>, String> {
        if self.names.iter().skip(fields.len()).any(|name| !name.is_empty()) {
            return Err(format!("the row has {} of the header's {} fields", fields.len(), self.names.len()));
        }
        if fields == self.names {
            return Err("the header is repeated; remove this line".into());
        }
        let row = fields.get_mut(self.row).map(mem::take).unwrap_or_default();
        if row.is_empty() {
            return Err(format!("'{}' names the row, and is empty; see --row-column", self.names[self.row]));
        }
        if let Some(seen) = &mut self.seen
            && seen.len() < MAX_COMPARED_ROWS
            && !seen.insert(xxh3_64(row.as_bytes()))
        {
            return Err(format!(
                "'{row:.200}' is repeated in '{}', which names the rows; choose a unique column with \
                 --row-column, or this one to let later lines win",
                self.names[self.row]
            ));
        }
        let is_value =
            |index: usize| self.is_flat && self.names.get(index).is_some_and(|name| name == KV_COLUMN);
        let cell = |(index, value): (usize, String)| match self.names.get(index) {
            Some(name) if !name.is_empty() => {
                Ok(Cell { column: name.clone(), ..Cell::flat(row.clone(), value) })
            }
            _ => Err(format!("field {} has no name in the header; name it, or quote the value", index + 1)),
        };
        fields
            .into_iter()
            .enumerate()
            .filter(|(index, value)| !value.is_empty() || is_value(*index))
            .map(cell)
            .collect()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Bare,
    Quoted,
    /// A quote has ended the field, unless another one follows.
    AfterQuote,
}

/// Hands over each record with the line on which it begins. Lines end with LF, CRLF or CR.
fn records(
    source: impl BufRead,
    delimiter: u8,
    mut take: impl FnMut(u64, Vec<String>) -> Result<(), Error>,
) -> Result<(), Error> {
    let (mut fields, mut field, mut state, mut record_bytes) = (Vec::new(), Vec::new(), State::Bare, 0);
    let (mut first_line, mut line, mut previous) = (1, 1, 0);
    let unclosed = |line| {
        Error::at_line(line, "a quoted field does not end with its quote; write a quote in it as \"\"")
    };
    for byte in source.bytes().chain([Ok(b'\n')]) {
        let byte = byte?;
        let is_break = matches!(byte, b'\r' | b'\n');
        line += u64::from(is_break && (previous, byte) != (b'\r', b'\n'));
        (previous, record_bytes) = (byte, record_bytes + 1);
        if record_bytes + fields.len() * size_of::<String>() > MAX_IMPORT_RECORD_BYTES {
            return Err(Error::at_line(first_line, too_long()));
        }
        match (state, byte) {
            (State::Bare, b'"') if field.is_empty() => state = State::Quoted,
            (State::Quoted, b'"') => state = State::AfterQuote,
            (State::Quoted, _) | (State::AfterQuote, b'"') => {
                field.push(byte);
                state = State::Quoted;
            }
            _ if is_break || byte == delimiter => {
                let why = "this is not UTF-8; save it as CSV UTF-8, or convert it with iconv -f WINDOWS-1252 -t UTF-8";
                fields.push(
                    String::from_utf8(mem::take(&mut field)).map_err(|_| Error::at_line(first_line, why))?,
                );
                state = State::Bare;
                if is_break {
                    take(first_line, mem::take(&mut fields))?;
                    (first_line, record_bytes) = (line, 0);
                }
            }
            (State::Bare, _) => field.push(byte),
            (State::AfterQuote, _) => return Err(unclosed(first_line)),
        }
    }
    if state == State::Quoted { Err(unclosed(first_line)) } else { Ok(()) }
}
