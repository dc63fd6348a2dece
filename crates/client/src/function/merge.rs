//! JSON merge patches (RFC 7396), by which a function reads its own merges. As in a shard, the members that a
//! patch does not name keep their order and their digits.

use std::fmt;

use quoring_api::update::Refusal;
use serde::{
    Deserializer as _,
    de::{MapAccess, Visitor},
};
use serde_json::{Value, value::RawValue};

/// Reads the members of an object in their order.
struct Members;

impl<'t> Visitor<'t> for Members {
    type Value = Vec<(String, &'t RawValue)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'t>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}

pub(super) fn merge(stored: &[u8], patch: &Value) -> Result<String, Refusal> {
    let stored = stored.strip_prefix("\u{feff}".as_bytes()).unwrap_or(stored);
    Ok(patched(serde_json::from_slice(stored).map_err(|_| Refusal::NotJson)?, patch))
}

fn patched(stored: &RawValue, patch: &Value) -> String {
    let Value::Object(changes) = patch else { return patch.to_string() };
    // Any other value counts as an empty object.
    let mut members =
        serde_json::Deserializer::from_str(stored.get()).deserialize_map(Members).unwrap_or_default();
    let added = changes.keys().filter(|name| members.iter().all(|(old, _)| old != *name));
    members.extend(Vec::from_iter(added.map(|name| (name.clone(), RawValue::NULL))));
    let shown = |(name, old): (String, &RawValue)| {
        let value = match changes.get(&name) {
            Some(Value::Null) => return None,
            Some(change) => patched(old, change),
            None => old.get().to_owned(),
        };
        Some(format!("{}:{value}", Value::String(name)))
    };
    format!("{{{}}}", Vec::from_iter(members.into_iter().filter_map(shown)).join(","))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn untouched_members_keep_their_order_and_digits() {
        let stored = br#" {"z": 1.50, "gone": 1, "in": {"b": [ ], "a": 2}, "text": "x"} "#;
        let patch =
            json!({ "gone": null, "in": { "a": null, "c": 3 }, "text": { "no": null }, "new": [null] });
        assert_eq!(
            merge(stored, &patch).unwrap(),
            r#"{"z":1.50,"in":{"b":[ ],"c":3},"text":{},"new":[null]}"#
        );
        assert_eq!(merge(stored, &json!(7)).unwrap(), "7");
        assert_eq!(merge(b"text", &json!(7)), Err(Refusal::NotJson));
    }
}
