//! `/leases`, and the write of a cell that a lease owns. The protocol is in
//! [`crate::cluster::router::leases`].

use std::time::Duration;

use hyper::{
    StatusCode,
    header::{HeaderValue, LOCATION},
};
use quoring_api::{
    bodies::leases::{LeasePage, LeasedCell, NewLease, ShownLease},
    command::IdempotencyKey,
    format::ClusterVersion,
    lease::{LEASE_TABLE, LOCKS_TABLE, MAX_LEASE_MEMBERS, MAX_LEASE_TTL_MS, MIN_LEASE_TTL_MS, Member},
    names::{NameItem, NameRange, after_name},
};
use quoring_core::{
    auth::{DataRight, Rights},
    shard::leases::layout::{LEASE_ROWS, LIFE},
};
use tokio::time::Instant;

use super::claims::is_random;
use crate::{
    cluster::router::{
        Consistency,
        across::names::{self, NameSelection},
        leases::{
            self, LeaseId, Revoked, claims,
            members::{self, MAX_MEMBERS_PAGE},
        },
    },
    http::{
        audit::record::Subject,
        error::{Kind, Problem},
        input::{
            cursor::{Cursor, Listed},
            idempotency::idempotency_key,
            names::check_lease_id,
        },
        limits::DEFAULT_PAGE_ROWS,
        routing::{
            access,
            request::Call,
            response::{self, Response},
        },
    },
    runtime::metrics::LEASES_GRANTED_TOTAL,
};

/// How long a request waits to learn which members are stale. The shard of a member may be down.
const MEMBERS_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// `POST /leases`.
pub(crate) async fn grant(call: Call) -> Result<Response, Problem> {
    let ttl_ms = ttl_ms(&call)?;
    call.require_version(ClusterVersion::WATCHES)?;
    let key = key(&call, &["leases"], &[&ttl_ms.to_be_bytes()])?;
    let lease = leases::grant(call.backend(), (call.caller.id(), ttl_ms), key, call.deadline).await?;
    metrics::counter!(LEASES_GRANTED_TOTAL).increment(1);
    let id = lease.as_str().to_owned();
    call.audit.set_subjects([Subject { target: Some(id.clone()), ..Subject::default() }]);
    let location = HeaderValue::try_from(format!("/leases/{id}")).expect("hex digits are valid in a header");
    let mut response = response::json(&NewLease { id })?;
    *response.status_mut() = StatusCode::CREATED;
    response.headers_mut().insert(LOCATION, location);
    Ok(response)
}

/// `PATCH /leases/{id}`.
pub(crate) async fn renew(mut call: Call) -> Result<Response, Problem> {
    let ttl_ms = ttl_ms(&call)?;
    let lease = named(&mut call)?;
    let key = key(&call, &["leases", lease.as_str()], &[&ttl_ms.to_be_bytes()])?;
    check_members(&call, &lease, Purpose::Renewal).await?;
    let is_alive = leases::renew(call.backend(), (&lease, ttl_ms), key, call.deadline).await?;
    if is_alive { Ok(response::text("OK")) } else { Err(ended(Kind::NotFound)) }
}

/// `GET /leases/{id}`.
pub(crate) async fn show(mut call: Call) -> Result<Response, Problem> {
    let lease = named(&mut call)?;
    let (params, backend) = (call.params()?, call.backend());
    let listed = Listed::new(&format!("members\n{}", lease.as_str()), backend.cluster()?);
    let after = params.get("cursor")?.map(|text| Cursor::decode(text, listed)).transpose()?.map(|it| it.name);
    let limit = params.limit()?.unwrap_or(MAX_MEMBERS_PAGE).min(MAX_MEMBERS_PAGE);
    let (mut found, next) = members::page(backend, &lease, (after, limit), call.deadline).await?;
    found.retain(|member| {
        [DataRight::Read, DataRight::Write].iter().any(|right| check(&call, *right, member).is_ok())
    });
    found.sort();
    let (mut cells, mut locks) = (Vec::new(), Vec::new());
    for member in Box::pin(members::current(backend, &lease, found, lookup_deadline(&call))).await {
        match member {
            Member::Cell { table, row, column } => cells.push(LeasedCell::new(table, row, column)),
            Member::Lock(name) => locks.push(name),
        }
    }
    let left_ms = leases::remaining(backend, &lease, call.deadline).await?;
    let mut shown = shown(&call, &lease, left_ms.ok_or_else(|| ended(Kind::NotFound))?);
    shown.next = next.map(|name| Cursor::of_name(name).encode(listed));
    (shown.cells, shown.locks) = (Some(cells), Some(locks));
    call.json_of_read(&shown, &[])
}

