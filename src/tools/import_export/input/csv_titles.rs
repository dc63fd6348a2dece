//! Recognizes lines of a CSV file that are neither its header nor its data: titles, comments and rulers.
//! Nothing marks them for certain, so they are refused with a way out, and never skipped.

use super::csv_records::Record;

/// Names that a header usually has for the column of its rows.
const ROW_NAMES: [&str; 4] = ["id", "_id", "key", "name"];

/// The most lines below the first one that are searched for a header.
const MAX_TITLE_LINES: u64 = 10;

pub(super) fn is_comment(record: &Record) -> bool {
    let starts = ["# ", "## ", "// ", "-- "];
    record
        .fields
        .first()
        .is_some_and(|first| !first.is_quoted && starts.iter().any(|start| first.text.starts_with(start)))
}

/// Returns whether a record is the line of dashes under the header of a Markdown table, or of an SQL tool.
pub(super) fn is_ruler(record: &Record, delimiter: u8) -> bool {
    let is_dashes = |word: &str| word.contains('-') && word.bytes().all(|byte| b"-:+".contains(&byte));
    // A single dash is a usual value.
    record.words().all(is_dashes) && (delimiter == b'|' || record.words().any(|word| word.contains("--")))
}

pub(super) fn is_row_name(word: &str) -> bool {
    ROW_NAMES.iter().any(|name| word.eq_ignore_ascii_case(name))
}

/// Returns whether a record could be the header in place of the first one.
fn rivals(record: &Record, first: &Record) -> bool {
    let is_column_name = |word: &str| {
        word.starts_with(|c: char| c.is_alphabetic() || c == '_') && !word.contains(['@', ':', '\n'])
    };
    let is_year = |word: &str| word.parse().is_ok_and(|year: u16| (1900..2100).contains(&year));
    record.words().count() > 1
        && record.words().enumerate().all(|(at, word)| is_column_name(word) || (at > 0 && is_year(word)))
        && !first.words().any(|word| is_row_name(word) || word.eq_ignore_ascii_case("value"))
}

/// Returns whether the first record is a title, because the second one looks more like a header.
pub(super) fn is_title(first: &Record, second: Option<&Record>) -> bool {
    let mark = first.words().next().filter(|word| word.starts_with('#'));
    if is_comment(first) || mark.is_some_and(|word| word.contains(' ')) {
        return true;
    }
    let Some(second) = second.filter(|second| rivals(second, first)) else { return false };
    // The export of a schema has `id` below `column_name`.
    let is_identifier = |word: &str| word.chars().all(|c| c.is_lowercase() || c.is_ascii_digit() || c == '_');
    let is_of_schema = |word: &str| ["field", "column", "column_name"].contains(&&*word.to_lowercase());
    let is_plain = (first.words().all(is_identifier) || first.words().next().is_some_and(is_of_schema))
        && first.words().count() >= second.words().count();
    let is_date =
        |word: &str| word.starts_with(|c: char| c.is_ascii_digit()) && word.contains(['-', '/', '.', ':']);
    // A header has several dates, or several times of the day, or none.
    let dates =
        |has_time| first.words().filter(|word| is_date(word) && word.contains(':') == has_time).count();
    let labels = first.words().filter(|word| word.ends_with(':')).count();
    (second.words().next().is_some_and(is_row_name) && !is_plain)
        || (first.is_padded() && !second.is_padded())
        || (1..first.words().count()).contains(&labels)
        || dates(false) == 1
        || dates(true) == 1
        || (mark.is_some_and(|word| word.len() > 1) && first.words().any(|word| word.contains(' ')))
}

/// Returns whether a later record is the header, below several lines of prose.
pub(super) fn is_late_header(record: &Record, first: &Record) -> bool {
    record.line <= first.line + MAX_TITLE_LINES
        && first.is_padded()
        && !record.is_padded()
        && record.words().next().is_some_and(is_row_name)
        && rivals(record, first)
}
