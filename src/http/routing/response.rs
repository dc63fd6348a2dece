//! Responses: their body type, and a function for each of their few forms.

use std::{
    borrow::Cow,
    fmt::Write as _,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, UNIX_EPOCH},
};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use hyper::{
    StatusCode,
    body::{Frame, SizeHint},
    header::{
        ALLOW, CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, ETAG, HeaderName, HeaderValue, RETRY_AFTER,
        WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
    },
};
pub(crate) use quoring_api::time::rfc3339;
use quoring_api::{
    command::{Timestamp, Version},
    error::Error,
};
use serde::Serialize;
use tokio::sync::OwnedSemaphorePermit;

use crate::{
    http::{
        context::Download,
        error::{Kind, Problem},
        limits::{MAX_TTL_MS, MIN_RETRY_AFTER_SECONDS, SMALL_BODY_BYTES},
        quotas::account::Account,
        server::signals::Signals,
    },
    runtime::{
        clock::{Clock, Moment},
        memory::{self, MemoryBudget, Reservation},
        trace::{self, RequestId},
    },
};

/// A response, as a handler returns it.
pub(crate) type Response = hyper::Response<Body>;

/// The header that says how old a stale response may be at most.
const STALENESS: HeaderName = HeaderName::from_static("quoring-staleness-ms");

/// Room for the headers of a read or a write, so that their map is allocated once.
const USUAL_HEADERS: usize = 12;

