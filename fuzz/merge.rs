//! The fuzz target for JSON merge patches, against a second implementation of RFC 7396.

use quoring_core::shard::json_merge::{self, Error};
use serde::de::IgnoredAny;
use serde_json::Value;

use super::Target;

pub(super) const TARGET: Target = ("merge", check, || {
    let seeds = [
        r#"{"a":{"b":1.50,"c":[null]},"\u0064":"ü"}|{"a":{"b":null,"e":{"f":null}}, "d":-1e2}"#,
        r#"[true,false]|{"a":"\n","a":{}}"#,
        r#"{"a":1}|null"#,
    ];
    seeds.map(|seed| seed.as_bytes().to_vec()).into()
});

/// `VALUE|PATCH`: only JSON is accepted, and the result means what the RFC says.
fn check(input: &[u8]) -> bool {
    let mut texts = input.splitn(2, |byte| *byte == b'|');
    let (Some(value), Some(patch)) = (texts.next(), texts.next()) else { return false };
    for text in [value, patch] {
        let is_json = str::from_utf8(text).is_ok_and(|text| serde_json::from_str::<IgnoredAny>(text).is_ok());
        match json_merge::check(text) {
            Ok(()) => assert!(is_json, "no JSON is accepted"),
            Err(Error::Malformed { offset }) => assert!(!is_json && offset <= text.len(), "JSON is refused"),
            Err(Error::TooLarge | Error::TooDeep) => {}
        }
    }
    let Ok(merged) = json_merge::merge(Some(value), patch) else { return false };
    assert_eq!(json_merge::merge(Some(&merged), patch).as_ref(), Ok(&merged), "a repeat changes the result");
    // The library refuses some JSON, such as `1e999` and halves of surrogate pairs.
    if let (Ok(value), Ok(patch)) = (serde_json::from_slice(value), serde_json::from_slice(patch)) {
        assert_eq!(serde_json::from_slice::<Value>(&merged).ok(), Some(by_the_rfc(value, patch)));
    }
    true
}

fn by_the_rfc(value: Value, patch: Value) -> Value {
    let Value::Object(changes) = patch else { return patch };
    let mut members = if let Value::Object(members) = value { members } else { Default::default() };
    for (name, change) in changes {
        let old = members.remove(&name).unwrap_or_default();
        if !change.is_null() {
            members.insert(name, by_the_rfc(old, change));
        }
    }
    Value::Object(members)
}
