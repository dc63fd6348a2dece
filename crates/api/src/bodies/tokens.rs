//! The bodies of `/auth`: tokens, their rights and their limits.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    num::NonZeroU64,
};

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de::Error as _};

use crate::{
    limits::{MAX_GRANTS, MAX_TABLE_QUOTAS},
    schema::{
        forms::{NamePattern, NewTtl, Rate, Size, Time, Ttl},
        optional,
    },
    secret::Secret,
    strict::{Object, StringEnum, non_null},
};

/// The limits of a token. The default has none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = optional)]
pub struct Limits {
    /// Requests per second, at each node.
    pub requests_per_second: Option<NonZeroU64>,
    /// Bytes of request and response bodies per second, at each node.
    #[schemars(with = "Option<Rate>")]
    pub bytes_per_second: Option<NonZeroU64>,
    /// The quota of stored bytes in all rows that the token may write.
    #[schemars(with = "Option<Size>")]
    pub stored_bytes: Option<u64>,
    /// Quotas of stored bytes in whole tables, by their names.
    #[schemars(with = "BTreeMap<String, Size>", extend("maxProperties" = MAX_TABLE_QUOTAS))]
    pub tables: BTreeMap<String, u64>,
}

impl Limits {
    /// Returns whether stored bytes are limited.
    pub fn has_quota(&self) -> bool {
        self.stored_bytes.is_some() || !self.tables.is_empty()
    }

    /// Returns whether nothing is limited.
    pub fn is_empty(&self) -> bool {
        self.requests_per_second.is_none() && self.bytes_per_second.is_none() && !self.has_quota()
    }
}

/// A permission on rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum DataRight {
    /// Read their cells.
    Read,
    /// Change and remove their cells.
    Write,
    /// Find them in lists, as far as they may be read.
    List,
}

/// A permission on the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum ClusterRight {
    /// See its state.
    Read,
    /// Drain, remove and split, and change the coordinators.
    Operate,
    /// Register and add workers.
    Join,
}

impl DataRight {
    /// Every right of this kind.
    pub const ALL: [Self; 3] = [Self::Read, Self::Write, Self::List];
}

impl ClusterRight {
    /// Every right of this kind.
    pub const ALL: [Self; 3] = [Self::Read, Self::Operate, Self::Join];
}

impl fmt::Display for DataRight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(["read", "write", "list"][*self as usize])
    }
}

impl fmt::Display for ClusterRight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(["read", "operate", "join"][*self as usize])
    }
}

/// A new secret.
#[derive(Debug, Deserialize)]
pub struct Issued {
    /// The secret; the cluster cannot show it again.
    #[serde(deserialize_with = "secret")]
    pub secret: Secret,
    /// What the operator should check.
    #[serde(default)]
    pub warnings: Vec<String>,
}

fn secret<'de, D: Deserializer<'de>>(text: D) -> Result<Secret, D::Error> {
    <&str>::deserialize(text)?.parse().map_err(D::Error::custom)
}

/// The body of `POST /auth/tokens`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewToken {
    /// The token's name.
    #[schemars(extend("pattern" = "^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$"))]
    pub name: String,
    /// What it may do.
    #[schemars(with = "Rights")]
    pub rights: Vec<Object<UncheckedGrant>>,
    /// The time until it expires.
    #[schemars(with = "Option<Ttl>")]
    pub ttl: Option<String>,
}

/// The body of `PATCH /auth/tokens/{name}`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenPatch {
    /// The new permissions, which replace all existing ones.
    #[serde(default, deserialize_with = "non_null")]
    #[schemars(with = "Rights")]
    pub rights: Option<Vec<Object<UncheckedGrant>>>,
    /// The time from now until it expires. `null` and `"none"` remove the expiry.
    #[serde(default, deserialize_with = "non_null")]
    #[schemars(with = "Option<NewTtl>")]
    pub ttl: Option<Option<String>>,
}

/// A [`Grant`] in a request. It has the members of both kinds, so that an error can say what is wrong.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UncheckedGrant {
    /// See [`DataGrant::table`].
    #[serde(default, deserialize_with = "non_null")]
    pub table: Option<String>,
    /// See [`DataGrant::rows`].
    #[serde(default, deserialize_with = "non_null")]
    pub rows: Option<String>,
    /// See [`DataGrant::can`].
    #[serde(default, deserialize_with = "non_null")]
    pub can: Option<Vec<StringEnum<DataRight>>>,
    /// See [`ClusterGrant::cluster`].
    #[serde(default, deserialize_with = "non_null")]
    pub cluster: Option<Vec<StringEnum<ClusterRight>>>,
}

/// All permissions of a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Rights(#[schemars(length(max = MAX_GRANTS))] pub Vec<Grant>);

/// One entry of a token's permissions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
pub enum Grant {
    /// Permissions on rows.
    Data(DataGrant),
    /// Permissions on the cluster.
    Cluster(ClusterGrant),
}

/// Permissions on some rows of some tables.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DataGrant {
    /// A table name, or a prefix followed by `*`.
    #[schemars(with = "NamePattern")]
    pub table: String,
    /// The rows in each of these tables; by default all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "NamePattern")]
    pub rows: Option<String>,
    /// The permissions.
    pub can: BTreeSet<DataRight>,
}

/// Permissions on the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterGrant {
    /// The permissions.
    pub cluster: BTreeSet<ClusterRight>,
}

/// A token, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Token {
    /// The token's name.
    pub name: String,
    /// What it may do.
    pub rights: Rights,
    /// How much it may send and store.
    pub limits: Limits,
    /// When it was made.
    #[schemars(with = "Option<Time>")]
    pub created: String,
    /// When it stops being valid.
    #[schemars(with = "Option<Time>")]
    pub expires: Option<String>,
    /// When it was last used, if that is known.
    #[schemars(with = "Option<Time>")]
    pub last_used: Option<String>,
}

/// The response of `GET /auth/tokens`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Tokens {
    /// All tokens.
    pub tokens: Vec<Token>,
}

/// A token that has just got a secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct IssuedToken {
    /// The token.
    #[serde(flatten)]
    pub token: Token,
    /// What the operator should check, if tokens have just been required.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<String>")]
    pub warnings: Option<Vec<String>>,
}

/// A response with a new secret.
// The secret is borrowed, as a copy would not be zeroed. No `Debug` may show it.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Issued")]
pub struct WithSecret<'a, T> {
    /// The other JSON fields.
    #[serde(flatten)]
    pub body: T,
    /// The secret; the cluster cannot show it again.
    pub secret: &'a str,
}

/// The stored bytes that count against the quotas of a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Usage {
    /// The bytes in all rows that the token may write.
    pub stored_bytes: u64,
    /// The bytes in each table for which it has a quota.
    #[schemars(extend("maxProperties" = MAX_TABLE_QUOTAS))]
    pub tables: BTreeMap<String, u64>,
}
