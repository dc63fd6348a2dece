//! The patterns of the API's document accept exactly what the server's parsers accept.

use hyper::header::{HeaderMap, HeaderValue, IF_MATCH};
use proptest::{prelude::*, string::string_regex};
use quoring_api::{
    ids::{Position, WorkerId},
    limits::MAX_CONTENT_TYPE_BYTES,
    schema::patterns::*,
};
use regex::Regex;

use crate::http::{
    data::cell_json,
    input::{
        conditions::Preconditions,
        params::{self, parse_new_ttl_ms, parse_ttl_ms},
    },
};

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
    let odd = "|0s|s|1|+1s|1d|3153600000000ms|3153600000001ms|52560000m|52560001m|0876000h|876001h|999999h";
    agree(&ttl(), odd, |text| parse_ttl_ms(text).is_ok());
    agree(&ttl(), "0d|7d|36500d|36501d|1w", |text| parse_ttl_ms(text).is_ok());
    agree(&new_ttl(), "none|None|none1s|0s|1s|", |text| parse_new_ttl_ms(text).is_ok());
}

#[test]
fn address_pattern_matches_the_parser() {
    let odd = "|a|a:0|a:080|a:65535|a:65536|:1|::1:80|[::1]:80|[]:80|[:::]:80|[1]:80|[1:2:3:4:5:6:7:8]:1|\
               [1:2:3:4:5:6:7:8:9]:1|[1:2:3:4:5:6:7::]:1|[1:2:3:4:5:6:7::8]:1|[::ffff:1.2.3.4]:1|\
               [::ffff:1.2.3.256]:1|[::1.2.3.04]:1|[1.2.3.4::]:1|[12345::]:1";
    agree(&host_and_port(), odd, |text| params::host_and_port(text).is_ok());
}

#[test]
fn entity_tag_pattern_matches_the_parser() {
    let odd = "|*| * |*,|**|,|\"\"|\"a\"\"b\"| ,\"a\",, W/\"b\" ,|\"é\"|w/\"a\"|\"a b\"";
    agree(&entity_tags(), odd, |text| {
        // A header consists of bytes, which clients and this pattern treat as the first 256 characters.
        let bytes: Vec<u8> = text.chars().map(|char| char as u8).collect();
        let headers = HeaderValue::from_bytes(&bytes).map(|tags| HeaderMap::from_iter([(IF_MATCH, tags)]));
        headers.is_ok_and(|headers| Preconditions::parse(&headers).is_ok())
    });
}

#[test]
fn other_patterns_match_their_parsers() {
    let is_base64 = |text: &str| cell_json::bytes(None, Some(text.to_owned())).is_ok();
    agree(BASE64, "|/w==|/x==|/wA=|/wB=|/wA|_wA=", is_base64);
    agree(POSITION, "|00000000000000fF|+000000000000001", |text| text.parse::<Position>().is_ok());
    let longest = "x".repeat(WorkerId::MAX_LEN);
    agree(&WorkerId::pattern(), &format!("|é|{longest}|{longest}x"), |text| {
        text.parse::<WorkerId>().is_ok()
    });
    let longest = "x".repeat(MAX_CONTENT_TYPE_BYTES);
    agree(&content_type(), &format!("|a\tb|a\nb|\u{7f}|é|{longest}|{longest}x"), |text| {
        cell_json::check_content_type(text).is_ok()
    });
}
