//! What a response says about the lease of a cell.

use std::{collections::BTreeMap, time::Duration};

use futures_util::FutureExt as _;
use hyper::{
    HeaderMap,
    header::{HeaderName, HeaderValue},
};
use quoring_api::{bodies::leases::CellLease, command::Timestamp};
use quoring_core::auth::{Caller, Rights};
use tokio::time::Instant;

use crate::{
    cluster::router::{
        Consistency,
        leases::{self, LeaseId},
    },
    http::{
        backend::Backend,
        input::idempotency::IDEMPOTENCY_KEY,
        routing::{request::Call, response},
    },
    runtime::{
        read_cell::{Lease, ReadCell},
        trace::{self, Phase},
    },
};

/// The header that names a cell's lease.
const LEASE: HeaderName = HeaderName::from_static("quoring-lease");
/// The header that says what is left of that lease.
const LEASE_EXPIRES: HeaderName = HeaderName::from_static("quoring-lease-expires");
/// Stands in [`LEASE`] for the id of a lease that the caller may not use.
const HIDDEN: &str = "hidden";
/// How long a read waits to learn when leases end. The shard of a lease may be down while that of a cell is
/// not.
const LEASE_LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);

/// Completes the leases of the cells that a request has read: it decides which ids the caller may see, and
/// reads when the leases end. Without a consistency, the ends stay unknown.
pub(super) async fn reveal(
    backend: &Backend,
    caller: &Caller,
    cells: Vec<&mut ReadCell>,
    consistency: Option<Consistency>,
) {
    let owners: Vec<_> = cells
        .into_iter()
        .filter_map(|cell| cell.lease.as_deref_mut())
        .map(|lease| (LeaseId::stored(lease.id.clone()), lease))
        .collect();
    let mut ends: BTreeMap<_, Option<Timestamp>> = owners.iter().map(|(id, _)| (id.clone(), None)).collect();
    if let Some(consistency) = consistency.filter(|_| !ends.is_empty()) {
        let deadline = Instant::now() + LEASE_LOOKUP_TIMEOUT + 2 * backend.clock().distance();
        let backend = backend.without_session();
        let read = leases::ends(&backend, ends.keys().cloned().collect(), consistency, deadline).boxed();
        ends.extend(trace::opaque(Phase::Lookup, read).await.into_iter().map(|(id, end)| (id, Some(end))));
    }
    for (id, lease) in owners {
        // A lease without an owner serves anybody who knows its id, so only root learns that one.
        lease.is_id_visible = caller.may(Rights::is_root) || id.owner() == caller.id();
        lease.ends_at = ends.get(&id).copied().flatten();
    }
}

/// Returns the consistency at which a batch or a transaction reads the ends of leases. A request with an
/// idempotency key reads no ends, because its repeat must get the same response.
pub(super) fn consistency_for_results(call: &Call) -> Option<Consistency> {
    (!call.parts.headers.contains_key(IDEMPOTENCY_KEY)).then_some(Consistency::Linearizable)
}

/// Returns the JSON field `lease` of a cell.
pub(super) fn to_json(lease: &Lease) -> CellLease {
    CellLease::new(lease.is_id_visible.then(|| lease.id.clone()), lease.ends_at.map(response::rfc3339))
}

/// Adds the headers about a cell's lease.
pub(super) fn add_headers(headers: &mut HeaderMap, lease: &Lease, now: Timestamp) {
    let id = if lease.is_id_visible { &lease.id } else { HIDDEN };
    headers.extend(HeaderValue::from_str(id).ok().map(|id| (LEASE, id)));
    headers.extend(lease.ends_at.map(|end| (LEASE_EXPIRES, response::ttl_left(end, now))));
}
