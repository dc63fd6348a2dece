//! Reads CSV as spreadsheets save it, and as people type it. Fields are stored as the text that they are.

use std::{collections::BTreeSet, io::BufRead, mem, ops::Range};

use quoring_api::command::KV_COLUMN;

use super::{
    csv_headers::{is_other_header, looks_like_value, value_in_header},
    csv_records::{Field, Record, records},
    csv_titles::{is_comment, is_late_header, is_ruler, is_title},
    record::{self, Options, Sink, Value, Warn},
    rows::Rows,
};
use crate::tools::import_export::{cell::Place, error::Error};

const HEADER_RULE: &str =
    "the first line must name two or more columns; remove any title or comment above it";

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
                format!(
                    "the header has both {one:?} and {other:?}; choose with --delimiter, or remove it if it is a title"
                ),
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
    options: &Options,
    sink: Sink<'_>,
    warn: Warn<'_>,
) -> Result<(), Error> {
    let is_guess = options.row_columns.is_empty();
    let refuse_as_title = |first: &Record, later: Option<&Record>, is_title: bool| {
        let why = "this looks like a title or a comment; remove it or, if it is the header, name one of its \
                   columns with --row-column";
        let has_row_column = |record: &Record| {
            let words: Vec<_> = record.words().collect();
            options.row_columns_among(&words).iter().any(|column| words.contains(column))
        };
        // A comment may list the columns of the header below it.
        let is_vouched =
            || has_row_column(first) && !(is_comment(first) && later.is_some_and(has_row_column));
        let is_refused = is_title && !is_vouched();
        if is_refused { Err(Error::at_line(first.line, why)) } else { Ok(()) }
    };
    // The first record is the header only if the second one does not say otherwise.
    let judge = |first: &Record, second: Option<&Record>| {
        // With --row-column, a few dashes may be data.
        let is_certain = |ruler: &&Record| {
            let is_framed =
                delimiter == b'|' && ruler.fields.first().is_some_and(|field| field.text.is_empty());
            is_guess || is_framed || ruler.words().any(|word| word.len() > 2)
        };
        if let Some(second) = second.filter(|second| is_ruler(second, delimiter)).filter(is_certain) {
            let why = "this line of dashes belongs to a Markdown table or a printed one; remove it";
            return Err(Error::at_line(second.line, why));
        }
        refuse_as_title(first, second, is_title(first, second))?;
        let index = index(first, second);
        let is_numbered = is_numbered(first, &index);
        if let Some(value) = value_in_header(first, second).filter(|_| is_guess && !is_numbered) {
            let why = format!(
                "'{value:.200}' looks like a value, so the header may be missing; add a line that names the \
                 columns or, if this is the header, name one of its columns with --row-column"
            );
            return Err(Error::at_line(first.line, why));
        }
        Header::new(first, index, options).map_err(|why| Error::at_line(first.line, why))
    };
    let (mut first, mut header) = (None, None);
    records(source, delimiter, |record| {
        let is_hint = first.is_none() && record.fields.len() == 2 && record.words().eq(["sep="]);
        if is_hint || record.words().next().is_none() {
            return Ok(());
        }
        let header = match (&mut header, &first) {
            (Some(header), Some(first)) => {
                refuse_as_title(first, Some(&record), is_late_header(&record, first))?;
                header
            }
            (header @ None, Some(first)) => header.insert(judge(first, Some(&record))?),
            (_, None) => {
                first = Some(record);
                return Ok(());
            }
        };
        let place = Place { line: record.line, entry: None };
        let texts = header.texts(record).map_err(|why| Error::Invalid(place, why))?;
        let Header { names, index, rows, .. } = header;
        let fields = names
            .iter()
            .zip(texts)
            .enumerate()
            .filter(|(at, (name, _))| !name.is_empty() || index.contains(at));
        let fields = fields.map(|(_, (name, text))| record::Field {
            name,
            value: if text.is_empty() { Value::Blank } else { Value::Text(text) },
            place,
        });
        rows.take(place, fields.collect(), sink, warn)
    })?;
    match header {
        Some(header) => header.rows.finish(warn),
        None => first.iter().try_for_each(|first| judge(first, None).map(drop))?,
    }
    Ok(())
}

/// Returns the columns of the index that pandas and R write: they come first, and have values but no names.
/// The margin of a spreadsheet has neither.
fn index(header: &Record, second: Option<&Record>) -> Range<usize> {
    let is_blank = |field: &&Field| field.text.trim().is_empty();
    let nameless = header.fields.iter().take_while(is_blank).count();
    second.map_or(nameless, |second| second.fields.iter().take(nameless).take_while(is_blank).count())
        ..nameless
}

/// Returns whether a header is `,0,1,2`, as pandas writes it for columns without names.
fn is_numbered(header: &Record, index: &Range<usize>) -> bool {
    !index.is_empty() && header.words().enumerate().all(|(at, word)| word.parse::<usize>() == Ok(at))
}

struct Header {
    /// Spreadsheets also save columns without a name or values.
    names: Vec<String>,
    index: Range<usize>,
    /// Whether the names of the columns are numbers, which any row may have as values.
    is_numbered: bool,
    /// The number of columns up to the last one with a name.
    needed_fields: usize,
    has_rows: bool,
    /// Whether all rows so far are named by numbers, dates or addresses.
    has_numbered_rows: bool,
    /// The position of the first column that names the rows.
    row: usize,
    /// Whether spaces before a field, and after it, are no part of it. The header shows that by its own.
    trims: (bool, bool),
    is_guess: bool,
    rows: Rows,
}

