//! JSON merge patches (RFC 7396).
//!
//! Every replica must compute the same bytes, whichever binary it runs. An upgrade of a JSON library could
//! change them, so this file has a small scanner of its own, and its tests fix the bytes. Values that a patch
//! does not touch are copied as they are written, and so keep their order and their digits.

use std::collections::BTreeMap;

/// Maximum size of the value, the patch and the result of a merge, in bytes.
pub const MAX_JSON_MERGE_BYTES: usize = 1 << 20;

/// Maximum nesting of the value and of the patch.
pub const MAX_JSON_MERGE_DEPTH: usize = 64;

/// The reason why a text cannot take part in a merge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The text is no JSON.
    #[error("it is not valid JSON at byte {offset}")]
    Malformed {
        /// Where the text stops being JSON.
        offset: usize,
    },
    /// The text exceeds [`MAX_JSON_MERGE_BYTES`].
    #[error("it is larger than {MAX_JSON_MERGE_BYTES} bytes")]
    TooLarge,
    /// The text exceeds [`MAX_JSON_MERGE_DEPTH`].
    #[error("it is nested more than {MAX_JSON_MERGE_DEPTH} levels deep")]
    TooDeep,
}

/// Checks that a text can be a patch.
pub fn check(patch: &[u8]) -> Result<(), Error> {
    parse(patch).map(drop)
}

/// Applies a patch to a value. A missing value counts as `null`.
pub fn merge(value: Option<&[u8]>, patch: &[u8]) -> Result<Vec<u8>, Error> {
    let (value, patch) = (value.map(parse).transpose()?, parse(patch)?);
    let mut result = Vec::new();
    write_merged(value.as_ref(), &patch, &mut result);
    if result.len() > MAX_JSON_MERGE_BYTES { Err(Error::TooLarge) } else { Ok(result) }
}

/// A JSON value.
struct Node<'t> {
    text: &'t [u8],
    /// The members of an object, each after its name as it is written.
    members: Option<Vec<(&'t [u8], Node<'t>)>>,
}

fn write_merged(value: Option<&Node<'_>>, patch: &Node<'_>, out: &mut Vec<u8>) {
    let Some(changes) = &patch.members else { return out.extend_from_slice(patch.text) };
    let members = value.and_then(|value| value.members.as_deref()).unwrap_or_default();
    // Of two members with one name, the later one counts, as in the common parsers. It takes the earlier
    // place.
    let mut places: Vec<(&[u8], [Option<&Node<'_>>; 2])> = Vec::new();
    let mut place_of: BTreeMap<Vec<u16>, usize> = BTreeMap::new();
    for (side, members) in [members, changes].into_iter().enumerate() {
        for (name, node) in members {
            let place = *place_of.entry(decode_name(name)).or_insert(places.len());
            if place == places.len() {
                places.push((name, [None, None]));
            }
            places[place].1[side] = Some(node);
        }
    }
    out.push(b'{');
    let kept =
        places.into_iter().filter(|(_, [_, change])| change.is_none_or(|change| change.text != b"null"));
    for (index, (name, [old, change])) in kept.enumerate() {
        if index > 0 {
            out.push(b',');
        }
        out.extend_from_slice(name);
        out.push(b':');
        match change {
            Some(change) => write_merged(old, change, out),
            None => out.extend_from_slice(old.map_or(&[], |old| old.text)),
        }
    }
    out.push(b'}');
}

/// Returns the UTF-16 of a string that was scanned, so that two spellings of one name are equal.
fn decode_name(quoted: &[u8]) -> Vec<u16> {
    let mut chars = std::str::from_utf8(quoted).unwrap_or_default().chars();
    let mut units = Vec::with_capacity(quoted.len());
    while let Some(next) = chars.next() {
        if next != '\\' {
            units.extend_from_slice(next.encode_utf16(&mut [0; 2]));
            continue;
        }
        units.push(match chars.next().unwrap_or_default() {
            'u' => chars
                .by_ref()
                .take(4)
                .fold(0, |unit, digit| unit * 16 + digit.to_digit(16).unwrap_or(0) as u16),
            'b' => 0x08,
            'f' => 0x0c,
            'n' => 0x0a,
            'r' => 0x0d,
            't' => 0x09,
            itself => itself as u16,
        });
    }
    units
}

fn parse(text: &[u8]) -> Result<Node<'_>, Error> {
    const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
    if text.len() > MAX_JSON_MERGE_BYTES {
        return Err(Error::TooLarge);
    }
    std::str::from_utf8(text).map_err(|error| Error::Malformed { offset: error.valid_up_to() })?;
    let at = if text.starts_with(BYTE_ORDER_MARK) { BYTE_ORDER_MARK.len() } else { 0 };
    let mut scanner = Scanner { text, at };
    let node = scanner.value(0)?;
    scanner.skip_space();
    scanner.require(scanner.at == text.len())?;
    Ok(node)
}

/// Reads the grammar of RFC 8259.
struct Scanner<'t> {
    text: &'t [u8],
    at: usize,
}

