//! Gives types to the errors that released forms carry only as text.
//!
//! [`CallError`], [`Error`] and [`Warning`] cannot gain a variant or a field, and released nodes send them.
//! Their [phrases] are therefore part of the protocol, and must not change. All other code matches on the
//! enums.

use std::io;

use quoring_api::error::Error;
use quoring_core::coordinator::status::single_points::{STOPS_COORDINATORS, Warning};
use rustix::io::Errno;

use super::peer::CallError;
use crate::runtime::phrases;

/// A known reason why no connection to a node was made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectFailure {
    /// No process listens at the address.
    PortClosed,
    /// The two nodes have different secrets, or only one node has a secret.
    OtherSecret,
    /// One node refuses the other's certificate, or only one node has TLS.
    Tls,
    /// The node at the address is not the node that the caller meant.
    OtherNode,
}

impl ConnectFailure {
    pub(crate) fn of(error: &CallError) -> Option<Self> {
        const OTHER_NODE: [&str; 4] =
            [phrases::OTHER_CLUSTER, phrases::NEW_NODE, phrases::OTHER_STORE, phrases::OTHER_ADDRESS];
        const TLS: [&str; 3] = [phrases::TLS_FAILED, phrases::REQUIRES_TLS, phrases::LACKS_TLS];
        match error {
            CallError::NotSent(why) if why.ends_with(&io::Error::from(Errno::CONNREFUSED).to_string()) => {
                Some(Self::PortClosed)
            }
            CallError::NotSent(why) | CallError::Refused(why) if why.contains(phrases::SAME_SECRET) => {
                Some(Self::OtherSecret)
            }
            CallError::NotSent(why) if TLS.iter().any(|phrase| why.contains(phrase)) => Some(Self::Tls),
            CallError::Refused(why) if OTHER_NODE.iter().any(|phrase| why.contains(phrase)) => {
                Some(Self::OtherNode)
            }
            _ => None,
        }
    }
}

/// An [`Error::Unavailable`] from a node that works, but is occupied by other requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Contention {
    /// A row was locked until the request's deadline.
    RowLocked,
    /// The node sends as many states to other replicas as it may.
    TooManyStates,
}

impl Contention {
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::RowLocked => "a row stayed locked by a transaction; one of its shards may be unavailable",
            Self::TooManyStates => "this node is already sending the maximum number of states",
        }
    }

    pub(crate) fn of(error: &Error) -> Option<Self> {
        let Error::Unavailable(why) = error else { return None };
        [Self::RowLocked, Self::TooManyStates].into_iter().find(|kind| why == kind.text())
    }
}

const FORGOTTEN: &str = "the shard no longer knows the outcome of this write, and has not applied it now; read \
                         the data before you send the write with another Idempotency-Key";

/// Returns the error for a write whose idempotency record may be gone. No retry can mend it.
pub(crate) fn forgotten() -> Error {
    Error::Unknown(FORGOTTEN.into())
}

pub(crate) fn is_forgotten(error: &Error) -> bool {
    matches!(error, Error::Unknown(why) if why == FORGOTTEN)
}

/// The error of a job whose backup was good once.
pub(crate) const BACKUP_LOST: &str =
    "it can no longer be restored, because it or a base was deleted or damaged";

/// The groups that a single point of failure would stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AtRisk {
    Coordinators,
    Shards,
}

impl AtRisk {
    pub(crate) fn of(warning: &Warning) -> Self {
        if warning.detail.contains(STOPS_COORDINATORS) { Self::Coordinators } else { Self::Shards }
    }
}

/// Returns whether a node is unready because it reaches too few coordinators.
pub(crate) fn lacks_coordinators(reason: &str) -> bool {
    [phrases::NO_COORDINATORS, phrases::NO_MAJORITY, phrases::NO_MAJORITY_OR_REPLICA]
        .iter()
        .any(|phrase| reason.contains(phrase))
}

#[cfg(test)]
mod tests {
    use super::{ConnectFailure::*, *};

    #[test]
    fn the_texts_of_released_nodes_get_their_types() {
        let not_sent =
            |errno| CallError::NotSent(format!("cannot connect to h:1: {}", io::Error::from(errno)));
        let refused = |why| CallError::Refused(format!("h:1 refuses this node: {why}"));
        for (error, kind) in [
            (not_sent(Errno::CONNREFUSED), Some(PortClosed)),
            (not_sent(Errno::HOSTUNREACH), None),
            (CallError::NotSent("cannot connect to h:1: TLS has failed: it expired".into()), Some(Tls)),
            (CallError::NotSent("cannot connect to certificates:1: no route".into()), None),
            (refused("the caller has no secret; give all nodes the same secret_file"), Some(OtherSecret)),
            (refused("this is node 5, not node 4, which is at another address"), Some(OtherNode)),
            (refused("node 6 is known with another store: the caller lost its directory"), None),
        ] {
            assert_eq!(ConnectFailure::of(&error), kind, "{error}");
        }

        let locked = "a row stayed locked by a transaction; one of its shards may be unavailable";
        let states = "this node is already sending the maximum number of states";
        assert_eq!(
            [locked, states, "no leader"].map(|why| Contention::of(&Error::Unavailable(why.into()))),
            [Some(Contention::RowLocked), Some(Contention::TooManyStates), None]
        );

        let warning =
            |what| Warning { detail: format!("the loss of h:1 would stop {what}"), remedy: String::new() };
        assert_eq!(AtRisk::of(&warning("the coordinators")), AtRisk::Coordinators);
        assert_eq!(AtRisk::of(&warning("shard 3")), AtRisk::Shards);
    }
}
