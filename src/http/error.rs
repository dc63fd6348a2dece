//! The one table that maps an error to a status, a problem and "may the write have happened?"
//! (docs/reference/data-api.md, "Errors"; RFC 9457). A status that is not in this table is never sent as an
//! error.

use std::{borrow::Cow, fmt, time::Duration};

use hyper::StatusCode;
use quoring_api::{
    command::{Missing, Version},
    error::{Error, Outcome},
    transaction::MAX_TXN_ITEMS,
};
use serde::Serialize;

use crate::{cluster::error_text::is_forgotten, runtime::trace::RequestId};

/// The kinds of problem that a client may meet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Invalid,
    Unauthorized,
    Forbidden,
    NotFound,
    MethodNotAllowed,
    RequestTimeout,
    Refused,
    Gone,
    LengthRequired,
    PreconditionFailed,
    TooLarge,
    UriTooLong,
    UnsupportedMedia,
    Misdirected,
    OtherCluster,
    KeyReused,
    Locked,
    FailedDependency,
    PreconditionRequired,
    Busy,
    RateLimited,
    HeadersTooLarge,
    NotImplemented,
    Unavailable,
    Preparing,
    Unknown,
    Forgotten,
    DiskFull,
    OverQuota,
}

/// A row of the table of problems.
pub(crate) struct ProblemType {
    pub(crate) status: StatusCode,
    /// The last part of the problem's `type`, for programs.
    pub(crate) slug: &'static str,
    /// The title for people, the same for every problem of this kind.
    pub(crate) title: &'static str,
    pub(crate) outcome: Outcome,
    pub(crate) retry_after: bool,
}

impl Kind {
    /// Every kind, in the order of the statuses.
    pub(crate) const ALL: [Kind; 29] = [
        Kind::Invalid,
        Kind::Unauthorized,
        Kind::Forbidden,
        Kind::NotFound,
        Kind::MethodNotAllowed,
        Kind::RequestTimeout,
        Kind::Refused,
        Kind::Gone,
        Kind::LengthRequired,
        Kind::PreconditionFailed,
        Kind::TooLarge,
        Kind::UriTooLong,
        Kind::UnsupportedMedia,
        Kind::Misdirected,
        Kind::OtherCluster,
        Kind::KeyReused,
        Kind::Locked,
        Kind::FailedDependency,
        Kind::PreconditionRequired,
        Kind::Busy,
        Kind::RateLimited,
        Kind::HeadersTooLarge,
        Kind::NotImplemented,
        Kind::Unavailable,
        Kind::Preparing,
        Kind::Unknown,
        Kind::Forgotten,
        Kind::DiskFull,
        Kind::OverQuota,
    ];

