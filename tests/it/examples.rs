//! The examples of the API reference, run as a reader would run them.
//!
//! An example is a block marked `sh test`, in which `$NODE` is a node's URL, followed by a block marked `text
//! expect`: `HTTP` and the status, then headers that must be present, then, after an empty line, the body.
//! `…` stands for anything.

use std::process::Command;

use crate::harness::{Cluster, HEAL, Spec, eventually, plain_curl};

/// The pages with examples, as path and text. Their examples run in this order, on one cluster.
const PAGES: [(&str, &str); 2] = [
    ("docs/reference/data-api.md", include_str!("../../docs/reference/data-api.md")),
    ("docs/reference/cluster-api.md", include_str!("../../docs/reference/cluster-api.md")),
];

/// Requests that the pages describe without an example, as the arguments of `curl -i` and what to expect.
/// They run in this order after the pages' examples, whose data they use.
const UNPRINTED: [(&str, &str); 30] = [
    ("-I $NODE/kv/greeting", "HTTP 200\nETag: \"…\"\nContent-Length: 12"),
    ("$NODE/data/kv/greeting/value", "HTTP 200\n\ngood evening"),
    ("$NODE/kv/app%2Fport", "HTTP 200\n\n80"),
    ("$NODE/kv/greeting?consistency=fresh", "HTTP 400"),
    ("-H 'If-None-Match: *' $NODE/kv/greeting", "HTTP 304"),
    ("-X PUT -H 'If-None-Match: *' -d x $NODE/kv/greeting", "HTTP 412\nETag: \"…\""),
    ("-X PUT -H 'If-Match: *' -d x $NODE/kv/nothing", "HTTP 412"),
    ("-X PATCH $NODE/kv/session?ttl=1h", "HTTP 200\n\nOK"),
    ("-X PUT -d x $NODE/kv/session?ttl=30", "HTTP 400"),
    ("$NODE/data", "HTTP 200\n\n{…\"tables\":[…\"users\"…]…}"),
    ("$NODE/data/users/bob?limit=1", "HTTP 200\n\n{\"row\":\"bob\",…\"next\":\"…\"}"),
    (
        "-H 'Accept: application/x-ndjson' $NODE/data/users?prefix=b",
        "HTTP 200\nContent-Type: application/x-ndjson\n\n{\"row\":\"bob\",\"columns\":{…}}\n{\"end\":{\"count\":1,\"next\":null}}",
    ),
    ("-X PUT -d x $NODE/data/users/carol/greeting", "HTTP 200"),
    ("-X DELETE $NODE/data/users/carol/greeting", "HTTP 200\n\nOK"),
    ("-X PUT -H 'Idempotency-Key: order-17' -d first $NODE/kv/order", "HTTP 200"),
    (
        "-X PUT -H 'Idempotency-Key: order-17' -d second $NODE/kv/order",
        "HTTP 422\n\n{\"type\":\"urn:quoring:problem:retry-mismatch\",…\"status\":422,…\"outcome\":\"none\"}",
    ),
    (
        "-H 'Prefer: timing' $NODE/kv/greeting",
        "HTTP 200\nServer-Timing: parse;dur=…, route;dur=…, confirm;dur=…, read;dur=…, respond;dur=…, total;dur=…",
    ),
    ("-X DELETE $NODE/data/users/bob", "HTTP 200\n\nOK"),
    ("-X DELETE $NODE/data/users/bob", "HTTP 404"),
    ("-X POST -d x $NODE/kv/greeting", "HTTP 405\nAllow: GET, PUT, PATCH, DELETE, HEAD"),
    ("-X PUT -H 'Origin: https://elsewhere.example' -d x $NODE/kv/greeting", "HTTP 403"),
    ("-H 'Host: elsewhere.example' $NODE/kv/greeting", "HTTP 421"),
    ("$NODE/no/such/path", "HTTP 404\nContent-Type: application/problem+json"),
    ("-X POST $NODE/cluster/shards/1/split?at=middle", "HTTP 400"),
    ("-X POST $NODE/cluster/shards/999/split", "HTTP 404"),
    ("-X DELETE $NODE/cluster/workers/probe", "HTTP 200\n\nOK"),
    ("$NODE/ring?key=greeting", "HTTP 200\n\n{…\"position\":\"…\"…}"),
    ("$NODE/", "HTTP 200\nContent-Type: text/html; charset=utf-8"),
    ("$NODE/metrics", "HTTP 200\n\n…quoring_http_requests_total{…"),
    ("$NODE/openapi.json", "HTTP 200\n\n{…\"openapi\":\"3.1.0\"…}"),
];

pub(crate) struct Example {
    pub(crate) line: usize,
    pub(crate) script: String,
    pub(crate) expected: String,
}