impl<'t> Scanner<'t> {
    /// Reads a value inside `depth` arrays and objects.
    fn value(&mut self, depth: usize) -> Result<Node<'t>, Error> {
        self.skip_space();
        let (start, mut members) = (self.at, None);
        match self.text.get(start) {
            Some(b'{' | b'[') if depth == MAX_JSON_MERGE_DEPTH => return Err(Error::TooDeep),
            Some(b'{') => {
                let found = members.insert(Vec::new());
                self.list(b"}", |scanner| {
                    let name = scanner.string()?;
                    scanner.skip_space();
                    scanner.expect(b":")?;
                    found.push((name, scanner.value(depth + 1)?));
                    Ok(())
                })?;
            }
            Some(b'[') => self.list(b"]", |scanner| scanner.value(depth + 1).map(drop))?,
            Some(b'"') => {
                self.string()?;
            }
            Some(b't') => self.expect(b"true")?,
            Some(b'f') => self.expect(b"false")?,
            Some(b'n') => self.expect(b"null")?,
            _ => self.number()?,
        }
        Ok(Node { text: &self.text[start..self.at], members })
    }

    /// Reads an opening bracket, items between commas, and the closing bracket.
    fn list(
        &mut self,
        end: &[u8],
        mut item: impl FnMut(&mut Self) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.at += 1;
        self.skip_space();
        if self.take(end) {
            return Ok(());
        }
        loop {
            item(self)?;
            self.skip_space();
            if !self.take(b",") {
                return self.expect(end);
            }
            self.skip_space();
        }
    }

    fn string(&mut self) -> Result<&'t [u8], Error> {
        let start = self.at;
        self.expect(b"\"")?;
        loop {
            self.take_while(|byte| byte >= b' ' && byte != b'"' && byte != b'\\');
            if self.take(b"\"") {
                return Ok(&self.text[start..self.at]);
            }
            self.expect(b"\\")?;
            self.at += match &self.text[self.at..] {
                [b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', ..] => 1,
                [b'u', rest @ ..]
                    if rest.get(..4).is_some_and(|hex| hex.iter().all(u8::is_ascii_hexdigit)) =>
                {
                    5
                }
                _ => return Err(Error::Malformed { offset: self.at }),
            };
        }
    }

    fn number(&mut self) -> Result<(), Error> {
        self.take(b"-");
        if !self.take(b"0") {
            self.digits()?;
        }
        if self.take(b".") {
            self.digits()?;
        }
        if self.take(b"e") || self.take(b"E") {
            if !self.take(b"+") {
                self.take(b"-");
            }
            self.digits()?;
        }
        Ok(())
    }

    fn digits(&mut self) -> Result<(), Error> {
        let count = self.take_while(|byte| byte.is_ascii_digit());
        self.require(count > 0)
    }

    fn skip_space(&mut self) {
        self.take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r'));
    }

    fn take_while(&mut self, is_wanted: impl Fn(u8) -> bool) -> usize {
        let count = self.text[self.at..].iter().take_while(|byte| is_wanted(**byte)).count();
        self.at += count;
        count
    }

    fn take(&mut self, token: &[u8]) -> bool {
        let is_next = self.text[self.at..].starts_with(token);
        self.at += if is_next { token.len() } else { 0 };
        is_next
    }

    fn expect(&mut self, token: &[u8]) -> Result<(), Error> {
        let is_next = self.take(token);
        self.require(is_next)
    }

    fn require(&self, holds: bool) -> Result<(), Error> {
        if holds { Ok(()) } else { Err(Error::Malformed { offset: self.at }) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::Value;

    use super::*;

    #[test]
    fn results_have_fixed_bytes() {
        for (value, patch, result) in [
            (
                r#"{"z": 1.50, "a": [1, {"b": null}], "m": 1e400}"#,
                r#"{"n": 2}"#,
                r#"{"z":1.50,"a":[1, {"b": null}],"m":1e400,"n":2}"#,
            ),
            (
                r#"{"a":1,"b":{"c":2,"d":3},"e":4}"#,
                r#"{"e":null,"b":{"c":null,"x":{"y":null}}}"#,
                r#"{"a":1,"b":{"d":3,"x":{}}}"#,
            ),
            (r#"{"é\n😀":1}"#, r#"{"\u00E9\u000a\ud83d\ude00":2}"#, r#"{"é\n😀":2}"#),
            (r#"{"a":1,"b":null,"a":2}"#, r#"{"c":1,"c":3}"#, r#"{"a":2,"b":null,"c":3}"#),
            ("[1]", r#"{"a":12345678901234567890123}"#, r#"{"a":12345678901234567890123}"#),
            ("\u{feff}{\"a\":1}\r\n", " [ null ]\n", "[ null ]"),
            (r#"{"a":1}"#, "null", "null"),
        ] {
            let merged = merge(Some(value.as_bytes()), patch.as_bytes()).unwrap();
            assert_eq!(String::from_utf8(merged).unwrap(), result);
        }
        assert_eq!(merge(None, br#"{"a":null}"#).unwrap(), b"{}");
    }

    #[test]
    fn size_and_depth_are_bounded() {
        let nested = |depth: usize| "[".repeat(depth) + &"]".repeat(depth);
        assert_eq!(check(nested(MAX_JSON_MERGE_DEPTH).as_bytes()), Ok(()));
        assert_eq!(check(nested(MAX_JSON_MERGE_DEPTH + 1).as_bytes()), Err(Error::TooDeep));
        let half = |name: &str| format!(r#"{{"{name}":"{}"}}"#, "x".repeat(MAX_JSON_MERGE_BYTES / 2));
        assert_eq!(merge(Some(half("a").as_bytes()), half("b").as_bytes()), Err(Error::TooLarge));
    }

    fn json() -> impl Strategy<Value = Value> {
        let leaf =
            prop_oneof![Just(Value::Null), any::<i8>().prop_map(Value::from), ".?".prop_map(Value::from)];
        leaf.prop_recursive(4, 24, 4, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
                prop::collection::vec(("[ab\"]", inner), 0..4).prop_map(Value::from_iter),
            ]
        })
    }

    fn merged_by_the_rule(value: &Value, patch: &Value) -> Value {
        let Some(changes) = patch.as_object() else { return patch.clone() };
        let mut members = value.as_object().cloned().unwrap_or_default();
        for (name, change) in changes {
            let old = members.remove(name).unwrap_or_default();
            members.extend((!change.is_null()).then(|| (name.clone(), merged_by_the_rule(&old, change))));
        }
        members.into()
    }

    proptest! {
        #[test]
        fn a_merge_follows_the_rule(value in json(), patch in json()) {
            let merged = merge(Some(format!("{value:#}").as_bytes()), patch.to_string().as_bytes()).unwrap();
            prop_assert_eq!(serde_json::from_slice::<Value>(&merged).unwrap(), merged_by_the_rule(&value, &patch));
        }

        #[test]
        fn the_scanner_agrees_with_a_library(text in r#"([\[\]{},:"\\ 01.e+n\t-]|true|"a"){0,8}"#) {
            let is_json = serde_json::from_str::<serde::de::IgnoredAny>(&text).is_ok();
            prop_assert_eq!(check(text.as_bytes()).is_ok(), is_json, "{}", text);
        }
    }
}
