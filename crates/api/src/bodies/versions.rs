//! The bodies of `/cluster/version`.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    error::Error,
    format::{ClusterVersion, VersionRange},
    ids::NodeId,
    strict::non_null,
};

/// The response of `GET /cluster/version`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Versions {
    /// The active version.
    pub version: ClusterVersion,
    /// Every node.
    pub nodes: Vec<NodeVersions>,
}

/// The cluster versions that a node's binary supports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct NodeVersions {
    /// The node's number.
    pub node: NodeId,
    /// `host:port`.
    pub addr: String,
    /// The versions that the node supports; null if it did not answer.
    pub supports: Option<VersionRange>,
}

impl Versions {
    /// Returns all members if each supports a version, else what to do about the first one that may not.
    pub fn supporters(&self, to: ClusterVersion) -> Result<BTreeSet<NodeId>, Error> {
        let judge = |NodeVersions { node, addr, supports }: &NodeVersions| match supports {
            Some(range) if range.check(to).is_ok() => Ok(*node),
            Some(range) => Err(format!("{addr} supports versions {range}, not {to}; upgrade it first")),
            None => Err(format!("{addr} does not answer, and may lack version {to}; start it, or remove it")),
        };
        self.nodes.iter().map(judge).collect::<Result<_, _>>().map_err(Error::Refused)
    }
}

/// The body of `POST /cluster/version`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Raise {
    /// The new version; by default the newest.
    #[serde(default, deserialize_with = "non_null")]
    #[schemars(with = "u32")]
    pub version: Option<u32>,
}