pub(crate) fn examples(document: &str) -> Vec<Example> {
    let mut blocks = Vec::new();
    let mut lines = document.lines().enumerate();
    while let Some((number, line)) = lines.next() {
        let Some(kind) = line.strip_prefix("```").filter(|kind| ["sh test", "text expect"].contains(kind))
        else {
            continue;
        };
        let block: Vec<_> = lines.by_ref().map(|(_, line)| line).take_while(|line| *line != "```").collect();
        blocks.push((number + 1, kind, block.join("\n")));
    }
    let pairs = blocks.chunks(2).map(|pair| match pair {
        [(line, "sh test", script), (_, "text expect", expected)] => {
            Example { line: *line, script: script.clone(), expected: expected.clone() }
        }
        _ => panic!("line {}: an example needs a test and what to expect of it", pair[0].0),
    });
    pairs.collect()
}

/// Returns whether a text matches a pattern with `…`.
pub(crate) fn fits(pattern: &str, text: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('…') else { return pattern == text };
    let Some(mut text) = text.strip_prefix(first) else { return false };
    let mut parts: Vec<_> = rest.split('…').collect();
    let last = parts.pop().unwrap_or_default();
    for part in parts {
        let Some(at) = text.find(part) else { return false };
        text = &text[at + part.len()..];
    }
    text.ends_with(last)
}

/// Returns how an answer differs from the expected one.
fn compare(expected: &str, response: &str) -> Result<(), String> {
    let (head, body) =
        response.split_once("\r\n\r\n").ok_or_else(|| format!("no HTTP answer: {response:?}"))?;
    let (expected_head, expected_body) = match expected.split_once("\n\n") {
        Some((head, body)) => (head, Some(body.trim_end())),
        None => (expected.trim_end(), None),
    };
    let status = head.split(' ').nth(1).unwrap_or_default();
    let mut wanted = expected_head.lines();
    if wanted.next() != Some(format!("HTTP {status}").as_str()) {
        return Err(format!("the answer is {response}"));
    }
    for header in wanted {
        let (name, value) = header.split_once(": ").ok_or_else(|| format!("{header:?} is no header"))?;
        let found = head
            .lines()
            .filter_map(|line| line.split_once(": "))
            .any(|(other, found)| other.eq_ignore_ascii_case(name) && fits(value, found));
        if !found {
            return Err(format!("header {header:?} is missing in {head}"));
        }
    }
    match expected_body {
        Some(expected) if !fits(expected, body.trim_end()) => Err(format!("the body is {body}")),
        _ => Ok(()),
    }
}

#[tokio::test]
async fn the_examples_of_the_contract_hold() {
    let cluster = Cluster::start("examples", Spec::default()).await;
    check_contract(cluster.any().port).await;
}

/// Runs the examples against the port of a new cluster, or of a proxy before it.
pub(crate) async fn check_contract(port: u16) {
    for (page, document) in PAGES {
        let examples = examples(document);
        assert!(examples.len() >= 5, "only {} examples were found in {page}", examples.len());
        check_page(port, page, examples).await;
    }
    let unprinted = UNPRINTED.iter().enumerate().map(|(line, (arguments, expected))| Example {
        line,
        script: format!("curl -i {arguments}"),
        expected: (*expected).to_owned(),
    });
    check_page(port, "UNPRINTED", unprinted.collect()).await;
}

/// Runs the examples of one page.
async fn check_page(port: u16, page: &str, examples: Vec<Example>) {
    let node = format!("http://127.0.0.1:{port}");
    for Example { line, script, expected } in examples {
        let run = async || {
            let run = Command::new("sh")
                .args(["-eu", "-c", &script])
                .env("NODE", &node)
                .envs(plain_curl())
                .output()
                .unwrap();
            let why = compare(&expected, &String::from_utf8_lossy(&run.stdout));
            why.map_err(|why| format!("{page}:{line}: {why}\n{}", String::from_utf8_lossy(&run.stderr)))
        };
        // What a 404 says is missing depends on a lookup that a busy node may not complete, and the
        // coordinators are settled once a new leader has heard from the workers. A stream's example hangs up
        // after a fixed time, which a busy node may exceed.
        let may_lag = ["\"missing\"", "\"settled\"", "event: synced"].iter().any(|it| expected.contains(it));
        if may_lag && !script.contains("-X") {
            eventually("an example holds", HEAL, run).await;
        } else {
            run().await.unwrap_or_else(|why| panic!("{why}"));
        }
    }
}

#[test]
fn patterns_fit_and_do_not() {
    for (pattern, text, fit) in [
        ("abc", "abc", true),
        ("abc", "abcd", false),
        ("a…c", "abbbc", true),
        ("a…c", "abbb", false),
        ("…", "", true),
        ("a…b…c", "a1b2c", true),
        ("a…b…c", "a1c2b", false),
        ("…x", "axbx", true),
    ] {
        assert_eq!(fits(pattern, text), fit, "{pattern} {text}");
    }
    let response = "HTTP/1.1 200 OK\r\nETag: \"3\"\r\n\r\nOK\n";
    assert_eq!(compare("HTTP 200\netag: \"…\"\n\nOK", response), Ok(()));
    assert!(compare("HTTP 404", response).is_err());
    assert!(compare("HTTP 200\netag: \"4\"", response).is_err());
    assert!(compare("HTTP 200\n\nKO", response).is_err());
}
