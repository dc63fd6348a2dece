//! Recognizes a first line that is data, and a later line that is the header of an appended file. Either
//! would put values under wrong names, so both are refused with a way out.

use std::net::{IpAddr, SocketAddr};

use super::{csv_records::Record, csv_titles::is_row_name};

/// What a field looks like, if that is nothing like the name of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// A header may have years, numbers or dates, above values of another shape.
    Year,
    Number,
    Date,
    /// An e-mail address, a URL, an IP address or a UUID. No header has one.
    Address,
}

fn shape(field: &str) -> Option<Shape> {
    let word = field.trim();
    let has_only = |others: &str| word.chars().all(|c| c.is_ascii_digit() || others.contains(c));
    let is_mail = word.split_once('@').is_some_and(|(name, host)| !name.is_empty() && host.contains('.'));
    if (!word.contains(' ') && (is_mail || word.contains("://")))
        || word.parse::<IpAddr>().is_ok()
        || word.parse::<SocketAddr>().is_ok()
        || uuid::Uuid::try_parse(word).is_ok()
    {
        Some(Shape::Address)
    } else if !word.contains(|c: char| c.is_ascii_digit()) {
        None
    } else if word.parse().is_ok_and(|year: u16| (1900..2100).contains(&year)) {
        Some(Shape::Year)
    } else if has_only("+-.,") && word.replace(',', ".").parse::<f64>().is_ok() {
        Some(Shape::Number)
    } else {
        has_only("-/.: TZ+").then_some(Shape::Date)
    }
}

/// Returns whether a field is a number, a date or an address.
pub(super) fn looks_like_value(field: &str) -> bool {
    shape(field).is_some()
}

/// Returns a field of the first record that shows it to be data, and no header.
pub(super) fn value_in_header<'r>(first: &'r Record, second: Option<&Record>) -> Option<&'r str> {
    // The header of a matrix, such as `id,1,2,3`, looks like its rows.
    let has_names = first.words().any(|word| is_row_name(word) || word.eq_ignore_ascii_case("value"));
    let values = first.fields.iter().enumerate().filter(|(at, field)| {
        let below = second.and_then(|second| second.fields.get(*at)).map(|field| shape(&field.text));
        match (shape(&field.text), below) {
            (None, _) => false,
            (Some(Shape::Address), _) => true,
            _ if has_names => false,
            (Some(Shape::Year), _) => *at == 0,
            (shape, Some(below)) => shape == below || *at == 0,
            (_, None) => true,
        }
    });
    values.map(|(_, field)| field.text.trim()).next()
}

/// Returns whether a record names the columns of the header again, in any order and case, or with further
/// ones.
pub(super) fn is_other_header(record: &Record, names: &[String]) -> bool {
    let has = |name: &&String| record.words().any(|word| word.eq_ignore_ascii_case(name));
    let is_name = |word: &str| names.iter().any(|name| word.eq_ignore_ascii_case(name));
    // Nearly every row ends each search at its first field, so wide rows stay cheap.
    let mut named = names.iter().filter(|name| !name.is_empty());
    named.all(|name| has(&name)) || (record.words().all(is_name) && names.iter().filter(has).nth(1).is_some())
}
