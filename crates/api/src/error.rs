//! Errors of requests. Every layer must be able to tell whether a failed write may still take effect;
//! `http::error` turns that into a status.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::{Epoch, NodeId};

/// Whether a failed write may have been applied, now or later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum Outcome {
    /// The write was not applied and never will be.
    None,
    /// The write may have been applied, or may be applied later.
    Unknown,
}

/// Why a request failed. Every variant except [`Error::Unknown`] means that it was not applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Error {
    /// The node does not lead the group; `leader` is its best guess at the leader.
    #[error("not the leader of this shard")]
    NotLeader {
        /// The node to try next.
        leader: Option<NodeId>,
    },
    /// The node has no replica of the group, or the row is not in the group's arc: the map of the caller or
    /// of the node is out of date.
    #[error("the shard is not on this node (map epoch {epoch})")]
    WrongShard {
        /// The epoch of that node's map.
        epoch: Epoch,
    },
    /// The request cannot be served now: there is no leader or no majority, or the node is stopping.
    #[error("{0}")]
    Unavailable(String),
    /// A limit on work in flight, named in the text, is reached.
    #[error("too much work in flight: {0}")]
    Busy(String),
    /// The request may have taken effect, or may yet.
    #[error("{0}")]
    Unknown(String),
    /// The request is invalid in any state.
    #[error("{0}")]
    Invalid(String),
    /// The request is valid but refused in the current state; the text says why.
    #[error("{0}")]
    Refused(String),
    /// The object that the request names does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The request needs more disk space than is available.
    #[error("{0}")]
    DiskFull(String),
}

impl Error {
    /// Returns whether the write that failed with this error may have been applied.
    pub fn outcome(&self) -> Outcome {
        match self {
            Error::Unknown(_) => Outcome::Unknown,
            Error::NotLeader { .. }
            | Error::WrongShard { .. }
            | Error::Unavailable(_)
            | Error::Busy(_)
            | Error::Invalid(_)
            | Error::Refused(_)
            | Error::NotFound(_)
            | Error::DiskFull(_) => Outcome::None,
        }
    }
}

/// The failed attempts at one request. Once one of them may have taken effect, the request has an unknown
/// outcome, however later ones fail: a refusal may even be the result of that effect.
#[derive(Debug, Default)]
pub struct Attempts {
    unknown: Option<Error>,
}

impl Attempts {
    /// Records a failed attempt, and returns the error to report if it is the last one.
    pub fn fail(&mut self, error: Error) -> Error {
        if error.outcome() == Outcome::Unknown {
            self.unknown = Some(error.clone());
        }
        self.unknown.clone().unwrap_or(error)
    }

    /// Returns the error of an attempt that may have taken effect, if there was one.
    pub fn in_doubt(&self) -> Option<&Error> {
        self.unknown.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::check_variants;

    #[test]
    fn no_later_failure_hides_an_unknown_outcome() {
        let (mut attempts, refused) = (Attempts::default(), Error::Unavailable("connection refused".into()));
        assert_eq!(attempts.fail(refused.clone()), refused);
        let broken = attempts.fail(Error::Unknown("the connection broke".into()));
        assert_eq!(
            [attempts.fail(refused), attempts.fail(Error::NotFound("x".into()))],
            [broken.clone(), broken]
        );
    }

    #[test]
    fn errors_have_fixed_bytes() {
        let why = || "x".to_owned();
        check_variants(&[
            (Error::NotLeader { leader: Some(NodeId(300)) }, "00 | 01 ac02"),
            (Error::WrongShard { epoch: Epoch(300) }, "01 | ac02"),
            (Error::Unavailable(why()), "02 | 01 'x'"),
            (Error::Busy(why()), "03 | 01 'x'"),
            (Error::Unknown(why()), "04 | 01 'x'"),
            (Error::Invalid(why()), "05 | 01 'x'"),
            (Error::Refused(why()), "06 | 01 'x'"),
            (Error::NotFound(why()), "07 | 01 'x'"),
            (Error::DiskFull(why()), "08 | 01 'x'"),
        ]);
    }
}
