//! Describes the JSON that the server reads and writes by hand, for speed or for exact messages.
//!
//! These types only have schemas. The tests of the API check real responses against them.

#![allow(dead_code, reason = "no value of these types is ever made")]

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde_json::{Map, Value};

use super::data::{Column, Listed, RowWithColumns};
use crate::{
    command::{MAX_BATCH_OPS, MAX_NAME_BYTES, Version},
    error::Outcome,
    schema::{
        forms::{Base64, ContentType, Name, NewTtl, Time, Ttl, UtcTime},
        open, patterns,
    },
    transaction::MAX_TXN_ITEMS,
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
    /// The version of the cell, for a 412 in a batch or of a transaction.
    #[schemars(with = "Version", skip_serializing_if = "Option::is_none")]
    version: Option<Version>,
    #[schemars(with = "FailedItem", skip_serializing_if = "Option::is_none")]
    failed: Option<FailedItem>,
}

/// The condition or the update that has rejected a transaction.
#[derive(JsonSchema)]
struct FailedItem {
    /// Its list.
    #[schemars(extend("enum" = ["if", "then"]))]
    r#in: String,
    /// Its place in the list, from 0.
    index: u32,
    /// The version of the cell whose condition failed, if the cell exists.
    #[schemars(with = "Version", skip_serializing_if = "Option::is_none")]
    version: Option<Version>,
}

/// A page of flat keys, or their count.
#[derive(JsonSchema)]
#[schemars(inline)]
pub struct KeyPage(PageOrCount<Keys>);

/// A page of rows, or their count.
#[derive(JsonSchema)]
#[schemars(inline)]
pub struct RowPage(PageOrCount<Rows>);

#[derive(JsonSchema)]
#[schemars(inline, untagged)]
enum PageOrCount<T> {
    Page(T),
    Count(Count),
}

/// A page of flat keys.
#[derive(JsonSchema)]
struct Keys {
    /// The keys.
    keys: Vec<ListedKey>,
    /// With 'delimiter': the common prefixes of the grouped names.
    #[schemars(skip_serializing_if = "Vec::is_empty")]
    prefixes: Vec<Name>,
    /// The cursor of the next page.
    next: Option<String>,
}

/// A flat key in a page. With 'values=true' it has the fields of a cell.
#[derive(JsonSchema)]
#[schemars(rename = "Key")]
pub struct ListedKey {
    /// The key.
    key: Name,
    #[schemars(flatten)]
    cell: Column,
}

/// A page of rows.
#[derive(JsonSchema)]
struct Rows {
    /// The rows.
    rows: Vec<Listed>,
    /// With 'delimiter': the common prefixes of the grouped names.
    #[schemars(skip_serializing_if = "Vec::is_empty")]
    prefixes: Vec<Name>,
    /// The cursor of the next page.
    next: Option<String>,
}

/// A part of the count of a list: add up the pages.
#[derive(JsonSchema)]
struct Count {
    count: u64,
    /// The cursor of the next page.
    next: Option<String>,
}

/// A common prefix of grouped names, in an ndjson list.
#[derive(JsonSchema)]
pub struct Prefix {
    prefix: Name,
}

/// What the removal of a range has done so far.
#[derive(JsonSchema)]
pub struct Removed {
    /// The rows that were removed.
    deleted: u64,
    /// The rows that have changed meanwhile, or have too many cells.
    kept: u64,
    /// The cursor to repeat the request with; null at the end.
    next: Option<String>,
}

/// A table in an ndjson list.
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
    AddKey(Add<Key>),
    AppendKey(Append<Key>),
    AppendKeyBytes(AppendBytes<Key>),
    MergeKey(Merge<Key>),
    AddCell(Add<Cell>),
    AppendCell(Append<Cell>),
    AppendCellBytes(AppendBytes<Cell>),
    MergeCell(Merge<Cell>),
    GetRow(GetRow),
    DeleteRow(DeleteRow),
}

#[derive(JsonSchema)]
struct WholeRow {
    table: Name,
    row: Name,
}

