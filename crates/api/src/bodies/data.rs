//! The JSON that reads of data return: rows, and the pages of lists.

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use schemars::{JsonSchema, Schema, generate::SchemaSettings};
use serde::{Deserialize, Serialize};

use super::leases::CellLease;
use crate::{
    command::Version,
    schema::forms::{Name, Time},
};

/// A row, as returned by `GET /data/{table}/{row}` and by lists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// Its name.
    pub row: String,
    /// Its columns; empty if the row is too large for a list.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub columns: BTreeMap<String, Column>,
    /// Whether the list omits the columns because the row is too large; read them separately.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub too_large: bool,
}

/// A column of a row: `value` if it is text, else `base64`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Cell", transform = with_lease)]
pub struct Column {
    /// The value, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub value: Option<String>,
    /// The value in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", extend("contentEncoding" = "base64"))]
    pub base64: Option<String>,
    /// Its version.
    pub version: Version,
    /// The `Content-Type` it was stored with.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub content_type: Option<String>,
    /// The expiry time, in the format of RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Time")]
    pub expires_at: Option<String>,
}

/// Adds the member `lease`, for which the released type has no field.
fn with_lease(schema: &mut Schema) {
    let lease = SchemaSettings::draft2020_12().for_serialize().into_generator().subschema_for::<CellLease>();
    if let Some(members) = schema.get_mut("properties").and_then(serde_json::Value::as_object_mut) {
        members.insert("lease".into(), lease.into());
    }
}

impl Column {
    /// Returns the value, whether it is text or not; `None` if the values were not asked for.
    pub fn bytes(&self) -> Option<Bytes> {
        match &self.value {
            Some(text) => Some(text.clone().into()),
            None => STANDARD.decode(self.base64.as_ref()?).ok().map(Bytes::from),
        }
    }
}

/// A page of rows.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
pub struct Rows {
    /// The rows.
    #[schemars(with = "Vec<Listed>")]
    pub rows: Vec<Row>,
    /// The cursor of the next page.
    pub next: Option<String>,
}

/// A page of the columns of a row.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Columns {
    /// The columns.
    pub columns: BTreeMap<String, Column>,
    /// The cursor of the next page.
    pub next: Option<String>,
}

/// A page of flat keys.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
pub struct Keys {
    /// The keys.
    pub keys: Vec<KeyEntry>,
    /// The cursor of the next page.
    pub next: Option<String>,
}

/// A flat key in a page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Key")]
pub struct KeyEntry {
    /// The key.
    #[schemars(with = "Name")]
    pub key: String,
    /// Its version.
    pub version: Version,
}

/// A page of tables.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
pub struct Tables {
    /// The names of the tables.
    #[schemars(with = "Vec<Name>")]
    pub tables: Vec<String>,
    /// The cursor of the next page.
    #[schemars(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// The columns of a row, or a page of them. Clients read this as a `Row`, or as `Columns`.
#[derive(Debug, JsonSchema)]
#[schemars(rename = "Row")]
pub struct RowWithColumns {
    /// The row's name.
    pub row: Name,
    /// The columns, by their names.
    pub columns: BTreeMap<String, Column>,
    /// The cursor of the next page, if a page was asked for.
    #[schemars(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A row in a list.
#[derive(Debug, JsonSchema)]
#[schemars(untagged)]
pub enum Listed {
    /// A row with its columns.
    Whole(RowWithColumns),
    /// A row without them.
    Large(LargeRow),
}

/// A row that is too large for a list; read its columns separately.
#[derive(Debug, JsonSchema)]
pub struct LargeRow {
    /// The row's name.
    pub row: Name,
    /// Marks the row as too large.
    #[schemars(extend("const" = true))]
    pub too_large: bool,
}
