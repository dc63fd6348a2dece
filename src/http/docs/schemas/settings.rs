//! The bodies of `/cluster/settings` and `/cluster/version`.

use quoring_core::config::Settings;
use serde_json::{Value, json};

use super::parts::{array, flag, named, number, object, text};

/// Returns the schemas by name.
pub(super) fn all() -> [(&'static str, Value); 5] {
    let defaults = Settings::default().document();
    let like = |value: &Value| match value {
        Value::Bool(_) => flag(),
        Value::Number(_) => number(),
        Value::Array(_) => array(text()),
        _ => text(),
    };
    let or_null = |schema: &Value| json!({ "anyOf": [schema, { "type": "null" }] });
    let settings: Vec<_> = defaults.iter().map(|(key, value)| (key.as_str(), like(value))).collect();
    let patch: Vec<_> = settings.iter().map(|(key, schema)| (*key, or_null(schema))).collect();
    let keys: Vec<_> = defaults.keys().map(String::as_str).collect();
    let pending = object(&[("shards", number()), ("workers", number()), ("nodes", array(text()))], &[]);
    let changed =
        [&settings[..], &[("pending", pending), ("secret", text()), ("warnings", array(text()))]].concat();
    let range = named("VersionRange", object(&[("min", number()), ("max", number())], &[]));
    let node = object(&[("node", number()), ("addr", text()), ("supports", or_null(&range))], &[]);
    [
        ("Settings", object(&settings, &[])),
        ("SettingsPatch", object(&patch, &keys)),
        ("SettingsChanged", object(&changed, &["secret", "warnings"])),
        ("Versions", object(&[("version", number()), ("nodes", array(node))], &[])),
        ("Raise", object(&[("version", number())], &["version"])),
    ]
}
