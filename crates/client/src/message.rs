//! A request to any server of a cluster, and the response to it.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header, uri::PathAndQuery};
use quoring_api::command::Version;
use rand::{TryRng as _, rngs::SysRng};

/// The header that makes a write safe to repeat.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";

/// A request that any server can answer.
#[derive(Debug, Clone)]
pub struct Request {
    /// The method.
    pub method: Method,
    /// Path and query, percent-encoded.
    pub path: PathAndQuery,
    /// The headers; `Host` is added.
    pub headers: HeaderMap,
    /// The body.
    pub body: Bytes,
}

impl Request {
    /// Creates a request without headers or body.
    pub fn new(method: Method, path: PathAndQuery) -> Self {
        Self { method, path, headers: HeaderMap::new(), body: Bytes::new() }
    }

    /// Creates a request that a node refuses unless it does all that the request says. It must know every
    /// parameter, and get the names as they are sent.
    pub(super) fn strict(method: Method, path: PathAndQuery) -> Self {
        let mut request = Self::new(method, path);
        request.headers.insert("prefer", HeaderValue::from_static("handling=strict"));
        // A proxy may decode these, and then take them for the structure of the path.
        let path = request.path.path();
        if (path.contains("%2F") || path.contains("%2E"))
            && let Ok(path) = HeaderValue::from_str(path)
        {
            request.headers.insert("quoring-path", path);
        }
        request
    }

    /// Creates a write of data, with an `Idempotency-Key` of its own.
    pub(super) fn write(method: Method, path: PathAndQuery) -> Self {
        let (mut request, key) = (Self::strict(method, path), unique_number().to_string());
        request.headers.insert(IDEMPOTENCY_KEY, key.parse().expect("digits are a header value"));
        request
    }

    /// Creates a batch or a transaction. A key that was drawn at random for this one request saves the round
    /// in which a node looks for another use of it.
    pub(super) fn of_operations(path: &'static str, random_key: Option<u128>) -> Self {
        let mut request = Self::strict(Method::POST, PathAndQuery::from_static(path));
        if let Some(key) = random_key {
            let key = key.to_string().parse().expect("digits are a header value");
            request.headers.insert(IDEMPOTENCY_KEY, key);
            request.note_random_key();
        }
        request
    }

    /// Says that no other request can have this one's key.
    pub(super) fn note_random_key(&mut self) {
        self.headers.insert("prefer", HeaderValue::from_static("handling=strict, random-key"));
    }

    pub(super) fn is_renewal(&self) -> bool {
        self.method == Method::PATCH && self.path.path().starts_with("/leases/")
    }

    /// Returns whether sending it twice has the same effect as sending it once. A second grant of a lease
    /// counts as that, since the first lease owns nothing, and expires.
    pub(super) fn is_idempotent(&self) -> bool {
        let is_grant = self.method == Method::POST && self.path.path() == "/leases";
        self.method.is_safe() || self.headers.contains_key(IDEMPOTENCY_KEY) || is_grant
    }
}

/// Draws a key or the name of a slot from the system. A fork copies a generator in memory: two children would
/// send the same key, and the cluster would answer the second `add` without applying it.
pub(super) fn unique_number() -> u128 {
    let mut bytes = [0; 16];
    SysRng.try_fill_bytes(&mut bytes).expect("the system has random numbers");
    u128::from_ne_bytes(bytes)
}

/// A successful response: 2xx, or 304 if a condition asked for it.
#[derive(Debug, Clone)]
pub struct Response {
    /// The status.
    pub status: StatusCode,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Bytes,
}

impl Response {
    /// Returns the version in the `ETag`.
    pub fn version(&self) -> Option<Version> {
        version(&self.headers)
    }
}

/// Returns the version in the `ETag`.
pub(super) fn version(headers: &HeaderMap) -> Option<Version> {
    let tag = headers.get(header::ETAG)?.to_str().ok()?;
    // A proxy that compresses makes the tag weak.
    tag.strip_prefix("W/").unwrap_or(tag).strip_prefix('"')?.strip_suffix('"')?.parse().ok()
}

/// Returns the value of a header, if it is text.
pub(super) fn text(value: Option<&HeaderValue>) -> Option<String> {
    value?.to_str().ok().map(str::to_owned)
}
