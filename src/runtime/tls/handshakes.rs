//! The limits on handshakes in progress. A stranger can begin one, and it costs a signature and memory.
//!
//! A handshake beyond a limit waits for its turn, within its own time limit: a client that opens a thousand
//! connections at once gets all of them.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv6Addr},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::Semaphore, time::timeout};

/// Handshakes in progress at once.
const MAX_HANDSHAKES: usize = 2_048;

/// Handshakes in progress at once with one IPv4 address, or one IPv6 network (/64).
pub(super) const MAX_HANDSHAKES_PER_ADDRESS: usize = 128;

/// How long a handshake counts against these limits. One that takes longer waits for its client, and silent
/// clients must not lock others out. The limits on connections still bound it.
pub(super) const HANDSHAKE_TURN: Duration = Duration::from_millis(100);

/// Returns what counts as one address for a limit. An IPv6 host has a whole network.
pub fn network_of(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into(),
        ip @ IpAddr::V4(_) => ip,
    }
}

/// The handshakes in progress.
#[derive(Debug)]
pub(super) struct Handshakes {
    all: Semaphore,
    /// Each address that has handshakes, with their number, waiting ones included.
    by_address: Mutex<HashMap<IpAddr, (usize, Arc<Semaphore>)>>,
}

impl Handshakes {
    pub(super) fn new() -> Self {
        Self { all: Semaphore::new(MAX_HANDSHAKES), by_address: Mutex::default() }
    }

    /// Begins a handshake once it is within the limits, and waits for its end.
    pub(super) async fn run<F: Future>(&self, from: IpAddr, begin: impl FnOnce() -> F) -> F::Output {
        let entry = self.enter(from);
        // In this order, so that those which wait for their address take nothing from others. The semaphores
        // are never closed.
        let permits = (entry.permits.acquire().await, self.all.acquire().await);
        let mut handshake = pin!(begin());
        if let Ok(done) = timeout(HANDSHAKE_TURN, handshake.as_mut()).await {
            return done;
        }
        drop(permits);
        handshake.await
    }

    fn enter(&self, from: IpAddr) -> Entry<'_> {
        let address = network_of(from);
        let mut by_address = self.by_address.lock();
        let (count, permits) = by_address
            .entry(address)
            .or_insert_with(|| (0, Arc::new(Semaphore::new(MAX_HANDSHAKES_PER_ADDRESS))));
        *count += 1;
        Entry { handshakes: self, address, permits: Arc::clone(permits) }
    }
}

/// Keeps an address in the table.
struct Entry<'h> {
    handshakes: &'h Handshakes,
    address: IpAddr,
    permits: Arc<Semaphore>,
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        let mut by_address = self.handshakes.by_address.lock();
        match by_address.get_mut(&self.address) {
            Some((count @ 2.., _)) => *count -= 1,
            _ => drop(by_address.remove(&self.address)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn handshakes_are_bounded_for_each_address_and_in_all() {
        let paused =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let _entered = paused.enter();
        let handshakes = Handshakes::new();
        let stall = |from: String| {
            let mut stalled = Box::pin(handshakes.run(from.parse().unwrap(), pending::<()>));
            assert!(stalled.as_mut().now_or_never().is_none());
            stalled
        };
        let begins =
            |from: &str| handshakes.run(from.parse().unwrap(), || ready(())).now_or_never().is_some();
        let mut stalled: Vec<_> = (0..2 * MAX_HANDSHAKES).map(|host| stall(format!("1::{host}"))).collect();
        assert!(!begins("1::ffff") && begins("1:0:0:1::1"));
        let others = MAX_HANDSHAKES_PER_ADDRESS..MAX_HANDSHAKES;
        stalled.extend(others.map(|host| stall(format!("::ffff:10.0.0.{}", host % 100))));
        assert!(!begins("10.1.1.1"));
        stalled.pop();
        assert!(begins("10.1.1.1"));
        drop(stalled);
        assert!(handshakes.by_address.lock().is_empty());
    }
}
