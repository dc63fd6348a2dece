//! Records an order to the cluster as an event, with who gave it. Unlike the audit log, this is always on,
//! and holds nothing back: an order is carried out even if its event is lost.

use std::net::IpAddr;

use hyper::StatusCode;
use quoring_api::bodies::{diagnosis::Severity, events::Event};
use tokio::time::Instant;

use crate::cluster::{
    diagnosis::survey::REPORT_CALL_TIMEOUT,
    events::{self, Kind},
    peer::Peer,
    router::Router,
    rpc::monitoring::AddEvents,
};

/// A request that may change the cluster.
pub(crate) struct Order {
    router: Router,
    /// Made when the request arrives, so that it precedes the events of its effects.
    event: Event,
    client: IpAddr,
    /// Whether the handler has begun the change.
    is_given: bool,
}

impl Order {
    /// `summary` is that of the request's operation, and `gateway` this node's address.
    pub(crate) fn new(router: Router, kind: Kind, summary: &str, client: IpAddr, gateway: String) -> Self {
        let mut event = kind.event(router.clock(), Severity::Notice, summary.to_owned());
        event.node = Some(gateway);
        Self { router, event, client: client.to_canonical(), is_given: false }
    }

    pub(super) fn give(&mut self) {
        self.is_given = true;
    }

    /// Records the order, unless it had no effect.
    pub(super) fn finish(self, status: StatusCode, token: Option<&str>, targets: &[&str]) {
        let Self { router, mut event, client, is_given } = self;
        let doubt = match status {
            _ if !is_given => return,
            StatusCode::GATEWAY_TIMEOUT => " (its outcome is unknown)",
            _ if status.is_success() => "",
            _ => return,
        };
        let colon = if targets.is_empty() { "" } else { ": " };
        event.text = events::shortened(format!("{}{doubt}{colon}{}", event.text, targets.join(", ")));
        event.by = Some(token.map_or_else(|| client.to_string(), |token| format!("{token} at {client}")));
        router.clone().tasks().spawn("record an order", async move {
            let (me, deadline) = (Peer::Node(router.me()), Instant::now() + REPORT_CALL_TIMEOUT);
            // A call to this node fails only while it stops.
            let _ = router.call_node(&me, &AddEvents(vec![event]), deadline).await;
        });
    }
}
