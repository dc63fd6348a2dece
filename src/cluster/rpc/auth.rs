//! Calls about tokens.

use std::collections::BTreeMap;

use quoring_api::{command::Timestamp, ids::Epoch};
use quoring_core::{
    auth::{Change, Credential, Token, TokenId},
    ring::map::ClusterMap,
};
use serde::{Deserialize, Serialize};

use super::{
    calls,
    coordinator::{Effect, LeaderRpc, leader_calls},
};

calls! {
    112 ChangeAuth => AuthChanged;
    113 GetTokens => Vec<TokenStatus>;
    114 ConfirmMap => Option<ClusterMap>;
    115 ReportUses => ();
    116 PrepareAuth => ();
}

leader_calls! {
    ChangeAuth: NotIdempotent,
    GetTokens: None,
    ConfirmMap: None,
    ReportUses: Idempotent,
}

/// Commits a change of the tokens, and sends the new map to every node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeAuth {
    /// The token of the caller.
    pub by: Option<Credential>,
    pub change: Change,
}

/// The reply to [`ChangeAuth`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthChanged {
    /// The token that has changed, unless it is gone.
    pub token: Option<TokenStatus>,
    /// `host:port` of each node that did not acknowledge the new map in time.
    pub unreached: Vec<String>,
}

/// Returns the tokens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetTokens {
    /// Selects the one with this name.
    pub name: Option<String>,
}

/// A token and its last use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenStatus {
    pub token: Token,
    /// Its last use.
    pub last_used: Option<Timestamp>,
}

/// Returns the map if it is newer than the caller's. The read is linearizable, unlike a heartbeat's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfirmMap {
    /// The epoch of the caller's map.
    pub epoch: Epoch,
}

/// Reports when tokens were used at the calling node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportUses {
    /// The last use of each.
    pub uses: BTreeMap<TokenId, Timestamp>,
}

/// Tells any node that tokens are about to be required. It refuses if it does not authenticate other nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrepareAuth;