#[derive(JsonSchema)]
struct RowMembers {
    #[schemars(flatten)]
    target: WholeRow,
    /// The digest that the row must have.
    #[schemars(default)]
    if_digest: String,
    /// Whether the row must have a column, or must have none.
    #[schemars(default)]
    if_exists: bool,
}

/// Reads all columns of a row, as they were before the request's writes.
#[derive(JsonSchema)]
struct GetRow {
    #[schemars(extend("const" = "get", "default" = "get"))]
    op: String,
    /// Whether cells include their values, as they do by default.
    #[schemars(default)]
    values: bool,
    #[schemars(flatten)]
    members: RowMembers,
}

/// Deletes all columns of a row, in order with the request's other writes.
#[derive(JsonSchema)]
struct DeleteRow {
    #[schemars(extend("const" = "delete", "default" = "delete"))]
    op: String,
    #[schemars(flatten)]
    members: RowMembers,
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

/// A time to live, such as `90s`. In a transaction, `keep` keeps the cell's expiry.
#[derive(JsonSchema)]
#[schemars(inline, extend("pattern" = format!("^keep$|{}", patterns::ttl())))]
struct PutTtl(String);

#[derive(JsonSchema)]
#[schemars(rename = "Put{T}")]
struct Put<T> {
    #[schemars(extend("const" = "put", "default" = "put"))]
    op: String,
    value: String,
    /// In a transaction, and without a TTL: the id of the lease that gets the cell, or 'keep'.
    #[schemars(default, with = "Name")]
    lease: String,
    #[schemars(flatten)]
    members: Members<T, ContentType, Option<PutTtl>, UtcTime>,
}

#[derive(JsonSchema)]
#[schemars(rename = "Put{T}Bytes")]
struct PutBytes<T> {
    #[schemars(extend("const" = "put", "default" = "put"))]
    op: String,
    base64: Base64,
    /// In a transaction, and without a TTL: the id of the lease that gets the cell, or 'keep'.
    #[schemars(default, with = "Name")]
    lease: String,
    #[schemars(flatten)]
    members: Members<T, ContentType, Option<PutTtl>, UtcTime>,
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

#[derive(JsonSchema)]
#[schemars(rename = "Add{T}")]
struct Add<T> {
    #[schemars(extend("const" = "add", "default" = "add"))]
    op: String,
    #[schemars(range(min = i64::MIN, max = i64::MAX))]
    by: i64,
    /// The lowest result allowed.
    #[schemars(range(min = i64::MIN, max = i64::MAX))]
    min: Option<i64>,
    /// The highest result allowed.
    #[schemars(range(min = i64::MIN, max = i64::MAX))]
    max: Option<i64>,
    /// In a transaction, and without a TTL: the id of the lease that gets the cell, or 'keep'.
    #[schemars(default, with = "Name")]
    lease: String,
    #[schemars(flatten)]
    members: Members<T, (), Option<Ttl>, ()>,
}

#[derive(JsonSchema)]
#[schemars(rename = "Append{T}")]
struct Append<T> {
    #[schemars(extend("const" = "append", "default" = "append"))]
    op: String,
    value: String,
    /// In a transaction, and without a TTL: the id of the lease that gets the cell, or 'keep'.
    #[schemars(default, with = "Name")]
    lease: String,
    #[schemars(flatten)]
    members: Members<T, ContentType, Option<Ttl>, ()>,
}

#[derive(JsonSchema)]
#[schemars(rename = "Append{T}Bytes")]
struct AppendBytes<T> {
    #[schemars(extend("const" = "append", "default" = "append"))]
    op: String,
    base64: Base64,
    /// In a transaction, and without a TTL: the id of the lease that gets the cell, or 'keep'.
    #[schemars(default, with = "Name")]
    lease: String,
    #[schemars(flatten)]
    members: Members<T, ContentType, Option<Ttl>, ()>,
}

#[derive(JsonSchema)]
#[schemars(rename = "Merge{T}")]
struct Merge<T> {
    #[schemars(extend("const" = "merge", "default" = "merge"))]
    op: String,
    /// A JSON merge patch (RFC 7396).
    patch: Value,
    /// In a transaction, and without a TTL: the id of the lease that gets the cell, or 'keep'.
    #[schemars(default, with = "Name")]
    lease: String,
    #[schemars(flatten)]
    members: Members<T, (), Option<Ttl>, ()>,
}

/// Conditions and operations, at most 1,000 together. If all conditions hold, all operations are applied.
#[derive(JsonSchema)]
#[schemars(extend("minProperties" = 1))]
pub struct Transaction {
    #[schemars(default, length(max = MAX_TXN_ITEMS))]
    r#if: Vec<Condition>,
    #[schemars(default, length(max = MAX_TXN_ITEMS))]
    then: Vec<TxnOperation>,
}

#[derive(JsonSchema)]
#[schemars(inline, untagged)]
enum TxnOperation {
    Cell(Operation),
    Range(ListRange),
}

#[derive(JsonSchema)]
struct Bounds {
    /// Without a table, the range consists of flat keys.
    #[schemars(default, with = "Name")]
    table: String,
    /// Only names with this prefix.
    #[schemars(default, length(max = MAX_NAME_BYTES))]
    prefix: String,
    /// The first name, inclusive.
    #[schemars(default, length(max = MAX_NAME_BYTES))]
    from: String,
    /// The end of the range of names, exclusive.
    #[schemars(default, length(max = MAX_NAME_BYTES))]
    to: String,
    /// Only names above this one, or with 'reverse' below it.
    #[schemars(default, length(max = MAX_NAME_BYTES))]
    after: String,
}

#[derive(JsonSchema)]
struct Listing {
    #[schemars(flatten)]
    bounds: Bounds,
    #[schemars(default, extend("const" = "name", "default" = "name"))]
    order: String,
    /// Whether to list by descending names.
    #[schemars(default)]
    reverse: bool,
    /// Maximum number of keys or rows. Without it, the list has the whole range.
    #[schemars(default, range(min = 1, max = 10_000))]
    limit: u32,
    /// Whether cells include their values, as they do by default.
    #[schemars(default)]
    values: bool,
}

/// Lists a range by name, as it was before the transaction's writes.
#[derive(JsonSchema)]
struct ListRange {
    #[schemars(extend("const" = "list", "default" = "list"))]
    op: String,
    #[schemars(flatten)]
    listing: Listing,
}

#[derive(JsonSchema)]
#[schemars(inline, untagged)]
enum Condition {
    KeyVersion(IfVersion<Key>),
    KeyExists(IfExists<Key>),
    KeyValue(IfValue<Key>),
    KeyBytes(IfBytes<Key>),
    CellVersion(IfVersion<Cell>),
    CellExists(IfExists<Cell>),
    CellValue(IfValue<Cell>),
    CellBytes(IfBytes<Cell>),
    Lease(IfLease),
    Lock(IfLock),
    RangeDigest(IfRangeDigest),
    RangeExists(IfRangeExists),
    RowDigest(IfRowDigest),
    RowExists(IfExists<WholeRow>),
}

/// The row has the columns and versions that a get has read.
#[derive(JsonSchema)]
struct IfRowDigest {
    #[schemars(flatten)]
    target: WholeRow,
    /// The digest in the get's result.
    digest: String,
}

/// The range is as a list has read it. Repeat the list's table and bounds, and 'reverse' with 'after'.
#[derive(JsonSchema)]
struct IfRangeDigest {
    /// The digest in the list's result.
    digest: String,
    #[schemars(flatten)]
    listing: Listing,
}

/// The range has a cell, or has none. Specify a table or a bound; an empty prefix selects all flat keys.
#[derive(JsonSchema)]
#[schemars(extend("minProperties" = 2))]
struct IfRangeExists {
    exists: bool,
    #[schemars(flatten)]
    bounds: Bounds,
}

/// The lease has not ended.
#[derive(JsonSchema)]
struct IfLease {
    lease: Name,
}

/// The lease still holds the lock that it was granted with this token.
#[derive(JsonSchema)]
struct IfLock {
    lock: Name,
    lease: Name,
    #[schemars(range(max = Version::MAX))]
    token: Version,
}

#[derive(JsonSchema)]
#[schemars(rename = "If{T}Version")]
struct IfVersion<T> {
    #[schemars(flatten)]
    target: T,
    /// 0 stands for an absent cell.
    #[schemars(range(max = Version::MAX))]
    version: Version,
}

#[derive(JsonSchema)]
#[schemars(rename = "If{T}Exists")]
struct IfExists<T> {
    #[schemars(flatten)]
    target: T,
    exists: bool,
}

#[derive(JsonSchema)]
#[schemars(rename = "If{T}Value")]
struct IfValue<T> {
    #[schemars(flatten)]
    target: T,
    value: String,
}

#[derive(JsonSchema)]
#[schemars(rename = "If{T}Bytes")]
struct IfBytes<T> {
    #[schemars(flatten)]
    target: T,
    base64: Base64,
}

/// A transaction that was applied.
#[derive(JsonSchema)]
pub struct Applied {
    /// The result of each operation, in their order.
    results: Vec<TxnResult>,
}

#[derive(JsonSchema)]
#[schemars(inline, untagged)]
enum TxnResult {
    Success(Success),
    Problem(Problem),
    Keys(RangeKeys),
    Rows(RangeRows),
    Row(ReadRow),
}

/// A whole row that was read.
#[derive(JsonSchema)]
struct ReadRow {
    #[schemars(extend("const" = 200))]
    status: u16,
    columns: BTreeMap<String, Column>,
    /// An opaque text for the condition that the row is unchanged.
    digest: String,
}

/// The flat keys that a transaction has listed.
#[derive(JsonSchema)]
struct RangeKeys {
    keys: Vec<ListedKey>,
    #[schemars(flatten)]
    read: RangeRead,
}

/// The rows that a transaction has listed.
#[derive(JsonSchema)]
struct RangeRows {
    rows: Vec<RowWithColumns>,
    #[schemars(flatten)]
    read: RangeRead,
}

#[derive(JsonSchema)]
struct RangeRead {
    #[schemars(extend("const" = 200))]
    status: u16,
    /// An opaque text for the condition that the listed part of the range is unchanged.
    digest: String,
    /// Whether the list has reached its limit, so that more names may follow.
    more: bool,
}

/// The result of each operation of a batch, in their order.
#[derive(JsonSchema)]
pub struct Results(Vec<OperationResult>);

#[derive(JsonSchema)]
#[schemars(inline, untagged)]
enum OperationResult {
    Success(Success),
    Problem(Problem),
    Row(ReadRow),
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
    /// This field is ignored.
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

/// The answer to a request for a lock.
#[derive(JsonSchema)]
#[schemars(inline, untagged)]
pub enum LockAnswer {
    /// The lease holds the lock.
    Granted(LockGranted),
    /// The lease keeps a place in the queue.
    Queued(LockQueued),
}

/// A lock that the lease holds.
#[derive(JsonSchema)]
pub struct LockGranted {
    /// The fencing token, which is greater than that of every earlier holder.
    token: u64,
}

/// A place in the queue of a lock.
#[derive(JsonSchema)]
pub struct LockQueued {
    /// The number of leases before it, with the holder.
    ahead: u32,
}

/// Which replicas may answer a read.
#[derive(JsonSchema)]
#[schemars(extend("enum" = ["linearizable", "stale", "bounded", "session"], "default" = "linearizable"))]
pub struct Consistency(String);

/// The order of a list.
#[derive(JsonSchema)]
#[schemars(extend("enum" = ["ring", "name"]))]
pub struct ListOrder(String);

/// How a stream of events begins.
#[derive(JsonSchema)]
#[schemars(extend("enum" = ["now", "snapshot"], "default" = "now"))]
pub struct WatchStart(String);

/// The kind of an update.
#[derive(JsonSchema)]
#[schemars(extend("enum" = ["add", "append", "merge"]))]
pub struct UpdateKind(String);

/// What `/readyz` checks.
#[derive(JsonSchema)]
#[schemars(extend(
    "enum" = ["ready", "caught-up", "safe-to-stop", "linearizable", "connected"],
    "default" = "ready",
))]
pub struct ReadinessCheck(String);

/// An OpenAPI document.
#[derive(JsonSchema)]
#[schemars(extend("required" = ["openapi", "info", "paths"]))]
pub struct Document(Map<String, Value>);
