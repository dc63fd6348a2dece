//! The calls about cells that only a transaction can express.

use bytes::Bytes;
use quoring_api::{
    command::{Condition, Version},
    error::Outcome,
};

use super::{BatchOp, Client, Error, GetResponse, Key, PutOptions, Transaction};

/// # Cells, through a transaction
impl Client {
    /// Reads up to 1,000 cells at one instant, and returns them in order; `None` for a missing one. The read
    /// is a [transaction](Client::transact), and so is linearizable whatever the client's consistency is.
    pub async fn get_many(&self, keys: &[Key<'_>]) -> Result<Vec<Option<GetResponse>>, Error> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let gets = keys.iter().copied().map(BatchOp::get).fold(Transaction::new(), Transaction::then);
        Ok(self.transact(&gets).await?.into_iter().map(|found| found.map(GetResponse::typed)).collect())
    }

    /// Works as [`Client::put_with`], and leaves the cell with the expiry that it has, if any. The options
    /// must have no TTL, and their condition can require no more than existence, absence or one version.
    pub async fn put_keeping_ttl(
        &self,
        key: Key<'_>,
        value: Bytes,
        options: &PutOptions,
    ) -> Result<Version, Error> {
        let invalid =
            |what| Error::invalid(self.server(), format!("a put that keeps its TTL takes no {what}"));
        if options.ttl_ms.is_some() {
            return Err(invalid("'ttl_ms'"));
        }
        let put = Transaction::new().then(options.applied_to(BatchOp::put(key, value)).keep_ttl());
        let put = match &options.condition {
            None | Some(Condition::Always) => put,
            Some(Condition::Exists) => put.if_exists(key),
            Some(Condition::Absent) => put.if_absent(key),
            Some(Condition::VersionIn(versions)) if matches!(versions[..], [version] if version > 0) => {
                put.if_version(key, versions[0])
            }
            Some(_) => return Err(invalid("condition on versions but one that the cell must have")),
        };
        let put = options.idempotency_key.iter().fold(put, Transaction::idempotency_key);
        let reply = self.transact(&put).await?.pop().flatten();
        reply.map(|reply| reply.version).ok_or_else(|| {
            Error::unexpected_response(self.server(), "a write without a version", Outcome::Unknown)
        })
    }
}
