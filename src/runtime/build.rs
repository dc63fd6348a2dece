//! Which binary this is. The steps of an upgrade, and the reader of a bug report, depend on that.

use std::fmt;

use schemars::JsonSchema;
use serde::Serialize;

/// The binary of a node.
#[derive(Debug, Clone, Copy, Serialize, JsonSchema)]
#[schemars(transform = quoring_api::schema::open)]
pub(crate) struct Build {
    /// Its version, such as `0.2.0`.
    pub(crate) version: &'static str,
    /// The commit that it was built from, with `-dirty` if the sources differed; null if that is unknown.
    pub(crate) commit: Option<&'static str>,
}

/// This binary. `deploy/commit.rs` finds the commit.
pub(crate) const BUILD: Build = Build {
    version: env!("CARGO_PKG_VERSION"),
    commit: match env!("QUORING_BUILT_FROM") {
        commit if commit.is_empty() => None,
        commit => Some(commit),
    },
};

impl fmt::Display for Build {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.commit {
            Some(commit) => write!(f, "{} ({commit})", self.version),
            None => f.write_str(self.version),
        }
    }
}