/// Returns a lease without its members. Root also learns whose it is.
fn shown(call: &Call, lease: &LeaseId, expires_in_ms: u64) -> ShownLease {
    let map =
        call.backend().map().filter(|_| call.caller.token().is_some() && call.caller.may(Rights::is_root));
    let token = map.zip(lease.owner()).and_then(|(map, owner)| {
        map.auth.tokens.values().find(|token| token.id == owner).map(|token| token.name.clone())
    });
    ShownLease::new(lease.as_str().to_owned(), expires_in_ms, token)
}

fn lookup_deadline(call: &Call) -> Instant {
    Instant::now() + MEMBERS_LOOKUP_TIMEOUT.min(call.timeout / 4)
}

fn check(call: &Call, right: DataRight, member: &Member) -> Result<(), Problem> {
    let (table, row) = match member {
        Member::Cell { table, row, .. } => (table.as_str(), row),
        Member::Lock(name) => (LOCKS_TABLE, name),
    };
    access::check_data(&call.caller, right, Some(table), Some(row))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Renewal,
    Revocation,
}

/// Fails unless the caller may write all that a lease has. Its token may have lost rights since, and the end
/// of a lease decides when all of that is deleted.
///
/// A shard that is down may hide whether the lease still has a cell. A renewal passes then, because the lease
/// of a live client must outlast that outage, and a later renewal is checked again. A revocation is final.
async fn check_members(call: &Call, lease: &LeaseId, purpose: Purpose) -> Result<(), Problem> {
    let (backend, mut from) = (call.backend(), (!call.caller.may(Rights::is_root)).then_some(None));
    while let Some(after) = from {
        let part = (after, MAX_MEMBERS_PAGE);
        let (mut found, next) = match purpose {
            Purpose::Renewal => {
                Box::pin(members::page_for_renewal(backend, lease, part, call.deadline)).await?
            }
            Purpose::Revocation => members::page(backend, lease, part, call.deadline).await?,
        };
        found.retain(|member| check(call, DataRight::Write, member).is_err());
        match Box::pin(members::has_any(backend, lease, &found, lookup_deadline(call))).await {
            Some(true) => {
                let detail = "the token lacks the right 'write' on a cell or a lock of this lease; let the lease expire";
                return Err(Problem::new(Kind::Forbidden, detail));
            }
            None if purpose == Purpose::Revocation => {
                let detail = "this lease may have a cell or a lock that the token may not write, and its shard \
                              does not answer";
                return Err(Problem::new(Kind::Unavailable, detail));
            }
            _ => from = next.map(Some),
        }
    }
    Ok(())
}

/// `DELETE /leases/{id}`.
pub(crate) async fn revoke(mut call: Call) -> Result<Response, Problem> {
    let lease = named(&mut call)?;
    let (key, mut response) = (key(&call, &["leases", lease.as_str()], &[])?, response::text("OK"));
    check_members(&call, &lease, Purpose::Revocation).await?;
    match leases::revoke(call.backend(), &lease, key, call.deadline).await? {
        Revoked::Wholly => {}
        Revoked::Partly => *response.status_mut() = StatusCode::ACCEPTED,
        Revoked::Unknown => return Err(ended(Kind::NotFound)),
    }
    Ok(response)
}

/// `GET /leases`: the caller's leases, or all for root. The cursor may name another token's lease, and is
/// sealed then.
pub(crate) async fn list(call: Call) -> Result<Response, Problem> {
    let (params, backend, token) = (call.params()?, call.backend(), call.caller.token());
    let (limit, listed) =
        (params.limit()?.unwrap_or(DEFAULT_PAGE_ROWS), Listed::new("leases", backend.cluster()?));
    let decode = |text| {
        let unsealed = token.and_then(|token| Cursor::unseal(text, token));
        Cursor::decode(unsealed.as_deref().unwrap_or(text), listed)
    };
    let mut next = params.get("cursor")?.map(decode).transpose()?.map(|cursor| cursor.name);
    call.require_version(ClusterVersion::WATCHES)?;
    let from = params.ascending_after()?.map(|id| after_name(&format!("{LEASE_ROWS}{id}")));
    let selection = rows_with(LIFE, names::bounded(LEASE_ROWS, from.as_deref(), None));
    let (mut leases, late) = (Vec::new(), call.deadline - call.timeout / 2);
    'pages: loop {
        let page =
            names::page(backend, &selection, next.as_deref(), DEFAULT_PAGE_ROWS, call.deadline).await?;
        for item in page.items {
            let NameItem::Row(row) = item else { continue };
            let lease = LeaseId::stored(row.row.strip_prefix(LEASE_ROWS).unwrap_or_default().to_owned());
            if !call.caller.may(Rights::is_root) && lease.owner() != call.caller.id() {
                continue;
            }
            let expires_at = row.columns.first().and_then(|(_, life)| life.expires_at).unwrap_or_default();
            leases.push(shown(&call, &lease, expires_at.0.saturating_sub(backend.clock().now().0).max(1)));
            if leases.len() == limit as usize {
                next = Some(after_name(&row.row));
                break 'pages;
            }
        }
        next = page.next;
        if next.is_none() || Instant::now() >= late {
            break;
        }
    }
    let next = next.map(Cursor::of_name);
    let next = next.map(|next| token.map_or_else(|| next.encode(listed), |token| next.seal(listed, token)));
    call.json_of_read(&LeasePage::new(leases, next), &[])
}

