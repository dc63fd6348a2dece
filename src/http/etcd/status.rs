//! The status that ends a call. Clients match the whole of a text that begins with `etcdserver: `, so its
//! cause goes into a header of its own.

use std::borrow::Cow;

use hyper::{
    HeaderMap, StatusCode,
    header::{HeaderName, HeaderValue},
};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use quoring_api::error::Error;
use quoring_core::shard::etcd::{Limit, Refusal};

use crate::{
    cluster::router::etcd::Failure,
    http::error::{Kind, Problem},
};

const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
/// The bytes of a text that gRPC escapes, beside those outside ASCII.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// The codes of gRPC that are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Code {
    Ok,
    Cancelled,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    ResourceExhausted,
    FailedPrecondition,
    OutOfRange,
    Unimplemented,
    Unavailable,
    Unknown,
    DeadlineExceeded,
    Unauthenticated,
}

/// The number and the name of each code, in the order of the variants.
pub(super) const CODES: [(&str, &str); 13] = [
    ("0", "OK"),
    ("1", "CANCELLED"),
    ("3", "INVALID_ARGUMENT"),
    ("5", "NOT_FOUND"),
    ("7", "PERMISSION_DENIED"),
    ("8", "RESOURCE_EXHAUSTED"),
    ("9", "FAILED_PRECONDITION"),
    ("11", "OUT_OF_RANGE"),
    ("12", "UNIMPLEMENTED"),
    ("14", "UNAVAILABLE"),
    ("2", "UNKNOWN"),
    ("4", "DEADLINE_EXCEEDED"),
    ("16", "UNAUTHENTICATED"),
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Status {
    pub(super) code: Code,
    /// What the data API would have answered. The audit log and the metrics of all requests go by that.
    pub(super) kind: Option<Kind>,
    /// The text that clients match. Without one, the cause is the message.
    text: &'static str,
    pub(super) cause: Cow<'static, str>,
}

const fn exact(code: Code, kind: Kind, text: &'static str) -> Status {
    Status { code, kind: Some(kind), text, cause: Cow::Borrowed("") }
}

const fn invalid(text: &'static str) -> Status {
    exact(Code::InvalidArgument, Kind::Invalid, text)
}

impl Status {
    pub(super) const OK: Self = Self { code: Code::Ok, kind: None, text: "", cause: Cow::Borrowed("") };
    /// The client has left, which is how most streams end.
    pub(super) const GONE: Self =
        Self { code: Code::Cancelled, kind: None, text: "", cause: Cow::Borrowed("") };
    pub(super) const INVALID: Self = invalid("");
    pub(super) const REFUSED: Self = exact(Code::FailedPrecondition, Kind::Refused, "");
    pub(super) const EXCEEDED: Self = exact(Code::ResourceExhausted, Kind::TooLarge, "");
    pub(super) const UNIMPLEMENTED: Self = exact(Code::Unimplemented, Kind::NotImplemented, "");
    /// A client resumes its watches after this status, but not after [`Self::NO_LEADER`].
    pub(super) const UNAVAILABLE: Self = exact(Code::Unavailable, Kind::Unavailable, "");
    pub(super) const NO_LEADER: Self = exact(Code::Unavailable, Kind::Unavailable, "etcdserver: no leader");
    /// The only status after which a change may have been applied.
    pub(super) const TIMED_OUT: Self =
        exact(Code::Unavailable, Kind::Unknown, "etcdserver: request timed out");
    pub(super) const BUSY: Self = exact(Code::ResourceExhausted, Kind::Busy, "etcdserver: too many requests");
    pub(super) const DENIED: Self =
        exact(Code::PermissionDenied, Kind::Forbidden, "etcdserver: permission denied");
    pub(super) const TOO_LARGE: Self =
        exact(Code::InvalidArgument, Kind::TooLarge, "etcdserver: request is too large");
    pub(super) const NOT_FOUND: Self = exact(Code::NotFound, Kind::NotFound, "");
    pub(super) const LATE: Self = exact(Code::DeadlineExceeded, Kind::Refused, "context deadline exceeded");
    /// The code of the errors of locks and elections.
    pub(super) const FAILED: Self = exact(Code::Unknown, Kind::Refused, "");
    /// A client goes on without a token.
    pub(super) const NO_AUTH: Self =
        exact(Code::FailedPrecondition, Kind::Refused, "etcdserver: authentication is not enabled");
    pub(super) const WRONG_PASSWORD: Self = exact(
        Code::InvalidArgument,
        Kind::Unauthorized,
        "etcdserver: authentication failed, invalid user ID or password",
    );
    /// A client logs in after this status and after the next one.
    pub(super) const NO_TOKEN: Self =
        exact(Code::InvalidArgument, Kind::Unauthorized, "etcdserver: user name is empty");
    pub(super) const WRONG_TOKEN: Self =
        exact(Code::Unauthenticated, Kind::Unauthorized, "etcdserver: invalid auth token");
    const FULL: Self =
        exact(Code::ResourceExhausted, Kind::OverQuota, "etcdserver: mvcc: database space exceeded");

    pub(super) fn because(self, cause: impl Into<Cow<'static, str>>) -> Self {
        Self { cause: cause.into(), ..self }
    }

    /// Returns the status of an answer that does not belong to its request.
    pub(super) fn unexpected() -> Self {
        Self::TIMED_OUT.because("the shard has sent an unexpected reply")
    }

    /// Returns whether the same request may succeed a little later.
    pub(super) fn is_passing(&self) -> bool {
        self.code == Code::Unavailable || self.kind == Some(Kind::Busy)
    }

    pub(super) fn message(&self) -> &str {
        if self.text.is_empty() { &self.cause } else { self.text }
    }

    pub(super) fn http(&self) -> StatusCode {
        self.kind.map_or(StatusCode::OK, |kind| kind.problem_type().status)
    }

    pub(super) fn to_headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(GRPC_STATUS, HeaderValue::from_static(CODES[self.code as usize].0));
        let texts = [self.text, &*self.cause].into_iter().filter(|text| !text.is_empty());
        for (text, name) in texts.zip(["grpc-message", "quoring-cause"]) {
            if let Ok(text) = utf8_percent_encode(text, ESCAPED).to_string().try_into() {
                headers.insert(name, text);
            }
        }
        if self.code == Code::Unimplemented {
            headers.insert("grpc-accept-encoding", HeaderValue::from_static("identity"));
        }
        headers
    }
}

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Self {
        let out_of_range = |text| exact(Code::OutOfRange, Kind::Invalid, text);
        match refusal {
            Refusal::Compacted(_) => out_of_range("etcdserver: mvcc: required revision has been compacted"),
            Refusal::FutureRevision => {
                out_of_range("etcdserver: mvcc: required revision is a future revision")
            }
            Refusal::KeyNotProvided => invalid("etcdserver: key is not provided"),
            Refusal::KeyNotFound => invalid("etcdserver: key not found"),
            Refusal::ValueProvided => invalid("etcdserver: value is provided"),
            Refusal::LeaseProvided => invalid("etcdserver: lease is provided"),
            Refusal::DuplicateKey => invalid("etcdserver: duplicate key given in txn request"),
            Refusal::LeaseNotFound => {
                exact(Code::NotFound, Kind::NotFound, "etcdserver: requested lease not found")
            }
            Refusal::LeaseExists => Self { text: "etcdserver: lease already exists", ..Self::REFUSED },
            Refusal::Full | Refusal::Sweeping => Self::FULL.because("the keyspace has reached its quota"),
            Refusal::Exceeds(limit) => match limit {
                Limit::LeaseTtl => out_of_range("etcdserver: too large lease TTL"),
                Limit::Operations => invalid("etcdserver: too many operations in txn request"),
                Limit::KeyBytes => Self::INVALID,
                _ => Self::EXCEEDED,
            }
            .because(limit.to_string()),
            Refusal::Removed => Self::DENIED.because("the keyspace was removed"),
            Refusal::Restoring => Self::UNAVAILABLE.because("the keyspace is being restored"),
            Refusal::NeedsRoom => Self::EXCEEDED.because("the answer has too many keys; set a limit"),
            _ => Self::unexpected(),
        }
    }
}

