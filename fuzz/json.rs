//! The fuzz target for JSON bodies. What a parser accepts must be what a reader of the plain JSON sees.

use base64::{Engine, engine::general_purpose::STANDARD};
use hyper::header::HeaderValue;
use quoring_api::{
    bodies::tokens::NewToken,
    command::{Condition, MAX_NAME_BYTES},
    update::Change,
};
use quoring_core::{
    auth::DataRight,
    shard::ranges::{Purpose, Range},
};
use serde_json::Value;

use super::texts;
use crate::{
    fuzz::{
        Target,
        codec::{self, Parser},
    },
    http::{
        admin::{limits, tokens::parse_rights},
        data::{
            batch_ops::{self, Op, OpKind, TxnOp},
            message::Message,
            rows::Changes,
            txn_body::{self, Check, Test, Txn},
        },
        input::{
            json::{self, Object},
            operand::Operand,
        },
        routing::request::CellName,
    },
};

pub(super) const TARGET: Target = ("json", |input| codec::check(PARSERS, input), || codec::seeds(PARSERS));

const PARSERS: &[Parser] = &[
    (batch, || {
        texts(&[
            r#"[{"op":"put","key":"k","value":"\u00fc","ttl":"30s","if_version":0},{"op":"get","key":"k"}]"#,
            r#"[{"op":"put","table":"t","row":"r","column":"c","base64":"/w==","content_type":"a/b"}]"#,
            r#"[{"op":"touch","key":"k","ttl":"none"},{"op":"delete","key":"k","if_version":1.7e1}]"#,
            r#"[{"op":"add","key":"k","by":-5,"min":-9,"max":1e2}]"#,
            r#"[{"op":"append","key":"k","value":"v","ttl":"1s"}]"#,
            r#"[{"op":"merge","key":"k","patch":{"a": [1.0]}},{"op":"merge","key":"k","patch":null}]"#,
        ])
    }),
    (row, || texts(&[r#"{"a":"x","b":null,"c":{"base64":"/w==","content_type":"a/b"},"d":{"value":""}}"#])),
    (message, || texts(&[r#"{"type":"SET","key":"k","value":"v"}"#, r#"{"type":"DELETE","key":"k"}"#])),
    (token, || {
        texts(&[r#"{"name":"a","ttl":"1h","rights":[{"cluster":["read","join"]},
        {"table":"t","rows":"eu-*","can":["read","write"]},{"table":"*","can":["list"]}]}"#])
    }),
    (token_limits, || {
        texts(&[r#"{"requests_per_second":1e2,"bytes_per_second":"8MiB","stored_bytes":0,"tables":{"t":9}}"#])
    }),
    (transaction, || {
        texts(&[
            r#"{"if":[{"key":"k","version":0},{"key":"k","exists":true}],"then":[]}"#,
            r#"{"if":[{"lease":"a"},{"lock":"l","lease":"a","token":7}]}"#,
            r#"{"then":[{"op":"put","key":"k","value":"v","lease":"a"}]}"#,
            r#"{"then":[{"op":"add","key":"k","by":1},{"op":"get","key":"k"}]}"#,
            r#"{"if":[{"key":"k","value":"v"},{"table":"t","row":"r","column":"c","base64":"/w=="}]}"#,
            r#"{"then":[{"op":"list","prefix":"a/","limit":2},{"op":"put","key":"k","value":"","ttl":"keep"}]}"#,
            r#"{"then":[{"op":"list","table":"t","from":"a","to":"b","reverse":true,"values":false}]}"#,
            r#"{"if":[{"table":"t","row":"r","exists":true}],"then":[{"op":"list","after":"a","reverse":true}]}"#,
            r#"{"then":[{"op":"get","table":"t","row":"r","values":false},{"op":"delete","table":"t","row":"r","if_exists":true}]}"#,
            r#"{"if":[{"prefix":"","exists":false},{"table":"t","from":"a\u0000","exists":true}]}"#,
            r#"{"if":[{"prefix":"a","order":"name","digest":"EgAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAQEAAQJhYg"}]}"#,
        ])
    }),
];

const MAX_VALUE_BYTES: usize = 16;

pub(super) fn plain(input: &[u8]) -> Value {
    serde_json::from_slice(&quoring_api::text::decode(input).expect("only text is accepted"))
        .expect("only JSON is accepted")
}

fn batch(input: &[u8]) -> bool {
    let Ok(ops) = batch_ops::parse(input, MAX_VALUE_BYTES as u64) else { return false };
    if ops.iter().all(has_plain_patch) {
        pairs(&plain(input), &ops).for_each(|(sent, op)| check_any_op(sent, op));
    }
    true
}

/// No item is dropped, and a condition asks for what was sent.
fn transaction(input: &[u8]) -> bool {
    let Ok(Txn { checks, then }) = txn_body::parse(input, MAX_VALUE_BYTES as u64) else { return false };
    if !then.iter().all(has_plain_patch) {
        return true;
    }
    let sent = plain(input);
    check_members(&sent, &["if", "then"]);
    pairs(&sent["then"], &then).for_each(|(sent, op)| check_any_op(sent, op));
    for (sent, test) in pairs(&sent["if"], &checks) {
        let Check { cell, condition, value } = match test {
            Test::Cell(check) => check,
            Test::Range(range) => {
                check_range(sent, range);
                continue;
            }
            Test::Row(range) => {
                check_members(sent, &["table", "row", "digest", "exists"]);
                check_row_conditions(sent, std::slice::from_ref(range), ["digest", "exists"]);
                continue;
            }
            Test::Lease(lease) => {
                assert!(sent["lease"] == **lease && sent["lock"].is_null() && sent["token"].is_null());
                continue;
            }
            Test::Lock { name, lease, token } => {
                assert!(sent["lock"] == **name && sent["lease"] == **lease && sent["token"] == *token as f64);
                continue;
            }
        };
        check_cell(sent, cell);
        let names = if sent.get("key").is_some() { 1 } else { 3 };
        assert_eq!(sent.as_object().map(|members| members.len()), Some(names + 1));
        match (condition, value) {
            (Condition::Exists, Some(value)) => check_value(sent, value, None),
            (Condition::Exists, None) => assert_eq!(sent["exists"], true),
            (Condition::Absent, None) => assert!(sent["exists"] == false || sent["version"] == 0.0),
            (Condition::VersionIn(versions), None) => assert_eq!(sent["version"], versions[0] as f64),
            _ => panic!("{sent} became {condition:?}"),
        }
    }
    true
}

/// Returns false for a patch that only the grammar of JSON allows, such as `1e999`: [`plain`] refuses it.
fn has_plain_patch(op: &TxnOp) -> bool {
    let TxnOp::Cell(Op { kind: OpKind::Update(Operand { change: Change::Merge(patch), .. }), .. }) = op
    else {
        return true;
    };
    serde_json::from_slice::<Value>(patch).is_ok()
}

/// Returns each item that was sent, with what has become of it.
fn pairs<'a, T>(sent: &'a Value, parsed: &'a [T]) -> impl Iterator<Item = (&'a Value, &'a T)> {
    assert_eq!(sent.as_array().map_or(0, Vec::len), parsed.len());
    sent.as_array().into_iter().flatten().zip(parsed)
}

/// A range has the names within its bounds. A digest may narrow it, but never widens it.
fn check_range(sent: &Value, range: &Range) {
    assert_eq!(sent["table"].as_str().unwrap_or("kv"), range.table);
    assert_eq!(sent["table"].is_null(), range.column.is_some());
    let [prefix, from, to, after] =
        ["prefix", "from", "to", "after"].map(|bound| sent[bound].as_str().unwrap_or_default());
    for name in
        [prefix, from, to, after, &range.names.from, "\u{10ffff}"].into_iter().filter(|name| !name.is_empty())
    {
        let is_after = after.is_empty() || if sent["reverse"] == true { name < after } else { name > after };
        let is_within = is_after && name.starts_with(prefix) && name >= from && (to.is_empty() || name < to);
        assert!(range.names.contains(name) == is_within || (is_within && sent["digest"].is_string()));
    }
    match range.purpose {
        Purpose::Digest(_) => assert!(sent["digest"].is_string() && sent["exists"].is_null()),
        Purpose::Exists(is_wanted) => assert!(sent["exists"] == is_wanted && sent["digest"].is_null()),
        purpose => {
            assert_eq!(sent["op"], "list");
            assert_eq!(sent["values"] == false, purpose == Purpose::Headers);
            assert_eq!(sent["reverse"] == true, range.reverse);
            assert_eq!(sent["limit"].as_f64(), range.limit.map(f64::from));
        }
    }
}

fn check_any_op(sent: &Value, op: &TxnOp) {
    match op {
        TxnOp::Cell(op) => check_op(sent, op),
        TxnOp::List(list) => check_range(sent, list),
        TxnOp::Row(whole) => {
            assert!(sent.get("column").is_none() && sent["if_version"].is_null());
            assert_eq!(sent["op"], if whole.is_delete { "delete" } else { "get" });
            assert_eq!(
                (sent["table"].as_str(), sent["row"].as_str()),
                (Some(&*whole.range.table), whole.range.row())
            );
            assert_eq!(sent["values"] == false, whole.range.purpose == Purpose::Headers);
            check_row_conditions(sent, &whole.conditions, ["if_digest", "if_exists"]);
        }
    }
}

/// No condition on a whole row is dropped, and none reaches beyond the row.
fn check_row_conditions(sent: &Value, conditions: &[Range], members @ [digest, exists]: [&str; 2]) {
    assert_eq!(conditions.len(), members.iter().filter(|member| sent.get(member).is_some()).count());
    for condition in conditions {
        assert_eq!(sent["table"], condition.table);
        assert!(condition.row() == sent["row"].as_str() || !condition.names.contains(&condition.names.from));
        match condition.purpose {
            Purpose::Exists(is_wanted) => assert_eq!(sent[exists], is_wanted),
            purpose => assert!(matches!(purpose, Purpose::Digest(_)) && sent[digest].is_string()),
        }
    }
}

fn check_op(sent: &Value, op: &Op) {
    assert_eq!(sent["ttl"] == "keep", op.keeps_ttl);
    check_cell(sent, &op.cell);
    assert_eq!(op.condition == Condition::Always, sent["if_version"].is_null());
    assert_eq!(sent["op"], op.verb());
    assert_eq!(sent["lease"].as_str(), op.lease.as_deref());
    assert!(op.sent_bytes() <= MAX_VALUE_BYTES);
    match &op.kind {
        OpKind::Put(value) => {
            assert_eq!(value.ttl_ms.is_none(), sent["ttl"].is_null() || op.keeps_ttl);
            check_value(sent, &value.bytes, value.content_type.as_deref());
        }
        OpKind::Update(operand) => check_update(sent, operand),
        OpKind::Touch(_) | OpKind::Get | OpKind::Delete => {}
    }
}

fn check_update(sent: &Value, Operand { change, content_type, ttl_ms }: &Operand) {
    assert_eq!(ttl_ms.is_none(), sent["ttl"].is_null());
    match change {
        Change::Add { by, min, max } => {
            for (member, number) in [("by", Some(*by)), ("min", *min), ("max", *max)] {
                let whole = sent[member].as_i64().or(sent[member].as_f64().map(|float| float as i64));
                assert_eq!(whole, number);
            }
        }
        Change::Append(bytes) => check_value(sent, bytes, content_type.as_deref()),
        Change::Merge(patch) => assert_eq!(sent.get("patch"), serde_json::from_slice(patch).ok().as_ref()),
    }
}

fn check_cell(sent: &Value, cell: &CellName) {
    for (member, name) in [("table", &cell.table), ("row", &cell.row), ("column", &cell.column)] {
        assert!((1..=MAX_NAME_BYTES).contains(&name.len()));
        match sent.get("key") {
            Some(key) => assert!(cell.is_flat_key() && *key == cell.row && sent.get(member).is_none()),
            None => assert_eq!(sent[member], *name),
        }
    }
}

fn row(input: &[u8]) -> bool {
    let Ok(Changes(changes)) = json::parse(input, "") else { return false };
    let sent = plain(input);
    assert_eq!(sent.as_object().map(|columns| columns.len()), Some(changes.len()));
    for (column, change) in changes {
        assert!((1..=MAX_NAME_BYTES).contains(&column.len()));
        match change {
            Some((bytes, content_type)) => check_value(&sent[column], &bytes, content_type.as_deref()),
            None => assert_eq!(sent.get(column), Some(&Value::Null)),
        }
    }
    true
}

fn check_value(sent: &Value, bytes: &[u8], content_type: Option<&str>) {
    match sent.as_str().or(sent["value"].as_str()) {
        Some(text) => assert!(text.as_bytes() == bytes && sent.get("base64").is_none()),
        None => assert_eq!(sent["base64"], STANDARD.encode(bytes)),
    }
    assert_eq!(sent["content_type"].as_str(), content_type);
    assert!(content_type.is_none_or(|text| HeaderValue::from_str(text).is_ok()), "it is sent as a header");
}

fn message(input: &[u8]) -> bool {
    let Ok(Object::<Message>(_)) = json::parse(input, "") else { return false };
    let sent = plain(input);
    assert!(matches!(sent["type"].as_str(), Some("GET" | "SET" | "DELETE")) && sent["key"].is_string());
    check_members(&sent, &["type", "key", "value"]);
    true
}

/// A token has the rights that were asked for, and a list shows just what it may list and read.
fn token(input: &[u8]) -> bool {
    let parsed = json::parse::<Object<NewToken>>(input, "").and_then(|token| parse_rights(token.0.rights));
    let Ok(rights) = parsed else { return false };
    let sent = plain(input);
    check_members(&sent, &["name", "rights", "ttl"]);
    let grants = sent["rights"].as_array().expect("a list");
    grants.iter().for_each(|grant| check_members(grant, &["table", "rows", "can", "cluster"]));
    let covers = |pattern: &Value, name: &str| match pattern.as_str().unwrap_or("*").split_once('*') {
        Some((prefix, _)) => name.starts_with(prefix),
        None => pattern == name,
    };
    let patterns = grants.iter().filter_map(|grant| grant["rows"].as_str());
    for row in patterns.flat_map(|rows| [rows, rows.trim_end_matches('*')]).chain(["r"]) {
        let [read, _, list] = [DataRight::Read, DataRight::Write, DataRight::List].map(|right| {
            let is_granted = grants.iter().any(|grant| {
                grant["can"].as_array().is_some_and(|can| can.contains(&right.to_string().into()))
                    && covers(&grant["table"], "t")
                    && covers(&grant["rows"], row)
            });
            assert_eq!(rights.allows(right, Some("t"), Some(row)), is_granted);
            is_granted
        });
        assert_eq!(rights.visible_rows("t").iter().any(|rows| rows.matches(row)), read && list);
    }
    true
}

/// No limit is dropped, and the response can be sent as a request.
fn token_limits(input: &[u8]) -> bool {
    let Ok(limits) = limits::parse(input) else { return false };
    let shown = serde_json::to_value(&limits).expect("plain data");
    for (name, sent) in plain(input).as_object().expect("an object") {
        assert_eq!(shown.get(name).map(Value::is_null), Some(sent.is_null()));
    }
    assert_eq!(limits::parse(shown.to_string().as_bytes()), Ok(limits));
    true
}

/// Checks that no member of an object was ignored.
pub(super) fn check_members(sent: &Value, known: &[&str]) {
    assert!(
        sent.as_object().is_some_and(|members| members.keys().all(|name| known.contains(&&**name))),
        "{sent}"
    );
}
