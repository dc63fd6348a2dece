//! Regular expressions for texts in requests, for the API document. Each matches exactly what the code
//! accepts that checks the same text; the tests below compare the two.

use quoring_api::{ids::WorkerId, units::DURATION_UNITS};

use crate::http::limits::{MAX_CONTENT_TYPE_BYTES, MAX_TTL_MS};

/// Standard base64, padded, without stray bits at its end.
pub(crate) const BASE64: &str =
    "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=|[A-Za-z0-9+/][AQgw]==)?$";

/// A time in UTC, from 1970 on.
pub(crate) const UTC_TIME: &str =
    "^(19[7-9][0-9]|[2-9][0-9]{3})-[0-9]{2}-[0-9]{2}T[0-9]{2}:[0-9]{2}:[0-9]{2}(\\.[0-9]{1,9})?Z$";

/// A position on the ring.
pub(crate) const POSITION: &str = "^[0-9a-fA-F]{16}$";

/// A worker's id.
pub(crate) fn worker_id() -> String {
    format!("^[A-Za-z0-9._-]{{1,{}}}$", WorkerId::MAX_LEN)
}

/// A content type that is stored with a value.
pub(crate) fn content_type() -> String {
    format!("^[\\t -~]{{0,{MAX_CONTENT_TYPE_BYTES}}}$")
}

/// `If-Match` and `If-None-Match`: `*`, or a list of entity tags.
pub(crate) fn entity_tags() -> String {
    let tag = "(W/)?\"[!#-~\\u0080-\\u00ff]*\"";
    format!("^(\\*|[\\t ,]*{tag}([\\t ]*,[\\t ,]*{tag})*[\\t ,]*)$")
}

/// A time to live.
pub(crate) fn ttl() -> String {
    format!("^({})$", ttl_forms())
}

/// The new time to live of a cell that exists.
pub(crate) fn new_ttl() -> String {
    format!("^(none|{})$", ttl_forms())
}

fn ttl_forms() -> String {
    DURATION_UNITS.map(|(unit, unit_ms)| format!("{}{unit}", up_to(MAX_TTL_MS / unit_ms))).join("|")
}

/// `HOST:PORT`, with an IPv6 address in brackets.
pub(crate) fn host_and_port() -> String {
    format!("^([A-Za-z0-9._-]{{1,253}}|\\[({})\\]):{}$", ipv6(), up_to(u16::MAX.into()))
}

/// The numbers from 1 to `most`, with any zeros before them.
fn up_to(most: u64) -> String {
    let digits = most.to_string();
    let mut forms = vec![digits.clone()];
    if digits.len() > 1 {
        forms.push(format!("[1-9][0-9]{{0,{}}}", digits.len() - 2));
    }
    // Numbers with as many digits, by the first digit that is less.
    for (at, digit) in digits.bytes().enumerate() {
        let least = if at == 0 { b'1' } else { b'0' };
        if digit > least {
            let (least, less, behind) = (char::from(least), char::from(digit - 1), digits.len() - at - 1);
            forms.push(format!("{}[{least}-{less}][0-9]{{{behind}}}", &digits[..at]));
        }
    }
    format!("0*({})", forms.join("|"))
}

/// RFC 3986, section 3.2.2, `IPv6address`.
fn ipv6() -> String {
    const GROUP: &str = "[0-9A-Fa-f]{1,4}";
    const BYTE: &str = "(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])";
    let last_two = format!("({GROUP}:{GROUP}|({BYTE}\\.){{3}}{BYTE})");
    let mut forms = vec![format!("({GROUP}:){{6}}{last_two}")];
    // A "::" stands for at least one group, which leaves seven for both sides of it.
    for behind in 0..=7 {
        let before = match 7 - behind {
            0 => String::new(),
            most => format!("(({GROUP}:){{0,{}}}{GROUP})?", most - 1),
        };
        let behind = match behind {
            0 => String::new(),
            1 => GROUP.to_owned(),
            groups => format!("({GROUP}:){{{}}}{last_two}", groups - 2),
        };
        forms.push(format!("{before}::{behind}"));
    }
    forms.join("|")
}

#[cfg(test)]
mod tests {
    use hyper::header::{HeaderMap, HeaderValue, IF_MATCH};
    use proptest::{prelude::*, string::string_regex};
    use regex::Regex;

