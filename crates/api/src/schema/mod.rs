//! Derives the schemas of the OpenAPI document (JSON Schema 2020-12) from the types of the bodies.
//!
//! Generators of clients name their classes after the schemas, so these names are part of the API. A type is
//! published under its own name, unless it has a `rename` or is `inline`. Its doc comments become
//! descriptions.

pub mod forms;
pub mod patterns;

use schemars::{
    JsonSchema, Schema, SchemaGenerator,
    generate::SchemaSettings,
    transform::{RecursiveTransform, Transform as _},
};
use serde_json::{Map, Value, json};

/// Returns the schema of a body, and gives the generator the named schemas that it refers to.
pub type Describe = fn(&mut SchemaGenerator) -> Schema;

/// Describes a body by its type.
pub fn of<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    generator.subschema_for::<T>()
}

/// Collects the named schemas of all bodies that it has described.
///
/// Requests and responses are kept apart: a request may omit an `Option`, and a response has it as `null`.
#[derive(Debug)]
pub struct Components {
    requests: SchemaGenerator,
    responses: SchemaGenerator,
}

impl Default for Components {
    fn default() -> Self {
        let settings =
            SchemaSettings::draft2020_12().with(|it| it.definitions_path = "/components/schemas".into());
        Self {
            requests: settings.clone().for_deserialize().into_generator(),
            responses: settings.for_serialize().into_generator(),
        }
    }
}

impl Components {
    /// Returns the schema of something that a client sends.
    pub fn request(&mut self, describe: Describe) -> Value {
        published(describe(&mut self.requests))
    }

    /// Returns the schema of something that a client receives.
    pub fn response(&mut self, describe: Describe) -> Value {
        published(describe(&mut self.responses))
    }

    /// Returns all named schemas.
    pub fn into_schemas(mut self) -> Map<String, Value> {
        let mut all = Map::new();
        for (name, schema) in
            [&mut self.requests, &mut self.responses].into_iter().flat_map(|it| it.take_definitions(false))
        {
            let schema = published(schema.try_into().expect("a generator holds only schemas"));
            debug_assert!(all.get(&name).is_none_or(|other| *other == schema), "{name} has two schemas");
            all.insert(name, schema);
        }
        all
    }
}

/// Lets an object have other members than its type has: for `#[schemars(transform = open)]`.
pub fn open(schema: &mut Schema) {
    schema.insert("additionalProperties".into(), true.into());
}

/// Lets an object omit any of its members: for `#[schemars(transform = optional)]`.
pub fn optional(schema: &mut Schema) {
    schema.remove("required");
}

fn published(mut schema: Schema) -> Value {
    RecursiveTransform(simplify).transform(&mut schema);
    schema.to_value()
}

/// Reduces a derived schema to the keywords that generators of clients understand.
fn simplify(schema: &mut Schema) {
    let Some(rules) = schema.as_object_mut() else { return };
    // An enum whose variants have comments is derived as a choice of constants.
    if let Some(Value::Array(variants)) = rules.remove("oneOf") {
        match variants.iter().map(|variant| variant.get("const")).collect::<Option<Vec<_>>>() {
            Some(words) => rules.insert("enum".into(), json!(words)),
            None => rules.insert("anyOf".into(), json!(variants)),
        };
    }
    if rules.contains_key("properties") {
        rules.entry("additionalProperties").or_insert(false.into());
    }
    if let Some(Value::String(text)) = rules.get_mut("description") {
        *text = text.replace('\n', " ");
    }
    let (is_constant, is_enum) = (rules.contains_key("const"), rules.contains_key("enum"));
    rules.retain(|keyword, value| match keyword.as_str() {
        "type" | "minimum" | "maximum" => !is_constant,
        // A generated client sends a default, and `null` is not the same as an omitted member everywhere.
        "default" => is_constant || is_enum,
        // The others are names of Rust's numbers.
        "format" => matches!(value.as_str(), Some("date-time" | "uri")),
        // A request may repeat the items of a set.
        "uniqueItems" => false,
        _ => true,
    });
}
