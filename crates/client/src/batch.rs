//! Batches: many operations in one request, each with a result of its own.

use bytes::Bytes;
use http::{HeaderMap, StatusCode, header::ETAG};
use quoring_api::{
    command::{Timestamp, Version},
    error::Outcome,
    units::{format_duration_ms, parse_time_ms},
};
use serde::{Deserialize as _, Serialize};
use serde_json::Value;

use super::{
    Bounds, Client, Column, Error, IDEMPOTENCY_KEY, Key, Request, Response, Server,
    error::Remedy,
    listing::{ListJson, Listing, RangeCondition, RowName, RowSnapshot},
    message::unique_number,
    types::rfc3339,
    value::{ValueJson, number},
};

/// One operation of [`Client::batch`], or of a [`Transaction`](super::Transaction).
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[must_use = "an operation does nothing outside of a batch or a transaction"]
pub struct BatchOp {
    op: &'static str,
    #[serde(flatten)]
    subject: Subject,
    #[serde(flatten)]
    value: Option<ValueJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    if_version: Option<Version>,
    #[serde(flatten)]
    if_row: Option<RowCheck>,
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<i64>,
    #[serde(flatten)]
    bounds: Bounds,
    #[serde(skip_serializing_if = "Option::is_none")]
    patch: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
enum Subject {
    Cell(CellJson),
    Row {
        #[serde(flatten)]
        row: RowName,
        #[serde(skip_serializing_if = "Option::is_none")]
        values: Option<bool>,
    },
    List(Box<ListJson>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
enum RowCheck {
    Existence { if_exists: bool },
    Digest { if_digest: String },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub(super) enum CellJson {
    Flat { key: String },
    Cell { table: String, row: String, column: String },
}

impl CellJson {
    pub(super) fn of(key: Key<'_>) -> Self {
        match key {
            Key::Flat(key) => Self::Flat { key: key.into() },
            Key::Cell { table, row, column } => {
                Self::Cell { table: table.into(), row: row.into(), column: column.into() }
            }
        }
    }
}

/// The result of a [`BatchOp`] that has succeeded.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BatchReply {
    /// The version that was read or touched, or the version of the write; 0 for the read of a list or a row.
    pub version: Version,
    /// The value that a get has read, or the result of an addition.
    pub bytes: Option<Bytes>,
    /// The `Content-Type` that this value was stored with.
    pub content_type: Option<String>,
    /// When this value expires, in milliseconds since 1970.
    pub(super) expires_at_ms: Option<u64>,
    pub(super) listing: Option<Box<Listing>>,
    pub(super) row: Option<Box<RowSnapshot>>,
}

impl BatchReply {
    pub(super) fn new(
        version: Version,
        bytes: Option<Bytes>,
        content_type: Option<String>,
        expires_at_ms: Option<u64>,
    ) -> Self {
        Self { version, bytes, content_type, expires_at_ms, listing: None, row: None }
    }

    pub(super) fn of(column: Column) -> Self {
        let expires_at_ms = column.expires_at.as_deref().and_then(parse_time_ms);
        Self::new(column.version, column.bytes(), column.content_type, expires_at_ms)
    }

    pub(super) fn into_column(self, has_value: bool) -> Column {
        let (value, base64) = match self.bytes.as_deref().filter(|_| has_value).map(ValueJson::of) {
            Some(ValueJson::Text { value }) => (Some(value), None),
            Some(ValueJson::Binary { base64 }) => (None, Some(base64)),
            None => (None, None),
        };
        let expires_at = self.expires_at_ms.map(|at| rfc3339(Timestamp(at)));
        Column { value, base64, version: self.version, content_type: self.content_type, expires_at }
    }

    /// Returns what a list has read.
    pub fn listing(&self) -> Option<&Listing> {
        self.listing.as_deref()
    }

    /// Returns what [`BatchOp::row`] has read.
    pub fn row(&self) -> Option<&RowSnapshot> {
        self.row.as_deref()
    }

    /// Returns the value as a number, if it is one.
    pub fn number(&self) -> Option<i64> {
        number(self.bytes.as_ref()?)
    }
}

impl BatchOp {
    fn new(op: &'static str, key: Key<'_>) -> Self {
        Self::about(op, Subject::Cell(CellJson::of(key)))
    }

    pub(super) fn list(list: ListJson) -> Self {
        Self::about("list", Subject::List(Box::new(list)))
    }

    fn about(op: &'static str, subject: Subject) -> Self {
        Self {
            op,
            subject,
            value: None,
            content_type: None,
            ttl: None,
            expires_at: None,
            if_version: None,
            if_row: None,
            by: None,
            bounds: Bounds::default(),
            patch: None,
            lease: None,
        }
    }

    /// Reads a cell, as it was before the batch.
    pub fn get(key: Key<'_>) -> Self {
        Self::new("get", key)
    }

    /// Writes a cell.
    pub fn put(key: Key<'_>, value: Bytes) -> Self {
        Self { value: Some(ValueJson::of(&value)), ..Self::new("put", key) }
    }

    /// Removes a cell. A missing cell is an error of this operation alone, see [`Error::is_not_found`].
    pub fn delete(key: Key<'_>) -> Self {
        Self::new("delete", key)
    }

    /// Reads all columns of a row, as they were before the batch, into [`BatchReply::row`]. A missing row
    /// counts as a missing cell does.
    pub fn row(table: &str, row: &str) -> Self {
        Self::about("get", Subject::Row { row: RowName::new(table, row), values: None })
    }

    /// Works as [`BatchOp::row`], but reads only the names and versions of the columns, and the digest.
    pub fn row_without_values(table: &str, row: &str) -> Self {
        Self::about("get", Subject::Row { row: RowName::new(table, row), values: Some(false) })
    }

    /// Removes all columns of a row, also those that earlier operations have written. A missing row counts as
    /// a missing cell does.
    pub fn delete_row(table: &str, row: &str) -> Self {
        Self::about("delete", Subject::Row { row: RowName::new(table, row), values: None })
    }

    /// Sets the TTL of a cell, in milliseconds; `None` removes it.
    pub fn touch(key: Key<'_>, ttl_ms: Option<u64>) -> Self {
        let ttl = ttl_ms.map_or_else(|| "none".to_owned(), format_duration_ms);
        Self { ttl: Some(ttl), ..Self::new("touch", key) }
    }

    /// Adds to a number, as [`Client::add`] does. [`BatchReply::number`] is the result.
    pub fn add(key: Key<'_>, by: i64) -> Self {
        Self { by: Some(by), ..Self::new("add", key) }
    }

    /// Appends to a value, as [`Client::append`] does.
    pub fn append(key: Key<'_>, bytes: Bytes) -> Self {
        Self { value: Some(ValueJson::of(&bytes)), ..Self::new("append", key) }
    }

    /// Applies a JSON merge patch, as [`Client::merge`] does.
    pub fn merge(key: Key<'_>, patch: Value) -> Self {
        Self { patch: Some(patch), ..Self::new("merge", key) }
    }

    /// Refuses an addition whose result would be less than this.
    pub fn min(self, min: i64) -> Self {
        Self { bounds: Bounds { min: Some(min), ..self.bounds }, ..self }
    }

    /// Refuses an addition whose result would be greater than this.
    pub fn max(self, max: i64) -> Self {
        Self { bounds: Bounds { max: Some(max), ..self.bounds }, ..self }
    }

    /// Gives the value of a put, or a cell that an update creates, a TTL in milliseconds.
    pub fn ttl_ms(self, ttl_ms: u64) -> Self {
        Self { ttl: Some(format_duration_ms(ttl_ms)), ..self }
    }

    /// Lets the cell of a put expire at this time, as [`Client::put_until`] does.
    pub fn expires_at(self, time: Timestamp) -> Self {
        Self { expires_at: Some(rfc3339(time)), ..self }
    }

    /// Gives the cell of a put to a lease, as [`Client::put_leased`] does. Only a transaction accepts this.
    pub fn lease(self, lease: impl Into<String>) -> Self {
        Self { lease: Some(lease.into()), ..self }
    }

    /// Lets the cell of a put keep the expiry that it has, if any. Only a transaction accepts this.
    pub fn keep_ttl(self) -> Self {
        Self { ttl: Some("keep".to_owned()), ..self }
    }

    /// Lets the cell of a put keep the lease that it has, if any. A missing cell counts as a failed
    /// condition. Only a transaction accepts this.
    pub fn keep_lease(self) -> Self {
        self.lease("keep")
    }

    /// Gives the value of a put a `Content-Type`.
    pub fn content_type(self, content_type: impl Into<String>) -> Self {
        Self { content_type: Some(content_type.into()), ..self }
    }

    /// Applies the operations on this row only if the cell is at this version.
    pub fn if_version(self, version: Version) -> Self {
        Self { if_version: Some(version), ..self }
    }

    /// Applies the operations on this row only if the cell, or the whole row that this one names, does not
    /// exist.
    pub fn if_absent(self) -> Self {
        match self.subject {
            Subject::Row { .. } => self.if_row(RangeCondition::Empty),
            _ => self.if_version(0),
        }
    }

    /// Applies the operations on this row only if it meets a condition. Only an operation on a whole row
    /// accepts this.
    pub fn if_row(self, condition: RangeCondition) -> Self {
        let check = match condition {
            RangeCondition::Empty => RowCheck::Existence { if_exists: false },
            RangeCondition::NotEmpty => RowCheck::Existence { if_exists: true },
            RangeCondition::Digest(if_digest) => RowCheck::Digest { if_digest },
        };
        Self { if_row: Some(check), ..self }
    }

    pub(super) fn within(self, bounds: Bounds) -> Self {
        Self { bounds, ..self }
    }

    pub(super) fn is_write(&self) -> bool {
        !matches!(self.op, "get" | "list")
    }
}

/// # Batches
impl Client {
    /// Sends up to 10,000 operations in one request, and returns the result of each, in order.
    ///
    /// The operations on one row are atomic, and different rows succeed or fail independently. If a condition
    /// does not hold, its operation is [`Error::is_precondition_failed`], and the others on that row have the
    /// status 424, as they do after an update that [is refused](Error::is_refused). The call itself fails
    /// only if no operation has a result.
    ///
    /// ```no_run
    /// # use quoring_client::{BatchOp, Client, Error, Key};
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let ops = [
    ///     BatchOp::put(Key::cell("users", "ada", "name"), "Ada".into()).if_absent(),
    ///     BatchOp::put(Key::cell("sessions", "ada", "id"), "17".into()).ttl_ms(60_000),
    /// ];
    /// for result in client.batch(&ops).await? {
    ///     println!("written at version {}", result?.version);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn batch(&self, ops: &[BatchOp]) -> Result<Vec<Result<BatchReply, Error>>, Error> {
        // With a key, even reads go through the shards' logs.
        let key = ops.iter().any(BatchOp::is_write).then(unique_number);
        self.send_batch(ops, Request::of_operations("/batch", key)).await
    }

    /// Works as [`Client::batch`] under a key of your own. For ten minutes, another call with the same key
    /// and operations applies only what has not been applied yet.
    pub async fn batch_with_key(
        &self,
        ops: &[BatchOp],
        idempotency_key: &str,
    ) -> Result<Vec<Result<BatchReply, Error>>, Error> {
        let key =
            idempotency_key.parse().map_err(|_| Error::invalid_header(self.server(), IDEMPOTENCY_KEY))?;
        let mut request = Request::of_operations("/batch", None);
        request.headers.insert(IDEMPOTENCY_KEY, key);
        self.send_batch(ops, request).await
    }

    async fn send_batch(
        &self,
        ops: &[BatchOp],
        mut request: Request,
    ) -> Result<Vec<Result<BatchReply, Error>>, Error> {
        request.body = serde_json::to_vec(ops).expect("operations are texts and numbers").into();
        let is_write = ops.iter().any(BatchOp::is_write);
        let mut results = Results { ops, latest: Vec::new(), is_unknown: vec![false; ops.len()] };
        let last = self.send_judged(request, is_write, |server, result| results.record(server, result)).await;
        match last {
            Err(error) if results.latest.is_empty() => {
                Err(if is_write { error } else { error.with_outcome(Outcome::None) })
            }
            _ => Ok(results.finish()),
        }
    }
}

/// What the attempts at a batch have told about each operation.
struct Results<'a> {
    ops: &'a [BatchOp],
    /// Empty until an attempt has returned results.
    latest: Vec<Result<BatchReply, Error>>,
    /// Whether an attempt may have applied the operation without saying so.
    is_unknown: Vec<bool>,
}

impl Results<'_> {
    /// Records an attempt. It counts as failed if a row has failed in a way that a retry may mend.
    fn record(&mut self, server: &Server, attempt: Result<Response, Error>) -> Result<Response, Error> {
        let parsed = attempt.and_then(|response| Ok((self.parse(server, &response.body)?, response)));
        let (mut results, response) = parsed.inspect_err(|error| {
            for (index, is_unknown) in self.is_unknown.iter_mut().enumerate() {
                *is_unknown |=
                    error.may_have_been_applied() && !self.latest.get(index).is_some_and(is_recorded);
            }
        })?;
        for (result, earlier) in results.iter_mut().zip(self.latest.drain(..)) {
            if is_recorded(&earlier) {
                *result = earlier;
            }
        }
        for (is_unknown, result) in self.is_unknown.iter_mut().zip(&results) {
            *is_unknown |= result.as_ref().is_err_and(Error::may_have_been_applied);
        }
        self.latest = results;
        match self.latest.iter().find(|result| !is_final(result)) {
            Some(Err(error)) => Err(error.clone()),
            _ => Ok(response),
        }
    }

