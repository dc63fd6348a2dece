//! The schemas of `/cluster/settings`, whose members are not those of a type.

use quoring_api::bodies::settings::SettingsChanged;
use quoring_core::config::ClusterSettings;
use schemars::{JsonSchema as _, Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

/// Returns the schema of each setting, by its name.
fn members() -> Map<String, Value> {
    let like = |value: &Value| match value {
        Value::Bool(_) => json!({ "type": "boolean" }),
        Value::Number(_) => json!({ "type": "integer", "minimum": 0 }),
        Value::Array(_) => json!({ "type": "array", "items": { "type": "string" } }),
        _ => json!({ "type": "string" }),
    };
    ClusterSettings::default().document().iter().map(|(name, value)| (name.clone(), like(value))).collect()
}

/// Describes the settings in force.
pub(crate) fn document(generator: &mut SchemaGenerator) -> Schema {
    define(generator, "Settings", with_all_settings(json!({ "type": "object", "required": [] })))
}

/// Describes a change of some settings.
pub(crate) fn patch(generator: &mut SchemaGenerator) -> Schema {
    let mut members = members();
    members.values_mut().for_each(|schema| *schema = json!({ "anyOf": [schema, { "type": "null" }] }));
    define(generator, "SettingsPatch", json!({ "type": "object", "properties": members }))
}

/// Describes the response to a change.
pub(crate) fn changed(generator: &mut SchemaGenerator) -> Schema {
    let mut schema = with_all_settings(SettingsChanged::json_schema(generator).to_value());
    schema["properties"]["secret"] = json!({ "type": "string" });
    define(generator, "SettingsChanged", schema)
}

fn with_all_settings(mut object: Value) -> Value {
    for (name, schema) in members() {
        object["properties"][&name] = schema;
        object["required"].as_array_mut().expect("the object requires members").push(name.into());
    }
    object
}

fn define(generator: &mut SchemaGenerator, name: &str, schema: Value) -> Schema {
    generator.definitions_mut().insert(name.into(), schema);
    Schema::new_ref(format!("#/components/schemas/{name}"))
}