    /// Returns the kind's row of the table.
    pub(crate) const fn problem_type(self) -> ProblemType {
        const fn none(status: StatusCode, slug: &'static str, title: &'static str) -> ProblemType {
            ProblemType { status, slug, title, outcome: Outcome::None, retry_after: false }
        }
        const fn later(status: StatusCode, slug: &'static str, title: &'static str) -> ProblemType {
            ProblemType { status, slug, title, outcome: Outcome::None, retry_after: true }
        }
        match self {
            Kind::Invalid => none(StatusCode::BAD_REQUEST, "invalid", "Malformed request"),
            Kind::Unauthorized => none(StatusCode::UNAUTHORIZED, "unauthorized", "A valid token is required"),
            Kind::Forbidden => none(StatusCode::FORBIDDEN, "forbidden", "Not allowed"),
            Kind::NotFound => none(StatusCode::NOT_FOUND, "not-found", "Not found"),
            Kind::MethodNotAllowed => {
                none(StatusCode::METHOD_NOT_ALLOWED, "method-not-allowed", "Method not allowed")
            }
            Kind::RequestTimeout => none(StatusCode::REQUEST_TIMEOUT, "request-timeout", "Request timeout"),
            Kind::Refused => none(StatusCode::CONFLICT, "refused", "Refused in the current state"),
            Kind::Gone => none(StatusCode::GONE, "gone", "No longer available"),
            Kind::LengthRequired => none(StatusCode::LENGTH_REQUIRED, "length-required", "Length required"),
            Kind::PreconditionFailed => {
                none(StatusCode::PRECONDITION_FAILED, "precondition-failed", "Precondition failed")
            }
            Kind::TooLarge => none(StatusCode::PAYLOAD_TOO_LARGE, "too-large", "Too large"),
            Kind::UriTooLong => none(StatusCode::URI_TOO_LONG, "uri-too-long", "URL too long"),
            Kind::UnsupportedMedia => {
                none(StatusCode::UNSUPPORTED_MEDIA_TYPE, "unsupported-media", "Unsupported content coding")
            }
            Kind::Misdirected => none(StatusCode::MISDIRECTED_REQUEST, "misdirected", "Misdirected request"),
            Kind::OtherCluster => {
                none(StatusCode::MISDIRECTED_REQUEST, "other-cluster", "This node belongs to another cluster")
            }
            Kind::KeyReused => none(
                StatusCode::UNPROCESSABLE_ENTITY,
                "retry-mismatch",
                "The Idempotency-Key was used with another request",
            ),
            Kind::Locked => none(StatusCode::LOCKED, "locked", "Another lease holds the lock"),
            Kind::FailedDependency => none(
                StatusCode::FAILED_DEPENDENCY,
                "failed-dependency",
                "Another operation on the same row failed",
            ),
            Kind::PreconditionRequired => {
                none(StatusCode::PRECONDITION_REQUIRED, "precondition-required", "If-Match is required")
            }
            Kind::Busy => later(StatusCode::TOO_MANY_REQUESTS, "busy", "Too much work in flight"),
            Kind::RateLimited => later(StatusCode::TOO_MANY_REQUESTS, "rate-limited", "Rate limit exceeded"),
            Kind::HeadersTooLarge => {
                none(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "headers-too-large", "Headers too large")
            }
            Kind::NotImplemented => none(StatusCode::NOT_IMPLEMENTED, "not-implemented", "Not implemented"),
            Kind::Unavailable => later(StatusCode::SERVICE_UNAVAILABLE, "unavailable", "Service unavailable"),
            Kind::Preparing => {
                later(StatusCode::SERVICE_UNAVAILABLE, "preparing", "Not prepared yet; repeat the request")
            }
            Kind::Unknown => ProblemType {
                status: StatusCode::GATEWAY_TIMEOUT,
                slug: "unknown",
                title: "No reply in time; the request may have been applied",
                outcome: Outcome::Unknown,
                retry_after: false,
            },
            Kind::Forgotten => ProblemType {
                outcome: Outcome::Unknown,
                ..none(
                    StatusCode::GATEWAY_TIMEOUT,
                    "forgotten",
                    "The outcome of the first attempt is forgotten",
                )
            },
            Kind::DiskFull => none(StatusCode::INSUFFICIENT_STORAGE, "no-room", "Insufficient disk space"),
            Kind::OverQuota => none(StatusCode::INSUFFICIENT_STORAGE, "over-quota", "Quota exceeded"),
        }
    }
}

/// An unsuccessful response, for a person to act on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    pub(crate) kind: Kind,
    /// A sentence that says what to do, if there is something.
    pub(crate) detail: Cow<'static, str>,
    /// The part of the data that does not exist, for a 404 of data.
    pub(crate) missing: Option<Missing>,
    /// The current version, for a 412.
    pub(crate) current: Option<Version>,
    /// The methods that are allowed, for a 405.
    pub(crate) allow: Option<String>,
    /// How long the client should wait, for a 429 or 503, if that is known.
    pub(crate) retry_after: Option<Duration>,
    /// The item that has rejected a transaction.
    pub(crate) failed: Option<Failed>,
    /// Whether a shard has refused an update. Unlike other refusals, that is remembered for a repeat.
    pub(crate) is_refused_update: bool,
}

