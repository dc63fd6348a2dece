//! Limits the wrong secrets from each address. Only different ones count: a client that repeats its revoked
//! secret does not guess, and keeps being told what is wrong.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv6Addr},
    time::Duration,
};

use quoring_core::auth::Digest;

/// The most different wrong secrets from one address in a window.
pub(super) const MAX_WRONG_SECRETS: usize = 100;

/// The length of a window, in milliseconds.
pub(super) const FAILURE_WINDOW_MS: u64 = 60_000;

/// The most addresses that are told apart in a window. All further ones share one limit.
pub(super) const MAX_FAILING_ADDRESSES: usize = 4_096;

/// The wrong secrets of the current window.
#[derive(Default)]
pub(super) struct Failures {
    window_end_ms: u64,
    by_address: HashMap<Option<IpAddr>, Vec<[u8; 8]>>,
}

impl Failures {
    /// Counts a wrong secret. Returns the rest of the window if its address is over the limit.
    pub(super) fn record(&mut self, from: IpAddr, secret: &Digest, now_ms: u64) -> Option<Duration> {
        if now_ms >= self.window_end_ms {
            *self = Self { window_end_ms: now_ms + FAILURE_WINDOW_MS, ..Self::default() };
        }
        let address = Some(match from {
            IpAddr::V4(_) => from,
            // One machine commonly has a whole /64.
            IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into(),
        });
        let has_room =
            self.by_address.len() < MAX_FAILING_ADDRESSES || self.by_address.contains_key(&address);
        let seen = self.by_address.entry(address.filter(|_| has_room)).or_default();
        if !seen.contains(&secret.prefix()) {
            if seen.len() == MAX_WRONG_SECRETS {
                return Some(Duration::from_millis(self.window_end_ms - now_ms));
            }
            seen.push(secret.prefix());
        }
        None
    }
}
