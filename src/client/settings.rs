//! Typed API calls about the cluster's settings and its version.

use http::{HeaderValue, Method, header::IF_MATCH};
use serde_json::{Value, json};

use super::{Client, Error, Request, url::Path};
use crate::{config::SettingsDocument, coordinator::settings::version::Versions, error::Outcome};

fn cluster(what: &str) -> Path {
    Path::new().segment("cluster").segment(what)
}

impl Client {
    /// Returns the settings in force.
    pub async fn settings(&self) -> Result<SettingsDocument, Error> {
        self.json(Method::GET, cluster("settings")).await
    }

    /// Changes the given settings, whatever they are now. Returns all settings, and what is `pending`.
    pub async fn change_settings(&self, patch: &SettingsDocument) -> Result<Value, Error> {
        let mut request = Request::new(Method::PATCH, cluster("settings").finish());
        request.headers.insert(IF_MATCH, HeaderValue::from_static("*"));
        request.body = json!(patch).to_string().into();
        serde_json::from_slice(&self.send(request).await?.body)
            .map_err(|error| Error::unexpected_response(self.server(), error, Outcome::Unknown))
    }

    /// Returns the active cluster version, and those that each node supports.
    pub async fn versions(&self) -> Result<Versions, Error> {
        self.json(Method::GET, cluster("version")).await
    }

    /// Raises the cluster version, by default to the newest.
    pub async fn raise_version(&self, to: Option<u32>) -> Result<Versions, Error> {
        self.json(Method::POST, cluster("version").query(&[("version", to.map(|to| to.to_string()))])).await
    }
}
