//! Describes the JSON that the server reads and writes by hand, for speed or for exact messages.
//!
//! These types only have schemas. The tests of the API check real responses against them.

#![allow(dead_code, reason = "no value of these types is ever made")]

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde_json::{Map, Value};

use super::data::Column;
use crate::{
    command::{MAX_BATCH_OPS, MAX_NAME_BYTES, Version},
    error::Outcome,
    schema::{
        forms::{Base64, ContentType, Name, NewTtl, Time, Ttl, UtcTime},
        open,
    },
};

/// RFC 9457. `outcome` says whether a failed write may have been applied.
#[derive(JsonSchema)]
#[schemars(transform = open)]
pub struct Problem {
    #[schemars(extend("format" = "uri"))]
    r#type: String,
    title: String,
    #[schemars(range(min = 400, max = 599))]
    status: u16,
    detail: String,
    /// As in the header Quoring-Request-Id.
    #[schemars(skip_serializing_if = "String::is_empty")]
    request_id: String,
    outcome: Outcome,
    /// The outermost part of the data that does not exist.
    #[schemars(skip_serializing_if = "String::is_empty", extend("enum" = ["table", "row", "column"]))]
    missing: String,
    /// The version of the cell, for a 412 in a batch.
    #[schemars(with = "Version", skip_serializing_if = "Option::is_none")]
    version: Option<Version>,
}

/// A table in a list of lines.
#[derive(JsonSchema)]
pub struct Table(Name);

/// The last line of a list that has succeeded.
#[derive(JsonSchema)]
pub struct End {
    end: Summary,
}

#[derive(JsonSchema)]
#[schemars(inline)]
struct Summary {
    count: u64,
    /// Where to continue; null at the end.
    next: Option<String>,
}

/// The last line of a list that has failed.
#[derive(JsonSchema)]
pub struct Failure {
    error: Problem,
}

/// The changes of a row, by column.
#[derive(JsonSchema)]
#[schemars(extend("minProperties" = 1, "maxProperties" = MAX_BATCH_OPS))]
#[schemars(extend("propertyNames" = { "type": "string", "minLength": 1, "maxLength": MAX_NAME_BYTES }))]
pub struct Changes(BTreeMap<String, Change>);

#[derive(JsonSchema)]
#[schemars(inline, untagged)]
enum Change {
    /// A text to write, or null to remove the column.
    Plain(Option<String>),
    Text(TextChange),
    Bytes(BytesChange),
}

#[derive(JsonSchema)]
struct TextChange {
    value: String,
    #[schemars(default, with = "ContentType")]
    content_type: String,
}

#[derive(JsonSchema)]
struct BytesChange {
    base64: Base64,
    #[schemars(default, with = "ContentType")]
    content_type: String,
}

/// The version that the changes of a row have written.
#[derive(JsonSchema)]
#[schemars(rename = "Version")]
pub struct Written {
    version: Version,
}

