//! Typed API calls about plans.

use http::{Method, header::IF_MATCH};
use quoring_api::error::Outcome;
use quoring_core::coordinator::orders::preview::Plan;
use serde_json::Value;

use super::{Client, Error, Request, url::Path};

impl Client {
    /// Returns what orders such as `{"drain": ["w1"]}` would do. Changes nothing.
    pub async fn plan(&self, orders: &Value) -> Result<Plan, Error> {
        let plan = self.order(Method::POST, Path::new().segment("plan")).with_body(orders);
        plan.give().await.map_err(|error| error.with_outcome(Outcome::None))
    }

    /// Applies a plan. If it is outdated, the error is [`Error::is_precondition_failed`].
    pub async fn apply(&self, id: &str, etag: &str) -> Result<(), Error> {
        let mut request =
            Request::new(Method::POST, Path::new().segment("plan").segment(id).segment("apply").finish());
        let etag = etag.parse().map_err(|_| Error::invalid_header(self.server(), "If-Match"))?;
        request.headers.insert(IF_MATCH, etag);
        self.send(request).await.map(drop)
    }
}
