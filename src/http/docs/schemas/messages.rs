//! The JSON bodies that change data: those of a row's `PATCH`, of a batch and of a message.

use quoring_api::command::{MAX_BATCH_OPS, Version};
use serde_json::{Value, json};

use super::parts::{name, named, object, text};
use crate::http::docs::patterns;

/// The body of a `PATCH`.
pub(super) fn changes() -> Value {
    let content_type = ("content_type", json!({ "type": "string", "pattern": patterns::content_type() }));
    let change = |title, value| named(title, object(&[value, content_type.clone()], &["content_type"]));
    json!({
        "type": "object",
        "minProperties": 1,
        "maxProperties": MAX_BATCH_OPS,
        "propertyNames": name(),
        "additionalProperties": {
            "anyOf": [
                { "type": ["string", "null"] },
                change("TextChange", ("value", text())),
                change("BytesChange", ("base64", base64())),
            ],
        },
    })
}

/// Padded standard base64.
fn base64() -> Value {
    json!({ "type": "string", "contentEncoding": "base64", "pattern": patterns::BASE64 })
}

/// A batch: `PutKey`, `PutKeyBytes`, `GetKey`, `DeleteKey` and `TouchKey`, and the same of a `Cell`.
pub(super) fn operations() -> Value {
    let text_or_null = |pattern: String| json!({ "type": ["string", "null"], "pattern": pattern });
    let version = json!({ "type": ["integer", "null"], "minimum": 0, "maximum": Version::MAX });
    let put = |value| {
        let content_type = text_or_null(patterns::content_type());
        let time =
            json!({ "type": ["string", "null"], "format": "date-time", "pattern": patterns::UTC_TIME });
        vec![
            value,
            ("content_type", content_type),
            ("ttl", text_or_null(patterns::ttl())),
            ("expires_at", time),
        ]
    };
    // A `null` counts as absent.
    let null = json!({ "type": "null" });
    let other = |ttl: &Value| {
        vec![("content_type", null.clone()), ("ttl", ttl.clone()), ("expires_at", null.clone())]
    };
    let new_ttl = json!({ "type": "string", "pattern": patterns::new_ttl() });
    let mut kinds = Vec::new();
    for (target, names) in [("Key", &["key"][..]), ("Cell", &["table", "row", "column"][..])] {
        for (verb, suffix, mut members) in [
            ("Put", "", put(("value", text()))),
            ("Put", "Bytes", put(("base64", base64()))),
            ("Get", "", other(&null)),
            ("Delete", "", other(&null)),
            ("Touch", "", other(&new_ttl)),
        ] {
            let op = verb.to_lowercase();
            members.extend([("op", json!({ "const": op, "default": op })), ("if_version", version.clone())]);
            members.extend(names.iter().map(|member| (*member, name())));
            let optional = ["if_version", "content_type", "expires_at", "ttl"];
            let optional = if verb == "Touch" { &optional[..3] } else { &optional };
            kinds.push(named(&format!("{verb}{target}{suffix}"), object(&members, optional)));
        }
    }
    json!({ "type": "array", "maxItems": MAX_BATCH_OPS, "items": { "anyOf": kinds } })
}

/// The body of a message.
pub(super) fn message() -> Value {
    let members =
        |kinds: &[&str], value| [("type", json!({ "enum": kinds })), ("key", name()), ("value", value)];
    let ignored = json!({ "type": ["string", "null"] });
    json!({
        "anyOf": [
            named("KeyMessage", object(&members(&["GET", "DELETE"], ignored), &["value"])),
            named("SetMessage", object(&members(&["SET"], text()), &[])),
        ],
    })
}