/// Selects the rows in the table of leases that have a column.
pub(super) fn rows_with(column: &str, ranges: Vec<NameRange>) -> NameSelection {
    let all = NameSelection::all(LEASE_TABLE, Consistency::Linearizable);
    NameSelection { ranges, column: Some(column.into()), values: false, ..all }
}

fn named(call: &mut Call) -> Result<LeaseId, Problem> {
    let [id] = call.take_names()?;
    check_lease_id(&id)?;
    call.require_version(ClusterVersion::WATCHES)?;
    Ok(call.lease(&id))
}

/// Returns the lease in the parameter `lease`, if there is one.
pub(super) fn in_query(call: &Call) -> Result<Option<LeaseId>, Problem> {
    match call.params()?.get("lease")? {
        Some("") => {
            Err(Problem::invalid("'lease' must be the id of a lease; POST /leases?ttl=30s makes one"))
        }
        Some(id) => check_lease_id(id).map(|()| Some(call.lease(id))),
        None => Ok(None),
    }
}

fn ttl_ms(call: &Call) -> Result<u64, Problem> {
    let ttl_ms = call.params()?.ttl_ms().ok().flatten();
    ttl_ms
        .filter(|ms| (MIN_LEASE_TTL_MS..=MAX_LEASE_TTL_MS).contains(ms))
        .ok_or_else(|| Problem::invalid("a lease needs one 'ttl' from 1s to 24h, such as ?ttl=30s"))
}

/// Returns the idempotency key of a request whose meaning these parts decide.
pub(super) fn key(call: &Call, path: &[&str], parts: &[&[u8]]) -> Result<Option<IdempotencyKey>, Problem> {
    // No table has the empty name, so the scope is that of no cell.
    let scope = [&[LEASE_TABLE], path].concat();
    idempotency_key(call.caller.key_owner(), &call.parts.headers, &call.parts.method, &scope, |fingerprint| {
        parts.iter().fold(fingerprint, |fingerprint, part| fingerprint.part(part))
    })
}

/// Claims an idempotency key at the shard of a row, and returns the key for the request's transaction. The
/// home of that depends on the lease, so it would not notice that the key comes again with another lease, or
/// none. A random key needs no claim, but gives the same key for the transaction: its repeat may lack
/// `Prefer`.
///
/// A gateway of 0.4.0 knows a repeat only by its claim, so every key is claimed while such a gateway may run.
/// For example, Ann gets a lock here without a claim, and loses it to Bob. If her retry then reached 0.4.0,
/// that gateway would take the remembered grant for a new one, and tell her that she holds the lock.
pub(super) async fn claim(
    call: &Call,
    row: &str,
    key: Option<IdempotencyKey>,
) -> Result<Option<IdempotencyKey>, Problem> {
    let Some(key) = key else { return Ok(None) };
    if !is_random(call) || call.require_version(ClusterVersion::UNCLAIMED_KEYS).is_err() {
        claims::claim(call.backend(), (row, None), &key, call.deadline).await?;
    }
    Ok(Some(claims::of_transaction(&key)))
}

/// Returns the problem of a lease that cannot be used, with the status of this kind.
pub(super) fn ended(kind: Kind) -> Problem {
    Problem::new(
        kind,
        "the lease has ended, or this token has never had it; POST /leases?ttl=30s makes a new one",
    )
}

/// Returns the problem of a lease without room.
pub(super) fn full() -> Problem {
    let detail = format!("a lease may have {MAX_LEASE_MEMBERS} cells and locks; use a further lease");
    Problem::new(Kind::Refused, detail)
}
