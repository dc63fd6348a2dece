//! Learning the addresses of all nodes from any one of them.

use http::Method;
use quoring_api::bodies::cluster::{ListedNode, NodeList};

use super::{Client, Error, Server, url::Path};

/// The most servers that a client has after a discovery.
const MAX_DISCOVERED_NODES: usize = 64;

/// # Finding the other nodes
impl Client {
    /// Returns the servers that the cluster names, workers first. Any token may ask. If this client uses TLS,
    /// a node whose public URL lacks it is left out.
    pub async fn nodes(&self) -> Result<Vec<Server>, Error> {
        let NodeList { nodes, .. } = self.json(Method::GET, Path::new().segment("nodes")).await?;
        let is_secure = self.servers().iter().any(Server::is_secure);
        let servers = nodes.iter().filter_map(|node| server_of(node, is_secure));
        Ok(servers.filter(|server| server.is_secure() || !is_secure).collect())
    }

    /// Returns a client that also tries the other [nodes](Client::nodes), so that one address is enough to
    /// begin with. Call it again to learn of nodes that have joined since.
    pub async fn discover(&self) -> Result<Client, Error> {
        let mut servers = self.servers().to_vec();
        for server in self.nodes().await? {
            if servers.len() < MAX_DISCOVERED_NODES && !servers.contains(&server) {
                servers.push(server);
            }
        }
        let mut client = self.among(servers, self.timeout());
        client.set_current(self.current());
        if self.liveness.is_some() {
            client = client.with_probes();
        }
        Ok(if self.leaders.is_some() { client.straight_to_leaders() } else { client })
    }
}

fn server_of(node: &ListedNode, is_secure: bool) -> Option<Server> {
    let Some(url) = &node.url else {
        return node.addr.parse().ok().map(|server: Server| server.with_tls(is_secure));
    };
    let default_port = if url.starts_with("https:") { 443 } else { 80 };
    url.parse().or_else(|_| format!("{url}:{default_port}").parse()).ok()
}
