//! The URLs at which people reach the nodes (`--public-url`).
//!
//! They serve only links and `GET /nodes`, so they are not in the map. A node that has one keeps announcing
//! it to the others. A cluster without any sends nothing.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use parking_lot::Mutex;
use quoring_api::{error::Error, ids::NodeId};
use quoring_core::config::Origin;
use tokio::time::{Instant, sleep_until};

use crate::cluster::{peer::Peer, router::Router, rpc::node::AnnounceUrl};

/// Interval between announcements, and the time limit of each.
const URL_ANNOUNCE_INTERVAL: Duration = Duration::from_secs(2);

/// A large cluster takes this much longer for each worker, up to a third of [`PUBLIC_URL_TTL`].
const URL_ANNOUNCE_PAUSE_PER_WORKER: Duration = Duration::from_millis(100);

/// A URL is forgotten this long after its last announcement.
const PUBLIC_URL_TTL: Duration = Duration::from_secs(60);

/// The announced URLs with their expiry, by advertised address.
#[derive(Default)]
pub(in crate::node) struct PublicUrls(Mutex<BTreeMap<String, (String, Instant)>>);

impl PublicUrls {
    /// Records an announcement. Only nodes of the map count, which bounds the entries.
    pub(in crate::node) fn record(&self, router: &Router, announced: AnnounceUrl) -> Result<(), Error> {
        let AnnounceUrl { node, url } = announced;
        let addr = router.map().and_then(|map| {
            let worker = map.workers.get(&node).map(|worker| &worker.addr);
            worker.or_else(|| Some(&map.coordinators.get(&node)?.addr)).cloned()
        });
        // The URL becomes a link on a page.
        let (Some(addr), Some(_)) = (addr, Origin::parse(&url)) else {
            return Err(Error::Invalid("not the URL of a known node".into()));
        };
        let (mut urls, now) = (self.0.lock(), Instant::now());
        urls.retain(|_, (_, expiry)| *expiry > now);
        urls.insert(addr, (url, now + PUBLIC_URL_TTL));
        Ok(())
    }

    /// Returns the URLs by advertised address.
    pub(in crate::node) fn current(&self) -> BTreeMap<String, String> {
        let (urls, now) = (self.0.lock(), Instant::now());
        let current = urls.iter().filter(|(_, (_, expiry))| *expiry > now);
        current.map(|(addr, (url, _))| (addr.clone(), url.clone())).collect()
    }
}

/// Announces this node's URL to all nodes, itself included, as long as the process runs.
pub(in crate::node) async fn announce(router: Router, url: String) {
    loop {
        let mut next = Instant::now() + URL_ANNOUNCE_INTERVAL;
        if let Some(map) = router.map() {
            let call = AnnounceUrl { node: router.me(), url: url.clone() };
            let mut nodes: Vec<NodeId> = map.workers.keys().copied().collect();
            nodes.extend(map.coordinators.keys().filter(|node| !map.workers.contains_key(node)));
            let tell = async |node| router.call_node(&Peer::Node(node), &call, next).await;
            // A node that is down, or too old for the call, goes without the link.
            join_all(nodes.into_iter().map(&tell)).await;
            let workers = u32::try_from(map.workers.len()).unwrap_or(u32::MAX);
            next += (URL_ANNOUNCE_PAUSE_PER_WORKER * workers).min(PUBLIC_URL_TTL / 3);
        }
        sleep_until(next).await;
    }
}
