//! What a token may do. Grants only add up: none takes away what another one gives.

use std::collections::BTreeSet;

use quoring_api::{
    bodies::tokens::{ClusterRight, DataRight},
    command::{Names, RowSet},
    limits::MAX_GRANTS,
};
use serde::{Deserialize, Serialize};

/// The most bytes of all patterns of a token: every map carries them.
const MAX_PATTERN_BYTES: usize = 4 << 10;

/// The error for rights that no token can have.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRights {
    /// A text is no [`Pattern`].
    #[error("'table' and 'rows' must be a name, or the beginning of names followed by one '*'")]
    Pattern,
    /// A limit is exceeded.
    #[error("a token has at most {MAX_GRANTS} rights, with {MAX_PATTERN_BYTES} bytes of names in all")]
    TooMany,
}

/// One name or, with a `*` at its end, all names that begin with the rest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pattern(String);

impl Pattern {
    /// Checks a pattern. A `*` before the end is refused, because its author expects it to match more.
    pub fn new(text: impl Into<String>) -> Result<Self, InvalidRights> {
        let pattern = Self(text.into());
        let is_valid = !pattern.0.is_empty() && !pattern.prefix().contains('*');
        if is_valid { Ok(pattern) } else { Err(InvalidRights::Pattern) }
    }

    /// Returns the pattern of all names.
    pub fn all() -> Self {
        Self("*".into())
    }

    /// Returns the pattern as it is written.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether every name matches.
    pub fn is_all(&self) -> bool {
        self.0 == "*"
    }

    /// Returns the beginning that all matching names share.
    pub fn prefix(&self) -> &str {
        self.0.strip_suffix('*').unwrap_or(&self.0)
    }

    /// Returns whether a name matches.
    pub fn matches(&self, name: &str) -> bool {
        self.0.strip_suffix('*').map_or_else(|| self.0 == name, |prefix| name.starts_with(prefix))
    }

    fn names(&self) -> Names {
        self.0
            .strip_suffix('*')
            .map_or_else(|| Names::One(self.0.clone()), |prefix| Names::Prefix(prefix.into()))
    }

    /// Returns the pattern of the names that match both. Two patterns are disjoint, or one contains the
    /// other; it then matches the other's text, because a prefix has no `*`.
    fn intersection<'a>(&'a self, other: &'a Self) -> Option<&'a Self> {
        if self.matches(&other.0) { Some(other) } else { other.matches(&self.0).then_some(self) }
    }
}

/// One entry of a token's rights.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Grant {
    /// Rights to some rows of some tables.
    Data {
        /// The tables.
        table: Pattern,
        /// The rows in each of them.
        rows: Pattern,
        /// The rights.
        can: BTreeSet<DataRight>,
    },
    /// Rights to the cluster.
    Cluster(BTreeSet<ClusterRight>),
}

/// All rights of a token.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rights(Vec<Grant>);

impl Rights {
    /// Checks grants against the limits.
    pub fn new(grants: Vec<Grant>) -> Result<Self, InvalidRights> {
        let bytes = grants.iter().map(|grant| match grant {
            Grant::Data { table, rows, .. } => table.0.len() + rows.0.len(),
            Grant::Cluster(_) => 0,
        });
        let fits = grants.len() <= MAX_GRANTS && bytes.sum::<usize>() <= MAX_PATTERN_BYTES;
        if fits { Ok(Self(grants)) } else { Err(InvalidRights::TooMany) }
    }

    /// Returns every right.
    pub fn root() -> Self {
        let data = Grant::Data { table: Pattern::all(), rows: Pattern::all(), can: DataRight::ALL.into() };
        Self(vec![data, Grant::Cluster(ClusterRight::ALL.into())])
    }

    /// Returns the grants.
    pub fn grants(&self) -> &[Grant] {
        &self.0
    }

    /// Returns whether no right is missing. Only such a token manages tokens, so none gains a right that way.
    pub fn is_root(&self) -> bool {
        DataRight::ALL.into_iter().all(|right| self.allows_everywhere(right))
            && ClusterRight::ALL.into_iter().all(|right| self.allows_cluster(right))
    }

    /// Returns whether no list hides anything.
    pub fn sees_all(&self) -> bool {
        self.allows_everywhere(DataRight::List) && self.allows_everywhere(DataRight::Read)
    }

    /// Returns whether a right to the cluster is granted.
    pub fn allows_cluster(&self, right: ClusterRight) -> bool {
        self.0.iter().any(|grant| matches!(grant, Grant::Cluster(can) if can.contains(&right)))
    }

    /// Returns whether a right to a row is granted. `None` asks for some table, or for some row.
    pub fn allows(&self, right: DataRight, table: Option<&str>, row: Option<&str>) -> bool {
        self.scopes(right).any(|(tables, rows)| {
            table.is_none_or(|table| tables.matches(table)) && row.is_none_or(|row| rows.matches(row))
        })
    }

    /// Returns whether a right to all rows of a table is granted.
    pub fn allows_table(&self, right: DataRight, table: &str) -> bool {
        self.rows(right, table).any(Pattern::is_all)
    }

    /// Returns whether a right to all rows of a table that begin with a prefix is granted.
    pub fn allows_prefix(&self, right: DataRight, table: &str, prefix: &str) -> bool {
        self.rows(right, table).any(|rows| rows.0.ends_with('*') && rows.matches(prefix))
    }

    /// Returns the rows that a list of a table may show: those that may be both listed and read.
    pub fn visible_rows<'a>(&'a self, table: &'a str) -> Vec<&'a Pattern> {
        let mut visible = Vec::new();
        for listed in self.rows(DataRight::List, table) {
            for both in self.rows(DataRight::Read, table).filter_map(|read| read.intersection(listed)) {
                if !visible.contains(&both) {
                    visible.push(both);
                }
            }
        }
        visible
    }

    /// Returns the rows that may be written.
    pub fn writable_rows(&self) -> Vec<RowSet> {
        let scopes = self.scopes(DataRight::Write);
        scopes.map(|(tables, rows)| RowSet { tables: tables.names(), rows: rows.names() }).collect()
    }

    fn allows_everywhere(&self, right: DataRight) -> bool {
        self.scopes(right).any(|(table, rows)| table.is_all() && rows.is_all())
    }

    fn rows<'a>(&'a self, right: DataRight, table: &'a str) -> impl Iterator<Item = &'a Pattern> {
        self.scopes(right).filter(move |(tables, _)| tables.matches(table)).map(|(_, rows)| rows)
    }

    /// Returns the tables and rows of each grant of a right.
    fn scopes(&self, right: DataRight) -> impl Iterator<Item = (&Pattern, &Pattern)> {
        self.0.iter().filter_map(move |grant| match grant {
            Grant::Data { table, rows, can } if can.contains(&right) => Some((table, rows)),
            _ => None,
        })
    }
}
