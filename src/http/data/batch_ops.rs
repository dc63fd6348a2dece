//! Parses the operations of `POST /batch`: all are read, checked and counted before any work is done. One
//! malformed operation, which is named by its index, refuses the whole batch.

use std::fmt;

use quoring_api::{
    command::{Condition, MAX_BATCH_OPS, Timestamp, Value, Version},
    text::printable::shortened,
};
use serde::{Deserialize, Deserializer, de};

use super::cell_json;
use crate::http::{
    error::{Kind, Problem},
    input::{
        body,
        json::{self, Object, StringEnum},
        names::check_name,
        params::{parse_expires_at, parse_new_ttl_ms, parse_ttl_ms},
    },
    routing::request::CellName,
};

/// An operation of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Op {
    pub(crate) cell: CellName,
    pub(crate) kind: OpKind,
    pub(crate) condition: Condition,
    /// Of a put: when its value expires at the latest.
    pub(crate) expires_at: Option<Timestamp>,
}

/// The kind of an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum OpKind {
    Put(Value),
    /// Sets the TTL, in milliseconds, or removes it.
    Touch(Option<u64>),
    Get,
    Delete,
}

/// Parses the body of a batch.
pub(crate) fn parse(text: &[u8], max_value_bytes: u64) -> Result<Vec<Op>, Problem> {
    let Operations(ops) = json::parse(text, "a JSON array of operations")?;
    for (index, op) in ops.iter().enumerate() {
        if let OpKind::Put(value) = &op.kind
            && value.bytes.len() as u64 > max_value_bytes
        {
            let limit = body::too_large(max_value_bytes).detail;
            return Err(Problem::new(Kind::TooLarge, format!("operation {index}: the value is {limit}")));
        }
    }
    Ok(ops)
}

struct Operations(Vec<Op>);

/// An operation in its JSON form.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OpJson {
    op: StringEnum<Verb>,
    #[serde(default, deserialize_with = "json::non_null")]
    key: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    table: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    row: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    column: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    value: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    base64: Option<String>,
    content_type: Option<String>,
    #[serde(default, deserialize_with = "json::integer")]
    if_version: Option<Version>,
    ttl: Option<String>,
    expires_at: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Verb {
    Put,
    Touch,
    Get,
    Delete,
}

impl TryFrom<OpJson> for Op {
    type Error = String;

    fn try_from(parsed: OpJson) -> Result<Self, String> {
        let sentence = |problem: Problem| problem.detail.into_owned();
        let cell = match (parsed.key, parsed.table, parsed.row, parsed.column) {
            (Some(key), None, None, None) => CellName::of_flat_key(key),
            (None, Some(table), Some(row), Some(column)) => CellName { table, row, column },
            _ => return Err("specify the cell with 'key', or with 'table', 'row' and 'column'".into()),
        };
        for name in [&cell.table, &cell.row, &cell.column] {
            check_name(name).map_err(sentence)?;
        }
        let has_value = parsed.value.is_some() || parsed.base64.is_some() || parsed.content_type.is_some();
        let kind = match (parsed.op.0, parsed.ttl.as_deref()) {
            (Verb::Put, ttl) => {
                let bytes = cell_json::bytes(parsed.value, parsed.base64)?;
                parsed.content_type.as_deref().map(cell_json::check_content_type).transpose()?;
                let ttl_ms = ttl.map(parse_ttl_ms).transpose().map_err(sentence)?;
                OpKind::Put(Value { bytes, content_type: parsed.content_type, ttl_ms })
            }
            _ if has_value => return Err("only a put can have a value".into()),
            (Verb::Touch, Some(ttl)) => OpKind::Touch(parse_new_ttl_ms(ttl).map_err(sentence)?),
            (Verb::Touch, None) => return Err("a touch needs a 'ttl'; \"none\" removes it".into()),
            (Verb::Get | Verb::Delete, Some(_)) => {
                return Err("only a put or a touch can have a 'ttl'".into());
            }
            (Verb::Get, None) => OpKind::Get,
            (Verb::Delete, None) => OpKind::Delete,
        };
        let condition = match parsed.if_version {
            None => Condition::Always,
            Some(0) => Condition::Absent,
            Some(version) => Condition::VersionIn(vec![version]),
        };
        let expires_at = parsed.expires_at.as_deref().map(parse_expires_at).transpose().map_err(sentence)?;
        if expires_at.is_some() && !matches!(kind, OpKind::Put(_)) {
            return Err("only a put can have 'expires_at'".into());
        }
        Ok(Op { cell, kind, condition, expires_at })
    }
}

