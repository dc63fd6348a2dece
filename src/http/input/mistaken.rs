//! Parameters by which other stores take a condition or a TTL. Unknown parameters are ignored, but to ignore
//! one of these would overwrite a value that the client means to guard, or keep it for ever.

use super::params::names;
use crate::http::error::Problem;

/// The names that ask for a condition, as [`normalized`]: those of etcd, Consul, Redis and memcached, and the
/// header or the member of a batch in the wrong place.
const CONDITIONS: [&str; 22] = [
    "cas",
    "casunique",
    "etag",
    "expectedversion",
    "ifabsent",
    "ifeq",
    "ifexists",
    "ifmatch",
    "ifnonematch",
    "ifnotexists",
    "ifpresent",
    "ifunmodifiedsince",
    "ifvalue",
    "ifversion",
    "nx",
    "prevexist",
    "prevexists",
    "previndex",
    "prevrevision",
    "prevvalue",
    "prevversion",
    "xx",
];

/// The names by which Consul takes and frees a lock.
const LOCKS: [&str; 2] = ["acquire", "release"];

/// The names that ask for a TTL, beside those that begin with `ttl` or `expir`.
const TTL_NAMES: [&str; 7] = ["ex", "exat", "lease", "maxage", "px", "pxat", "timetolive"];

/// What a write takes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Takes {
    /// Whether it takes `If-Match` and `If-None-Match`.
    pub(crate) conditions: bool,
    /// Whether it takes `?ttl=`.
    pub(crate) ttl: bool,
    /// Whether it takes `?expires_at=`.
    pub(crate) expires_at: bool,
    /// Whether it takes `?lease=`.
    pub(crate) lease: bool,
    /// Whether it only deletes, and so leaves nothing that could outlive a TTL.
    pub(crate) only_deletes: bool,
}

/// Refuses the query of a write if it asks for a condition or a TTL that the write would not have.
pub(crate) fn check(query: &str, takes: Takes) -> Result<(), Problem> {
    let is_taken = |name: &str| {
        (name == "ttl" && takes.ttl)
            || (name == "expires_at" && takes.expires_at)
            || (name == "lease" && takes.lease)
    };
    for name in names(query).filter(|name| !is_taken(name)) {
        if let Some(how) = right_form(&normalized(&name), takes) {
            let detail =
                format!("the parameter '{name:.40}' would have no effect, so nothing was done; {how}");
            return Err(Problem::invalid(detail));
        }
    }
    Ok(())
}

/// Returns a name in lower case and without separators: `if_version`, `If-Version` and `ifVersion` are one.
fn normalized(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).map(|letter| letter.to_ascii_lowercase()).collect()
}

fn right_form(name: &str, takes: Takes) -> Option<&'static str> {
    let is_ttl = TTL_NAMES.contains(&name) || name.starts_with("ttl") || name.starts_with("expir");
    Some(match name {
        _ if LOCKS.contains(&name) => {
            "take a lock by PUT /locks/NAME?lease=ID, and free it by a DELETE of the same URL"
        }
        _ if CONDITIONS.contains(&name) && takes.conditions => {
            "a condition is a header: If-Match: \"VERSION\" or * for a value that exists, or If-None-Match: * \
             for one that does not"
        }
        _ if CONDITIONS.contains(&name) => {
            "a condition is if_version in an operation of POST /batch, or the header If-Match on a single cell"
        }
        _ if !is_ttl || takes.only_deletes => return None,
        "lease" => "only a PUT of a cell, and a put in POST /txn, can give the cell to a lease",
        _ if takes.lease && !takes.ttl => "a lock lasts as long as its lease",
        _ if takes.ttl => "a TTL is ?ttl=30s, in lower case and with ms, s, m or h",
        _ => "a TTL is the member \"ttl\": \"30s\" of a put in POST /batch, or ?ttl=30s on a PUT",
    })
}
