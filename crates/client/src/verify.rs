//! Typed API calls that compare replicas.

use http::Method;
use quoring_core::coordinator::verification::report::Report;

use super::{Client, Error, Order, url::Path};

impl Client {
    /// Begins to compare the replicas of every shard.
    pub fn verify(&self) -> Order<'_, Report> {
        self.order(Method::POST, Path::new().segment("cluster").segment("verify"))
    }

    /// Returns the report on the latest comparison.
    pub async fn verification(&self) -> Result<Report, Error> {
        self.json(Method::GET, Path::new().segment("cluster").segment("verify")).await
    }
}
