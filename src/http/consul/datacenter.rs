//! The datacenter of a request, and the caller's rights to it. They are those to the table `consul/NAME`,
//! with a key in place of a row.

use std::sync::Arc;

use quoring_api::{format::ClusterVersion, names::NameRange};
use quoring_core::{
    auth::{Caller, DataRight},
    ring::map::IndexedMap,
    shard::consul::{self, Access, Op, Verb},
};

use crate::{
    cluster::router::across::{names, visible},
    http::{
        backend::Backend,
        error::{Kind, Problem},
        routing::{access, request::Call},
    },
};

/// The one node that Consul's clients see.
pub(super) const NODE: &str = "quoring";
/// The one check of that node, which always passes.
pub(super) const CHECK: &str = "serfHealth";

#[derive(Clone)]
pub(super) struct Datacenter {
    pub(super) name: String,
    /// The table of its rights, which is also the name of its row.
    pub(super) table: String,
}

/// Returns the map, if the cluster serves Consul's API.
pub(super) fn serving_map(backend: &Backend) -> Result<Arc<IndexedMap>, Problem> {
    backend.require_version(ClusterVersion::CONSUL)?;
    let map = backend.require_map()?;
    if map.all_settings().consul_datacenters.is_empty() {
        return Err(Problem::new(
            Kind::Refused,
            "Consul compatibility is off: 'consul_datacenters' is empty",
        ));
    }
    Ok(map)
}

impl Datacenter {
    /// Returns the datacenter that a request means.
    pub(super) fn of(call: &Call) -> Result<Self, Problem> {
        Self::named(call.backend(), call.params()?.get("dc")?)
    }

    /// Returns the datacenter for a parameter `dc`. A mistyped name must not show an empty store.
    pub(super) fn named(backend: &Backend, named: Option<&str>) -> Result<Self, Problem> {
        let (map, named) = (serving_map(backend)?, named.filter(|name| !name.is_empty()));
        match map
            .all_settings()
            .consul_datacenters
            .iter()
            .find(|name| named.is_none_or(|named| named == *name))
        {
            Some(name) => Ok(Self { name: name.to_owned(), table: consul::row(name) }),
            None => Err(Problem::new(
                Kind::Refused,
                format!(
                    "No path to datacenter {:?}; the setting 'consul_datacenters' does not name it",
                    format!("{:.100}", named.unwrap_or_default())
                ),
            )),
        }
    }

    /// Checks a right to a key, or to some key.
    pub(super) fn check(&self, caller: &Caller, right: DataRight, key: Option<&str>) -> Result<(), Problem> {
        access::check_data(caller, right, Some(&self.table), key)
    }

    /// Returns the access of a request that may name sessions.
    pub(super) fn session_access(&self, caller: &Caller) -> Access {
        let has_all = caller.may(|rights| rights.allows_table(DataRight::Write, &self.table));
        Access::new(caller.id().filter(|_| !has_all), None)
    }

    /// Returns the keys that a prefix may show, unless those are all.
    pub(super) fn visible(&self, caller: &Caller) -> Result<Option<Vec<NameRange>>, Problem> {
        self.check(caller, DataRight::List, None)?;
        self.check(caller, DataRight::Read, None)?;
        let patterns = visible::restriction(caller, &self.table);
        Ok(patterns.map(|patterns| names::allowed(&[NameRange::of_prefix("")], &patterns)))
    }

    /// Checks the rights to all operations, and returns the access of their transaction.
    pub(super) fn authorize(&self, caller: &Caller, ops: &[Op]) -> Result<Access, Problem> {
        let mut access = self.session_access(caller);
        let forbidden = |why: String| Err(Problem::new(Kind::Forbidden, why));
        for Op { key, verb, .. } in ops {
            match verb {
                Verb::GetTree => access.visible = self.visible(caller)?,
                Verb::DeleteTree
                    if caller.may(|rights| rights.allows_prefix(DataRight::Write, &self.table, key)) => {}
                Verb::DeleteTree => {
                    let table = &self.table;
                    return forbidden(format!(
                        "the token lacks the right 'write' on the rows \"{key}*\" of table {table:?}"
                    ));
                }
                verb if verb.writes() => self.check(caller, DataRight::Write, Some(key))?,
                _ => self.check(caller, DataRight::Read, Some(key))?,
            }
            if verb.content().is_some() && caller.token().is_some_and(|token| token.limits.has_quota()) {
                return forbidden(
                    "quotas do not count Consul's keys, so a token with a limit on stored bytes cannot write them".into(),
                );
            }
        }
        Ok(access)
    }
}