/// The operations of a batch.
#[derive(JsonSchema)]
pub struct Operations(#[schemars(length(max = MAX_BATCH_OPS))] Vec<Operation>);

#[derive(JsonSchema)]
#[schemars(inline, untagged)]
enum Operation {
    PutKey(Put<Key>),
    PutKeyBytes(PutBytes<Key>),
    GetKey(Get<Key>),
    DeleteKey(Delete<Key>),
    TouchKey(Touch<Key>),
    PutCell(Put<Cell>),
    PutCellBytes(PutBytes<Cell>),
    GetCell(Get<Cell>),
    DeleteCell(Delete<Cell>),
    TouchCell(Touch<Cell>),
}

#[derive(JsonSchema)]
struct Key {
    key: Name,
}

#[derive(JsonSchema)]
struct Cell {
    table: Name,
    row: Name,
    column: Name,
}

// The members that every operation has. `null` counts as absent, so an operation that has no use for a member
// has it as `()`.
#[derive(JsonSchema)]
struct Members<Target, Type, Lifetime, Expiry> {
    #[schemars(flatten)]
    target: Target,
    #[schemars(range(max = Version::MAX))]
    if_version: Option<Version>,
    content_type: Option<Type>,
    ttl: Lifetime,
    expires_at: Option<Expiry>,
}

#[derive(JsonSchema)]
#[schemars(rename = "Put{T}")]
struct Put<T> {
    #[schemars(extend("const" = "put", "default" = "put"))]
    op: String,
    value: String,
    #[schemars(flatten)]
    members: Members<T, ContentType, Option<Ttl>, UtcTime>,
}

#[derive(JsonSchema)]
#[schemars(rename = "Put{T}Bytes")]
struct PutBytes<T> {
    #[schemars(extend("const" = "put", "default" = "put"))]
    op: String,
    base64: Base64,
    #[schemars(flatten)]
    members: Members<T, ContentType, Option<Ttl>, UtcTime>,
}

#[derive(JsonSchema)]
#[schemars(rename = "Get{T}")]
struct Get<T> {
    #[schemars(extend("const" = "get", "default" = "get"))]
    op: String,
    #[schemars(flatten)]
    members: Members<T, (), Option<()>, ()>,
}

#[derive(JsonSchema)]
#[schemars(rename = "Delete{T}")]
struct Delete<T> {
    #[schemars(extend("const" = "delete", "default" = "delete"))]
    op: String,
    #[schemars(flatten)]
    members: Members<T, (), Option<()>, ()>,
}

#[derive(JsonSchema)]
#[schemars(rename = "Touch{T}")]
struct Touch<T> {
    #[schemars(extend("const" = "touch", "default" = "touch"))]
    op: String,
    #[schemars(flatten)]
    members: Members<T, (), NewTtl, ()>,
}

/// The result of each operation of a batch, in their order.
#[derive(JsonSchema)]
pub struct Results(Vec<OperationResult>);

#[derive(JsonSchema)]
#[schemars(inline, untagged)]
enum OperationResult {
    Success(Success),
    Problem(Problem),
}

#[derive(JsonSchema)]
struct Success {
    #[schemars(extend("const" = 200))]
    status: u16,
    #[schemars(flatten)]
    cell: Column,
}

/// A read or a write of a flat key.
#[derive(JsonSchema)]
pub struct Message(AnyMessage);

#[derive(JsonSchema)]
#[schemars(inline, untagged)]
enum AnyMessage {
    Key(KeyMessage),
    Set(SetMessage),
}

#[derive(JsonSchema)]
struct KeyMessage {
    #[schemars(extend("enum" = ["GET", "DELETE"]))]
    r#type: String,
    key: Name,
    /// This member is ignored.
    value: Option<String>,
}

#[derive(JsonSchema)]
struct SetMessage {
    #[schemars(extend("enum" = ["SET"]))]
    r#type: String,
    key: Name,
    value: String,
}

/// The reply to a message.
#[derive(JsonSchema)]
#[schemars(rename = "Answer")]
pub struct Reply {
    #[schemars(extend("const" = "RESPONSE"))]
    r#type: String,
    key: Name,
    value: Option<String>,
    timestamp: Time,
    #[schemars(extend("enum" = ["SUCCESS", "ERROR"]))]
    status: String,
    error: Option<String>,
}

/// Which replicas may answer a read.
#[derive(JsonSchema)]
#[schemars(extend("enum" = ["linearizable", "stale"], "default" = "linearizable"))]
pub struct Consistency(String);

/// What `/readyz` checks.
#[derive(JsonSchema)]
#[schemars(extend("enum" = ["ready", "caught-up", "safe-to-stop"], "default" = "ready"))]
pub struct ReadinessCheck(String);

/// An OpenAPI document.
#[derive(JsonSchema)]
#[schemars(extend("required" = ["openapi", "info", "paths"]))]
pub struct Document(Map<String, Value>);