/// A list in a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Clause {
    If,
    Then,
}

/// The place of a condition or an operation in a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct Item {
    #[serde(rename = "in")]
    pub(crate) clause: Clause,
    /// Small, because every result of a handler has room for a problem.
    index: u16,
}

impl Item {
    pub(crate) fn new(clause: Clause, index: usize) -> Self {
        const { assert!(MAX_TXN_ITEMS <= u16::MAX as usize) };
        Self { clause, index: index as u16 }
    }

    pub(crate) fn index(self) -> usize {
        self.index.into()
    }
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.clause {
            Clause::If => write!(f, "condition {} of 'if'", self.index),
            Clause::Then => write!(f, "operation {} of 'then'", self.index),
        }
    }
}

/// The item that has rejected a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) struct Failed {
    #[serde(flatten)]
    pub(crate) item: Item,
    /// The version of the cell whose condition failed, if the cell exists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<Version>,
}

impl Problem {
    pub(crate) fn new(kind: Kind, detail: impl Into<Cow<'static, str>>) -> Self {
        Self {
            kind,
            detail: detail.into(),
            missing: None,
            current: None,
            allow: None,
            retry_after: None,
            failed: None,
            is_refused_update: false,
        }
    }

    /// Names the part of the request that the problem is about.
    pub(crate) fn about(self, part: impl fmt::Display) -> Self {
        Self { detail: format!("{part}: {}", self.detail).into(), ..self }
    }

    pub(crate) fn invalid(detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Kind::Invalid, detail)
    }

    /// Returns the problem of a part of the data that does not exist.
    pub(crate) fn missing(missing: Missing) -> Self {
        let detail = match missing {
            Missing::Table => "the table does not exist",
            Missing::Row => "the row does not exist in this table",
            Missing::Column => "the row has no such column",
        };
        Self { missing: Some(missing), ..Self::new(Kind::NotFound, detail) }
    }

    /// Returns the problem of a condition that did not hold for a cell, which is at version `current`, or
    /// absent.
    pub(crate) fn precondition_failed(current: Option<Version>) -> Self {
        let detail = match current {
            Some(version) => Cow::Owned(format!("the cell is at version {version}")),
            None => Cow::Borrowed("the cell does not exist"),
        };
        Self { current, ..Self::new(Kind::PreconditionFailed, detail) }
    }

    /// Returns the problem as JSON shows it.
    pub(crate) fn to_json(&self, request_id: Option<RequestId>) -> ProblemJson<'_> {
        let problem_type = self.kind.problem_type();
        ProblemJson {
            kind: format!("urn:quoring:problem:{}", problem_type.slug),
            title: problem_type.title,
            status: problem_type.status.as_u16(),
            detail: &self.detail,
            request_id,
            outcome: problem_type.outcome,
            missing: self.missing,
            failed: self.failed,
            version: self.failed.and_then(|failed| failed.version),
        }
    }
}

