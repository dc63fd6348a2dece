//! The calls about data: cells, rows and pages.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::{
    HeaderName, HeaderValue, Method,
    header::{CONTENT_TYPE, IF_MATCH, IF_NONE_MATCH},
};
use quoring_api::{
    bodies::data::{Columns, Keys, Row, Rows},
    command::{Condition, Timestamp, Version},
    error::Outcome,
    units,
};
use serde::Deserialize;

use super::{
    BatchOp, BatchReply, Client, Consistency, Error, IDEMPOTENCY_KEY, Key, Request, Response,
    message::text,
    types::rfc3339,
    url::Path,
    value::{ValueJson, now_ms, number},
};

/// The response header that says what is left of a cell's TTL.
const EXPIRES: &str = "quoring-expires";

/// The response header that bounds the age of a stale read.
const STALENESS: &str = "quoring-staleness-ms";

/// What a plain get reports for a value that was stored without a type.
pub(super) const UNTYPED: &str = "application/octet-stream";

/// A value that was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetResponse {
    /// The bytes.
    pub bytes: Bytes,
    /// Its version.
    pub version: Version,
    /// The `Content-Type` it was stored with.
    pub content_type: Option<String>,
    /// What is left of its TTL, in milliseconds; `None` if it does not expire.
    pub ttl_left_ms: Option<u64>,
    /// An upper bound of the value's age, for stale reads where it is known.
    pub staleness_ms: Option<u64>,
}

impl GetResponse {
    pub(super) fn of(reply: BatchReply) -> Self {
        let BatchReply { version, bytes, content_type, expires_at_ms, .. } = reply;
        let ttl_left_ms = expires_at_ms.map(|at| at.saturating_sub(now_ms()));
        Self { bytes: bytes.unwrap_or_default(), version, content_type, ttl_left_ms, staleness_ms: None }
    }

    /// Works as [`Self::of`], and names the type that a plain get would.
    pub(super) fn typed(mut reply: BatchReply) -> Self {
        reply.content_type.get_or_insert_with(|| UNTYPED.to_owned());
        Self::of(reply)
    }

    /// Returns the value as a number, if it is one.
    pub fn number(&self) -> Option<i64> {
        number(&self.bytes)
    }
}

/// Options of a write.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PutOptions {
    /// The `Content-Type` to store with the value.
    pub content_type: Option<String>,
    /// Time to live of the value, in milliseconds.
    pub ttl_ms: Option<u64>,
    /// The condition on the cell; `None` writes unconditionally.
    pub condition: Option<Condition>,
    /// Names the write, so that the caller may repeat it. By default the client makes up a key for one call.
    pub idempotency_key: Option<String>,
}

impl PutOptions {
    /// Gives an operation the TTL and the content type.
    pub(super) fn applied_to(&self, op: BatchOp) -> BatchOp {
        let op = self.ttl_ms.into_iter().fold(op, BatchOp::ttl_ms);
        self.content_type.iter().fold(op, BatchOp::content_type)
    }

    fn on(condition: &Condition) -> Self {
        Self { condition: Some(condition.clone()), ..Self::default() }
    }
}

/// Selects the rows or keys to list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScanOptions {
    /// Only names with this prefix.
    pub prefix: Option<String>,
    /// Only names from this one on.
    pub from: Option<String>,
    /// Only names before this one.
    pub to: Option<String>,
    /// Maximum number of entries in a page, 1 to 10,000.
    pub limit: Option<u32>,
    /// The cursor returned with the previous page.
    pub cursor: Option<String>,
    /// Whether any replica may answer, even one that lags behind.
    pub stale: bool,
    /// Whether to omit the values.
    pub names_only: bool,
}

impl ScanOptions {
    pub(super) fn parameters(&self) -> [(&'static str, Option<String>); 7] {
        [
            ("prefix", self.prefix.clone()),
            ("from", self.from.clone()),
            ("to", self.to.clone()),
            ("limit", self.limit.map(|limit| limit.to_string())),
            ("cursor", self.cursor.clone()),
            consistency(self.stale),
            ("values", self.names_only.then(|| "false".to_owned())),
        ]
    }
}

fn consistency(stale: bool) -> (&'static str, Option<String>) {
    ("consistency", stale.then(|| "stale".to_owned()))
}

#[derive(Deserialize)]
struct Written {
    version: Version,
}

pub(super) fn row_path(table: &str, row: &str) -> Path {
    Path::new().segment("data").segment(table).segment(row)
}

fn header(name: &'static str, value: &str) -> Option<(HeaderName, HeaderValue)> {
    HeaderValue::from_str(value).ok().map(|value| (HeaderName::from_static(name), value))
}

/// Returns the header that expresses a condition; a list of versions becomes a list of entity tags.
fn condition_header(condition: &Condition) -> Option<(HeaderName, HeaderValue)> {
    let tags = |versions: &[Version]| {
        let tags: Vec<_> = versions.iter().map(|version| format!("\"{version}\"")).collect();
        HeaderValue::from_str(&tags.join(", ")).expect("quotes, digits, commas and spaces")
    };
    match condition {
        Condition::Always => None,
        Condition::Exists => Some((IF_MATCH, HeaderValue::from_static("*"))),
        Condition::Absent => Some((IF_NONE_MATCH, HeaderValue::from_static("*"))),
        Condition::VersionIn(versions) => Some((IF_MATCH, tags(versions))),
        Condition::VersionNotIn(versions) => Some((IF_NONE_MATCH, tags(versions))),
    }
}

/// # Cells, rows and pages
impl Client {
    pub(super) fn written_version(&self, response: &Response) -> Result<Version, Error> {
        let version = response.version();
        version.ok_or_else(|| {
            Error::unexpected_response(self.server(), "a write without a version", Outcome::Unknown)
        })
    }

