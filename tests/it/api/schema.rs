//! The subset of JSON Schema that the API's document uses, to check answers against it.

use regex::Regex;
use serde_json::Value;

/// Returns why a value does not match a schema, `None` if it matches. `document` resolves references.
pub(crate) fn find_mismatch(document: &Value, schema: &Value, value: &Value) -> Option<String> {
    let wrong = |why: String| Some(format!("{why}: {value}"));
    let Some(rules) = schema.as_object() else { return wrong(format!("no schema: {schema}")) };
    for (rule, wanted) in rules {
        let found = match rule.as_str() {
            "$ref" => {
                let path = wanted.as_str().unwrap().strip_prefix('#').unwrap();
                let target = document.pointer(path).unwrap_or_else(|| panic!("{wanted} is not there"));
                find_mismatch(document, target, value)
            }
            "type" => {
                let kinds = wanted.as_array().cloned().unwrap_or_else(|| vec![wanted.clone()]);
                let fits = kinds.iter().any(|kind| has_type(kind.as_str().unwrap(), value));
                if fits { None } else { wrong(format!("is no {wanted}")) }
            }
            "const" if wanted != value => wrong(format!("is not {wanted}")),
            "enum" if !wanted.as_array().unwrap().contains(value) => wrong(format!("is none of {wanted}")),
            "minimum" if value.as_f64().is_some_and(|value| value < wanted.as_f64().unwrap()) => {
                wrong(format!("is less than {wanted}"))
            }
            "maximum" if value.as_f64().is_some_and(|value| value > wanted.as_f64().unwrap()) => {
                wrong(format!("is more than {wanted}"))
            }
            "minLength" | "minProperties"
                if size(rule, value).is_some_and(|size| size < wanted.as_u64().unwrap()) =>
            {
                wrong("is too short".into())
            }
            "maxLength" | "maxItems" | "maxProperties"
                if size(rule, value).is_some_and(|size| size > wanted.as_u64().unwrap()) =>
            {
                wrong("is too long".into())
            }
            "pattern"
                if value
                    .as_str()
                    .is_some_and(|text| !Regex::new(wanted.as_str().unwrap()).unwrap().is_match(text)) =>
            {
                wrong(format!("does not match {wanted}"))
            }
            "propertyNames" => {
                let mut members = value.as_object().into_iter().flatten();
                members.find_map(|(name, _)| find_mismatch(document, wanted, &name.as_str().into()))
            }
            "required" => {
                let missing =
                    |name: &&Value| value.is_object() && value.get(name.as_str().unwrap()).is_none();
                wanted
                    .as_array()
                    .unwrap()
                    .iter()
                    .find(missing)
                    .and_then(|name| wrong(format!("has no {name}")))
            }
            "properties" => {
                let mut members = value.as_object().into_iter().flatten();
                members.find_map(|(name, value)| find_mismatch(document, wanted.get(name)?, value))
            }
            "additionalProperties" => {
                let known = |name: &str| rules.get("properties").is_some_and(|all| all.get(name).is_some());
                let mut others = value.as_object().into_iter().flatten().filter(|(name, _)| !known(name));
                match wanted {
                    Value::Bool(true) => None,
                    Value::Bool(false) => {
                        others.next().and_then(|(name, _)| wrong(format!("has a {name:?}")))
                    }
                    schema => others.find_map(|(_, value)| find_mismatch(document, schema, value)),
                }
            }
            "items" => {
                let mut items = value.as_array().into_iter().flatten();
                items.find_map(|item| find_mismatch(document, wanted, item))
            }
            "anyOf" => {
                let differences: Vec<_> = wanted
                    .as_array()
                    .unwrap()
                    .iter()
                    .map(|schema| find_mismatch(document, schema, value))
                    .collect();
                if differences.iter().any(Option::is_none) { None } else { wrong(format!("{differences:?}")) }
            }
            // These hold, as no guard above has matched.
            "const" | "enum" | "minimum" | "maximum" | "minLength" | "maxLength" | "maxItems"
            | "minProperties" | "maxProperties" | "pattern" => None,
            // These only annotate.
            "description" | "default" | "format" | "contentEncoding" => None,
            other => panic!("an unknown keyword: {other}"),
        };
        if found.is_some() {
            return found;
        }
    }
    None
}

/// Returns the size of a value, if the keyword bounds values of its type.
fn size(keyword: &str, value: &Value) -> Option<u64> {
    let size = match (&keyword["min".len()..], value) {
        ("Length", Value::String(text)) => text.chars().count(),
        ("Items", Value::Array(items)) => items.len(),
        ("Properties", Value::Object(members)) => members.len(),
        _ => return None,
    };
    Some(size as u64)
}

fn has_type(kind: &str, value: &Value) -> bool {
    match kind {
        "null" => value.is_null(),
        "boolean" => value.is_boolean(),
        "integer" => value.is_u64() || value.is_i64(),
        "number" => value.is_number(),
        "string" => value.is_string(),
        "array" => value.is_array(),
        "object" => value.is_object(),
        other => panic!("an unknown type: {other}"),
    }
}

#[test]
fn mismatches_are_found() {
    let document = serde_json::json!({"components": {"schemas": {"N": {"type": "integer", "minimum": 1}}}});
    let schema = serde_json::json!({
        "type": "object",
        "properties": {
            "a": {"$ref": "#/components/schemas/N"},
            "b": {"type": "array", "items": {"anyOf": [{"const": 1}, {"enum": ["x", null]}]}},
            "p": {"pattern": "^a+$", "maxLength": 2},
        },
        "required": ["a"],
        "additionalProperties": false,
    });
    let find_mismatch = |value: Value| find_mismatch(&document, &schema, &value).is_some();
    for good in [serde_json::json!({"a": 1}), serde_json::json!({"a": 7, "b": [1, "x", null], "p": "aa"})] {
        assert!(!find_mismatch(good));
    }
    for bad in [
        serde_json::json!([]),
        serde_json::json!({}),
        serde_json::json!({"a": 0}),
        serde_json::json!({"a": "1"}),
        serde_json::json!({"a": 1, "b": {}}),
        serde_json::json!({"a": 1, "b": ["y"]}),
        serde_json::json!({"a": 1, "c": 1}),
        serde_json::json!({"a": 1, "p": "b"}),
        serde_json::json!({"a": 1, "p": "aaa"}),
    ] {
        assert!(find_mismatch(bad.clone()), "{bad}");
    }
}