impl<'de> Deserialize<'de> for Operations {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Array;

        impl<'de> de::Visitor<'de> for Array {
            type Value = Operations;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an array of operations")
            }

            fn visit_str<E: de::Error>(self, _: &str) -> Result<Operations, E> {
                Err(json::unexpected_string(&self))
            }

            fn visit_seq<A: de::SeqAccess<'de>>(self, mut array: A) -> Result<Operations, A::Error> {
                let mut ops = Vec::new();
                loop {
                    let index = ops.len();
                    let wrong = |why: &dyn fmt::Display| {
                        de::Error::custom(format_args!("operation {index}: {}", shortened(&why)))
                    };
                    let Some(Object(parsed)) =
                        array.next_element::<Object<OpJson>>().map_err(|error| wrong(&error))?
                    else {
                        return Ok(Operations(ops));
                    };
                    if index == MAX_BATCH_OPS {
                        return Err(de::Error::custom(format_args!("more than {MAX_BATCH_OPS} operations")));
                    }
                    ops.push(Op::try_from(parsed).map_err(|why| wrong(&why))?);
                }
            }
        }

        deserializer.deserialize_any(Array)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cell(table: &str, row: &str, column: &str) -> CellName {
        CellName { table: table.into(), row: row.into(), column: column.into() }
    }

    #[test]
    fn operations_are_read() {
        let text = br#"[
            {"op": "put", "key": "k", "value": "v", "ttl": "30s", "if_version": 0},
            {"op": "put", "table": "t", "row": "r", "column": "c", "base64": "/w==", "if_version": 7,
             "expires_at": "1970-01-01T00:00:01.500Z"},
            {"op": "get", "key": "k"},
            {"op": "delete", "table": "t", "row": "r", "column": "c"},
            {"op": "touch", "key": "k", "ttl": "5m"},
            {"op": "touch", "key": "k", "ttl": "none"}
        ]"#;
        let touch = |ttl_ms| Op {
            cell: cell("kv", "k", "value"),
            kind: OpKind::Touch(ttl_ms),
            condition: Condition::Always,
            expires_at: None,
        };
        let op = |cell, kind, condition| Op { cell, kind, condition, expires_at: None };
        let put = |bytes: &'static [u8], ttl_ms| {
            OpKind::Put(Value { bytes: bytes.into(), content_type: None, ttl_ms })
        };
        assert_eq!(
            parse(text, 10).unwrap(),
            [
                op(cell("kv", "k", "value"), put(b"v", Some(30_000)), Condition::Absent),
                Op {
                    expires_at: Some(Timestamp(1_500)),
                    ..op(cell("t", "r", "c"), put(b"\xff", None), Condition::VersionIn(vec![7]))
                },
                op(cell("kv", "k", "value"), OpKind::Get, Condition::Always),
                op(cell("t", "r", "c"), OpKind::Delete, Condition::Always),
                touch(Some(300_000)),
                touch(None),
            ]
        );
        assert!(parse(b"[]", 10).unwrap().is_empty());
    }

    #[test]
    fn a_version_is_a_whole_number_however_it_is_written() {
        let parse = |version: &str| {
            let ops = parse(format!(r#"[{{"op":"get","key":"k","if_version":{version}}}]"#).as_bytes(), 10);
            ops.map(|ops| ops[0].condition.clone())
        };
        for (parsed, condition) in [
            ("null", Condition::Always),
            ("0", Condition::Absent),
            ("0.0", Condition::Absent),
            ("17.0", Condition::VersionIn(vec![17])),
            ("1.7e1", Condition::VersionIn(vec![17])),
            ("18446744073709551615", Condition::VersionIn(vec![u64::MAX])),
        ] {
            assert_eq!(parse(parsed).unwrap(), condition, "{parsed}");
        }
        for bad in ["-1", "-1.0", "1.5", "9007199254740993.0", "18446744073709551616", "1e300", "\"1\"", "[]"]
        {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_malformed_operation_is_named_by_its_index() {
        let good = r#"{"op":"get","key":"k"}"#;
        for bad in [
            r#"{"op":"set","key":"k","value":"v"}"#,
            r#"{"op":"put","key":"k"}"#,
            r#"{"op":"put","key":"k","value":"v","base64":""}"#,
            r#"{"op":"put","key":"k","base64":"!"}"#,
            r#"{"op":"put","key":"k","value":1}"#,
            r#"{"op":"put","key":"","value":"v"}"#,
            r#"{"op":"put","key":"k","value":"v","ttl":"1d"}"#,
            r#"{"op":"put","key":"k","value":"v","ttl":30}"#,
            r#"{"op":"put","key":"k","value":"v","content_type":"a\nb"}"#,
            r#"{"op":"put","key":"k","value":"v","if_version":-1}"#,
            r#"{"op":"put","key":"k","value":"v","if_versoin":1}"#,
            r#"{"op":"put","key":"k","table":"t","row":"r","column":"c","value":"v"}"#,
            r#"{"op":"put","table":"t","row":"r","value":"v"}"#,
            r#"{"op":"get","key":"k","value":"v"}"#,
            r#"{"op":"delete","key":"k","ttl":"1s"}"#,
            r#"{"op":"delete","key":"k","expires_at":"2030-01-31T12:00:00Z"}"#,
            r#"{"op":"put","key":"k","value":"v","expires_at":"30s"}"#,
            r#"{"op":"touch","key":"k"}"#,
            r#"{"op":"touch","key":"k","ttl":"0s"}"#,
            r#"{"op":"touch","key":"k","ttl":"1s","value":"v"}"#,
            r#"{"op":"put","key":"k","value":"v","ttl":"none"}"#,
            r#"{"key":"k"}"#,
            "7",
            "null",
        ] {
            let problem = parse(format!("[{good},{bad},{good}]").as_bytes(), 10).unwrap_err();
            assert_eq!(problem.kind, Kind::Invalid);
            assert!(problem.detail.contains("operation 1: "), "{bad}: {}", problem.detail);
        }
        for bad in ["", "{}", "null", "[", "[]x", "[{\"op\":\"get\",\"key\":\"k\"}"] {
            assert_eq!(parse(bad.as_bytes(), 10).unwrap_err().kind, Kind::Invalid, "{bad}");
        }
    }

    #[test]
    fn counts_and_sizes_are_bounded() {
        let good = r#"{"op":"get","key":"k"}"#;
        let most = vec![good; MAX_BATCH_OPS].join(",");
        assert_eq!(parse(format!("[{most}]").as_bytes(), 10).unwrap().len(), MAX_BATCH_OPS);
        let more = parse(format!("[{most},{good}]").as_bytes(), 10).unwrap_err();
        assert!(more.detail.contains("more than 10000"), "{}", more.detail);
        let large = parse(
            format!(r#"[{good},{{"op":"put","key":"k","value":"{}"}}]"#, "x".repeat(11)).as_bytes(),
            10,
        );
        let large = large.unwrap_err();
        assert_eq!(large.kind, Kind::TooLarge);
        assert!(large.detail.starts_with("operation 1: "), "{}", large.detail);
    }
}
