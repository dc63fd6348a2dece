//! The calls of a restore. Each is safe to repeat.

use std::fmt::Display;

use bytes::Bytes;
use http::{HeaderValue, Method, StatusCode, uri::PathAndQuery};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::{Client, Error, IDEMPOTENCY_KEY, Request, Response};
use quoring_api::restore::{Progress, UPLOAD_FORMAT};
use quoring_api::{error::Outcome, format};

impl Client {
    /// Sends a part of the backup with this fingerprint to a cluster that awaits it.
    pub async fn upload(&self, backup: u128, upload: &impl Serialize) -> Result<Progress, Error> {
        self.post("/cluster/restore", backup, format::encode::<UPLOAD_FORMAT>(&(backup, upload)).into()).await
    }

    /// Executes a batch of writes. It fails with the problem of the first one that failed.
    pub async fn write_batch(&self, idempotency_key: u128, operations: Bytes) -> Result<(), Error> {
        let results: Vec<Value> = self.post("/batch", idempotency_key, operations).await?;
        let Some(problem) = results.iter().find(|result| result["status"] != 200) else { return Ok(()) };
        let status: StatusCode = problem["status"].to_string().parse().map_err(|why| self.unexpected(why))?;
        let headers = [(http::header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"))];
        let response =
            Response { status, headers: headers.into_iter().collect(), body: problem.to_string().into() };
        // Other operations, or an earlier attempt, may have taken effect.
        Err(Error::from_response(self.server(), &response, true).with_outcome(Outcome::Unknown))
    }

    async fn post<T: DeserializeOwned>(
        &self,
        path: &'static str,
        key: u128,
        body: Bytes,
    ) -> Result<T, Error> {
        let mut request = Request { body, ..Request::new(Method::POST, PathAndQuery::from_static(path)) };
        request.headers.insert(IDEMPOTENCY_KEY, key.to_string().parse().expect("digits are a header value"));
        serde_json::from_slice(&self.send(request).await?.body).map_err(|why| self.unexpected(why))
    }

    fn unexpected(&self, why: impl Display) -> Error {
        Error::unexpected_response(self.server(), why, Outcome::Unknown)
    }
}
