//! Errors of client calls, and whether a failed request may have been applied all the same.

use std::{error::Error as StdError, fmt, time::Duration};

use http::{StatusCode, header};
use quoring_api::{
    command::{MAX_NAME_BYTES, Missing, Version},
    error::Outcome,
    update::Refusal,
};
use serde::Deserialize;

use super::{
    message::{Response, text, version},
    url::Server,
};
use crate::tls;

/// Maximum length of a foreign response's text in an error, in characters.
const MAX_EXCERPT_CHARS: usize = 100;

/// The prefix of the `type` of Quoring's problems (docs/reference/data-api.md, "Errors").
const PROBLEM_TYPE: &str = "urn:quoring:problem:";

/// Why a call failed. After a write, ask [`Error::may_have_been_applied`] first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error(Box<Inner>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Inner {
    server: Server,
    kind: Kind,
    outcome: Outcome,
    detail: String,
    missing: Option<Missing>,
    current: Option<Version>,
    failed: Option<FailedItem>,
    retry_after: Option<Duration>,
    /// The status of a response that is not Quoring's.
    foreign_status: Option<StatusCode>,
    /// Whether TLS has failed, as it does for a certificate that one side refuses.
    is_tls: bool,
    /// Whether the shard can no longer tell the outcome, so that no retry helps.
    is_forgotten: bool,
    is_preparing: bool,
    /// Whether a function has spoiled its own runs, so that no further run helps.
    is_spoiled: bool,
}

/// The item for which a transaction was rejected. Conditions and operations each count from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(tag = "in", content = "index")]
pub enum FailedItem {
    /// This condition does not hold.
    #[serde(rename = "if")]
    Condition(usize),
    /// This operation is a refused update, or its own condition does not hold.
    #[serde(rename = "then")]
    Operation(usize),
}

/// What may let a failed request succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Remedy {
    /// Nothing does: the request itself is refused.
    None,
    /// Only another server does.
    AvoidServer,
    /// Another server does, or the same one after a pause.
    RestServer,
    /// Only a pause does.
    SlowDown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// No connection to the cluster could be had; the request never reached it.
    NotSent,
    /// The call cannot succeed, for example because HTTP cannot carry its path; it was never sent.
    Invalid,
    /// The connection broke before the response was complete.
    Broken,
    /// The deadline passed.
    TimedOut,
    /// The server responded with this error status and one of Quoring's problems.
    Status(StatusCode),
    /// The response is not one of Quoring's: it comes from another server, a proxy, or a version that this
    /// client does not know.
    UnexpectedResponse,
    /// The lease of the call has ended, or must be presumed to have ended.
    LeaseLost,
}

/// The fields of an `application/problem+json` that the client uses (RFC 9457).
#[derive(Deserialize)]
struct Problem {
    #[serde(rename = "type")]
    kind: String,
    detail: Option<String>,
    title: Option<String>,
    outcome: Option<Outcome>,
    missing: Option<Missing>,
    failed: Option<Rejection>,
}

/// The member `failed` of a problem.
#[derive(Deserialize)]
struct Rejection {
    #[serde(flatten)]
    item: FailedItem,
    version: Option<Version>,
}

impl Error {
    fn new(server: &Server, kind: Kind, outcome: Outcome, detail: String) -> Self {
        let server = server.clone();
        Self(Box::new(Inner {
            server,
            kind,
            outcome,
            detail,
            missing: None,
            current: None,
            failed: None,
            retry_after: None,
            foreign_status: None,
            is_tls: false,
            is_forgotten: false,
            is_preparing: false,
            is_spoiled: false,
        }))
    }

