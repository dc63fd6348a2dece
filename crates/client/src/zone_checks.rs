//! Finds the servers of the zone that a client prefers.
//!
//! The client asks each of its own servers for that server's zone, because an address that the user has given
//! may be a tunnel or another name, which no list of the cluster has. An answer is only a hint: any node
//! answers any request.

use std::sync::Arc;

use http::{Method, uri::PathAndQuery};
use quoring_api::{bodies::cluster::NodeList, error::Outcome};
use tokio::time::Instant;

use super::{
    Client, Error, Request, Response,
    zone::{CHECK_TIMEOUT, Rank, Zone},
};

impl Client {
    pub(super) fn rank(&self, server: usize) -> Rank {
        self.zone.as_ref().map_or(Rank::Other, |zone| zone.rank(server))
    }

    /// Returns whether no server is preferred to this one.
    pub(super) fn is_preferred(&self, server: usize) -> bool {
        self.zone.as_ref().and_then(|zone| zone.fit_from(server)).is_none_or(|fit| fit == server)
    }

    /// Returns the server for a stale read, if that is not the server of other calls.
    pub(super) fn near_server(&self, request: &Request) -> Option<usize> {
        let zone = self.zone.as_ref()?;
        request.path.query()?.split('&').find(|parameter| *parameter == "consistency=stale")?;
        zone.for_stale_read()
    }

    /// Begins the checks that are due. Only the first calls wait, each for a small part of its timeout at
    /// most.
    pub(super) async fn follow_zone(&self) {
        if let Some(zone) = self.zone_to_find() {
            self.begin_checks(zone);
            zone.wait_at_first(self.timeout() / 4).await;
        }
    }

    pub(super) fn note_failure_in_zone(&self, server: usize) {
        if let Some(zone) = self.zone_to_find() {
            zone.note_failure(server);
            self.begin_checks(zone);
        }
    }

    /// Returns the client's zone, unless a single server leaves no choice.
    fn zone_to_find(&self) -> Option<&Arc<Zone>> {
        self.zone.as_ref().filter(|_| self.servers().len() > 1)
    }

    fn begin_checks(&self, zone: &Arc<Zone>) {
        for server in zone.take_due() {
            let client = self.detached();
            let zone = Arc::clone(zone);
            tokio::spawn(
                async move { zone.note_check(server, client.check_zone(server, &zone).await.is_ok()) },
            );
        }
    }

    async fn check_zone(&self, server: usize, zone: &Zone) -> Result<(), Error> {
        let answer = self.ask_in_check(server, "/nodes").await;
        let answer = answer.inspect_err(|_| zone.note_silence(server))?;
        // An older node names no zones.
        let listed: NodeList = self.parse(&answer, Outcome::None)?;
        let is_named = |other: &Option<String>| other.as_ref() == Some(&zone.name);
        let is_listed = self.servers_of(&listed.nodes).contains(&self.servers()[server]);
        zone.note_membership(server, is_named(&listed.zone), is_listed);
        if is_named(&listed.zone) {
            // A node that is cut off from the leaders still lists the nodes, and may even be ready.
            let path = if zone.rank(server) == Rank::Failed { "/readyz?check=connected" } else { "/readyz" };
            self.ask_in_check(server, path).await?;
        } else if !listed.nodes.iter().any(|node| is_named(&node.zone)) && zone.take_warning() {
            tracing::warn!("{} lists no node in the zone {:?}", self.servers()[server], zone.name);
        }
        Ok(())
    }

    async fn ask_in_check(&self, server: usize, path: &'static str) -> Result<Response, Error> {
        let request = Request::strict(Method::GET, PathAndQuery::from_static(path));
        let deadline = Instant::now() + CHECK_TIMEOUT;
        self.attempt(&self.pool(), &self.servers()[server], request, false, deadline, CHECK_TIMEOUT).await
    }
}
