//! Reads CSV as spreadsheets save it, and as people type it. Fields are stored as the text that they are.

use std::{collections::BTreeSet, io::BufRead, mem};

use quoring_api::command::{KV_COLUMN, KV_TABLE};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    csv_headers::{is_other_header, looks_like_value, value_in_header},
    csv_records::{Field, Record, records},
    csv_titles::{is_comment, is_late_header, is_ruler, is_title},
    record::Sink,
};
use crate::tools::import_export::{
    cell::{Cell, Place},
    error::Error,
};

/// The most rows whose names are kept to find a repeated one.
const MAX_COMPARED_ROWS: usize = 100_000;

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
    row_column: Option<&str>,
    table: Option<&str>,
    sink: Sink<'_>,
) -> Result<(), Error> {
    let refuse_as_title = |first: &Record, later: Option<&Record>, is_title: bool| {
        let why = "this looks like a title or a comment; remove it or, if it is the header, name one of its \
                   columns with --row-column";
        let has_row_column = |record: &Record| record.words().any(|word| Some(word) == row_column);
        // A comment may list the columns of the header below it.
        let is_vouched = has_row_column(first) && !(is_comment(first) && later.is_some_and(has_row_column));
        let is_refused = is_title && !is_vouched;
        if is_refused { Err(Error::at_line(first.line, why)) } else { Ok(()) }
    };
    // The first record is the header only if the second one does not say otherwise.
    let judge = |first: &Record, second: Option<&Record>| {
        // With --row-column, a few dashes may be data.
        let is_certain = |ruler: &&Record| {
            let is_framed =
                delimiter == b'|' && ruler.fields.first().is_some_and(|field| field.text.is_empty());
            row_column.is_none() || is_framed || ruler.words().any(|word| word.len() > 2)
        };
        if let Some(second) = second.filter(|second| is_ruler(second, delimiter)).filter(is_certain) {
            let why = "this line of dashes belongs to a Markdown table or a printed one; remove it";
            return Err(Error::at_line(second.line, why));
        }
        refuse_as_title(first, second, is_title(first, second))?;
        if let Some(value) = value_in_header(first, second).filter(|_| row_column.is_none()) {
            let why = format!(
                "'{value:.200}' looks like a value, so the header may be missing; add a line that names the \
                 columns or, if this is the header, name one of its columns with --row-column"
            );
            return Err(Error::at_line(first.line, why));
        }
        Header::new(first, row_column, table).map_err(|why| Error::at_line(first.line, why))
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
        let line = record.line;
        let invalid = |why| Error::at_line(line, why);
        // One cell at a time: each has a copy of the row's name, which may be far too long.
        header.cells(record).map_err(invalid)?.try_for_each(|cell| sink(Place { line, entry: None }, cell))
    })?;
    first.filter(|_| header.is_none()).map_or(Ok(()), |first| judge(&first, None).map(drop))
}

struct Header {
    /// Spreadsheets also save columns without a name or values.
    names: Vec<String>,
    /// The number of columns up to the last one with a name.
    needed_fields: usize,
    has_rows: bool,
    /// Whether all rows so far are named by numbers, dates or addresses.
    has_numbered_rows: bool,
    /// The index of the column that names the rows.
    row: usize,
    /// The index of the column `value`, if the rows are flat keys or have no other. An empty field there is a
    /// value, too.
    value: Option<usize>,
    /// Whether the rows are flat keys.
    is_flat: bool,
    /// Whether spaces before a field, and after it, are no part of it. The header shows that by its own.
    trims: (bool, bool),
    /// Hashes of the names so far, if their column is a guess. A wrong guess would merge different rows.
    seen: Option<BTreeSet<u64>>,
    is_guess: bool,
}

