//! Refuses a request that is meant for another cluster.
//!
//! An advertised address may lead elsewhere from the client's machine. For example, a client reaches a
//! cluster through a tunnel, and discovers the node `127.0.0.1:8001`, where its own test cluster runs.

use hyper::{HeaderMap, header::HeaderName};
use uuid::Uuid;

use crate::http::{
    backend::Backend,
    error::{Kind, Problem},
};

const CLUSTER: HeaderName = HeaderName::from_static("quoring-cluster");

/// Checks the header `Quoring-Cluster`. This comes before authentication, because a 401 from another cluster
/// would make the client take its token for revoked.
pub(super) fn check(backend: &Backend, headers: &HeaderMap) -> Result<(), Problem> {
    for sent in headers.get_all(CLUSTER) {
        let meant = Uuid::try_parse_ascii(sent.as_bytes()).map_err(|_| {
            Problem::invalid("'Quoring-Cluster' must be a cluster's id, as GET /nodes shows it")
        })?;
        if backend.cluster()?.0 != meant {
            let detail = format!(
                "this node does not belong to the cluster {meant}, and nothing was done; a restored cluster has \
                 a new id"
            );
            return Err(Problem::new(Kind::OtherCluster, detail));
        }
    }
    Ok(())
}