impl From<Problem> for Status {
    fn from(Problem { kind, detail, .. }: Problem) -> Self {
        let status = match kind {
            Kind::Unauthorized | Kind::Forbidden => Self::DENIED,
            Kind::Busy | Kind::RateLimited => Self::BUSY,
            Kind::Unavailable => Self::UNAVAILABLE,
            Kind::Unknown | Kind::Forgotten => Self::TIMED_OUT,
            Kind::DiskFull => Self::FULL,
            Kind::Invalid => Self::INVALID,
            Kind::TooLarge => Self::TOO_LARGE,
            _ => Self::REFUSED,
        };
        Self { kind: Some(kind), cause: detail, ..status }
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        Problem::from(error).into()
    }
}

impl From<Failure> for Status {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Refused(refusal) => refusal.into(),
            Failure::Failed(error) => match Self::from(error) {
                Self { kind: Some(Kind::Unavailable), cause, .. } => Self::NO_LEADER.because(cause),
                status => status,
            },
        }
    }
}

impl From<prost::DecodeError> for Status {
    fn from(error: prost::DecodeError) -> Self {
        Self::INVALID.because(error.to_string())
    }
}

impl From<h2::Error> for Status {
    fn from(_: h2::Error) -> Self {
        Self::GONE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failure_without_effect_says_no_leader() {
        let cause = || "100 % é\n".to_owned();
        for (error, code, text) in [
            (Error::Unavailable(cause()), "14", "etcdserver: no leader"),
            (Error::Unknown(cause()), "14", "etcdserver: request timed out"),
            (Error::Busy(cause()), "8", "etcdserver: too many requests"),
            (Error::DiskFull(cause()), "8", "etcdserver: mvcc: database space exceeded"),
        ] {
            let headers = Status::from(Failure::Failed(error)).to_headers();
            let header = |name: &str| headers[name].to_str().unwrap();
            assert_eq!((header("grpc-status"), header("grpc-message")), (code, text));
            assert!(header("quoring-cause").contains("100 %25 %C3%A9%0A"));
        }
    }
}