impl Header {
    fn new(record: &Record, row_column: Option<&str>, table: Option<&str>) -> Result<Self, String> {
        let names: Vec<_> = record.fields.iter().map(|name| name.text.trim().to_owned()).collect();
        let mut named = BTreeSet::new();
        if let Some(name) = record.words().find(|name| !named.insert(*name)) {
            return Err(format!("two columns are named '{name:.200}'; rename one"));
        }
        if named.len() < 2 {
            return Err(HEADER_RULE.into());
        }
        // In the table of flat keys, further columns may stand beside the pair.
        let is_pair = named.len() == 2 || table == Some(KV_TABLE);
        let of_pair = |wanted: &str| {
            let exact = names.iter().position(|name| name == wanted);
            exact
                .or_else(|| names.iter().position(|name| name.eq_ignore_ascii_case(wanted)))
                .filter(|_| is_pair)
        };
        let row = match row_column {
            Some(wanted) => names.iter().position(|name| name == wanted),
            None => of_pair(KV_COLUMN)
                .and(of_pair("key"))
                .or_else(|| names.iter().position(|name| !name.is_empty())),
        };
        let row = row.ok_or_else(|| format!("--row-column must be one of: {:.200}", names.join(", ")))?;
        let value = of_pair(KV_COLUMN).filter(|value| *value != row);
        let is_flat = value.is_some() && table.is_none_or(|table| table == KV_TABLE);
        let value = value.filter(|value| is_flat || names[*value] == KV_COLUMN);
        if table.is_none() && !is_flat {
            return Err("name the table with --table; only the columns key,value make flat keys".into());
        }
        if table == Some(KV_TABLE) && !is_flat && row_column.is_none() {
            return Err(
                "flat keys need the columns key,value; add that header, or choose another table".into()
            );
        }
        let is_padded = record.is_padded();
        let needed_fields = names.iter().rposition(|name| !name.is_empty()).map_or(0, |last| last + 1);
        let trims = (is_padded, is_padded && record.fields.iter().any(|name| name.has_space_after));
        let is_guess = row_column.is_none();
        Ok(Self {
            names,
            needed_fields,
            has_rows: false,
            has_numbered_rows: false,
            row,
            value,
            is_flat,
            trims,
            seen: (is_guess && (!is_flat || named.len() > 2)).then(BTreeSet::new),
            is_guess,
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

    fn cells(&mut self, record: Record) -> Result<impl Iterator<Item = Cell>, String> {
        if self.is_guess && is_comment(&record) {
            return Err("this looks like a comment; remove it or, if it is a row, use --row-column".into());
        }
        let has = |name: &str| record.words().any(|word| word.eq_ignore_ascii_case(name));
        let names = self.names[..self.needed_fields].iter().filter(|name| !name.is_empty());
        let is_by_key = self.is_guess || self.names[self.row].eq_ignore_ascii_case("key");
        let is_other_pair = self.is_flat && is_by_key && has("key") && has(KV_COLUMN);
        if record.words().eq(names) || is_other_pair {
            return Err("the header is repeated; remove this line".into());
        }
        let row_name = record.fields.get(self.row).map_or("", |field| field.text.trim());
        // A row may well be named `id`, but hardly among rows that are numbered.
        let is_suspect = self.has_numbered_rows && row_name.eq_ignore_ascii_case(&self.names[self.row]);
        self.has_numbered_rows = (self.has_numbered_rows || !self.has_rows) && looks_like_value(row_name);
        // Two words may swap places by chance, as in a dictionary.
        let is_other = (self.is_guess || self.needed_fields > 2) && is_other_header(&record, &self.names);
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
        let mut fields =
            record.fields.into_iter().map(|field| self.text(field)).collect::<Result<Vec<_>, _>>()?;
        if fields.len() < self.needed_fields {
            let (has, wanted) = (fields.len(), self.names.len());
            return Err(format!("the row has {has} of the header's {wanted} fields{hint}"));
        }
        let is_nameless = |index: &usize| self.names.get(*index).is_none_or(String::is_empty);
        if let Some(index) = (0..fields.len()).filter(is_nameless).find(|index| !fields[*index].is_empty()) {
            let number = index + 1;
            return Err(format!(
                "field {number} has no name in the header; name it, or quote the value{hint}"
            ));
        }
        let (row, row_column) =
            (fields.get_mut(self.row).map(mem::take).unwrap_or_default(), &self.names[self.row]);
        if row.is_empty() {
            return Err(format!("'{row_column:.200}' names the row, and is empty; see --row-column"));
        }
        if let Some(seen) = &mut self.seen
            && seen.len() < MAX_COMPARED_ROWS
            && !seen.insert(xxh3_64(row.as_bytes()))
        {
            return Err(format!(
                "'{row:.200}' is repeated in '{row_column:.200}', which names the rows; choose a unique column \
                 with --row-column, or this one to let later lines win"
            ));
        }
        let Self { names, value: value_index, is_flat, .. } = &*self;
        let values = fields.into_iter().enumerate();
        Ok(values.filter(|(index, value)| !value.is_empty() || Some(*index) == *value_index).map(
            move |(index, value)| {
                let cell = Cell::flat(row.clone(), value);
                if *is_flat && Some(index) == *value_index {
                    cell
                } else {
                    Cell { column: names[index].clone(), ..cell }
                }
            },
        ))
    }
}
