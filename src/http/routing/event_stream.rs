//! The head of a stream of Server-Sent Events, and the way in which a problem ends one.
//!
//! A browser's `EventSource` connects again after a stream has ended, but never after another status than
//! 200. A stream that resumes therefore learns of a passing refusal by an event.

use std::time::Duration;

use bytes::Bytes;
use hyper::{
    header::{CACHE_CONTROL, CONNECTION, CONTENT_TYPE, HeaderName, HeaderValue},
    http::request::Parts,
};

use super::response::{Body, Response};
use crate::{
    http::{
        error::Problem,
        input::{accept::accepts, params},
    },
    runtime::{
        json_line,
        metrics::WATCH_PROBLEMS_TOTAL,
        trace::{self, RequestId},
    },
};

/// The media type of a stream.
const EVENT_STREAM: &str = "text/event-stream";
/// The position from which a stream resumes.
pub(crate) const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// Tells nginx to pass each piece on at once.
const ACCEL_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");
/// The shortest and the longest pause that a client is asked for. A browser keeps it for all later
/// connections.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(10)];

/// Returns whether a request asks for a stream.
pub(crate) fn is_wanted(parts: &Parts) -> bool {
    accepts(&parts.headers, EVENT_STREAM)
}

/// Returns whether a request asks for a stream after a position.
pub(super) fn is_resuming(parts: &Parts) -> bool {
    let has_after = |query| params::names(query).any(|name| name == "after");
    is_wanted(parts)
        && (parts.headers.contains_key(LAST_EVENT_ID) || parts.uri.query().is_some_and(has_after))
}

/// Returns the response with these events.
pub(crate) fn response(events: Body) -> Response {
    let mut response = Response::new(events);
    let headers = response.headers_mut();
    // The standard knows only UTF-8, but some libraries take a text without a charset for ISO-8859-1.
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream; charset=utf-8"));
    // A proxy that compresses would hold events back.
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store, no-transform"));
    // The connection has not counted among those that work, so there may be no room for it afterwards.
    headers.insert(CONNECTION, HeaderValue::from_static("close"));
    headers.insert(ACCEL_BUFFERING, HeaderValue::from_static("no"));
    response
}

/// Returns the last event of a stream that a problem ends. `fields` are further lines of that event.
pub(crate) fn problem_event(problem: &Problem, request: Option<RequestId>, fields: &str) -> Bytes {
    metrics::counter!(WATCH_PROBLEMS_TOTAL).increment(1);
    let data = json_line::to_vec(&problem.to_json(request));
    [b"event: problem\n", fields.as_bytes(), b"data: ", &data, b"\n\n"].concat().into()
}

/// Returns the response to a stream that resumes, and is refused.
pub(super) fn refusal(problem: Problem) -> Response {
    if !problem.kind.problem_type().retry_after {
        return problem.into_response();
    }
    let pause = problem.retry_after.unwrap_or_default().clamp(RETRY_PAUSES[0], RETRY_PAUSES[1]);
    let event = problem_event(&problem, trace::request_id(), &format!("retry: {}\n", pause.as_millis()));
    response(Body::stream(futures_util::stream::iter([event])))
}
