//! Puts a request into its session, and returns the session's next token with the response.

use hyper::{StatusCode, body::Body as _, header::HeaderValue, http::request::Parts};
use quoring_api::format::ClusterVersion;

use super::{
    response::Response,
    route::{Operation, Param},
};
use crate::{
    cluster::router::across::session::Promise,
    http::{
        backend::Backend,
        error::Problem,
        input::{
            params::Params,
            session::{self, SESSION},
        },
    },
};

/// Returns the backend of a request for data that has a session, or that is a bounded read.
pub(super) fn begin(
    backend: &Backend,
    operation: &Operation,
    parts: &Parts,
) -> Result<Option<Backend>, Problem> {
    let promise = match parts.uri.query() {
        Some(query) if operation.params.contains(&Param::Consistency) => {
            Params::parse(Some(query))?.promise()?
        }
        _ => None,
    };
    match (promise, parts.headers.contains_key(SESSION)) {
        (None, false) => return Ok(None),
        (Some(Promise::Session), false) => {
            return Err(Problem::invalid(
                "'consistency=session' needs the header Quoring-Session: 'new', or the token of the previous \
                 response",
            ));
        }
        _ => {}
    }
    let frontier = session::parse(&parts.headers, backend.cluster()?)?;
    backend.require_version(ClusterVersion::TRANSACTIONS)?;
    Ok(Some(backend.in_session(frontier.unwrap_or_default(), promise)))
}

/// Adds the next token to a response, if the token covers the request. It cannot for a write whose outcome is
/// unknown, or for a stream, which is read later.
pub(super) fn add_token(backend: &Backend, response: &mut Response) {
    let (Some(session), Ok(cluster)) = (backend.session(), backend.cluster()) else { return };
    let is_decided = match response.status() {
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT => false,
        status => status.is_success() || session.has_reply(),
    };
    if is_decided
        && response.body().size_hint().exact().is_some()
        && let Ok(token) = HeaderValue::try_from(session::encode(&session.frontier(), cluster))
    {
        response.headers_mut().insert(SESSION, token);
    }
}