    fn parse(&self, server: &Server, body: &[u8]) -> Result<Vec<Result<BatchReply, Error>>, Error> {
        let results = serde_json::from_slice::<Vec<Value>>(body).ok();
        let results = results.filter(|results| results.len() == self.ops.len());
        results
            .and_then(|results| results.iter().map(|result| parse_result(server, result)).collect())
            .ok_or_else(|| {
                Error::unexpected_response(server, "a batch without its results", Outcome::Unknown)
            })
    }

    fn finish(self) -> Vec<Result<BatchReply, Error>> {
        let outcomes = self.ops.iter().zip(self.is_unknown).map(|(op, is_unknown)| {
            if op.is_write() && is_unknown { Outcome::Unknown } else { Outcome::None }
        });
        let results = self.latest.into_iter().zip(outcomes);
        results.map(|(result, outcome)| result.map_err(|error| error.with_outcome(outcome))).collect()
    }
}

/// Returns whether the shard has decided the operation, so that it gives every later attempt the same result.
/// Any other refusal, such as that of a full disk, leaves no idempotency record: a retry may be applied.
fn is_recorded(result: &Result<BatchReply, Error>) -> bool {
    let is_verdict = |status: StatusCode| matches!(status.as_u16(), 404 | 409 | 412 | 424);
    result.as_ref().err().is_none_or(|error| error.status().is_some_and(is_verdict))
}

/// Returns whether a result is no reason to retry.
fn is_final(result: &Result<BatchReply, Error>) -> bool {
    !result.as_ref().is_err_and(|error| error.remedy() != Remedy::None)
}

/// Returns `None` for a result that no node sends.
pub(super) fn parse_result(server: &Server, result: &Value) -> Option<Result<BatchReply, Error>> {
    let status: StatusCode = result["status"].to_string().parse().ok()?;
    if status == StatusCode::OK {
        if result.get("columns").is_some() {
            let row = Some(Box::new(RowSnapshot::deserialize(result).ok()?));
            return Some(Ok(BatchReply { row, ..BatchReply::new(0, None, None, None) }));
        }
        if result.get("digest").is_some() {
            let listing = Some(Box::new(Listing::deserialize(result).ok()?));
            return Some(Ok(BatchReply { listing, ..BatchReply::new(0, None, None, None) }));
        }
        return Some(Ok(BatchReply::of(Column::deserialize(result).ok()?)));
    }
    let mut headers = HeaderMap::new();
    if let Some(version) = result["version"].as_u64() {
        headers.insert(ETAG, format!("\"{version}\"").parse().ok()?);
    }
    let response = Response { status, headers, body: result.to_string().into() };
    Some(Err(Error::from_response(server, &response, true)))
}
