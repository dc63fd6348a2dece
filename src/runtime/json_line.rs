//! JSON that stays on one line for every reader.
//!
//! JSON allows U+0085, U+2028 and U+2029 in a string, but Python's `splitlines` ends a line at each. A value
//! could then cut its event, or forge another one, so these characters are escaped.

use std::io;

use serde::Serialize;
use serde_json::{Serializer, ser::Formatter};

/// The characters that JSON need not escape, although some readers take them for the end of a line.
pub(crate) const LINE_ENDS: [char; 3] = ['\u{85}', '\u{2028}', '\u{2029}'];

struct OneLine;

impl Formatter for OneLine {
    fn write_string_fragment<W: ?Sized + io::Write>(&mut self, writer: &mut W, text: &str) -> io::Result<()> {
        let (mut rest, is_ascii) = (text, text.is_ascii());
        while !is_ascii && let Some(at) = rest.find(LINE_ENDS) {
            let mut after = rest[at..].chars();
            write!(writer, "{}\\u{:04x}", &rest[..at], after.next().map_or(0, u32::from))?;
            rest = after.as_str();
        }
        writer.write_all(rest.as_bytes())
    }
}

/// Writes a value, without the end of its line.
pub(crate) fn to_writer(writer: impl io::Write, value: &impl Serialize) -> serde_json::Result<()> {
    value.serialize(&mut Serializer::with_formatter(writer, OneLine))
}

/// Works as [`to_writer`], for a value of texts and numbers, which cannot fail.
pub(crate) fn to_vec(value: &impl Serialize) -> Vec<u8> {
    let mut line = Vec::with_capacity(128);
    to_writer(&mut line, value).expect("texts and numbers serialize");
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_character_ends_the_line() {
        let line = to_vec(&"Mü\u{2028}\u{2029}a\u{85}\n");
        assert_eq!(String::from_utf8(line).unwrap(), r#""Mü\u2028\u2029a\u0085\n""#);
    }
}
