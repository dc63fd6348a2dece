//! Splits JSON into objects and their fields. The objects may follow each other, as in JSON Lines, or stand
//! in arrays, with any indentation. One object is in memory at a time.
//!
//! This file only finds where an object ends, and serde_json parses it. A parser of the whole stream could
//! neither skip the byte order marks of joined files, nor tell the line of a field.

use std::{
    fmt,
    io::{self, BufRead},
};

use quoring_api::text::{MARK, Unreadable};
use serde::{
    Deserializer as _,
    de::{self, MapAccess, Visitor},
};
use serde_json::value::RawValue;

use super::record::{JsonError, MAX_IMPORT_RECORD_BYTES, MAX_RECORD_FIELDS, too_long};
use crate::tools::import_export::{cell::Place, error::Error};

pub(super) struct Object<'a> {
    /// Where it begins. It has the number of an entry if it stands in an array.
    pub(super) place: Place,
    pub(super) text: &'a [u8],
    pub(super) members: Vec<Member<'a>>,
}

pub(super) struct Member<'a> {
    pub(super) name: String,
    /// Its value, as it is written.
    pub(super) json: &'a str,
    pub(super) place: Place,
}

/// What may come next between two objects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expected {
    ObjectOrArray,
    FirstEntry,
    Entry,
    Comma,
}

/// Hands over each object.
pub(super) fn objects(
    source: &mut dyn BufRead,
    mut take: impl FnMut(Object<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    use Expected::{Comma, Entry, FirstEntry, ObjectOrArray};
    let (mut expected, mut line, mut entries, mut previous) = (ObjectOrArray, 1, 0, 0);
    let mut text = Vec::new();
    loop {
        let place = Place { line, entry: (expected != ObjectOrArray).then_some(entries + 1) };
        let invalid = |why: &str| Error::Invalid(place, why.into());
        let unreadable = |error: io::Error| match error.kind() {
            io::ErrorKind::InvalidData => invalid(&error.to_string()),
            _ => error.into(),
        };
        let Some(&byte) = source.fill_buf().map_err(unreadable)?.first() else {
            return if expected == ObjectOrArray {
                Ok(())
            } else {
                Err(invalid(&JsonError::CutOff.to_string()))
            };
        };
        if byte == b'{' && expected != Comma {
            read_object(source, &mut text).map_err(unreadable)?;
            take(parse(&text, place)?)?;
            (line, previous) = (line + line_breaks(&text), b'}');
            if expected != ObjectOrArray {
                (expected, entries) = (Comma, entries + 1);
            }
            continue;
        }
        source.consume(1);
        match (expected, byte) {
            (_, b'\r' | b'\n') => line += u64::from((previous, byte) != (b'\r', b'\n')),
            _ if byte.is_ascii_whitespace() => {}
            (ObjectOrArray, b'[') => (expected, entries) = (FirstEntry, 0),
            (FirstEntry | Comma, b']') => expected = ObjectOrArray,
            (Comma, b',') => expected = Entry,
            (_, 0xef) if is_rest_of_mark(source) => {}
            (_, 0 | 0xfe | 0xff) => {
                return Err(invalid(
                    "UTF-16 or binary data follows UTF-8 here; save the file in one encoding",
                ));
            }
            (Comma, _) => return Err(invalid("expected ',' or ']' after an entry of the array")),
            (Entry, b']') => return Err(invalid("the array ends with a comma; remove it")),
            (_, b'"') => return Err(invalid("this is a string; expected a JSON object")),
            (_, b'[') => {
                return Err(invalid("this is an array; expected a JSON object, which names its fields"));
            }
            (ObjectOrArray, b',') => {
                return Err(invalid(
                    "a comma stands outside any array; remove it, or put [ ] around the objects",
                ));
            }
            _ => return Err(invalid("expected a JSON object")),
        }
        previous = byte;
    }
}

fn is_rest_of_mark(source: &mut dyn BufRead) -> bool {
    let mut rest = [0; 2];
    source.read_exact(&mut rest).is_ok() && rest == MARK[1..]
}

/// Counts LF, CRLF and CR.
fn line_breaks(text: &[u8]) -> u64 {
    let ends = memchr::memchr2_iter(b'\r', b'\n', text);
    ends.filter(|at| !text[*at..].starts_with(b"\r\n")).count() as u64
}

/// Tells the strings of a JSON text from the rest, byte by byte.
#[derive(Default)]
struct Strings {
    is_open: bool,
    is_escaped: bool,
}

impl Strings {
    /// Takes the next byte, and returns whether it belongs to a string.
    fn contain(&mut self, byte: u8) -> bool {
        let was_open = self.is_open;
        self.is_open ^= byte == b'"' && !self.is_escaped;
        self.is_escaped = was_open && byte == b'\\' && !self.is_escaped;
        was_open || self.is_open
    }
}

/// Returns valid JSON without the spaces and line ends between its parts.
pub(super) fn compact(json: &str) -> Vec<u8> {
    let mut strings = Strings::default();
    json.bytes().filter(|byte| strings.contain(*byte) || !byte.is_ascii_whitespace()).collect()
}

/// Replaces `text` with the object that begins here. It stops where the object is plainly cut off, so that a
/// bad line does not swallow those after it.
fn read_object(source: &mut dyn BufRead, text: &mut Vec<u8>) -> io::Result<()> {
    text.clear();
    let (mut strings, mut depth, mut last) = (Strings::default(), 0_usize, b':');
    loop {
        let piece = source.fill_buf()?;
        let mut end = piece.is_empty().then_some(0);
        for (at, &byte) in piece.iter().enumerate() {
            let is_text = strings.contain(byte);
            match byte {
                b'\r' | b'\n' if is_text => end = Some(at),
                _ if is_text => {}
                b' ' | b'\t' | b'\r' | b'\n' => continue,
                b'{' if last != b':' && (depth == 1 || !matches!(last, b'[' | b',')) => end = Some(at),
                b'{' | b'[' => depth += 1,
                b'}' | b']' if depth == 1 => end = Some(at + 1),
                b'}' | b']' => depth -= 1,
                _ => {}
            }
            if end.is_some() {
                break;
            }
            last = byte;
        }
        let length = end.unwrap_or(piece.len());
        if text.len() + length > MAX_IMPORT_RECORD_BYTES {
            return Err(io::Error::new(io::ErrorKind::InvalidData, too_long()));
        }
        text.extend_from_slice(&piece[..length]);
        source.consume(length);
        if end.is_some() {
            return Ok(());
        }
    }
}

/// Collects the fields of an object, and keeps them if the rest is malformed.
#[derive(Default)]
struct Collector<'a> {
    members: Vec<(String, &'a RawValue)>,
    /// The field whose value is being read.
    current: Option<String>,
}

impl<'a> Collector<'a> {
    fn of(text: &'a [u8]) -> (Self, serde_json::Result<()>) {
        let mut collector = Self::default();
        let parsed = serde_json::Deserializer::from_slice(text).deserialize_map(&mut collector);
        (collector, parsed)
    }
}

impl<'a> Visitor<'a> for &mut Collector<'a> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut members: A) -> Result<(), A::Error> {
        while let Some(name) = members.next_key()? {
            if self.members.len() == MAX_RECORD_FIELDS {
                return Err(de::Error::custom(format!("a record has more than {MAX_RECORD_FIELDS} fields")));
            }
            self.current = Some(name);
            let value = members.next_value()?;
            self.members.extend(self.current.take().map(|name| (name, value)));
        }
        Ok(())
    }
}