/// The members of `application/problem+json`.
#[derive(Debug, Serialize)]
pub(crate) struct ProblemJson<'a> {
    #[serde(rename = "type")]
    kind: String,
    title: &'static str,
    status: u16,
    detail: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    request_id: Option<RequestId>,
    outcome: Outcome,
    #[serde(skip_serializing_if = "Option::is_none")]
    missing: Option<Missing>,
    #[serde(skip_serializing_if = "Option::is_none")]
    failed: Option<Failed>,
    /// Repeats the version of `failed` at the place where a 412 in a batch has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<Version>,
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let kind = match &error {
            Error::NotLeader { .. } | Error::WrongShard { .. } | Error::Unavailable(_) => Kind::Unavailable,
            Error::Busy(_) => Kind::Busy,
            error if is_forgotten(error) => Kind::Forgotten,
            Error::Unknown(_) => Kind::Unknown,
            Error::Invalid(_) => Kind::Invalid,
            Error::Refused(_) => Kind::Refused,
            Error::NotFound(_) => Kind::NotFound,
            Error::DiskFull(_) => Kind::DiskFull,
        };
        Problem::new(kind, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use quoring_api::ids::Epoch;

    /// The contract, row by row: kind, status, outcome, whether there is a `Retry-After`.
    const CONTRACT: [(Kind, u16, Outcome, bool); 29] = [
        (Kind::Invalid, 400, Outcome::None, false),
        (Kind::Unauthorized, 401, Outcome::None, false),
        (Kind::Forbidden, 403, Outcome::None, false),
        (Kind::NotFound, 404, Outcome::None, false),
        (Kind::MethodNotAllowed, 405, Outcome::None, false),
        (Kind::RequestTimeout, 408, Outcome::None, false),
        (Kind::Refused, 409, Outcome::None, false),
        (Kind::Gone, 410, Outcome::None, false),
        (Kind::LengthRequired, 411, Outcome::None, false),
        (Kind::PreconditionFailed, 412, Outcome::None, false),
        (Kind::TooLarge, 413, Outcome::None, false),
        (Kind::UriTooLong, 414, Outcome::None, false),
        (Kind::UnsupportedMedia, 415, Outcome::None, false),
        (Kind::Misdirected, 421, Outcome::None, false),
        (Kind::OtherCluster, 421, Outcome::None, false),
        (Kind::KeyReused, 422, Outcome::None, false),
        (Kind::Locked, 423, Outcome::None, false),
        (Kind::FailedDependency, 424, Outcome::None, false),
        (Kind::PreconditionRequired, 428, Outcome::None, false),
        (Kind::Busy, 429, Outcome::None, true),
        (Kind::RateLimited, 429, Outcome::None, true),
        (Kind::HeadersTooLarge, 431, Outcome::None, false),
        (Kind::NotImplemented, 501, Outcome::None, false),
        (Kind::Unavailable, 503, Outcome::None, true),
        (Kind::Preparing, 503, Outcome::None, true),
        (Kind::Unknown, 504, Outcome::Unknown, false),
        (Kind::Forgotten, 504, Outcome::Unknown, false),
        (Kind::DiskFull, 507, Outcome::None, false),
        (Kind::OverQuota, 507, Outcome::None, false),
    ];

    #[test]
    fn the_table_is_as_the_contract_says() {
        assert_eq!(Kind::ALL.to_vec(), CONTRACT.map(|(kind, ..)| kind).to_vec());
        let mut slugs = BTreeSet::new();
        for (kind, status, outcome, retry_after) in CONTRACT {
            let problem_type = kind.problem_type();
            assert!(slugs.insert(problem_type.slug));
            assert_eq!(problem_type.status.as_u16(), status, "{kind:?}");
            assert_eq!((problem_type.outcome, problem_type.retry_after), (outcome, retry_after), "{kind:?}");
        }
    }

    #[test]
    fn every_error_has_its_status_and_keeps_its_outcome() {
        let text = || "why".to_owned();
        for (error, status) in [
            (Error::NotLeader { leader: None }, 503),
            (Error::WrongShard { epoch: Epoch(3) }, 503),
            (Error::Unavailable(text()), 503),
            (Error::Busy(text()), 429),
            (Error::Unknown(text()), 504),
            (Error::Invalid(text()), 400),
            (Error::Refused(text()), 409),
            (Error::NotFound(text()), 404),
            (Error::DiskFull(text()), 507),
        ] {
            let (outcome, sentence) = (error.outcome(), error.to_string());
            let problem = Problem::from(error);
            let problem_type = problem.kind.problem_type();
            assert_eq!((problem_type.status.as_u16(), problem_type.outcome), (status, outcome), "{sentence}");
            assert_eq!(problem.detail, sentence);
        }
    }
}
