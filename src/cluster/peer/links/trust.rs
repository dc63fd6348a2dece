//! Tries a set of TLS files on other nodes. Open connections hide that two nodes no longer trust each
//! other's certificates, until one of them restarts.

use std::time::Duration;

use quoring_api::ids::NodeId;
use tokio::time::timeout;

use super::{super::tcp, Links, Transport};
use crate::runtime::distance::round_trips;
use crate::runtime::tls::Tls;

/// Time limit for one trial, which takes the handshakes of TCP and TLS.
const TRUST_TRIAL_TIMEOUT: Duration = round_trips(2).saturating_add(Duration::from_millis(600));

impl Links {
    /// Returns whether this node talks to nodes and clients only with TLS.
    pub(crate) fn requires_tls(&self) -> bool {
        matches!(&self.transport, Transport::Tcp { tls: Some(tls), .. } if tls.is_required())
    }

    /// Returns whether a node would talk to one with these files, or why not. Returns `None` if the trial
    /// fails for another reason than a CA.
    pub(crate) async fn try_trust(&self, tls: &Tls, node: NodeId) -> Option<Result<(), String>> {
        let addr = self.directory().get(&node)?.0.clone();
        let trial = async {
            let socket = tcp::open(&self.resolve(&addr).await.ok()?).await.ok()?;
            tls.try_trust(&addr, socket).await
        };
        timeout(TRUST_TRIAL_TIMEOUT, Box::pin(trial)).await.ok()?
    }
}
