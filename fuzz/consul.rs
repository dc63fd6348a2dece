//! The fuzz target for what Consul's clients send: transactions, sessions, durations and blocking reads.

use std::time::Duration;

use quoring_api::command::MAX_NAME_BYTES;
use quoring_core::shard::consul::Verb;

use super::{bodies, duration, reading};
use crate::{
    fuzz::{
        Target,
        codec::{self, Parser},
    },
    http::{
        input::params::Params,
        limits::{MAX_CONSUL_TXN_VERBS, MAX_WAIT},
    },
};

const MAX_VALUE_BYTES: u64 = 8;

pub(crate) const TARGET: Target = ("consul", |input| codec::check(PARSERS, input), || codec::seeds(PARSERS));

const PARSERS: &[Parser] = &[
    (transaction, || {
        texts(&[
            r#"[{"KV":{"Verb":"cas","Key":"a","Value":"MQ==","Flags":18446744073709551615,"Index":7},"Node":null}]"#,
            r#"[{"kv":{"verb":"lock","key":"é","session":"A"}},{"KV":{"Verb":"delete-tree","Key":"","Value":null}}]"#,
        ])
    }),
    (session, || {
        texts(&[
            r#"{"name":"a","ttl":"15.0s","lockdelay":"0.001s","behavior":"delete","checks":[]}"#,
            r#"{"Node":"quoring","NodeChecks":["serfHealth"],"ServiceChecks":null,"LockDelay":5}"#,
        ])
    }),
    (nanoseconds, || texts(&["1h2m3.456s", "-.5ms", "7µs"])),
    (blocking, || texts(&["index=7&wait=1.98s&stale", "index=&wait=1h&consistent="])),
];

fn texts(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

/// A transaction keeps its limits, and only a tree may have an empty key.
fn transaction(input: &[u8]) -> bool {
    let Ok(ops) = bodies::transaction(input, MAX_VALUE_BYTES) else { return false };
    assert!(ops.len() <= MAX_CONSUL_TXN_VERBS);
    for op in ops {
        let is_tree = matches!(op.verb, Verb::GetTree | Verb::DeleteTree);
        assert!((usize::from(!is_tree)..=MAX_NAME_BYTES).contains(&op.key.len()));
        assert!(op.verb.content().is_none_or(|content| content.value.len() as u64 <= MAX_VALUE_BYTES));
    }
    true
}

/// A session has no TTL or one within the range, and no client chooses its owner.
fn session(input: &[u8]) -> bool {
    let Ok(spec) = bodies::session(input) else { return false };
    assert!(spec.ttl_ms == 0 || (1_000..=86_400_000).contains(&spec.ttl_ms));
    assert_eq!(spec.owner, None);
    true
}

/// A duration is the same when it is written in nanoseconds.
fn nanoseconds(input: &[u8]) -> bool {
    let Some(ns) = str::from_utf8(input).ok().and_then(duration::parse_ns) else { return false };
    assert_eq!(duration::parse_ns(&format!("{ns}ns")), Some(ns));
    true
}

/// Every wait takes some time, and none takes too long.
fn blocking(input: &[u8]) -> bool {
    let params = str::from_utf8(input).ok().and_then(|query| Params::parse(Some(query)).ok());
    let Some((_, wait)) = params.and_then(|params| reading::blocking(&params).ok()) else { return false };
    assert!(Duration::ZERO < wait && wait <= MAX_WAIT);
    true
}
