//! Keeps one tenant of etcd's API from taking all connections of a node.
//!
//! A tenant is the common name of a client certificate whose token selects a keyspace. Without any token,
//! only a gRPC call shows a tenant. A tenant may hold [`FREE_FACTOR`] connections for each free place. Other
//! certificates have no limit, because a whole fleet of HTTP clients may share one.

use std::{collections::HashMap, future::pending, sync::Arc};

use parking_lot::Mutex;
use quoring_core::fair_share::FREE_FACTOR;
use tokio::sync::watch;

use crate::{
    http::{context::Gateway, keyspace_tokens::only_keyspace},
    runtime::{metrics::HTTP_CONNECTIONS_REFUSED_TOTAL, throttle::Throttle},
};

/// Returns whether the token of a common name selects a keyspace; `None` if no token applies.
pub(super) fn is_tenant(gateway: &Gateway, name: &str) -> Option<bool> {
    let map = gateway.backend.map().filter(|map| map.auth.enabled)?;
    map.auth.tokens.get(name).map(|token| only_keyspace(&token.rights).is_some())
}

/// The open connections that have a client certificate.
#[derive(Default)]
pub(crate) struct Tenants {
    by_name: Mutex<HashMap<Arc<str>, Holder>>,
    refusals: Throttle,
}

#[derive(Default)]
struct Holder {
    connections: usize,
    has_called: watch::Sender<bool>,
}

/// Counts a connection until it is dropped.
struct Place<'t>(&'t Tenants, &'t str);

impl Tenants {
    /// Counts a connection, and returns if it has to be closed. `room` is the number of places that were
    /// free when it arrived.
    pub(super) async fn until_surplus(&self, name: &Arc<str>, is_tenant: Option<bool>, room: usize) {
        let (others, mut has_called) = {
            let mut by_name = self.by_name.lock();
            let holder = by_name.entry(name.clone()).or_default();
            holder.connections += 1;
            (holder.connections - 1, holder.has_called.subscribe())
        };
        let _place = Place(self, name);
        if others <= FREE_FACTOR * room || is_tenant == Some(false) {
            return pending().await;
        }
        // A client may open all its connections before its first call.
        let _ = has_called.wait_for(|has_called| is_tenant.is_some() || *has_called).await;
        metrics::counter!(HTTP_CONNECTIONS_REFUSED_TOTAL).increment(1);
        if let Some(omitted) = self.refusals.pass() {
            let certificate = &**name;
            tracing::warn!(
                certificate,
                open = others,
                omitted,
                "refuse a connection: its tenant has too many"
            );
        }
    }

    /// Notes that a connection with this name is one for gRPC.
    pub(super) fn note_call(&self, name: &str) {
        if let Some(holder) = self.by_name.lock().get(name) {
            holder.has_called.send_replace(true);
        }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut by_name = self.0.by_name.lock();
        match by_name.get_mut(self.1) {
            Some(holder) if holder.connections > 1 => holder.connections -= 1,
            _ => drop(by_name.remove(self.1)),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn only_a_tenant_loses_its_surplus() {
        let (tenants, name) = (Tenants::default(), Arc::from("a"));
        let mut open: Vec<_> =
            (0..10).rev().map(|room| Box::pin(tenants.until_surplus(&name, None, room))).collect();
        for (caller, left) in [("b", 10), ("a", 8)] {
            tenants.note_call(caller);
            open.retain_mut(|connection| connection.now_or_never().is_none());
            assert_eq!(open.len(), left);
            for is_tenant in [true, false] {
                assert_eq!(
                    tenants.until_surplus(&name, Some(is_tenant), 1).now_or_never().is_some(),
                    is_tenant
                );
            }
        }
        assert_eq!(
            [1, 2].map(|room| tenants.until_surplus(&name, None, room).now_or_never()),
            [Some(()), None]
        );
        drop(open);
        assert!(tenants.by_name.lock().is_empty());
    }
}