/// The extension of a response that is a problem: its sentence.
#[derive(Clone)]
pub(super) struct Detail(pub(super) Cow<'static, str>);

/// The body of a response: whole, or made as the client reads it.
pub(crate) struct Body {
    content: Content,
    /// The memory that the handler has reserved for a whole body. Readers of one value share it.
    memory: Option<Arc<Reservation>>,
    /// See [`Body::signal_end`].
    signals: Option<Arc<Signals>>,
}

enum Content {
    Whole(Bytes),
    Stream(Pin<Box<dyn Stream<Item = Bytes> + Send>>),
    Download(Download),
}

impl Body {
    /// Creates a body that is made piece by piece. It cannot fail: an error is reported in its text.
    pub(crate) fn stream(pieces: impl Stream<Item = Bytes> + Send + 'static) -> Self {
        Self { content: Content::Stream(Box::pin(pieces)), memory: None, signals: None }
    }

    /// Creates a body whose error breaks off the response, so that no client takes it for whole.
    pub(crate) fn download(pieces: Download) -> Self {
        Self { content: Content::Download(pieces), memory: None, signals: None }
    }

    /// Gives a whole body the memory that was reserved for it.
    pub(crate) fn set_memory(&mut self, memory: Option<Arc<Reservation>>) {
        self.memory = memory;
    }

    /// Counts a large response against these limits until its last byte is written. Returns false if it
    /// is not counted because it is small, or made as it is read. Where the request has taken effect,
    /// `may_reject` is false, and the response may take more memory than there is.
    pub(crate) fn reserve_memory(
        &mut self,
        budget: &MemoryBudget,
        permit: Option<OwnedSemaphorePermit>,
        may_reject: bool,
    ) -> Result<bool, Problem> {
        match (&mut self.content, self.memory.take()) {
            // Small bodies go into the kernel's buffers at once.
            (Content::Whole(bytes), reserved) if bytes.len() > SMALL_BODY_BYTES => {
                let reserved = match reserved {
                    Some(reserved) => reserved,
                    None if may_reject => Arc::new(budget.reserve(bytes.len())?),
                    None => Arc::new(budget.force_reserve(bytes.len())),
                };
                *bytes = memory::attach(std::mem::take(bytes), (reserved, permit));
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    /// Counts the body against its reader's bytes per second.
    pub(crate) fn charge_to(&mut self, account: Arc<Account>, paces_itself: bool) {
        match &mut self.content {
            Content::Whole(bytes) => {
                account.charge(bytes.len());
            }
            Content::Stream(_) if paces_itself => {}
            Content::Download(pieces) => {
                let unpaced = std::mem::replace(pieces, stream::empty().boxed());
                let pace = move |piece| account.clone().pace(stream::iter([piece])).map(Ok);
                *pieces = unpaced.map_ok(pace).try_flatten().boxed();
            }
            Content::Stream(pieces) => {
                let unpaced = std::mem::replace(pieces, Box::pin(stream::empty()));
                *pieces = Box::pin(account.pace(unpaced));
            }
        }
    }

    /// Makes the body signal the end of the response when it is dropped, which is when hyper has taken all of
    /// it. Not for a response after which the connection leaves HTTP.
    pub(crate) fn signal_end(&mut self, signals: Arc<Signals>) {
        self.signals = Some(signals);
    }
}

impl From<Bytes> for Body {
    fn from(bytes: Bytes) -> Self {
        Self { content: Content::Whole(bytes), memory: None, signals: None }
    }
}

impl Drop for Body {
    fn drop(&mut self) {
        if let Some(signals) = &self.signals {
            signals.response_written();
        }
    }
}

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        match &mut self.content {
            Content::Whole(bytes) if bytes.is_empty() => Poll::Ready(None),
            Content::Whole(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            Content::Download(pieces) => pieces.as_mut().poll_next(cx).map_ok(Frame::data),
            Content::Stream(pieces) => {
                pieces.as_mut().poll_next(cx).map(|piece| piece.map(|bytes| Ok(Frame::data(bytes))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(&self.content, Content::Whole(bytes) if bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Content::Stream(_) | Content::Download(_) => SizeHint::default(),
        }
    }
}

/// Returns a response with only a status and a body.
pub(crate) fn with_body(status: StatusCode, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Body::from(body.into()));
    *response.status_mut() = status;
    response.headers_mut().reserve(USUAL_HEADERS);
    response
}

/// Returns a response of the given type that no cache may keep.
pub(crate) fn with_content_type(content_type: &'static str, body: impl Into<Bytes>) -> Response {
    let mut response = with_body(StatusCode::OK, body);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

impl Problem {
    /// Returns the whole response.
    pub(crate) fn into_response(self) -> Response {
        self.into_response_of(trace::request_id())
    }

    /// Returns the response to a write with an `Idempotency-Key`. An answer that is remembered must be the
    /// same for each repeat, so its body names no request.
    pub(crate) fn into_repeatable_response(self) -> Response {
        let is_remembered =
            matches!(self.kind, Kind::NotFound | Kind::PreconditionFailed | Kind::Gone | Kind::Locked)
                || (self.kind == Kind::Refused && self.is_refused_update);
        self.into_response_of(trace::request_id().filter(|_| !is_remembered))
    }

    fn into_response_of(self, request: Option<RequestId>) -> Response {
        let problem_type = self.kind.problem_type();
        // Writing a few short texts and numbers cannot fail, and an empty body would still have the right
        // status.
        let body = serde_json::to_vec(&self.to_json(request)).unwrap_or_default();
        let mut response = with_body(problem_type.status, body);
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if problem_type.retry_after {
            // Rounded up: a client that returns too early is refused again.
            let wait = self.retry_after.unwrap_or_default();
            let seconds = wait.as_secs().saturating_add((wait.subsec_nanos() > 0).into());
            headers.insert(RETRY_AFTER, HeaderValue::from(seconds.max(MIN_RETRY_AFTER_SECONDS)));
        }
        if self.kind == Kind::Unauthorized {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if let Some(version) = self.current {
            headers.insert(ETAG, etag(version));
        }
        if let Some(allow) = self.allow.and_then(|methods| HeaderValue::try_from(methods).ok()) {
            headers.insert(ALLOW, allow);
        }
        response.extensions_mut().insert(Detail(self.detail));
        response
    }
}

/// The bytes of a body that the response to a `HEAD` has not read.
#[derive(Clone, Copy)]
pub(crate) struct UnreadBody(pub(crate) u64);

/// Adds the length of a whole body, behind the headers that describe it. axum would add it behind those of
/// the connection.
pub(super) fn set_length(response: &mut Response) {
    let unread = response.extensions().get().map(|UnreadBody(bytes)| *bytes);
    if let Some(length) = unread.or_else(|| hyper::body::Body::size_hint(response.body()).exact()) {
        response.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from(length));
    }
}

/// Returns a response in plain text.
pub(crate) fn text(body: impl Into<Bytes>) -> Response {
    with_content_type("text/plain; charset=utf-8", body)
}

/// Returns the `OK` of a write that left its cell at `version`.
pub(crate) fn ok_with_etag(version: Version) -> Response {
    let mut response = text(Bytes::from_static(b"OK"));
    response.headers_mut().insert(ETAG, etag(version));
    response
}

/// Gives the response about the settings, or about a plan, the tag that its change needs in `If-Match`.
pub(crate) fn set_etag(response: &mut Response, tag: HeaderValue) {
    response.headers_mut().insert(ETAG, tag);
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store, no-transform"));
}

/// Returns a response in JSON. One that may have many names or values is made by [`super::text::Text`].
pub(crate) fn json(value: &impl Serialize) -> Result<Response, Problem> {
    Ok(with_content_type("application/json", serde_json::to_vec(value).map_err(|error| unencodable(&error))?))
}

/// Returns a response in JSON whose members are sorted by name, and not in the order of their type.
pub(crate) fn sorted_json(value: &impl Serialize) -> Result<Response, Problem> {
    json(&serde_json::json!(value))
}

pub(super) fn unencodable(error: &serde_json::Error) -> Problem {
    Problem::new(Kind::Unavailable, format!("cannot encode the response as JSON: {error}"))
}

/// Adds how old the response may be, if it is stale and its age is known.
pub(crate) fn with_staleness(mut response: Response, as_of: Option<Moment>, clock: &Clock) -> Response {
    if let Some(age_ms) = as_of.and_then(|as_of| clock.age_ms(as_of)) {
        response.headers_mut().insert(STALENESS, HeaderValue::from(age_ms));
    }
    response
}

/// Returns a version as an entity tag.
pub(crate) fn etag(version: Version) -> HeaderValue {
    let mut tag = String::with_capacity(22);
    // Writing to a String cannot fail.
    let _ = write!(tag, "\"{version}\"");
    HeaderValue::try_from(tag).unwrap_or(HeaderValue::from_static("\"\""))
}

/// Formats a time for `Last-Modified` (RFC 9110, section 5.6.7); `None` beyond the year 9999.
pub(crate) fn http_date(at: Timestamp) -> Option<HeaderValue> {
    /// 9999-12-31T23:59:59Z, the last second that the format has four digits for.
    const LAST_SECOND: u64 = 253_402_300_799;
    let seconds = at.0 / 1_000;
    if seconds > LAST_SECOND {
        return None;
    }
    let date = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(seconds));
    HeaderValue::try_from(date).ok()
}

/// Formats what is left of a TTL for `Quoring-Expires`: a duration in milliseconds that `?ttl=` accepts,
/// though this node's clock may differ from the one by which the cell was found.
pub(crate) fn ttl_left(expires_at: Timestamp, now: Timestamp) -> HeaderValue {
    let left_ms = expires_at.0.saturating_sub(now.0).clamp(1, MAX_TTL_MS);
    HeaderValue::try_from(format!("{left_ms}ms")).unwrap_or(HeaderValue::from_static("1ms"))
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;
    use crate::http::input::params::parse_ttl_ms;
    use quoring_api::command::Missing;

    async fn body_of(response: Response) -> serde_json::Value {
        serde_json::from_slice(&response.into_body().collect().await.unwrap().to_bytes()).unwrap()
    }

    #[tokio::test]
    async fn every_kind_is_answered_as_the_table_says() {
        for kind in Kind::ALL {
            let problem_type = kind.problem_type();
            let response = Problem::new(kind, "detail").into_response();
            assert_eq!(response.status(), problem_type.status, "{kind:?}");
            assert_eq!(response.headers()[CONTENT_TYPE], "application/problem+json");
            assert_eq!(response.headers().contains_key(RETRY_AFTER), problem_type.retry_after, "{kind:?}");
            let body = body_of(response).await;
            assert_eq!(body["status"], problem_type.status.as_u16());
            assert_eq!(body["detail"], "detail");
            assert_eq!(body["outcome"], serde_json::to_value(problem_type.outcome).unwrap());
            assert!(body["title"].is_string() && body["type"].is_string());
            assert!(body.get("missing").is_none());
        }
    }

    #[tokio::test]
    async fn problems_name_the_missing_part_and_the_current_version() {
        for (missing, word) in [(Missing::Table, "table"), (Missing::Row, "row"), (Missing::Column, "column")]
        {
            assert_eq!(body_of(Problem::missing(missing).into_response()).await["missing"], word);
        }
        let there = Problem::precondition_failed(Some(17)).into_response();
        assert_eq!(there.headers()[ETAG], "\"17\"");
        assert!(!Problem::precondition_failed(None).into_response().headers().contains_key(ETAG));
    }

    #[test]
    fn a_wait_is_rounded_up_to_seconds() {
        for (wait_ms, seconds) in [(0, "1"), (2_000, "2"), (2_001, "3")] {
            let retry_after = Some(Duration::from_millis(wait_ms));
            let response = Problem { retry_after, ..Problem::new(Kind::Busy, "") }.into_response();
            assert_eq!(response.headers()[RETRY_AFTER], seconds);
        }
    }

    #[test]
    fn times_have_their_standard_forms() {
        let at = Timestamp(784_111_777_250);
        assert_eq!(http_date(at).unwrap(), "Sun, 06 Nov 1994 08:49:37 GMT");
        assert_eq!(rfc3339(at), "1994-11-06T08:49:37.250Z");
    }

    #[test]
    fn times_out_of_all_bounds_do_no_harm() {
        assert_eq!(http_date(Timestamp(u64::MAX)), None);
        assert_eq!(rfc3339(Timestamp(u64::MAX)), "9999-12-31T23:59:59.999Z");
        assert_eq!(rfc3339(Timestamp(0)), "1970-01-01T00:00:00.000Z");
    }

    #[test]
    fn what_is_left_of_a_ttl_is_a_ttl() {
        let left = |expires_at, now| ttl_left(Timestamp(expires_at), Timestamp(now));
        assert_eq!(left(90_000, 30_000), "60000ms");
        for (expires_at, now) in [(5, 5), (5, 6), (u64::MAX, 0), (6, 5)] {
            let left = left(expires_at, now);
            assert!(parse_ttl_ms(left.to_str().unwrap()).is_ok(), "{left:?}");
        }
    }

    #[test]
    fn versions_are_tags() {
        assert_eq!(etag(17), "\"17\"");
        assert_eq!(etag(u64::MAX), "\"18446744073709551615\"");
    }
}
