//! An operation on the cluster that is not sent yet, so that it can be tried first
//! (docs/operations/changes.md).

use std::error::Error as StdError;

use bytes::Bytes;
use http::{HeaderMap, Method};
use quoring_api::error::Outcome;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Client, Error, Request, types::ChangePlan, url::Path};

/// Reads the body of a successful response.
type Read<T> = fn(&[u8]) -> Result<T, Box<dyn StdError>>;

/// An operation whose answer is a `T`.
#[must_use = "an operation does nothing until it is run"]
pub struct Operation<'c, T> {
    client: &'c Client,
    method: Method,
    path: Path,
    pub(super) headers: HeaderMap,
    body: Bytes,
    read: Read<T>,
}

impl Client {
    /// Returns an operation that is answered with JSON.
    pub(super) fn operation<T: DeserializeOwned>(&self, method: Method, path: Path) -> Operation<'_, T> {
        let (headers, body) = Default::default();
        Operation {
            client: self,
            method,
            path,
            headers,
            body,
            read: |body| Ok(serde_json::from_slice(body)?),
        }
    }

    /// Returns an operation that is answered with `OK`.
    pub(super) fn plain_operation(&self, method: Method, path: Path) -> Operation<'_, ()> {
        let read: Read<()> =
            |body| if body == b"OK" { Ok(()) } else { Err("a success without its OK".into()) };
        Operation { read, ..self.operation(method, path) }
    }
}

impl<T> Operation<'_, T> {
    pub(super) fn with_body(self, body: &Value) -> Self {
        Self { body: body.to_string().into(), ..self }
    }

    /// Runs the operation.
    pub async fn run(self) -> Result<T, Error> {
        let Self { client, method, path, headers, body, read } = self;
        let response = client.send(Request { method, path: path.finish(), headers, body }).await?;
        read(&response.body)
            .map_err(|error| Error::unexpected_response(client.server(), error, Outcome::Unknown))
    }

    /// The released name of [`Self::run`].
    #[doc(hidden)]
    pub async fn give(self) -> Result<T, Error> {
        self.run().await
    }

    /// Returns what the operation would do. Changes nothing.
    pub async fn dry_run(self) -> Result<ChangePlan, Error> {
        let path = self.path.query(&[("dry_run", Some("true".into()))]);
        let operation =
            Operation { headers: self.headers, body: self.body, ..self.client.operation(self.method, path) };
        operation.run().await.map_err(|error| error.with_outcome(Outcome::None))
    }
}
