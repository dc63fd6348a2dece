//! Splits CSV (RFC 4180) into records and fields.
//!
//! The `csv` crate is not used, as it accepts every input: one stray quote would silently turn the following
//! rows into a value.

use std::{io::BufRead, mem};

use quoring_api::text::{MARK, Unreadable};

use super::record::{MAX_IMPORT_RECORD_BYTES, MAX_RECORD_FIELDS, too_long};
use crate::tools::import_export::error::Error;

/// A record, and the line on which it begins.
pub(super) struct Record {
    pub(super) line: u64,
    pub(super) fields: Vec<Field>,
}

#[derive(Default)]
pub(super) struct Field {
    /// What stands between its quotes or, without quotes, all of it.
    pub(super) text: String,
    pub(super) is_quoted: bool,
    /// Whether spaces stand before the field's text, or before its quote.
    pub(super) has_space_before: bool,
    pub(super) has_space_after: bool,
}

impl Record {
    /// Returns the fields that have text, trimmed.
    pub(super) fn words(&self) -> impl Iterator<Item = &str> + Clone {
        self.fields.iter().map(|field| field.text.trim()).filter(|text| !text.is_empty())
    }

    /// Returns whether a space follows every delimiter, as people write it.
    pub(super) fn is_padded(&self) -> bool {
        let mut later = self.fields.iter().skip(1).filter(|field| !field.text.is_empty()).peekable();
        later.peek().is_some() && later.all(|field| field.has_space_before)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// The field has nothing but spaces yet.
    Start,
    Bare,
    Quoted,
    /// A quote has ended the field, unless another one follows.
    AfterQuote,
    AfterSpace,
}

/// Returns whether a field begins as UTF-16 does: with its mark, or with two ASCII letters.
fn is_utf16(text: &[u8]) -> bool {
    matches!(text, [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [b'!'..=b'~', 0, b' '..=b'~', 0, ..])
}

/// Hands over each record. Lines end with LF, CRLF or CR.
pub(super) fn records(
    source: impl BufRead,
    delimiter: u8,
    mut take: impl FnMut(Record) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut record = Record { line: 1, fields: Vec::new() };
    let (mut field, mut text, mut state) = (Field::default(), Vec::new(), State::Start);
    let (mut line, mut previous, mut record_bytes) = (1, 0, 0);
    // The field as it is written, if a space precedes its quote.
    let mut verbatim = Vec::new();
    let unclosed = |line| {
        Error::at_line(line, "a quoted field does not end with its quote; write a quote in it as \"\"")
    };
    for byte in source.bytes().chain([Ok(b'\n')]) {
        let byte = byte?;
        let is_break = matches!(byte, b'\r' | b'\n');
        line += u64::from(is_break && (previous, byte) != (b'\r', b'\n'));
        (previous, record_bytes) = (byte, record_bytes + 1);
        if record_bytes > MAX_IMPORT_RECORD_BYTES {
            return Err(Error::at_line(record.line, too_long()));
        }
        if !verbatim.is_empty() {
            verbatim.push(byte);
        }
        match (state, byte) {
            (State::Start, b'"') => {
                if field.has_space_before {
                    verbatim = [&text[..], b"\""].concat();
                }
                text.clear();
                (field.is_quoted, state) = (true, State::Quoted);
            }
            (State::Quoted, b'"') => state = State::AfterQuote,
            (State::Quoted, _) | (State::AfterQuote, b'"') => {
                text.push(byte);
                state = State::Quoted;
            }
            _ if is_break || byte == delimiter => {
                if record.fields.len() == MAX_RECORD_FIELDS {
                    return Err(Error::at_line(
                        record.line,
                        format!("a row has more than {MAX_RECORD_FIELDS} fields"),
                    ));
                }
                field.has_space_after |= !field.is_quoted && matches!(text.last(), Some(b' ' | b'\t'));
                verbatim.clear();
                if !field.is_quoted && is_utf16(&text) {
                    let why =
                        "UTF-16 follows UTF-8 here, as after >> in PowerShell; save the file in one encoding";
                    return Err(Error::at_line(record.line, why));
                }
                field.text = String::from_utf8(mem::take(&mut text))
                    .map_err(|_| Error::at_line(record.line, Unreadable::NotUtf8.to_string()))?;
                record.fields.push(mem::take(&mut field));
                state = State::Start;
                if is_break {
                    take(mem::replace(&mut record, Record { line, fields: Vec::new() }))?;
                    record_bytes = 0;
                }
            }
            (State::Start, b' ' | b'\t') => {
                text.push(byte);
                field.has_space_before = true;
            }
            (State::Start | State::Bare, _) => {
                text.push(byte);
                state = State::Bare;
                if record.fields.is_empty() && text == MARK {
                    text.clear();
                    state = State::Start;
                }
            }
            (State::AfterQuote | State::AfterSpace, b' ' | b'\t') => {
                (field.has_space_after, state) = (true, State::AfterSpace)
            }
            // In `a, "b" and c` the quotes are text.
            (State::AfterQuote | State::AfterSpace, _)
                if field.has_space_before
                    && memchr::memchr3(delimiter, b'\r', b'\n', &verbatim).is_none() =>
            {
                (text, state) = (mem::take(&mut verbatim), State::Bare);
                (field.is_quoted, field.has_space_after) = (false, false);
            }
            (State::AfterQuote | State::AfterSpace, _) => return Err(unclosed(record.line)),
        }
    }
    if state == State::Quoted { Err(unclosed(record.line)) } else { Ok(()) }
}