    use super::*;
    use crate::http::{
        admin::cluster,
        data::cell_json,
        input::{
            conditions::Preconditions,
            params::{parse_new_ttl_ms, parse_ttl_ms},
        },
    };
    use quoring_api::ids::Position;

    /// Asserts that a pattern and the code accept the same texts: those that match, the same with a
    /// change at one place, and the `odd` ones, which are separated by `|`.
    #[track_caller]
    fn agree(pattern: &str, odd: &str, takes: impl Fn(&str) -> bool) {
        let matches = Regex::new(pattern).unwrap();
        for text in odd.split('|') {
            assert_eq!(matches.is_match(text), takes(text), "{text:?}");
        }
        let inner = pattern.trim_start_matches('^').trim_end_matches('$');
        let change = "[0-9a-fA-F:.,*+/= \t\"W_-]{0,2}";
        let texts = (string_regex(inner).unwrap(), any::<prop::sample::Index>(), change);
        proptest!(|((text, at, change) in texts)| {
            let chars: Vec<char> = text.chars().collect();
            let (before, behind) = chars.split_at(at.index(chars.len() + 1));
            let changed = before.iter().copied().chain(change.chars()).chain(behind.iter().copied().skip(1));
            for text in [text, changed.collect()] {
                prop_assert_eq!(matches.is_match(&text), takes(&text), "{:?}", text);
            }
        });
    }

    #[test]
    fn ttl_pattern_matches_the_parser() {
        let odd =
            "|0s|s|1|+1s|1d|3153600000000ms|3153600000001ms|52560000m|52560001m|0876000h|876001h|999999h";
        agree(&ttl(), odd, |text| parse_ttl_ms(text).is_ok());
        agree(&new_ttl(), "none|None|none1s|0s|1s|", |text| parse_new_ttl_ms(text).is_ok());
    }

    #[test]
    fn address_pattern_matches_the_parser() {
        let odd = "|a|a:0|a:080|a:65535|a:65536|:1|::1:80|[::1]:80|[]:80|[:::]:80|[1]:80|[1:2:3:4:5:6:7:8]:1|\
                   [1:2:3:4:5:6:7:8:9]:1|[1:2:3:4:5:6:7::]:1|[1:2:3:4:5:6:7::8]:1|[::ffff:1.2.3.4]:1|\
                   [::ffff:1.2.3.256]:1|[::1.2.3.04]:1|[1.2.3.4::]:1|[12345::]:1";
        agree(&host_and_port(), odd, |text| cluster::host_and_port(text).is_ok());
    }

    #[test]
    fn entity_tag_pattern_matches_the_parser() {
        let odd = "|*| * |*,|**|,|\"\"|\"a\"\"b\"| ,\"a\",, W/\"b\" ,|\"é\"|w/\"a\"|\"a b\"";
        agree(&entity_tags(), odd, |text| {
            // A header consists of bytes, which clients and this pattern treat as the first 256 characters.
            let bytes: Vec<u8> = text.chars().map(|char| char as u8).collect();
            let headers =
                HeaderValue::from_bytes(&bytes).map(|tags| HeaderMap::from_iter([(IF_MATCH, tags)]));
            headers.is_ok_and(|headers| Preconditions::parse(&headers).is_ok())
        });
    }

    #[test]
    fn other_patterns_match_their_parsers() {
        let is_base64 = |text: &str| cell_json::bytes(None, Some(text.to_owned())).is_ok();
        agree(BASE64, "|/w==|/x==|/wA=|/wB=|/wA|_wA=", is_base64);
        agree(POSITION, "|00000000000000fF|+000000000000001", |text| text.parse::<Position>().is_ok());
        let longest = "x".repeat(WorkerId::MAX_LEN);
        agree(&worker_id(), &format!("|é|{longest}|{longest}x"), |text| text.parse::<WorkerId>().is_ok());
        let longest = "x".repeat(MAX_CONTENT_TYPE_BYTES);
        agree(&content_type(), &format!("|a\tb|a\nb|\u{7f}|é|{longest}|{longest}x"), |text| {
            cell_json::check_content_type(text).is_ok()
        });
    }
}
