//! Names in URLs: percent-decoded once, from the raw text, and checked. A slash inside a name is
//! `%2F`, and in a flat key also `/`; `..` and `%00` are names like any other; a `+` in a path is a plus.

use std::borrow::Cow;

use hyper::{header::HeaderName, http::request::Parts};
use percent_encoding::percent_decode_str;
use quoring_api::command::MAX_NAME_BYTES;

use crate::http::error::Problem;

/// The header in which a client repeats its path.
const PATH_AS_SENT: HeaderName = HeaderName::from_static("quoring-path");

/// Refuses a request whose path names something else than its client has sent. A proxy that cleans paths
/// turns the cell `/data/users/ann/%2E` into the row `/data/users/ann`. With an open end, `%2F` and `/` are
/// the same.
pub(crate) fn check_path_as_sent(parts: &Parts, has_open_end: bool) -> Result<(), Problem> {
    let Some(sent) = parts.headers.get(PATH_AS_SENT) else { return Ok(()) };
    let (sent, path) = (sent.to_str().unwrap_or_default(), parts.uri.path());
    let is_same = match has_open_end {
        true => percent_decode(sent) == percent_decode(path),
        false => sent.split('/').map(percent_decode).eq(path.split('/').map(percent_decode)),
    };
    if is_same {
        return Ok(());
    }
    Err(Problem::invalid(format!(
        "a proxy has changed the path {sent:.100} to {path:.100}, so nothing was done; let the proxy pass paths \
         unchanged, or send the names in the body of POST /batch"
    )))
}

/// Checks the form of a lease's id. What a shell or a file leaves around an id must not pass for an ended
/// lease.
pub(crate) fn check_lease_id(id: &str) -> Result<(), Problem> {
    match id.chars().find(|letter| !letter.is_alphanumeric() && !"-._~".contains(*letter)) {
        Some(letter) => Err(Problem::invalid(format!(
            "the id of a lease has only hex digits, and this one has {letter:?}; remove any quotes and line ends, \
             for example by jq -r"
        ))),
        None => check_name(id),
    }
}

/// Decodes a raw part of a path, and checks that it has 1 to `most_bytes`.
pub(crate) fn decode_name(part: &str, most_bytes: usize) -> Result<String, Problem> {
    let name = percent_decode(part).ok_or_else(|| {
        Problem::invalid("a name in the path is not percent-encoded UTF-8; encode a '%' as %25")
    })?;
    check_length(&name, most_bytes)?;
    Ok(name.into_owned())
}

/// Checks whether a text may be the name of a table, row or column.
pub(crate) fn check_name(name: &str) -> Result<(), Problem> {
    check_length(name, MAX_NAME_BYTES)
}

/// Checks that a name has 1 to `most_bytes`.
pub(crate) fn check_length(name: &str, most_bytes: usize) -> Result<(), Problem> {
    if (1..=most_bytes).contains(&name.len()) {
        return Ok(());
    }
    let length = name.len();
    Err(Problem::invalid(format!("a name must have 1 to {most_bytes} bytes of UTF-8, this one has {length}")))
}

/// Decodes `%XX`; `None` for a `%` without two hex digits, or where the result is not UTF-8.
pub(crate) fn percent_decode(text: &str) -> Option<Cow<'_, str>> {
    let bytes = text.as_bytes();
    let escapes_whole = memchr_percent(bytes).all(|at| {
        bytes.get(at + 1).is_some_and(u8::is_ascii_hexdigit)
            && bytes.get(at + 2).is_some_and(u8::is_ascii_hexdigit)
    });
    if !escapes_whole {
        return None;
    }
    percent_decode_str(text).decode_utf8().ok()
}

fn memchr_percent(bytes: &[u8]) -> impl Iterator<Item = usize> + '_ {
    bytes.iter().enumerate().filter(|(_, byte)| **byte == b'%').map(|(at, _)| at)
}

#[cfg(test)]
mod tests {
    use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, utf8_percent_encode};
    use proptest::prelude::*;

    use super::*;

    fn decode_name(part: &str) -> Result<String, Problem> {
        super::decode_name(part, MAX_NAME_BYTES)
    }

    /// The characters that a path segment must at least escape (RFC 3986, `pchar`), so that hyper accepts it.
    const SEGMENT: &AsciiSet = &CONTROLS
        .add(b' ')
        .add(b'"')
        .add(b'#')
        .add(b'%')
        .add(b'/')
        .add(b'<')
        .add(b'>')
        .add(b'?')
        .add(b'[')
        .add(b'\\')
        .add(b']')
        .add(b'^')
        .add(b'`')
        .add(b'{')
        .add(b'|')
        .add(b'}');

    #[test]
    fn odd_names_are_names() {
        for (raw, name) in [
            ("a%2Fb", "a/b"),
            ("..", ".."),
            ("%2E%2E", ".."),
            (".", "."),
            ("%00", "\0"),
            ("a+b", "a+b"),
            ("%2B", "+"),
            ("%25", "%"),
            ("%2525", "%25"),
            ("%e2%82%ac", "€"),
            ("%20", " "),
            ("a=b;c", "a=b;c"),
        ] {
            assert_eq!(decode_name(raw).unwrap(), name, "{raw}");
        }
    }

    #[test]
    fn invalid_names_are_rejected() {
        for raw in ["", "%", "%2", "a%", "%G1", "%1G", "% 1", "%+1", "%ff", "%C3%28", "%ed%a0%80"] {
            assert!(decode_name(raw).is_err(), "{raw}");
        }
    }

    #[test]
    fn the_longest_name_counts_its_decoded_bytes() {
        assert!(decode_name(&"%61".repeat(MAX_NAME_BYTES)).is_ok());
        assert!(decode_name(&"a".repeat(MAX_NAME_BYTES + 1)).is_err());
        assert!(decode_name(&"€".repeat(MAX_NAME_BYTES / 3)).is_ok());
        assert!(decode_name(&"€".repeat(MAX_NAME_BYTES / 3 + 1)).is_err());
    }

    proptest! {
        #[test]
        fn any_name_survives_its_encoding(name in "\\PC{1,64}|[\\x00-\\x7f]{1,64}|(/|%|\\.|\\+|\u{0}|é|\u{10ffff}){1,32}") {
            let all = utf8_percent_encode(&name, NON_ALPHANUMERIC).to_string();
            let least = utf8_percent_encode(&name, SEGMENT).to_string();
            for raw in [all, least] {
                let uri: hyper::Uri = format!("/kv/{raw}").parse().unwrap();
                let segment = uri.path().strip_prefix("/kv/").unwrap();
                prop_assert_eq!(decode_name(segment).unwrap(), name.as_str());
            }
        }

        #[test]
        fn no_text_panics(raw in ".*") {
            let _ = decode_name(&raw);
        }
    }
}
