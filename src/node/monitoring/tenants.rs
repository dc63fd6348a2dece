//! The gauges and findings about the certificates of etcd's clients.

use quoring_api::{bodies::diagnosis::Finding, ids::GroupId, text::printable};
use quoring_core::shard::etcd::Status;

use super::faults::own;
use crate::{
    cluster::diagnosis::{
        kinds::{CLIENT_CERTIFICATE_EXPIRING, KEYSPACE_UNCONFIRMED},
        words,
    },
    node::state::Node,
    runtime::metrics::{CLIENT_CERTIFICATES_EXPIRING, UNCONFIRMED_KEYSPACES},
};

/// Sets the gauges. `led` has the keyspaces whose shards are led here.
pub(super) fn update_gauges(node: &Node, led: &[(GroupId, Status)]) {
    metrics::gauge!(UNCONFIRMED_KEYSPACES).set(unconfirmed(node, led).len() as f64);
    metrics::gauge!(CLIENT_CERTIFICATES_EXPIRING).set(node.authenticator.expiring.list().len() as f64);
}

pub(super) fn findings(node: &Node, led: &[(GroupId, Status)]) -> impl Iterator<Item = Finding> {
    [of_unconfirmed(&unconfirmed(node, led)), of_expiring(node)].into_iter().flatten()
}

/// Returns the certificates that still reach unconfirmed keyspaces, if one of them misses a keyspace here.
fn unconfirmed(node: &Node, led: &[(GroupId, Status)]) -> Vec<String> {
    let Some(map) = node.router.map().filter(|map| !map.auth.enabled) else { return Vec::new() };
    let choice = &map.all_settings().keyspaces;
    let names = || choice.unconfirmed.iter().filter(|name| choice.assigned(name, false).is_none());
    let is_beside_another = names().any(|name| led.iter().any(|(_, other)| other.name != *name));
    names().filter(|_| is_beside_another).cloned().collect()
}

/// The finding names no node, so that those of several nodes are equal and appear once.
fn of_unconfirmed(names: &[String]) -> Option<Finding> {
    let first = names.first()?;
    Some(KEYSPACE_UNCONFIRMED.finding(
        format!(
            "the name of a client certificate has opened a keyspace of its own, which shares no keys or locks with \
             the others: {}",
            words::list(names)
        ),
        format!(
            "send the certificates of one application to one keyspace with quoring keyspace assign KEYSPACE \
             NAME...; if a keyspace is meant to be separate, run `quoring keyspace confirm {first}`"
        ),
    ))
}

fn of_expiring(node: &Node) -> Option<Finding> {
    let all = node.authenticator.expiring.list();
    let ((seconds, name), others) = all.split_first()?;
    let when = match u64::try_from(*seconds) {
        Ok(seconds) => format!("expires within {}", words::counted(seconds.div_ceil(86_400).max(1), "day")),
        Err(_) => "has expired".to_owned(),
    };
    let mut detail = format!("the certificate of the etcd client {} {when}", printable::line(name));
    if !others.is_empty() {
        detail +=
            &format!("; next are {}", words::list(others.iter().map(|(_, name)| printable::line(name))));
    }
    let remedy =
        "give the client a new certificate, as with quoring keyspace create NAME --renew, and restart it";
    Some(own(node, CLIENT_CERTIFICATE_EXPIRING, detail, remedy.to_owned()))
}
