//! The nodes that requests are sent to.

use std::time::Duration;

use quoring_client::{
    self as client, Client,
    tls::{ClientFiles, client_config},
};
use quoring_core::auth::Secret;
use rustls::ClientConfig;
use tokio::time::{Instant, sleep};

use super::streams::{OpenError, Stream, Streams};
use crate::tools::launcher::{Launcher, Spec};

/// Interval between two attempts at a request.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// One node, as a client sees it.
#[derive(Debug, Clone)]
pub struct Gateway {
    client: Client,
    /// Set if requests carry the node's local token, which is new after each restart.
    local: Option<Spec>,
    streams: Option<Streams>,
}

impl Gateway {
    /// Returns each server of a client.
    pub fn of_servers(client: &Client) -> Vec<Gateway> {
        client.each_server().map(|client| Gateway { client, local: None, streams: None }).collect()
    }

    /// Returns each node of a `cluster.toml`. Without a `token`, each is sent its local one.
    pub fn of_local_nodes(launcher: &Launcher, timeout: Duration, token: Option<&Secret>) -> Vec<Gateway> {
        let tls = launcher.config().tls.as_ref().and_then(|tls| {
            client_config(ClientFiles { ca: Some(&tls.ca), identity: Some((&tls.cert, &tls.key)) }).ok()
        });
        let gateway = |spec| Gateway {
            client: launcher.client(&spec, timeout).with_token(token),
            local: token.is_none().then_some(spec),
            streams: None,
        };
        launcher.nodes().into_iter().map(gateway).map(|node| node.with_streams(tls.as_ref(), token)).collect()
    }

    /// Lets watchers read streams at this node, with the TLS settings and the token of its client. They only
    /// poll a node whose TLS settings are missing.
    pub fn with_streams(self, tls: Option<&ClientConfig>, token: Option<&Secret>) -> Self {
        let is_reachable = tls.is_some() || !self.client.server().is_secure();
        Self { streams: is_reachable.then(|| Streams::new(tls.cloned(), token.cloned())), ..self }
    }

    pub(super) fn has_streams(&self) -> bool {
        self.streams.is_some()
    }

    /// Asks for a stream of events.
    pub(super) async fn stream(&self, path: &str) -> Result<Stream, OpenError> {
        let Some(streams) = &self.streams else {
            return Err(OpenError { reason: "the gateway has no streams".into(), is_transient: false });
        };
        streams.open(self.client.server(), path, self.local.as_ref().and_then(Spec::local_token)).await
    }

    /// Returns a client for the next request.
    pub(super) fn client(&self) -> Client {
        match &self.local {
            Some(spec) => self.client.clone().with_token(spec.local_token().as_ref()),
            None => self.client.clone(),
        }
    }
}

/// Repeats a request, each time at the next of `servers`, until it succeeds or the deadline has passed.
pub(super) async fn retry<T, E, F: Future<Output = Result<T, E>>>(
    servers: usize,
    deadline: Instant,
    attempt: impl Fn(usize) -> F,
) -> Result<T, E> {
    let mut server = rand::random_range(0..servers);
    loop {
        match attempt(server).await {
            Err(_) if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
            result => return result,
        }
        server = (server + 1) % servers;
    }
}

/// Turns the error for a missing cell into `None`.
pub(super) fn found<T>(result: Result<T, client::Error>) -> Result<Option<T>, client::Error> {
    match result {
        Err(error) if error.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}
