//! Typed API calls about the cluster's settings and its version.

use http::{HeaderValue, Method, header::IF_MATCH};
use quoring_core::{config::SettingsDocument, coordinator::settings::version::Versions};
use serde_json::{Value, json};

use super::{Client, Error, Order, url::Path};

fn cluster(what: &str) -> Path {
    Path::new().segment("cluster").segment(what)
}

impl Client {
    /// Returns the settings in force.
    pub async fn settings(&self) -> Result<SettingsDocument, Error> {
        self.json(Method::GET, cluster("settings")).await
    }

    /// Changes the given settings, whatever they are now. Returns all settings, and what is `pending`.
    pub fn change_settings(&self, patch: &SettingsDocument) -> Order<'_, Value> {
        let mut order = self.order(Method::PATCH, cluster("settings")).with_body(&json!(patch));
        order.headers.insert(IF_MATCH, HeaderValue::from_static("*"));
        order
    }

    /// Returns the active cluster version, and those that each node supports.
    pub async fn versions(&self) -> Result<Versions, Error> {
        self.json(Method::GET, cluster("version")).await
    }

    /// Raises the cluster version, by default to the newest.
    pub fn raise_version(&self, to: Option<u32>) -> Order<'_, Versions> {
        self.order(Method::POST, cluster("version").query(&[("version", to.map(|to| to.to_string()))]))
    }
}
