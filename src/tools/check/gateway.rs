//! The nodes that requests are sent to.

use std::time::Duration;

use quoring_client::{self as client, Client};
use quoring_core::auth::Secret;
use tokio::time::{Instant, sleep};

use crate::tools::launcher::{Launcher, Spec};

/// Interval between two attempts at a request.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// One node, as a client sees it.
#[derive(Debug, Clone)]
pub struct Gateway {
    client: Client,
    /// Set if requests carry the node's local token, which is new after each restart.
    local: Option<Spec>,
}

impl Gateway {
    /// Returns each server of a client.
    pub fn of_servers(client: &Client) -> Vec<Gateway> {
        client.each_server().map(|client| Gateway { client, local: None }).collect()
    }

    /// Returns each node of a `cluster.toml`. Without a `token`, each is sent its local one.
    pub fn of_local_nodes(launcher: &Launcher, timeout: Duration, token: Option<&Secret>) -> Vec<Gateway> {
        let gateway = |spec| Gateway {
            client: launcher.client(&spec, timeout).with_token(token),
            local: token.is_none().then_some(spec),
        };
        launcher.nodes().into_iter().map(gateway).collect()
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