/// Returns the names of the fields with which a text begins.
pub(super) fn first_names(sample: &[u8]) -> Vec<String> {
    let (Collector { members, current }, _) = Collector::of(sample);
    members.into_iter().map(|(name, _)| name).chain(current).collect()
}

fn parse(text: &[u8], place: Place) -> Result<Object<'_>, Error> {
    let (Collector { members, current }, parsed) = Collector::of(text);
    if let Err(error) = parsed {
        let field = match (current, members.last()) {
            (Some(name), _) => format!(" (in the field '{name:.200}')"),
            (None, Some((name, _))) => format!(" (after the field '{name:.200}')"),
            (None, None) => String::new(),
        };
        let lines = text.split_inclusive(|byte| *byte == b'\n').take(error.line().saturating_sub(1));
        let offset = lines.map(<[u8]>::len).sum::<usize>() + error.column();
        let before = text[..offset.min(text.len())].trim_ascii_end();
        let why = match JsonError::from(error) {
            JsonError::InvalidUnicode => Unreadable::NotUtf8.to_string(),
            why => why.to_string(),
        };
        return Err(Error::Invalid(Place { line: place.line + line_breaks(before), ..place }, why + &field));
    }
    let (mut line, mut counted) = (place.line, 0);
    let members = members.into_iter().map(|(name, value)| {
        let json = value.get();
        let offset = json.as_ptr().addr() - text.as_ptr().addr();
        (line, counted) = (line + line_breaks(&text[counted..offset]), offset);
        Member { name, json, place: Place { line, ..place } }
    });
    Ok(Object { place, text, members: members.collect() })
}