    /// Reads a cell. A missing cell is an error, see [`Error::is_not_found`].
    pub async fn get(&self, key: Key<'_>) -> Result<GetResponse, Error> {
        if let Some(reply) = self.send_in_body(key, &PutOptions::default(), || BatchOp::get(key)).await {
            return reply.map(GetResponse::of);
        }
        self.read(Request::strict(Method::GET, key.path_with(&self.freshness()))).await
    }

    /// Reads a cell from any of its replicas.
    pub async fn get_stale(&self, key: Key<'_>) -> Result<GetResponse, Error> {
        self.read(Request::strict(Method::GET, key.path_with(&[consistency(true)]))).await
    }

    async fn read(&self, request: Request) -> Result<GetResponse, Error> {
        self.value_in(self.send(request).await?)
    }

    pub(super) fn value_in(&self, response: Response) -> Result<GetResponse, Error> {
        let version = response.version().ok_or_else(|| {
            Error::unexpected_response(self.server(), "a value without a version", Outcome::None)
        })?;
        let content_type = text(response.headers.get(CONTENT_TYPE));
        let ttl_left = text(response.headers.get(EXPIRES));
        let ttl_left_ms = ttl_left.and_then(|left| units::parse_duration_ms(&left).ok());
        let staleness_ms = text(response.headers.get(STALENESS)).and_then(|ms| ms.parse().ok());
        Ok(GetResponse { bytes: response.body, version, content_type, ttl_left_ms, staleness_ms })
    }

    /// Writes a cell unconditionally and returns its version.
    pub async fn put(&self, key: Key<'_>, value: Bytes) -> Result<Version, Error> {
        self.put_with(key, value, &PutOptions::default()).await
    }

    /// Writes a cell with options and returns its version.
    pub async fn put_with(&self, key: Key<'_>, value: Bytes, options: &PutOptions) -> Result<Version, Error> {
        self.put_until(key, value, options, None).await
    }

    /// Works as [`Client::put_with`], for a cell that expires at this time, however late the request arrives.
    pub async fn put_until(
        &self,
        key: Key<'_>,
        value: Bytes,
        options: &PutOptions,
        expires_at: Option<Timestamp>,
    ) -> Result<Version, Error> {
        if expires_at.is_none()
            && let Some(reply) = self.send_in_body(key, options, || BatchOp::put(key, value.clone())).await
        {
            return Ok(reply?.version);
        }
        let ttl = ("ttl", options.ttl_ms.map(units::format_duration_ms));
        let mut request =
            Request::write(Method::PUT, key.path_with(&[ttl, ("expires_at", expires_at.map(rfc3339))]));
        request.body = value;
        self.written_version(&self.send_with(request, options).await?)
    }

    /// Sends a write of a cell with the headers that its options ask for.
    pub(super) async fn send_with(
        &self,
        mut request: Request,
        options: &PutOptions,
    ) -> Result<Response, Error> {
        for (name, value) in
            [("content-type", &options.content_type), (IDEMPOTENCY_KEY, &options.idempotency_key)]
        {
            let Some(value) = value else { continue };
            let Some((name, value)) = header(name, value) else {
                return Err(Error::invalid_header(self.server(), name));
            };
            request.headers.insert(name, value);
        }
        request.headers.extend(options.condition.as_ref().and_then(condition_header));
        if options.idempotency_key.is_some() {
            self.send(request).await
        } else {
            self.send_in_slot(request).await
        }
    }

    /// Writes a cell only if it exists, and returns its version. If it does not exist, the error is
    /// [`Error::is_precondition_failed`].
    pub async fn update(&self, key: Key<'_>, value: Bytes) -> Result<Version, Error> {
        let options = PutOptions { condition: Some(Condition::Exists), ..PutOptions::default() };
        self.put_with(key, value, &options).await
    }

