//! Learning the addresses of all nodes from any one of them.

use std::{sync::Arc, time::Duration};

use http::{HeaderValue, Method};
use quoring_api::{bodies::cluster::ListedNode, error::Outcome};
use serde::Deserialize;
use tokio::time::timeout;

use super::{Client, Error, Request, Server, identity::Identity, url::Path};

/// The most servers that a client has after a discovery.
const MAX_DISCOVERED_NODES: usize = 64;

/// The time of a question in the background. It keeps the questions from piling up during an outage.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Deserialize)]
struct Listed {
    nodes: Vec<ListedNode>,
    cluster: Option<String>,
}

/// # Finding the other nodes
impl Client {
    /// Returns the servers that the cluster names, workers first. Any token may ask. If this client uses TLS,
    /// a node whose public URL lacks it is left out.
    pub async fn nodes(&self) -> Result<Vec<Server>, Error> {
        Ok(self.nodes_and_id().await?.0)
    }

    /// Returns the servers, and the cluster's id if an address that the user gave has named one.
    async fn nodes_and_id(&self) -> Result<(Vec<Server>, Option<HeaderValue>), Error> {
        let (request, mut is_given) =
            (Request::strict(Method::GET, Path::new().segment("nodes").finish()), false);
        let note = |server: &Server, result| {
            is_given = !self.is_discovered(server);
            result
        };
        let response = self.send_judged(request, false, note).await?;
        let Listed { nodes, cluster } = self.parse(&response, Outcome::None)?;
        let id = cluster.filter(|_| is_given).map(HeaderValue::try_from).transpose();
        let id = id.map_err(|error| Error::unexpected_response(self.server(), error, Outcome::None))?;
        Ok((self.servers_of(&nodes), id))
    }

    pub(super) fn servers_of(&self, nodes: &[ListedNode]) -> Vec<Server> {
        let is_secure = self.servers().iter().any(Server::is_secure);
        let servers = nodes.iter().filter_map(|node| server_of(node, is_secure));
        servers.filter(|server| server.is_secure() || !is_secure).collect()
    }

    /// Returns a client that also tries the other [nodes](Client::nodes), so that one address is enough to
    /// begin with. Call it again to learn of nodes that have joined since.
    ///
    /// The client sends the cluster's id to those nodes, so that a node of another cluster refuses. Only the
    /// addresses that you gave can name another id, as they do after a restore.
    pub async fn discover(&self) -> Result<Client, Error> {
        // The given addresses come first in the list, and the question begins at one of them.
        let asker = self.probing_among(self.servers().to_vec());
        if !self.is_discovered(self.server()) {
            asker.set_current(self.current());
        }
        let (nodes, named) = asker.nodes_and_id().await?;
        let known = self.identity.as_ref().and_then(|identity| identity.id().clone());
        let (mut discovered, given): (Vec<_>, Vec<_>) =
            self.servers().iter().cloned().partition(|server| self.is_discovered(server));
        if named.is_some() && named != known {
            discovered.clear();
        }
        for server in nodes {
            let is_new = !given.contains(&server) && !discovered.contains(&server);
            if is_new && given.len() + discovered.len() < MAX_DISCOVERED_NODES {
                discovered.push(server);
            }
        }
        let mut client = self.probing_among([&given[..], &discovered].concat());
        client.identity = Some(Arc::new(Identity::new(given, discovered, named.or(known))));
        client.set_current(asker.current());
        if let Some(zone) = &self.zone {
            client = client.in_zone(&zone.name);
        }
        Ok(if self.leaders.is_some() { client.straight_to_leaders() } else { client })
    }

    /// Asks the given addresses for the cluster's id, in the background.
    pub(super) fn confirm(&self, identity: Arc<Identity>) {
        if identity.given.is_empty() {
            return;
        }
        let given = self.detached().probing_among(identity.given.clone());
        tokio::spawn(async move {
            if let Ok(Ok((_, Some(id)))) = timeout(CONFIRM_TIMEOUT, given.nodes_and_id()).await {
                *identity.id() = Some(id);
            }
        });
    }

    fn is_discovered(&self, server: &Server) -> bool {
        self.identity.as_ref().is_some_and(|identity| identity.discovered.contains(server))
    }

    /// Returns a client of other servers, which probes if this one does.
    fn probing_among(&self, servers: Vec<Server>) -> Client {
        let client = self.among(servers, self.timeout());
        if self.liveness.is_some() { client.with_probes() } else { client }
    }
}

fn server_of(node: &ListedNode, is_secure: bool) -> Option<Server> {
    let Some(url) = &node.url else {
        return node.addr.parse().ok().map(|server: Server| server.with_tls(is_secure));
    };
    let default_port = if url.starts_with("https:") { 443 } else { 80 };
    url.parse().or_else(|_| format!("{url}:{default_port}").parse()).ok()
}
