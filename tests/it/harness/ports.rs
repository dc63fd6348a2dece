//! Ports for nodes.
//!
//! They lie below the range from which the kernel assigns ports to outgoing connections: a node that is down
//! for a moment must find its port free when it comes back, whatever the clients of other tests do.

use std::{
    collections::BTreeMap,
    fs,
    net::{IpAddr, Ipv4Addr, TcpListener},
    sync::{
        Mutex,
        atomic::{AtomicU16, Ordering},
    },
};

/// The lowest port used.
const FIRST: u16 = 10_000;

/// The lowest port of `tests/clients`, whose scenarios run at the same time.
const FIRST_OF_CLIENTS: u16 = 30_000;

/// The kernel's default start of the range for outgoing connections, if it cannot be read.
const DEFAULT_EPHEMERAL: u16 = 32_768;

/// Returns a port that is free and is returned only once in this process.
pub(crate) fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let count = first_ephemeral().min(FIRST_OF_CLIENTS).saturating_sub(FIRST).max(1_000);
    // Test processes that run at the same time start at different offsets.
    let offset = (std::process::id() % u32::from(count)) as u16;
    for _ in 0..count {
        let step = NEXT.fetch_add(1, Ordering::Relaxed);
        let port = FIRST + (u32::from(offset) * 61 + u32::from(step)).rem_euclid(u32::from(count)) as u16;
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
    panic!("no port is free from {FIRST} on");
}

/// Addresses of the nodes that are not on this machine's own loopback.
static HOSTS: Mutex<BTreeMap<u16, IpAddr>> = Mutex::new(BTreeMap::new());

/// Records that the node at this port has another address than loopback's.
pub(super) fn settle(port: u16, host: IpAddr) {
    HOSTS.lock().unwrap().insert(port, host);
}

/// Returns the address of the node at this port.
pub(crate) fn host_of(port: u16) -> IpAddr {
    HOSTS.lock().unwrap().get(&port).copied().unwrap_or(Ipv4Addr::LOCALHOST.into())
}

fn first_ephemeral() -> u16 {
    let range = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    range.split_whitespace().next().and_then(|first| first.parse().ok()).unwrap_or(DEFAULT_EPHEMERAL)
}