impl Header {
    fn new(record: &Record, index: Range<usize>, options: &Options) -> Result<Self, String> {
        let names: Vec<_> = record.fields.iter().map(|name| name.text.trim().to_owned()).collect();
        let (words, mut named): (Vec<_>, _) = (record.words().collect(), BTreeSet::new());
        if let Some(name) = words.iter().find(|name| !named.insert(**name)) {
            return Err(format!("two columns are named '{name:.200}'; rename one"));
        }
        if words.len() + index.len() < 2 {
            return Err(HEADER_RULE.into());
        }
        if options.ttl_column.as_deref().is_some_and(|wanted| !named.contains(wanted)) {
            return Err(format!("--ttl-column must be one of: {:.200}", words.join(", ")));
        }
        let rows = Rows::new(&words, !index.is_empty(), options)?;
        let row = rows.row_columns.first().and_then(|first| names.iter().position(|name| name == first));
        let is_padded = record.is_padded();
        Ok(Self {
            needed_fields: names.iter().rposition(|name| !name.is_empty()).map_or(0, |last| last + 1),
            names,
            row: row.unwrap_or(index.start),
            is_numbered: is_numbered(record, &index),
            index,
            has_rows: false,
            has_numbered_rows: false,
            trims: (is_padded, is_padded && record.fields.iter().any(|name| name.has_space_after)),
            is_guess: options.row_columns.is_empty(),
            rows,
        })
    }

    fn text(&self, field: Field) -> Result<String, String> {
        let Field { mut text, is_quoted, has_space_before, has_space_after } = field;
        if is_quoted {
            return match (has_space_before || has_space_after) && !self.trims.0 {
                true => {
                    Err("a space stands outside the quotes of a field, and may be data; remove it".into())
                }
                false => Ok(text),
            };
        }
        if self.trims.1 {
            text.truncate(text.trim_end_matches([' ', '\t']).len());
        }
        if self.trims.0 {
            text.drain(..text.len() - text.trim_start_matches([' ', '\t']).len());
        }
        Ok(text)
    }

    /// Returns the fields of a record, unless it is no row under this header.
    fn texts(&mut self, record: Record) -> Result<Vec<String>, String> {
        if self.is_guess && is_comment(&record) {
            return Err("this looks like a comment; remove it or, if it is a row, use --row-column".into());
        }
        let has = |name: &str| record.words().any(|word| word.eq_ignore_ascii_case(name));
        let names = self.names[..self.needed_fields].iter().filter(|name| !name.is_empty());
        let is_by_key = self.is_guess || self.names[self.row].eq_ignore_ascii_case("key");
        let is_other_pair = self.rows.is_flat && is_by_key && has("key") && has(KV_COLUMN);
        let has_index = record.fields.get(self.index.start).is_some_and(|field| !field.text.is_empty());
        let may_be_header = !(self.is_numbered && has_index);
        if (may_be_header && record.words().eq(names)) || is_other_pair {
            return Err("the header is repeated; remove this line".into());
        }
        let row_name = record.fields.get(self.row).map_or("", |field| field.text.trim());
        // A row may well be named `id`, but hardly among rows that are numbered.
        let is_suspect = self.has_numbered_rows
            && !row_name.is_empty()
            && row_name.eq_ignore_ascii_case(&self.names[self.row]);
        self.has_numbered_rows = (self.has_numbered_rows || !self.has_rows) && looks_like_value(row_name);
        // Two words may swap places by chance, as in a dictionary.
        let is_other = may_be_header
            && (self.is_guess || self.needed_fields > 2)
            && is_other_header(&record, &self.names);
        if is_other || (is_suspect && self.is_guess) {
            let way_out =
                if is_other && self.needed_fields > 2 { "" } else { " or, if it is a row, use --row-column" };
            return Err(format!(
                "this looks like the header of another file, with other columns; import each file alone{way_out}"
            ));
        }
        let joined = |field: &Field| !field.is_quoted && field.text.contains('\u{feff}');
        let hint = match (mem::replace(&mut self.has_rows, true), record.fields.iter().any(joined)) {
            (_, true) => "; a byte order mark shows that a file was appended here without a line end",
            (false, _) => "; if the first line is a title, remove it",
            _ => "",
        };
        let fields =
            record.fields.into_iter().map(|field| self.text(field)).collect::<Result<Vec<_>, _>>()?;
        if fields.len() < self.needed_fields {
            let (has, wanted) = (fields.len(), self.names.len());
            let missing = self.names[has..].iter().find(|name| !name.is_empty()).map_or("", String::as_str);
            return Err(format!(
                "the row has {has} of the header's {wanted} fields, and lacks '{missing:.200}'{hint}"
            ));
        }
        let is_nameless =
            |at: &usize| self.names.get(*at).is_none_or(String::is_empty) && !self.index.contains(at);
        if let Some(index) = (0..fields.len()).filter(is_nameless).find(|index| !fields[*index].is_empty()) {
            let number = index + 1;
            return Err(format!(
                "field {number} has no name in the header; name it, or quote the value{hint}"
            ));
        }
        Ok(fields)
    }
}
