//! What a response says about the lease of a cell.
//!
//! A cell arrives with the id of its lease as a [note](split_note). [`reveal`] replaces that note by what the
//! caller may know, and only such a note is shown. A route that forgets to call it thus shows no id.

use std::{collections::BTreeMap, time::Duration};

use futures_util::FutureExt as _;
use hyper::{
    HeaderMap,
    header::{HeaderName, HeaderValue},
};
use quoring_api::{
    bodies::leases::CellLease,
    command::{Cell, Timestamp},
};
use quoring_core::{
    auth::{Caller, Rights},
    shard::leases::{set_note, split_note},
};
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
    runtime::trace::{self, Phase},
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

/// Returns whether a lease owns a cell.
pub(super) fn is_leased(cell: &Cell) -> bool {
    split_note(cell).0.is_some()
}

/// Prepares the cells that a request has read for its response.
pub(super) async fn reveal(call: &Call, cells: Vec<&mut Cell>, consistency: Consistency) {
    // The repeat of a request must get the same response, and the end of a lease changes.
    let is_repeatable = !call.parts.method.is_safe() && call.parts.headers.contains_key(IDEMPOTENCY_KEY);
    reveal_to(&call.gateway.backend, &call.caller, cells, (!is_repeatable).then_some(consistency)).await;
}

/// Works as [`reveal`]. The ends of the leases are read only if a consistency is given.
pub(super) async fn reveal_to(
    backend: &Backend,
    caller: &Caller,
    mut cells: Vec<&mut Cell>,
    consistency: Option<Consistency>,
) {
    cells.retain(|cell| is_leased(cell));
    let lease_of = |cell: &Cell| LeaseId::stored(split_note(cell).0.unwrap_or_default().to_owned());
    let mut ends: BTreeMap<_, Option<Timestamp>> = cells.iter().map(|cell| (lease_of(cell), None)).collect();
    if let Some(consistency) = consistency.filter(|_| !ends.is_empty()) {
        let (backend, deadline) = (backend.without_session(), Instant::now() + LEASE_LOOKUP_TIMEOUT);
        let read = leases::ends(&backend, ends.keys().cloned().collect(), consistency, deadline).boxed();
        ends.extend(
            trace::opaque(Phase::Lookup, read).await.into_iter().map(|(lease, end)| (lease, Some(end))),
        );
    }
    for cell in cells {
        let lease = lease_of(cell);
        // A lease without an owner serves anybody who knows its id, so only root learns that one.
        let id =
            if caller.may(Rights::is_root) || lease.owner() == caller.id() { lease.as_str() } else { "" };
        let end = ends.get(&lease).copied().flatten().map(|end| end.0.to_string());
        set_note(cell, Some(&format!("{id} {}", end.unwrap_or_default())));
    }
}

/// Returns the id and the end of a cell's lease, as far as they are revealed; `None` if it has no lease.
fn revealed(cell: &Cell) -> Option<(Option<&str>, Option<Timestamp>)> {
    let (id, end) = split_note(cell).0?.split_once(' ').unwrap_or_default();
    Some((Some(id).filter(|id| !id.is_empty()), end.parse().ok().map(Timestamp)))
}

/// Returns the member `lease` of a cell in JSON.
pub(super) fn member(cell: &Cell) -> Option<CellLease> {
    revealed(cell).map(|(id, end)| CellLease::new(id.map(str::to_owned), end.map(response::rfc3339)))
}

/// Adds the headers about a cell's lease.
pub(super) fn add_headers(headers: &mut HeaderMap, cell: &Cell, now: impl FnOnce() -> Timestamp) {
    let Some((id, end)) = revealed(cell) else { return };
    headers.extend(HeaderValue::from_str(id.unwrap_or(HIDDEN)).ok().map(|id| (LEASE, id)));
    headers.extend(end.map(|end| (LEASE_EXPIRES, response::ttl_left(end, now()))));
}
