//! The parts that schemas are made of.

use quoring_api::command::MAX_NAME_BYTES;
use serde_json::{Map, Value, json};

use crate::http::docs::patterns;

/// The name of a table, row or column. JSON Schema counts characters, the API bytes.
pub(crate) fn name() -> Value {
    json!({ "type": "string", "minLength": 1, "maxLength": MAX_NAME_BYTES })
}

/// A value of this type, or `null` if it is not known.
pub(super) fn or_null(kind: &str) -> Value {
    json!({ "type": [kind, "null"] })
}

pub(crate) fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

pub(super) fn text() -> Value {
    json!({ "type": "string" })
}

pub(super) fn number() -> Value {
    json!({ "type": "integer", "minimum": 0 })
}

pub(super) fn flag() -> Value {
    json!({ "type": "boolean" })
}

pub(super) fn position() -> Value {
    json!({ "type": "string", "pattern": "^[0-9a-f]{16}$" })
}

/// A worker's id.
pub(crate) fn worker_id() -> Value {
    json!({ "type": "string", "pattern": patterns::worker_id() })
}

/// A shard's id.
pub(crate) fn shard_id() -> Value {
    json!({ "type": "integer", "minimum": 1, "maximum": u64::MAX })
}

pub(super) fn array(items: Value) -> Value {
    json!({ "type": "array", "items": items })
}

/// An object with exactly these members, of which `optional` ones may be missing.
pub(super) fn object(members: &[(&str, Value)], optional: &[&str]) -> Value {
    let required: Vec<_> =
        members.iter().map(|(name, _)| *name).filter(|name| !optional.contains(name)).collect();
    let members: serde_json::Map<_, _> =
        members.iter().map(|(name, schema)| ((*name).to_owned(), schema.clone())).collect();
    json!({ "type": "object", "properties": members, "required": required, "additionalProperties": false })
}

/// Gives a schema within another one a name. A generator of clients would number it: `OperationsItemType3`.
pub(super) fn named(name: &str, mut schema: Value) -> Value {
    schema["title"] = name.into();
    schema
}

/// Moves every [`named`] schema to `components`, and leaves a reference to it.
pub(super) fn extract_named(schema: &mut Value, components: &mut Map<String, Value>) {
    match schema {
        Value::Array(items) => items.iter_mut().for_each(|item| extract_named(item, components)),
        Value::Object(members) => members.values_mut().for_each(|member| extract_named(member, components)),
        _ => {}
    }
    // A member called "title" has a schema there, not a text.
    if let Some(name) = schema["title"].as_str().map(str::to_owned) {
        components.insert(name.clone(), std::mem::replace(schema, reference(&name)));
    }
}
