//! Fuzz targets for what a client sends.

#[path = "head.rs"]
mod head;
#[path = "json.rs"]
mod json;
#[path = "orders.rs"]
mod orders;

use std::{
    net::Ipv4Addr,
    sync::{Arc, LazyLock},
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use futures_util::FutureExt as _;
use hyper::{
    Request, Response,
    header::{HeaderMap, HeaderValue, IF_MATCH, IF_NONE_MATCH},
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use quoring_api::{
    command::{Action, Condition, MAX_NAME_BYTES},
    ids::{ClusterId, KeyRange, Position},
    units,
};
use quoring_core::auth::{Caller, Token};

use super::{
    Observer,
    input::{
        conditions::{Preconditions, Verdict},
        cursor::{Cursor, Listed},
        names::decode_name,
        params::{self, Params},
        position::Binding,
        session,
    },
    limits::{MAX_PAGE_ROWS, MAX_TTL_MS},
};
use crate::{
    cluster::router::{
        across::session::Frontier,
        watch::{Place, Resume, Rows, Selection},
    },
    fuzz::{Target, codec::samples},
    runtime::trace,
};

pub(crate) const TARGETS: &[Target] = &[
    head::TARGET,
    ("names", names, || {
        let longest = "n".repeat(MAX_NAME_BYTES);
        texts(&[
            "a+b%2F%2e%2E%00",
            "%C3%BC?ttl=30s&limit=10000&prefix=a+%25",
            "k?ttl=876000h&&x&dry_run=true",
            &longest,
        ])
    }),
    ("conditions", conditions, || {
        texts(&["*", "\n*", "\"17\", W/\"1\"\n\"a,b\",,\"017\"\n\"2\"", "\nW/\"1\""])
    }),
    ("tracing", tracing, || {
        let parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        texts(&[&format!("wait=1, Timing;a=\"b\"\n{parent}\na=b\ntiming\n\nc=d")])
    }),
    json::TARGET,
    orders::TARGET,
    crate::http::consul::fuzz::TARGET,
    crate::http::etcd::fuzz::TARGET,
    ("cursor", cursor, || {
        let text = Cursor { position: 17, name: "row/ü".into() }.encode(list("t"));
        vec![URL_SAFE_NO_PAD.decode(&text).expect("base64"), text.into()]
    }),
    ("session", session, || {
        let frontier = Frontier::from_arcs(&[(Position(1), 17), (Position(1 << 63), 0)]).expect("two arcs");
        let text = session::encode(&frontier, CLUSTER);
        vec![URL_SAFE_NO_PAD.decode(&text).expect("base64"), text.into()]
    }),
    ("position", position, || {
        let numbers = Frontier::from_arcs(&[(Position(0), 17), (Position(1 << 63), 3)]).expect("two arcs");
        let text = binding("t", CLUSTER).encode(&Place { scope_bytes: 1, numbers });
        vec![URL_SAFE_NO_PAD.decode(&text).expect("base64"), text.into()]
    }),
];

const CLUSTER: ClusterId = ClusterId(uuid::Uuid::nil());

fn texts(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

/// `NAME?QUERY`: a name is decoded exactly once, any text can be a parameter, and numbers keep their limits.
fn names(input: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(input) else { return false };
    let (raw, query) = text.split_once('?').unwrap_or((text, ""));
    let name = decode_name(raw, quoring_api::command::MAX_NAME_BYTES).ok();
    assert_eq!(name, unescape(raw).filter(|name| (1..=MAX_NAME_BYTES).contains(&name.len())));

    let escaped = format!("from={}", utf8_percent_encode(query, NON_ALPHANUMERIC));
    assert_eq!(Params::parse(Some(&escaped)).expect("an escaped query").get("from"), Ok(Some(query)));
    let asks_for_dry_run = query.split('&').any(|pair| pair == "dry_run=true");
    assert!(!asks_for_dry_run || params::dry_run(query) != Ok(false), "a dry run is taken for an order");
    let Ok(params) = Params::parse(Some(query)) else { return false };
    if let Ok(Some(ms)) = params.ttl_ms() {
        assert!((1..=MAX_TTL_MS).contains(&ms));
        assert_eq!(units::parse_duration_ms(&units::format_duration_ms(ms)), Ok(ms));
    }
    if let Ok(Some(limit)) = params.limit() {
        assert!((1..=MAX_PAGE_ROWS).contains(&limit));
    }
    if let Ok(Some(prefix)) = params.bound("prefix") {
        assert!((1..=MAX_NAME_BYTES).contains(&prefix.len()));
    }
    name.is_some()
}

/// A second implementation of RFC 3986, section 2.1.
fn unescape(text: &str) -> Option<String> {
    let (mut rest, mut bytes) = (text.bytes(), Vec::new());
    while let Some(byte) = rest.next() {
        let mut digit = || char::from(rest.next()?).to_digit(16);
        bytes.push(if byte == b'%' { (digit()? * 16 + digit()?) as u8 } else { byte });
    }
    String::from_utf8(bytes).ok()
}

/// Lines of `If-Match` and `If-None-Match` by turns: no condition is dropped, no version is made up, and a
/// write judges a version as a read does.
fn conditions(input: &[u8]) -> bool {
    let mut headers = HeaderMap::new();
    let lines = input.split(|byte| *byte == b'\n').zip([IF_MATCH, IF_NONE_MATCH].into_iter().cycle());
    for (line, name) in lines.filter(|(line, _)| !line.is_empty()) {
        let Ok(value) = HeaderValue::from_bytes(line) else { return false };
        headers.append(name, value);
    }
    let Ok(read) = Preconditions::parse(&headers) else { return false };
    let write = Preconditions::of_write(&headers).expect("the conditions of a read");
    let ops = write.guard("t".into(), "c".into(), Action::Delete { column: "c".into() });
    assert_eq!(ops.iter().filter(|op| op.condition != Condition::Always).count(), headers.keys_len());

    let text = String::from_utf8_lossy(input);
    let mut versions = vec![1, 17];
    for op in &ops {
        if let Condition::VersionIn(listed) | Condition::VersionNotIn(listed) = &op.condition {
            assert!(listed.iter().all(|version| text.contains(&format!("\"{version}\""))));
            versions.extend(listed);
        }
    }
    for version in versions {
        let is_written = ops.iter().all(|op| match &op.condition {
            Condition::Always | Condition::Exists => true,
            Condition::Absent => false,
            Condition::VersionIn(listed) => listed.contains(&version),
            Condition::VersionNotIn(listed) => !listed.contains(&version),
        });
        assert_eq!(is_written, read.evaluate_read(version) == Verdict::Serve, "version {version}");
    }
    true
}

/// Lines of `Prefer`, `traceparent` and `tracestate` by turns: only a trace that was sent is joined, and only
/// a caller that asks is told its times.
fn tracing(input: &[u8]) -> bool {
    let mut request = Request::new(());
    let lines =
        input.split(|byte| *byte == b'\n').zip(["prefer", "traceparent", "tracestate"].iter().cycle());
    for (line, name) in lines.filter(|(line, _)| !line.is_empty()) {
        let Ok(value) = HeaderValue::from_bytes(line) else { return false };
        request.headers_mut().append(*name, value);
    }
    let peer = (Ipv4Addr::LOCALHOST, 1).into();
    let (scope, mut observation) = Arc::new(Observer::default()).begin(&request, None, peer, false);
    let joined = scope.run(async { trace::trace_id() }).now_or_never().flatten();
    let mut response = Response::new(());
    observation.set_caller(&Caller::default());
    observation.finish(&mut response);

    let text = String::from_utf8_lossy(input);
    assert!(joined.is_none_or(|trace| trace != 0 && text.contains(&format!("-{trace:032x}-"))));
    assert!(!response.headers().contains_key("server-timing") || text.to_lowercase().contains("timing"));
    joined.is_some()
}

/// A cursor's text, or its bytes with any checksum: a cursor has one spelling, and belongs to one list.
/// Only a node can seal one.
fn cursor(input: &[u8]) -> bool {
    static TOKEN: LazyLock<Token> =
        LazyLock::new(|| postcard::from_bytes(&samples::<Token>()[0]).expect("a token"));
    let check = |text: &str| {
        assert_eq!(Cursor::unseal(text, &TOKEN), None);
        let Ok(cursor) = Cursor::decode(text, list("t")) else { return false };
        assert_eq!(cursor.encode(list("t")), text);
        assert!(Cursor::decode(text, list("u")).is_err());
        assert_eq!(Cursor::unseal(&cursor.seal(list("t"), &TOKEN), &TOKEN).as_deref(), Some(text));
        true
    };
    str::from_utf8(input).is_ok_and(check) || check(&forge(input))
}

/// A session's token, or its bytes with any checksum: a token has one spelling, and belongs to one cluster.
fn session(input: &[u8]) -> bool {
    let check = |text: &[u8]| {
        let Ok(mut frontier) = session::decode(text, CLUSTER) else { return false };
        assert_eq!(session::encode(&frontier, CLUSTER).as_bytes(), text);
        assert!(session::decode(text, ClusterId(uuid::Uuid::from_u128(1))).is_err());
        // Whatever a client has sent, the next token is one that it can send.
        let key_range = KeyRange { start: Position(1 << 62), end: Position(3 << 62) };
        frontier.raise(key_range, 300);
        let next = session::decode(session::encode(&frontier, CLUSTER).as_bytes(), CLUSTER);
        assert!(next.is_ok_and(|next| next.at(key_range.last()) >= frontier.at(key_range.last())));
        true
    };
    check(input) || check(forge(input).as_bytes())
}

/// A watch's position, or its bytes with any checksum: a position belongs to one selection and one cluster.
fn position(input: &[u8]) -> bool {
    let check = |text: &[u8]| {
        let own = binding("t", CLUSTER);
        let Ok(resume) = own.decode(text) else { return false };
        assert!(binding("u", CLUSTER).decode(text).is_err());
        let Resume::From(mut place) = resume else { return false };
        assert_eq!(binding("t", ClusterId(uuid::Uuid::from_u128(1))).decode(text), Ok(Resume::Lost));
        assert_eq!(own.decode(own.encode(&place).as_bytes()), Ok(Resume::From(place.clone())));
        // Whatever a client has sent, a shard gets a well-formed part of it.
        let key_range = KeyRange { start: Position(1 << 62), end: Position(3 << 62) };
        let part =
            Frontier::from_arcs(&place.numbers.clipped(key_range).arcs(usize::MAX)).expect("a frontier");
        assert!(part.covers(&place.numbers, key_range) && place.numbers.covers(&part, KeyRange::FULL));
        place.numbers.raise(key_range, 300);
        assert!(place.numbers.lowest(key_range) >= 300);
        true
    };
    check(input) || check(forge(input).as_bytes())
}

fn binding(table: &str, cluster: ClusterId) -> Binding {
    Binding::new(&Selection::new(table, Rows::Prefix("a/".into()), None), cluster)
}

/// Returns the text of a cursor's, a token's or a position's bytes, with the right checksum.
fn forge(input: &[u8]) -> String {
    let mut forged = input.to_vec();
    if let Some(checked) = input.get(5..) {
        forged[1..5].copy_from_slice(&crc32fast::hash(checked).to_be_bytes());
    }
    URL_SAFE_NO_PAD.encode(forged)
}

fn list(name: &str) -> Listed {
    Listed::new(name, CLUSTER)
}
