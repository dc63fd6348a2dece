//! Typed API calls about backups.

use http::Method;
use quoring_core::coordinator::backups::{self, Job};
use serde::Deserialize;
use serde_json::json;

use super::{Client, Error, Order, url::Path};

#[derive(Deserialize)]
struct Backups {
    backups: Vec<Job>,
}

fn backups() -> Path {
    Path::new().segment("backups")
}

impl Client {
    /// Begins a backup.
    pub fn begin_backup(&self, order: &backups::Order) -> Order<'_, Job> {
        self.order(Method::POST, backups()).with_body(&json!(order))
    }

    /// Returns the recorded backups, the oldest first.
    pub async fn backups(&self) -> Result<Vec<Job>, Error> {
        self.json::<Backups>(Method::GET, backups()).await.map(|all| all.backups)
    }

    /// Returns one backup.
    pub async fn backup(&self, id: &str) -> Result<Job, Error> {
        self.json(Method::GET, backups().segment(id)).await
    }

    /// Cancels a backup that is under way.
    pub fn cancel_backup(&self, id: &str) -> Order<'_, Job> {
        self.order(Method::DELETE, backups().segment(id))
    }
}
