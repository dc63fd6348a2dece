//! The single requests about leases.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode, uri::PathAndQuery};
use quoring_api::{
    bodies::leases::{Lease, Leases, NewLease, ShownLease},
    command::Version,
    error::Outcome,
    units::format_duration_ms,
};
use tokio::time::Instant;

use super::{Client, Error, Key, PutOptions, Request, Scan, ScanOptions, url::Path, wait::duration_text};

/// How long the source of a secret may take to follow a rotation.
const ROTATION_LAG: Duration = Duration::from_secs(3);

fn lease_path(id: &str) -> Path {
    Path::new().segment("leases").segment(id)
}

pub(super) fn renewal_path(id: &str, ttl: Duration) -> PathAndQuery {
    lease_path(id).query(&[("ttl", Some(duration_text(ttl)))]).finish()
}

/// # Leases
impl Client {
    /// Creates a lease that lasts from 1 s to 24 h, and returns its id. [`Client::keep_lease`] also renews
    /// it.
    ///
    /// The request has no idempotency key, so any shard that is up can take the lease. A retry may leave an
    /// unused lease behind, which expires.
    pub async fn grant_lease(&self, ttl: Duration) -> Result<String, Error> {
        let path = Path::new().segment("leases").query(&[("ttl", Some(duration_text(ttl)))]);
        let response = self.send(Request::strict(Method::POST, path.finish())).await?;
        self.parse(&response, Outcome::Unknown).map(|NewLease { id }| id)
    }

    /// Lets a lease last `ttl` from now. A lease that has ended is [`Error::is_not_found`].
    pub async fn renew_lease(&self, id: &str, ttl: Duration) -> Result<(), Error> {
        self.send_for_ok(Request::write(Method::PATCH, renewal_path(id, ttl))).await
    }

    /// Returns the time that a lease has left. A lease that has ended is [`Error::is_not_found`].
    pub async fn show_lease(&self, id: &str) -> Result<Lease, Error> {
        self.json(Method::GET, lease_path(id)).await
    }

    /// Works as [`Client::show_lease`], and also lists all cells and locks of the lease.
    pub async fn describe_lease(&self, id: &str) -> Result<ShownLease, Error> {
        let mut lease: ShownLease = self.json(Method::GET, lease_path(id)).await?;
        while let Some(cursor) = lease.next.take() {
            let page: ShownLease =
                self.json(Method::GET, lease_path(id).query(&[("cursor", Some(cursor))])).await?;
            lease.cells.get_or_insert_default().extend(page.cells.into_iter().flatten());
            lease.locks.get_or_insert_default().extend(page.locks.into_iter().flatten());
            lease.next = page.next;
        }
        Ok(lease)
    }

    /// Ends a lease. Returns `true` if its cells and locks are gone already, and `false` if they will be. A
    /// lease that has ended before is [`Error::is_not_found`].
    pub async fn revoke_lease(&self, id: &str) -> Result<bool, Error> {
        let response = self.send(Request::write(Method::DELETE, lease_path(id).finish())).await?;
        match (response.status, &response.body[..]) {
            (StatusCode::ACCEPTED, _) => Ok(false),
            (_, b"OK") => Ok(true),
            _ => Err(Error::unexpected_response(self.server(), "a success without its OK", Outcome::Unknown)),
        }
    }

    /// Lists the leases of this client's token. Root gets all, and so does everybody if the cluster requires
    /// no tokens.
    pub fn list_leases(&self) -> Scan<Lease> {
        let read = |body: &[u8]| serde_json::from_slice(body).map(|Leases { leases, next }| (leases, next));
        self.detached()
            .scan(Path::new().segment("leases"), &ScanOptions::default(), read, |lease: &Lease| &lease.id)
    }

    /// Works as [`Client::put_with`], for a cell that is deleted when the lease ends. It cannot have a TTL as
    /// well, and a later put without the lease takes it back. A lease that has ended is
    /// [`Error::is_gone`].
    pub async fn put_leased(
        &self,
        key: Key<'_>,
        value: Bytes,
        lease: &str,
        options: &PutOptions,
    ) -> Result<Version, Error> {
        let query = [("lease", Some(lease.to_owned())), ("ttl", options.ttl_ms.map(format_duration_ms))];
        let mut request = Request { body: value, ..Request::write(Method::PUT, key.path_with(&query)) };
        if options.idempotency_key.is_none() {
            request.note_random_key();
        }
        self.written_version(&self.send_with(request, options).await?)
    }
}

impl Client {
    /// Revokes a lease, unless it has ended before.
    pub(super) async fn end_lease(&self, id: &str) -> Result<(), Error> {
        match self.revoke_lease(id).await {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns whether an error shows that the token is revoked, as far as a client can tell. A secret that
    /// has a source gets some time to be replaced. `refused_since` is the caller's memory of that.
    pub(super) fn is_revoked(&self, error: &Error, refused_since: &mut Option<Instant>) -> bool {
        let is_overdue = |since: &Instant| since.elapsed() >= ROTATION_LAG;
        error.is_unauthorized()
            && (!self.has_rotating_token() || is_overdue(refused_since.get_or_insert_with(Instant::now)))
    }
}
