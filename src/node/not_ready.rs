//! Why a node cannot serve yet, or no longer: the sentences that `/readyz` and the log show to an operator.

use parking_lot::Mutex;
use quoring_api::{error::Error, ids::ClusterId};
use quoring_core::{config::Address, coordinator::clock_skew};

use crate::{
    cluster::diagnosis::words,
    runtime::{authenticator::Denied, shell::quote},
};

/// The reason why a node is not ready. As a text it says what is wrong, and the remedy if there is one.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum NotReady {
    #[error("the node is stopping")]
    Stopping,
    #[error("the node is about to stop (stop_delay): it still serves requests, but send it no new ones")]
    AboutToStop,
    #[error("this node is asking the others whether its directory is still its own")]
    Greeting,
    #[error("the disk of this node does not complete its syncs in time")]
    SlowDisk,
    /// `blocked_by` says why the state cannot be discarded yet; it is empty if that is unknown.
    #[error(
        "{corruption}; check this node's disk. It leads only shards that no other node can, and its state \
         will be rebuilt from the other replicas{}{blocked_by}",
        but(.blocked_by)
    )]
    Corrupt { corruption: String, blocked_by: String },
    #[error(
        "the state of {0} of this node's groups is being rebuilt from the other replicas; if none of them has a \
         whole copy, stop this node and see docs/operations/recovery.md#a-lost-majority"
    )]
    Rebuilding(usize),
    /// Durable sequence numbers: that at which the store was opened, and the one reported before.
    /// `readmission` says how to add this node again, if it is a coordinator.
    #[error(
        "the directory of this node was rolled back: it was opened at durable sequence number {opened_at}, \
         but this node had reported {reported} before. It was restored from an older copy, or its disk lost \
         synced data, or a copy of it has taken its place. It lacks votes and log entries, so this node no longer \
         takes part in the cluster. Stop it, remove the directory, and {}",
        replacement(.readmission.as_deref())
    )]
    RolledBack { opened_at: u64, reported: u64, readmission: Option<String> },
    #[error(
        "this node was given up by quoring recover, and the cluster has gone on without it; its directory may \
         hold writes that were lost, and is never accepted again: start a new node on an empty one"
    )]
    GivenUp,
    /// The address of the original, by this node's map.
    #[error(
        "the directory of this node is a copy of that of the node at {0}, which still runs. Two nodes cannot \
         share an identity, so this one takes no part in the cluster, and its directory is never accepted again. \
         To add a node, start it on an empty directory; to move one, stop it before you copy its directory"
    )]
    Clone(String),
    #[error(
        "this node's directory belongs to cluster {own}, but the node at {addr} to cluster {theirs}, and clusters \
         never merge. To join that one, export this node's data if you need it, and start it \
         on an empty directory; to stay in this one, correct --peers or --join"
    )]
    Foreign { addr: String, theirs: ClusterId, own: ClusterId },
    /// The node has not agreed on the time with others.
    #[error("{0}")]
    NoAgreedTime(String),
    /// The node has reached too few others since it was started.
    #[error("{0}")]
    Isolated(String),
    #[error("{}", quoring_core::ring::restore::RESTORING)]
    Restoring,
    #[error("{}", quoring_core::ring::restore::STANDBY)]
    Standby,
    /// The node accepts no tokens.
    #[error("{0}")]
    TokensUnconfirmed(Denied),

    #[error("waiting for the cluster to be initialized")]
    AwaitingBootstrap,
    /// The coordinator group has not begun, or not with this coordinator.
    #[error("{0}")]
    Bootstrapping(String),
    #[error("this coordinator is waiting to be added: {}", admission(.0.as_str(), &[], false))]
    WaitingForAdmission(Address),
    /// The coordinator does not have the map from its own group yet.
    #[error("this coordinator is being added to the group")]
    BeingAdded,
    #[error("this coordinator is being removed from the cluster")]
    BeingRemoved,
    #[error(
        "this coordinator was removed from the cluster and cannot come back from its directory: start \
         a new one on an empty directory, with --join, and add it"
    )]
    Removed,

    #[error("this worker has not joined a cluster yet")]
    NotJoined,
    #[error("{0}")]
    JoinFailed(Error),
    /// Milliseconds by which the worker's clock differs from most others.
    #[error("{}", clock_skew::message(*.0))]
    WrongClock(i64),
    #[error("this worker is opening its replicas")]
    OpeningReplicas,
    #[error("the cluster is creating its first shards")]
    NoShards,

    #[error("the replicas of this node have not caught up since its start; /cluster shows leaders and moves")]
    CatchingUp,
    #[error("a replica of this node lacks its state, and cannot vote; `quoring status` shows the progress")]
    LacksState,
    #[error("the coordinator at this address has lost its directory; run `quoring coordinators add {}`", quote(.0.as_str()))]
    LostCoordinator(Address),
    #[error(
        "a group would lose its majority without this node; first bring back the nodes that are down or \
         full, and wait for the replicas that lack their state; `quoring status` names them"
    )]
    NeededForMajority,
}

fn but(blocked_by: &str) -> &'static str {
    if blocked_by.is_empty() { "" } else { ", but " }
}

/// Says how to add the coordinator at `addr` to the cluster of these members. The command names a `--server`
/// even if no member is known, because it must not inherit that of a user who has asked the newcomer.
pub(super) fn admission(addr: &str, members: &[&str], is_secure: bool) -> String {
    let urls: Vec<_> = members.iter().map(|member| words::url(member, is_secure)).collect();
    let (server, legend) = match members {
        [] => ("URL".to_owned(), " with that member's URL"),
        _ => (urls.join(","), ""),
    };
    format!(
        "at a member of the cluster, send POST /cluster/coordinators?addr={addr} or run \
         `quoring coordinators add {} --server {}`{legend}",
        quote(addr),
        quote(&server)
    )
}

/// Says how to replace a node whose directory is useless.
fn replacement(readmission: Option<&str>) -> String {
    match readmission {
        None => "start it with an empty one, as a new worker".to_owned(),
        Some(step) => format!("start it with an empty one; then {step}"),
    }
}

/// The reason why one role of a node is not ready, if there is one.
#[derive(Debug, Default)]
pub(crate) struct Readiness(Mutex<Option<NotReady>>);

impl Readiness {
    /// Returns the reason.
    pub(super) fn get(&self) -> Option<NotReady> {
        self.0.lock().clone()
    }

    /// Sets or clears the reason.
    pub(super) fn set(&self, reason: Option<NotReady>) {
        *self.0.lock() = reason;
    }
}