    /// Sets the TTL of a cell, in milliseconds; `None` removes it. Returns the cell's version, which does not
    /// change. A missing cell is an error, see [`Error::is_not_found`].
    pub async fn touch(&self, key: Key<'_>, ttl_ms: Option<u64>) -> Result<Version, Error> {
        self.touch_if(key, ttl_ms, &Condition::Always).await
    }

    /// Works as [`Client::touch`] if the condition holds, see [`Error::is_precondition_failed`].
    pub async fn touch_if(
        &self,
        key: Key<'_>,
        ttl_ms: Option<u64>,
        only: &Condition,
    ) -> Result<Version, Error> {
        if let Some(reply) =
            self.send_in_body(key, &PutOptions::on(only), || BatchOp::touch(key, ttl_ms)).await
        {
            return Ok(reply?.version);
        }
        let ttl = ttl_ms.map_or_else(|| "none".to_owned(), units::format_duration_ms);
        let mut request = Request::write(Method::PATCH, key.path_with(&[("ttl", Some(ttl))]));
        request.headers.extend(condition_header(only));
        self.written_version(&self.send_in_slot(request).await?)
    }

    /// Removes a cell. A missing cell is an error, see [`Error::is_not_found`].
    pub async fn delete(&self, key: Key<'_>) -> Result<(), Error> {
        self.delete_if(key, &Condition::Always).await
    }

    /// Removes a cell if the condition holds, see [`Error::is_precondition_failed`].
    pub async fn delete_if(&self, key: Key<'_>, only: &Condition) -> Result<(), Error> {
        if let Some(reply) = self.send_in_body(key, &PutOptions::on(only), || BatchOp::delete(key)).await {
            return reply.map(drop);
        }
        let mut request = Request::write(Method::DELETE, key.path());
        request.headers.extend(condition_header(only));
        self.ok_in(&self.send_in_slot(request).await?, Outcome::Unknown)
    }

    /// Reads all columns of a row.
    pub async fn row(&self, table: &str, row: &str) -> Result<Row, Error> {
        self.json(Method::GET, row_path(table, row).query(&self.freshness())).await
    }

    /// Writes columns of a row atomically, and returns their version. `None` removes a column, and columns
    /// that are not named stay as they are. The TTL, in milliseconds, is that of all written columns.
    pub async fn write_row(
        &self,
        table: &str,
        row: &str,
        columns: &[(&str, Option<Bytes>)],
        ttl_ms: Option<u64>,
    ) -> Result<Version, Error> {
        let columns: BTreeMap<_, _> =
            columns.iter().map(|(name, value)| (*name, value.as_deref().map(ValueJson::of))).collect();
        let path = row_path(table, row).query(&[("ttl", ttl_ms.map(units::format_duration_ms))]);
        let mut request = Request::write(Method::PATCH, path.finish());
        request.body = serde_json::to_vec(&columns).expect("columns are texts").into();
        match serde_json::from_slice(&self.send(request).await?.body) {
            Ok(Written { version }) => Ok(version),
            Err(error) => Err(Error::unexpected_response(self.server(), error, Outcome::Unknown)),
        }
    }

    /// Removes all cells of a row in a table. A missing row is an error, see [`Error::is_not_found`].
    pub async fn delete_row(&self, table: &str, row: &str) -> Result<(), Error> {
        self.send_for_ok(Request::write(Method::DELETE, row_path(table, row).finish())).await
    }

    /// Returns the path of a page. Options that ask for a stale read override the client's consistency.
    pub(super) fn paged(&self, path: Path, options: &ScanOptions) -> Path {
        let path = path.query(&options.parameters());
        if options.stale { path } else { path.query(&self.freshness()) }
    }

    /// Lists a page of the columns of a row. Options that select names have no effect.
    pub async fn columns(&self, table: &str, row: &str, options: &ScanOptions) -> Result<Columns, Error> {
        self.json(Method::GET, self.columns_path(table, row, options)).await
    }

    pub(super) fn columns_path(&self, table: &str, row: &str, options: &ScanOptions) -> Path {
        self.paged(
            row_path(table, row),
            &ScanOptions { prefix: None, from: None, to: None, ..options.clone() },
        )
    }

    /// Lists a page of a table.
    pub async fn rows(&self, table: &str, options: &ScanOptions) -> Result<Rows, Error> {
        self.json(Method::GET, self.paged(Path::new().segment("data").segment(table), options)).await
    }

    /// Lists a page of flat keys.
    pub async fn keys(&self, options: &ScanOptions) -> Result<Keys, Error> {
        self.json(Method::GET, self.paged(Path::new().segment("kv"), options)).await
    }

    /// Lists the tables.
    pub async fn tables(&self) -> Result<Vec<String>, Error> {
        // This call is linearizable whatever the client's consistency is.
        let (mut list, mut tables) =
            (self.with_consistency(Consistency::Linearizable).list_tables(), Vec::new());
        while let Some(table) = list.next().await? {
            tables.push(table);
        }
        Ok(tables)
    }
}
