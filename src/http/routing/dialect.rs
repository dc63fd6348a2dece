//! The APIs of a node, and the one place where Consul's differs from ours in what all routes share:
//! the header of the token, the guard, and the form of errors.
//!
//! A problem keeps its own status until the metrics and the audit log have seen it.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::{
    HeaderMap, StatusCode,
    header::{
        ACCESS_CONTROL_EXPOSE_HEADERS, AUTHORIZATION, CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE,
        X_CONTENT_TYPE_OPTIONS,
    },
    http::request::Parts,
};

use super::{
    mistaken::is_own_condition,
    response::{self, Detail, Response},
};
use crate::http::{
    error::{Kind, Problem},
    input::params::{self, Params},
    limits::{CONSUL_DISCARD_TIMEOUT, DISCARD_TIMEOUT, MAX_CONSUL_DISCARDED_BYTES, MAX_DISCARDED_BYTES},
    server::signals::ClientConnection,
};

/// All paths of Consul's API, as axum reads them. The last one comes from an address that ends with a slash.
pub(super) const CONSUL_PATHS: [&str; 3] = ["/v1/", "/v1/{*rest}", "//v1/{*rest}"];

/// The paths of etcd that need no token, and show nothing of any keyspace.
pub(crate) const ETCD_PROBES: [&str; 3] = ["/version", "/health", "/livez"];

/// The beginnings of the paths of etcd's calls in JSON.
pub(crate) const ETCD_JSON_PATHS: [&str; 2] = ["/v3/", "/v3beta/"];

/// Serves both, once their heads have been checked. They have the limits, audit and metrics of gRPC calls.
pub(crate) type EtcdJson =
    Arc<dyn Fn(ClientConnection, axum::extract::Request) -> BoxFuture<'static, Response> + Send + Sync>;

/// The parameters that a request to Consul's API must not have, because it would not get what they ask for.
const REFUSED_PARAMS: [(&str, &str); 6] = [
    ("ns", "there are no namespaces; use a prefix, or another datacenter"),
    ("partition", "there are no partitions; use a prefix, or another datacenter"),
    ("filter", "there are no filters"),
    ("token", "a URL gets into logs, so send the secret in X-Consul-Token"),
    ("ttl", "a Consul key has no TTL; acquire it with a session whose Behavior is delete"),
    ("lease", "a Consul key has no lease; acquire it with a session"),
];

/// The same for headers.
const REFUSED_HEADERS: [(&str, &str); 3] = [
    ("if-match", "use ?cas="),
    ("x-consul-namespace", "there are no namespaces"),
    ("x-consul-partition", "there are no partitions"),
];

/// The API that a table of routes belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    Native,
    Consul,
}

impl Dialect {
    /// Returns how much of a body is read for a response that does not need it, and for how long. A Go client
    /// reads no response before it has sent its body, and Terraform has to read the words "too large".
    pub(super) fn discard_limits(self, status: StatusCode) -> (u64, Duration) {
        match (self, status) {
            (Self::Consul, StatusCode::PAYLOAD_TOO_LARGE) => {
                (MAX_CONSUL_DISCARDED_BYTES, CONSUL_DISCARD_TIMEOUT)
            }
            _ => (MAX_DISCARDED_BYTES, DISCARD_TIMEOUT),
        }
    }
}

/// Puts the secret of a Consul client where every other request has it.
pub(super) fn adopt_token(headers: &mut HeaderMap) {
    if let Some(secret) = headers.remove("x-consul-token").filter(|secret| !secret.is_empty())
        && let Ok(bearer) = HeaderValue::from_bytes(&[b"Bearer ", secret.as_bytes()].concat())
    {
        headers.insert(AUTHORIZATION, bearer);
    }
}

/// Refuses a request to Consul's API that asks for something which would be ignored.
pub(super) fn guard(parts: &Parts) -> Result<(), Problem> {
    let refuse = |what: &str, name: &str, why: &str| {
        Err(Problem::invalid(format!("the {what} '{name}' is not supported, and nothing was done: {why}")))
    };
    let params = Params::parse(parts.uri.query())?;
    for (name, why) in REFUSED_PARAMS {
        // An empty one of Consul's own parameters asks for nothing.
        if params.get(name)?.is_some_and(|value| !value.is_empty() || matches!(name, "ttl" | "lease")) {
            return refuse("parameter", name, why);
        }
    }
    if !parts.method.is_safe()
        && let Some(name) =
            params::names(parts.uri.query().unwrap_or_default()).find(|name| is_own_condition(name))
    {
        return refuse(
            "parameter",
            &format!("{name:.40}"),
            "use ?cas=INDEX, or ?cas=0 for a key that must not exist",
        );
    }
    let condition = (!parts.method.is_safe()).then_some(("if-none-match", "use ?cas=0"));
    let is_sent = |name: &str| {
        parts.headers.get(name).is_some_and(|value| !value.is_empty() || name.starts_with("if-"))
    };
    match REFUSED_HEADERS.into_iter().chain(condition).find(|(name, _)| is_sent(name)) {
        Some((name, why)) => refuse("header", name, why),
        None => Ok(()),
    }
}

/// Returns the problem of one of [`CONSUL_PATHS`] that has no route. A client would take a 404 for an
/// absent key.
pub(super) fn not_served() -> Problem {
    Problem::new(
        Kind::NotImplemented,
        "Quoring serves only the keys, sessions and transactions of Consul's API: /v1/kv/KEY, /v1/session/ and \
         /v1/txn. It has no catalog, services or health checks",
    )
}

/// Gives a response the form that Consul's clients expect. They match words in an error's text, and try
/// again after no status but 500.
pub(super) fn translate(response: &mut Response) {
    if response.headers().contains_key(ACCESS_CONTROL_EXPOSE_HEADERS) {
        let own = HeaderValue::from_static("X-Consul-Index, X-Consul-KnownLeader, X-Consul-LastContact");
        response.headers_mut().append(ACCESS_CONTROL_EXPOSE_HEADERS, own);
    }
    let Some(Detail(detail)) = response.extensions_mut().remove() else { return };
    let (status, text) = match response.status().as_u16() {
        401 | 403 => (StatusCode::FORBIDDEN, format!("Permission denied: {detail}")),
        413 => (StatusCode::PAYLOAD_TOO_LARGE, format!("The request or its answer is too large ({detail})")),
        400 | 405 | 411 | 414 | 415 | 421 | 431 | 501 => (response.status(), detail.into_owned()),
        _ => (StatusCode::INTERNAL_SERVER_ERROR, detail.into_owned()),
    };
    (*response.status_mut(), *response.body_mut()) = (status, Bytes::from(text).into());
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.remove(WWW_AUTHENTICATE);
    response::set_length(response);
}
