//! The body of `/cluster/events`: what has happened in the cluster.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::diagnosis::Severity;
use crate::{ids::GroupId, schema::open};

/// The newest events.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ClusterEvents", transform = open)]
#[non_exhaustive]
pub struct Events {
    /// The events, the oldest first.
    pub events: Vec<Event>,
    /// `host:port` of the coordinators that did not answer, and may know further events.
    pub unreached: Vec<String>,
}

/// Something that has happened.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ClusterEvent", transform = open)]
#[non_exhaustive]
pub struct Event {
    /// When it was recorded, RFC 3339.
    pub time: String,
    /// Its id, which orders the events of one millisecond.
    pub id: String,
    /// The kind, for programs, such as `election`.
    pub kind: String,
    /// How urgent it was.
    pub severity: Severity,
    /// A sentence for people.
    pub text: String,
    /// Who asked for it: the name of the token, if there was one, and the client's address.
    pub by: Option<String>,
    /// `host:port` of the node that it is about, or that received the admin action.
    pub node: Option<String>,
    /// The shards that it is about, or the first of them.
    pub shards: Vec<GroupId>,
}
