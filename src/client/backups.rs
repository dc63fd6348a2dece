//! Typed API calls about backups.

use http::Method;
use serde::Deserialize;
use serde_json::json;

use super::{Client, Error, url::Path};
use crate::coordinator::backups::{Job, Order};

#[derive(Deserialize)]
struct Backups {
    backups: Vec<Job>,
}

fn backups() -> Path {
    Path::new().segment("backups")
}

impl Client {
    /// Begins a backup.
    pub async fn begin_backup(&self, order: &Order) -> Result<Job, Error> {
        self.exchange_json(Method::POST, backups(), json!(order).to_string().into()).await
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
    pub async fn cancel_backup(&self, id: &str) -> Result<Job, Error> {
        self.json(Method::DELETE, backups().segment(id)).await
    }
}
