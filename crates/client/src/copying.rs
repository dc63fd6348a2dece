//! The calls by which a restore compares and writes data. A [`Target`](super::Target) repeats them.

use bytes::Bytes;
use http::StatusCode;
use quoring_api::error::Outcome;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;

use super::{Client, Error, Request, batch::parse_result};

impl Client {
    /// Executes a batch of `count` operations that is JSON already, and that writes if it has a key. Each
    /// result is a success, a missing cell or a failed condition: any other problem fails the call. The key
    /// must have been drawn at random for this body.
    #[doc(hidden)]
    pub async fn decide_batch(
        &self,
        idempotency_key: Option<u128>,
        body: Bytes,
        count: usize,
    ) -> Result<Vec<Value>, Error> {
        let request = Request { body, ..Request::of_operations("/batch", idempotency_key) };
        // Beside a write that has failed, others may have taken effect.
        let outcome = if idempotency_key.is_some() { Outcome::Unknown } else { Outcome::None };
        let response = self.send_judged(request, idempotency_key.is_some(), |_, result| result).await?;
        let results: Vec<Value> = self.parse(&response, outcome)?;
        let failed =
            results.iter().find(|result| !matches!(result["status"].as_u64(), Some(200 | 404 | 412 | 424)));
        match failed.map(|failed| parse_result(self.server(), failed)) {
            None if results.len() == count => Ok(results),
            Some(Some(Err(error))) => Err(error.with_outcome(outcome)),
            _ => Err(Error::unexpected_response(self.server(), "a batch without its results", outcome)),
        }
    }

    /// Makes one attempt at a request to Consul's API, and parses the answer. The 409 of a transaction is an
    /// answer, too.
    #[doc(hidden)]
    pub async fn ask_consul<T: DeserializeOwned>(
        &self,
        request: Request,
        is_write: bool,
    ) -> Result<T, Error> {
        let (pool, server, limit) = (self.pool(), self.server(), self.timeout());
        let exchange =
            async { self.begin(&pool, server, request, is_write).await?.collect(server, is_write).await };
        let response =
            timeout(limit, exchange).await.map_err(|_| Error::timed_out(server, limit, is_write))??;
        match response.status {
            StatusCode::OK | StatusCode::CONFLICT => {
                self.parse(&response, if is_write { Outcome::Unknown } else { Outcome::None })
            }
            _ => Err(Error::from_consul_response(server, &response, is_write)),
        }
    }
}
