//! Resolves the names of other nodes, apart from connecting to them.
//!
//! A lookup may take far longer than a connection may, so it runs in a task of its own, and its result is
//! kept. Only the first lookup of a name is waited for to its end. Later ones get [`FRESH_ADDRESSES_WAIT`],
//! and else the last addresses are used, also while DNS fails. An old address is safe to call: the handshake
//! shows which node is there.

use std::{collections::BTreeMap, io, net::SocketAddr, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{
    net::lookup_host,
    sync::{Semaphore, watch},
    time::{Instant, timeout_at},
};

use crate::runtime::tasks::spawn;

/// How long after its start a lookup is waited for, if there is an earlier result.
const FRESH_ADDRESSES_WAIT: Duration = Duration::from_millis(100);

/// The most names whose addresses are kept: more than a cluster has nodes.
const MAX_RESOLVED_NAMES: usize = 16_384;

/// The most addresses of one name that are kept, and tried.
const MAX_ADDRESSES_PER_NAME: usize = 16;

/// The most lookups at once. Each holds a thread until the system's resolver gives up.
const MAX_LOOKUPS: usize = 32;

type Lookup = dyn Fn(String) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> + Send + Sync;

/// What is known about one `host:port`.
#[derive(Default)]
struct Name {
    /// The last addresses that were found or, if there never were any, the last error.
    result: Option<Result<Vec<SocketAddr>, String>>,
    /// When the lookup that is running began.
    running_since: Option<Instant>,
}

pub(super) struct Resolver {
    names: Mutex<BTreeMap<String, watch::Sender<Name>>>,
    lookup: Arc<Lookup>,
    permits: Arc<Semaphore>,
}

impl Default for Resolver {
    fn default() -> Self {
        Self::with(Arc::new(|addr| Box::pin(async move { Ok(lookup_host(addr).await?.collect()) })))
    }
}

impl Resolver {
    fn with(lookup: Arc<Lookup>) -> Self {
        Self { names: Mutex::default(), lookup, permits: Arc::new(Semaphore::new(MAX_LOOKUPS)) }
    }

    /// Returns the addresses of `host:port`, at least one.
    pub(super) async fn resolve(&self, addr: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = addr.parse() {
            return Ok(vec![literal]);
        }
        let (mut name, began) = self.look_up(addr);
        let has_result = name.borrow().result.is_some();
        let has_ended = name.wait_for(|name| name.running_since != Some(began));
        if has_result {
            drop(timeout_at(began + FRESH_ADDRESSES_WAIT, has_ended).await);
        } else {
            drop(has_ended.await);
        }
        let result = name.borrow().result.clone().unwrap_or_else(|| Err("this node is stopping".into()));
        result.map_err(|why| io::Error::other(format!("DNS does not resolve the name: {why}")))
    }

    /// Returns whether connections to `host:port` wait for DNS.
    pub(super) fn is_waiting(&self, addr: &str) -> bool {
        self.names.lock().get(addr).is_some_and(|name| name.borrow().result.is_none())
    }

    /// Starts a lookup unless one is running. Returns when that began.
    fn look_up(&self, addr: &str) -> (watch::Receiver<Name>, Instant) {
        let mut names = self.names.lock();
        if !names.contains_key(addr)
            && names.len() >= MAX_RESOLVED_NAMES
            && let Some(any) = names.keys().next().cloned()
        {
            names.remove(&any);
        }
        let name = names.entry(addr.to_owned()).or_default();
        if let Some(began) = name.borrow().running_since {
            return (name.subscribe(), began);
        }
        let began = Instant::now();
        name.send_modify(|name| name.running_since = Some(began));
        let (sender, permits, lookup, addr) =
            (name.clone(), self.permits.clone(), self.lookup.clone(), addr.to_owned());
        spawn(async move {
            let _permit = permits.acquire().await;
            let found = match lookup(addr).await {
                Ok(found) if found.is_empty() => Err("it has no address".to_owned()),
                Ok(found) => Ok(found.into_iter().take(MAX_ADDRESSES_PER_NAME).collect()),
                Err(error) => Err(error.to_string()),
            };
            sender.send_modify(|name| {
                if found.is_ok() || !matches!(name.result, Some(Ok(_))) {
                    name.result = Some(found);
                }
                name.running_since = None;
            });
        });
        (name.subscribe(), began)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, sleep_until};

    use super::*;

    const SLOW: Duration = Duration::from_secs(5);

    #[tokio::test(start_paused = true)]
    async fn only_the_first_lookup_is_waited_for_and_addresses_outlast_failures() {
        let answer = Arc::new(Mutex::new((SLOW, None)));
        let shared = answer.clone();
        let resolver = Resolver::with(Arc::new(move |_| {
            let (delay, port) = *shared.lock();
            Box::pin(async move {
                sleep_until(Instant::now() + delay).await;
                port.map(|port| vec![([127, 0, 0, 1], port).into()])
                    .ok_or_else(|| io::Error::other("no answer"))
            })
        }));
        let resolve = async |delay, port| {
            *answer.lock() = (delay, port);
            let began = Instant::now();
            let found = resolver.resolve("db:1").await.map(|found| found[0].port());
            let waited = began.elapsed();
            advance(SLOW).await;
            tokio::task::yield_now().await;
            (found.map_err(|error| error.to_string()), waited)
        };
        let failure = Err("DNS does not resolve the name: no answer".to_owned());
        assert_eq!(resolve(SLOW, None).await, (failure.clone(), SLOW));
        assert_eq!(resolve(SLOW, Some(1)).await, (failure, FRESH_ADDRESSES_WAIT));
        assert_eq!(resolve(SLOW, None).await, (Ok(1), FRESH_ADDRESSES_WAIT));
        assert_eq!(resolve(Duration::ZERO, None).await.0, Ok(1));
        assert_eq!(resolve(Duration::ZERO, Some(2)).await.0, Ok(2));
    }
}