    pub(super) fn not_sent(server: &Server, error: &(dyn StdError + 'static)) -> Self {
        let detail = format!("cannot reach {server}: {}", chain(error));
        Self::new(server, Kind::NotSent, Outcome::None, detail).caused_by(error)
    }

    pub(super) fn broken(server: &Server, error: &(dyn StdError + 'static), is_write: bool) -> Self {
        let outcome = if is_write { Outcome::Unknown } else { Outcome::None };
        if is_parse_error(error) {
            return Self::unexpected_response(server, chain(error), outcome);
        }
        let detail = format!("the connection to {server} broke before it replied: {}", chain(error));
        Self::new(server, Kind::Broken, outcome, detail).caused_by(error)
    }

    fn caused_by(mut self, error: &(dyn StdError + 'static)) -> Self {
        self.0.is_tls = causes(error).any(|error| error.downcast_ref().and_then(tls::error::cause).is_some());
        self
    }

    pub(super) fn timed_out(server: &Server, after: Duration, is_write: bool) -> Self {
        let detail = format!("{server} did not respond within {} ms", after.as_millis());
        Self::new(server, Kind::TimedOut, if is_write { Outcome::Unknown } else { Outcome::None }, detail)
    }

    /// Returns the error for a call whose turn has not come.
    pub(super) fn queued(server: &Server, after: Duration) -> Self {
        let detail = format!(
            "the call was not sent: the cluster has not served the calls ahead of it for {} ms",
            after.as_millis()
        );
        Self::new(server, Kind::NotSent, Outcome::None, detail)
    }

    pub(super) fn inherited(server: &Server) -> Self {
        Self::lease_lost(server, "the lease belongs to the process from which this one was forked")
    }

    pub(super) fn own_lock(server: &Server, name: &str) -> Self {
        let detail = format!("this campaign already holds the lock {name:?}, and would wait for itself");
        Self::new(server, Kind::Invalid, Outcome::None, detail)
    }

    pub(super) fn invalid(server: &Server, detail: String) -> Self {
        Self::new(server, Kind::Invalid, Outcome::None, detail)
    }

    /// Returns the error for a function whose reads no longer hold, with the status that its commit gets.
    pub(super) fn conflict(server: &Server, detail: String) -> Self {
        Self::new(server, Kind::Status(StatusCode::PRECONDITION_FAILED), Outcome::None, detail)
    }

    /// Returns the conflict of a function whose own outside writes keep spoiling its runs.
    pub(super) fn spoiled(server: &Server, detail: String) -> Self {
        let mut error = Self::conflict(server, detail);
        error.0.is_spoiled = true;
        error
    }

    /// Returns whether a further run of a function may succeed.
    pub(super) fn is_outdated(&self) -> bool {
        self.is_precondition_failed() && !self.0.is_spoiled
    }

    /// Returns the error for a function's update that its commit could not apply.
    pub(super) fn refused(server: &Server, row: &str, why: Refusal) -> Self {
        Self::new(server, Kind::Status(StatusCode::CONFLICT), Outcome::None, format!("{row:?}: {why}"))
    }

    /// Returns the error for a function that has reached its deadline.
    pub(super) fn out_of_time(server: &Server, timeout: Duration, conflicts: u32, is_outage: bool) -> Self {
        let detail = format!("the transaction function did not complete within {} ms", timeout.as_millis());
        if is_outage {
            let why = "the cluster was late in answering it, or the functions that it has waited for";
            return Self::new(server, Kind::TimedOut, Outcome::None, format!("{detail}: {why}"));
        }
        if conflicts == 0 {
            return Self::new(server, Kind::TimedOut, Outcome::None, detail);
        }
        Self::conflict(
            server,
            format!("{detail}: until that deadline, {conflicts} of its runs had a conflict"),
        )
    }

    pub(super) fn mirror_stopped(server: &Server) -> Self {
        let detail = "the mirror's runtime has ended, stands still, or belongs to the parent process";
        Self::new(server, Kind::Invalid, Outcome::None, detail.to_owned())
    }

    /// Returns the error for a server that has failed a probe.
    pub(super) fn silent(server: &Server, is_write: bool) -> Self {
        let outcome = if is_write { Outcome::Unknown } else { Outcome::None };
        Self::new(server, Kind::TimedOut, outcome, format!("{server} did not respond, not even to a probe"))
    }

    /// Returns the error for a stream that has ended without a problem.
    pub(super) fn stream_ended(server: &Server, how: impl fmt::Display) -> Self {
        Self::new(server, Kind::Broken, Outcome::None, format!("the stream from {server} {how}"))
    }

    pub(super) fn lease_lost(server: &Server, why: impl fmt::Display) -> Self {
        Self::new(server, Kind::LeaseLost, Outcome::None, why.to_string())
    }

    /// Returns the error for a response that Quoring does not send. `what` describes it; `outcome` is what
    /// it may mean for a write.
    pub(super) fn unexpected_response(server: &Server, what: impl fmt::Display, outcome: Outcome) -> Self {
        let detail = format!("{server} does not respond like Quoring; is it the URL of a node? ({what})");
        Self::new(server, Kind::UnexpectedResponse, outcome, detail)
    }

    /// Returns the error for a value that no header can carry; nothing was sent.
    pub(super) fn invalid_header(server: &Server, header: &str) -> Self {
        let detail = format!("{header} must be printable ASCII");
        Self::new(server, Kind::Invalid, Outcome::None, detail)
    }

    pub(super) fn path_too_long(server: &Server) -> Self {
        let detail = format!("the URL is too long; a name has at most {MAX_NAME_BYTES} bytes");
        Self::new(server, Kind::Invalid, Outcome::None, detail)
    }

    /// Returns the error for an unsuccessful response. The status counts as Quoring's only if the body is
    /// one of Quoring's problems: a 404 of any other server says nothing about a key.
    pub(super) fn from_response(server: &Server, response: &Response, is_write: bool) -> Self {
        let status = response.status;
        let problem = serde_json::from_slice::<Problem>(&response.body).ok();
        let Some(problem) = problem.filter(|problem| problem.kind.starts_with(PROBLEM_TYPE)) else {
            return Self::from_foreign_response(server, response, is_write);
        };
        // For the caller, this address is like one where no node listens.
        if &problem.kind[PROBLEM_TYPE.len()..] == "other-cluster" {
            return Self::new(
                server,
                Kind::NotSent,
                Outcome::None,
                format!("{server} belongs to another cluster"),
            );
        }
        // The meaning of Quoring's statuses for a write is fixed (docs/reference/data-api.md).
        let by_status = match status.as_u16() {
            300..=499 | 501 | 503 | 507 => Outcome::None,
            _ => Outcome::Unknown,
        };
        let detail = problem.detail.or(problem.title).unwrap_or_else(|| status.to_string());
        let mut error = Self::new(server, Kind::Status(status), problem.outcome.unwrap_or(by_status), detail);
        error.0.is_forgotten = &problem.kind[PROBLEM_TYPE.len()..] == "forgotten";
        error.0.is_preparing = &problem.kind[PROBLEM_TYPE.len()..] == "preparing";
        error.0.missing = problem.missing;
        error.0.failed = problem.failed.as_ref().map(|failed| failed.item);
        error.0.current = problem.failed.and_then(|failed| failed.version).or(version(&response.headers));
        error.0.retry_after = retry_after(response);
        error
    }

    /// Returns the error for an unsuccessful response of Consul's API, whose errors are plain text.
    pub(super) fn from_consul_response(server: &Server, response: &Response, is_write: bool) -> Self {
        let mut error = Self::from_response(server, response, is_write);
        if response.headers.contains_key("quoring-request-id") && error.0.foreign_status.take().is_some() {
            error.0.kind = Kind::Status(response.status);
            error.0.detail = String::from_utf8_lossy(&response.body).into_owned();
        }
        error
    }

    /// A proxy answers for itself after it has passed a request on, too: Envoy with 503 if the node's
    /// connection breaks, and with 408 if the node is silent.
    fn from_foreign_response(server: &Server, response: &Response, is_write: bool) -> Self {
        let status = response.status;
        let may_be_passed_on = status.is_server_error() || status == StatusCode::REQUEST_TIMEOUT;
        let outcome = if is_write && may_be_passed_on { Outcome::Unknown } else { Outcome::None };
        let body = String::from_utf8_lossy(&response.body);
        let body: String = body.trim().chars().take(MAX_EXCERPT_CHARS).collect();
        let mut error =
            Self::unexpected_response(server, format!("{status}: {}", body.escape_debug()), outcome);
        if status == StatusCode::PAYLOAD_TOO_LARGE {
            error.0.detail = format!(
                "a proxy at {server} refuses a body of this size (413); raise its limit, in nginx client_max_body_size"
            );
        }
        error.0.foreign_status = Some(status);
        error.0.retry_after = retry_after(response);
        error
    }

    /// Returns whether a split is still being prepared, so that the request has to be repeated.
    pub fn is_preparing(&self) -> bool {
        self.0.is_preparing
    }

    /// Returns whether a node, or a proxy before it, has refused the request for its size.
    pub fn is_too_large(&self) -> bool {
        self.status().or(self.0.foreign_status) == Some(StatusCode::PAYLOAD_TOO_LARGE)
    }

    /// Returns whether a proxy has refused the request by a rule of its own, which time does not change.
    pub(super) fn is_refused_by_proxy(&self) -> bool {
        self.0
            .foreign_status
            .is_some_and(|status| matches!(status.as_u16(), 401 | 403 | 405 | 413 | 414 | 431))
    }

    pub(super) fn with_outcome(mut self, outcome: Outcome) -> Self {
        self.0.outcome = outcome;
        self
    }

    /// Returns the error for a range of which this many rows are gone already, so that it cannot claim to
    /// have changed nothing.
    pub(super) fn after_deleting(mut self, rows: u64) -> Self {
        if rows == 0 {
            return self;
        }
        self.0.detail = format!("{rows} deleted, but the rest failed: {}", self.0.detail);
        self.with_outcome(Outcome::Unknown)
    }

    /// Returns whether another server might succeed: the cause is this server, or its view of a shard, and
    /// not the request.
    pub(super) fn should_try_next_server(&self) -> bool {
        match self.0.kind {
            _ if self.0.is_forgotten || self.0.is_preparing => false,
            Kind::NotSent | Kind::Broken | Kind::UnexpectedResponse => true,
            Kind::TimedOut | Kind::Invalid | Kind::LeaseLost => false,
            Kind::Status(status) => {
                matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT)
            }
        }
    }

    pub(super) fn remedy(&self) -> Remedy {
        match (self.0.kind, self.status().or(self.0.foreign_status).map(|status| status.as_u16())) {
            _ if self.0.is_forgotten => Remedy::None,
            (_, Some(429)) => Remedy::SlowDown,
            (_, Some(408 | 502..=504)) => Remedy::RestServer,
            (Kind::Invalid | Kind::LeaseLost | Kind::Status(_), _) => Remedy::None,
            (Kind::NotSent | Kind::Broken | Kind::TimedOut, _) if !self.0.is_tls => Remedy::RestServer,
            _ => Remedy::AvoidServer,
        }
    }

    /// Returns whether an outage explains the error, also if a proxy answers for nodes that are down.
    pub(super) fn is_passing(&self) -> bool {
        self.is_transient() || matches!(self.remedy(), Remedy::RestServer | Remedy::SlowDown)
    }

    pub(super) fn is_not_sent(&self) -> bool {
        self.0.kind == Kind::NotSent
    }

    pub(super) fn is_unauthorized(&self) -> bool {
        self.status() == Some(StatusCode::UNAUTHORIZED)
    }

    /// Returns `false` if the write was not applied and never will be. Returns `true` if that is unknown: the
    /// write may have been applied, or may be applied later. The answer is about this call alone, and not
    /// about an earlier call with the same idempotency key.
    pub fn may_have_been_applied(&self) -> bool {
        self.0.outcome == Outcome::Unknown
    }

    /// Returns the same as [`Error::may_have_been_applied`], in the words of the HTTP API.
    pub fn outcome(&self) -> Outcome {
        self.0.outcome
    }

    /// Returns the status, if a node responded.
    pub fn status(&self) -> Option<StatusCode> {
        match self.0.kind {
            Kind::Status(status) => Some(status),
            _ => None,
        }
    }

    /// Returns whether overload, or a fault of a node or of the network, explains the error.
    pub fn is_transient(&self) -> bool {
        match self.0.kind {
            Kind::NotSent | Kind::Broken | Kind::TimedOut => true,
            Kind::Invalid | Kind::UnexpectedResponse | Kind::LeaseLost => false,
            Kind::Status(status) => matches!(status.as_u16(), 429 | 503 | 504) && !self.0.is_forgotten,
        }
    }

    /// Returns whether the client itself has refused the call, for an argument or a use that cannot succeed.
    pub fn is_invalid(&self) -> bool {
        self.0.kind == Kind::Invalid
    }

    /// Returns whether the requested object does not exist.
    pub fn is_not_found(&self) -> bool {
        self.status() == Some(StatusCode::NOT_FOUND)
    }

    /// Returns whether a condition of the request did not hold, or a function had conflicts until its
    /// deadline.
    pub fn is_precondition_failed(&self) -> bool {
        self.status() == Some(StatusCode::PRECONDITION_FAILED)
    }

    /// Returns whether the present state forbids the request: an update does not fit its value or breaks a
    /// bound, or the cluster's version is too low for the call.
    pub fn is_refused(&self) -> bool {
        self.status() == Some(StatusCode::CONFLICT)
    }

    /// Returns whether another lease holds the lock (423).
    pub fn is_locked(&self) -> bool {
        self.status() == Some(StatusCode::LOCKED)
    }

    /// Returns whether the lease, the position or the session that the call has named is gone for good (410).
    pub fn is_gone(&self) -> bool {
        self.status() == Some(StatusCode::GONE) || self.0.kind == Kind::LeaseLost
    }

    /// Returns the item for which a transaction was rejected.
    pub fn failed(&self) -> Option<FailedItem> {
        self.0.failed
    }

    /// Returns which of table, row and column is missing, if the server said so.
    pub fn missing(&self) -> Option<Missing> {
        self.0.missing
    }

    /// Returns the current version of a cell whose condition failed; `None` if there is no cell.
    pub fn current(&self) -> Option<Version> {
        self.0.current
    }

    /// Returns the time to wait before a retry, if the server gave one.
    pub fn retry_after(&self) -> Option<Duration> {
        self.0.retry_after
    }

    /// Returns the server that failed, or that was tried last.
    pub fn server(&self) -> &Server {
        &self.0.server
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.detail)?;
        match self.0.outcome {
            Outcome::None => Ok(()),
            Outcome::Unknown => f.write_str(" (not known whether it was applied)"),
        }
    }
}

impl StdError for Error {}

/// Returns whether the cause is a response that is not valid HTTP.
fn is_parse_error(error: &(dyn StdError + 'static)) -> bool {
    causes(error).any(|error| error.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_parse))
}

/// Returns an error and its causes.
fn causes<'e>(error: &'e (dyn StdError + 'static)) -> impl Iterator<Item = &'e (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |error| (*error).source())
}

fn retry_after(response: &Response) -> Option<Duration> {
    text(response.headers.get(header::RETRY_AFTER))?.parse().ok().map(Duration::from_secs)
}

/// Formats an error with its causes on one line, omitting causes that the errors above them already
/// contain.
fn chain(error: &(dyn StdError + 'static)) -> String {
    let mut line = error.to_string();
    for error in causes(error) {
        if let Some(why) = error.downcast_ref().and_then(tls::error::explain) {
            return why;
        }
        let next = error.to_string();
        if !line.contains(&next) {
            line.push_str(": ");
            line.push_str(&next);
        }
    }
    line
}
