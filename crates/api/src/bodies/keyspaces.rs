//! The bodies of `/cluster/keyspaces`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    ids::{GroupId, WorkerId},
    schema::{forms::Rate, open},
    strict::integer,
};

/// A keyspace of etcd's API.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = open)]
#[non_exhaustive]
pub struct Keyspace {
    /// The keyspace's name.
    pub name: String,
    /// `open`, or `restoring` while a restore keeps its clients out.
    pub state: String,
    /// The current revision.
    pub revision: i64,
    /// The oldest revision that can be read; 0 before the first compaction.
    pub compacted_revision: i64,
    /// The size of the keys and of their history.
    pub size_bytes: u64,
    /// The size beyond which puts are refused.
    pub quota_bytes: u64,
    /// The history that automatic compaction keeps, such as `1h`. The field is absent while that is off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auto_compaction: Option<String>,
    /// The size of the largest request. The field is absent until it is set, and the limit is then 1.5 MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_request_bytes: Option<u32>,
    /// The number of keys.
    pub keys: u64,
    /// The number of leases.
    pub leases: u32,
    /// The number of requests that have changed keys. Unlike the revision, it never jumps.
    pub writes: u64,
    /// The shard that stores the keyspace.
    pub shard: GroupId,
    /// The worker that leads the shard, if it is known.
    #[schemars(with = "Option<String>")]
    pub leader: Option<WorkerId>,
    /// The certificates that reach other keys because of this request. Only a `PUT` can have this field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The response of `GET /cluster/keyspaces`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = open)]
#[non_exhaustive]
pub struct Keyspaces {
    /// The keyspaces, sorted by name.
    pub keyspaces: Vec<Keyspace>,
    /// The shards that did not answer. Their keyspaces are missing from the list.
    pub unavailable_shards: Vec<GroupId>,
}

/// The body of `PUT /cluster/keyspaces/{name}`. An omitted field changes nothing.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct KeyspaceSettings {
    /// The size beyond which puts are refused. A new keyspace has 2 GiB.
    #[schemars(with = "Option<Rate>")]
    pub quota: Option<Value>,
    /// A lower revision is raised to at least this one, which compacts all history and ends all watches.
    #[serde(default, deserialize_with = "integer")]
    pub min_revision: Option<u64>,
    /// The history that automatic compaction keeps, such as `1h`, or `off`, which is the default.
    pub auto_compaction: Option<String>,
    /// The size of the largest request, from 1.5 MiB, which is the default, to 3 MiB.
    #[schemars(with = "Option<Rate>")]
    pub max_request: Option<Value>,
    /// The common names of further client certificates that reach this keyspace. A name may end with `*`.
    pub certificates: Option<Vec<String>>,
}

/// The response of `DELETE /cluster/keyspaces/{name}/keys`. The Rust type is not for programs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = open, description = "What a request has deleted in a keyspace.")]
#[non_exhaustive]
#[doc(hidden)]
pub struct DeletedKeys {
    /// The number of keys that are known to be deleted.
    pub deleted: u64,
    /// The `cursor` with which the same request goes on, or null at the end of the range.
    pub next: Option<String>,
}
