//! Updates: changes of a value that its shard computes from the value before.

use bytes::Bytes;
use http::Method;
use quoring_api::{command::Version, error::Outcome, units::format_duration_ms};
use serde_json::Value;

use super::{BatchOp, Bounds, Client, Error, Key, PutOptions, Request, Response, value::number};

/// The result of an addition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sum {
    /// The new number.
    pub value: i64,
    /// The version of the write.
    pub version: Version,
}

/// # Updates
///
/// Each changes a value atomically, and counts once however often the client has to send it. A value of the
/// wrong kind, an overflow or a broken bound is [`Error::is_refused`]. The TTL and the content type in
/// [`PutOptions`] apply only to a cell that the update creates.
impl Client {
    /// Adds to a number, which is stored as decimal text. A missing cell counts as 0.
    pub async fn add(&self, key: Key<'_>, by: i64) -> Result<Sum, Error> {
        self.add_with(key, by, Bounds::default(), &PutOptions::default()).await
    }

    /// Works as [`Client::add`], with bounds and options.
    pub async fn add_with(
        &self,
        key: Key<'_>,
        by: i64,
        bounds: Bounds,
        options: &PutOptions,
    ) -> Result<Sum, Error> {
        let (value, version) =
            match self.send_in_body(key, options, || BatchOp::add(key, by).within(bounds)).await {
                Some(reply) => reply.map(|reply| (reply.number(), reply.version))?,
                None => {
                    let response =
                        self.send_update(key, "add", by.to_string().into(), bounds, options).await?;
                    (number(&response.body), self.written_version(&response)?)
                }
            };
        let value = value.ok_or_else(|| {
            Error::unexpected_response(self.server(), "an addition without its result", Outcome::Unknown)
        })?;
        Ok(Sum { value, version })
    }

    /// Appends to a value, and returns its version. A missing cell counts as empty.
    pub async fn append(&self, key: Key<'_>, bytes: Bytes) -> Result<Version, Error> {
        self.append_with(key, bytes, &PutOptions::default()).await
    }

    /// Works as [`Client::append`], with options.
    pub async fn append_with(
        &self,
        key: Key<'_>,
        bytes: Bytes,
        options: &PutOptions,
    ) -> Result<Version, Error> {
        if let Some(reply) = self.send_in_body(key, options, || BatchOp::append(key, bytes.clone())).await {
            return Ok(reply?.version);
        }
        self.written_version(&self.send_update(key, "append", bytes, Bounds::default(), options).await?)
    }

    /// Applies a JSON merge patch (RFC 7396) to a value, and returns its version. A missing cell counts as
    /// `null`.
    pub async fn merge(&self, key: Key<'_>, patch: &Value) -> Result<Version, Error> {
        self.merge_with(key, patch.to_string().into(), &PutOptions::default()).await
    }

    /// Works as [`Client::merge`], with options. The patch is JSON text, so it keeps its order and digits.
    pub async fn merge_with(
        &self,
        key: Key<'_>,
        patch: Bytes,
        options: &PutOptions,
    ) -> Result<Version, Error> {
        self.written_version(&self.send_update(key, "merge", patch, Bounds::default(), options).await?)
    }

    async fn send_update(
        &self,
        key: Key<'_>,
        op: &str,
        operand: Bytes,
        Bounds { min, max }: Bounds,
        options: &PutOptions,
    ) -> Result<Response, Error> {
        let path = key.path_with(&[
            ("op", Some(op.to_owned())),
            ("min", min.map(|min| min.to_string())),
            ("max", max.map(|max| max.to_string())),
            ("ttl", options.ttl_ms.map(format_duration_ms)),
        ]);
        self.send_with(Request { body: operand, ..Request::write(Method::PATCH, path) }, options).await
    }
}
