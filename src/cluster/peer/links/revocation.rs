//! Ends a connection whose CA is no longer trusted, without failing a call.
//!
//! A connection outlives the certificates that made it. At the end of a rotation of the CA, all nodes have
//! new certificates, and their connections still rest on the old ones. Closing such a connection at once
//! would leave the forwarded writes on it with an unknown outcome. So both sides send new calls over a new
//! connection, which a node with a revoked certificate cannot make, and the old one only finishes its calls.

use std::{
    future::pending,
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::future::BoxFuture;
use tokio::time::{sleep, timeout};

use super::{super::Conn, Links};

/// The longest time for which a connection outlives its CA, whatever the other side does.
const REVOCATION_GRACE: Duration = Duration::from_secs(10);

/// Interval between checks of the calls, and the time for the other side to read the last answers.
const REVOCATION_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs until the connection is closed.
pub(super) async fn watch(links: Weak<Links>, conn: Arc<Conn>, revoked: BoxFuture<'static, ()>) {
    let release = || {
        if let Some(links) = links.upgrade() {
            links.release(&conn);
        }
    };
    let revoked_here = async {
        revoked.await;
        release();
        conn.send_go_away();
        let finished = async {
            while !conn.is_drained() || conn.has_calls() {
                sleep(REVOCATION_POLL_INTERVAL).await;
            }
            sleep(REVOCATION_POLL_INTERVAL).await;
        };
        let _ = timeout(REVOCATION_GRACE, finished).await;
    };
    // A node that stops sends the same frame. Its port is closed by then, so new calls fail unsent either
    // way.
    let revoked_there = async {
        conn.wait_go_away().await;
        release();
        pending::<()>().await;
    };
    tokio::select! {
        () = revoked_here => conn.close(),
        () = revoked_there => {}
        () = conn.wait_closed() => {}
    }
}

impl Links {
    /// Hands a connection to no further caller. A stop or a fence still finds it.
    fn release(&self, conn: &Arc<Conn>) {
        self.accepted.lock().push(Arc::downgrade(conn));
        for slot in self.slots.lock().values() {
            slot.current.lock().take_if(|current| Arc::ptr_eq(current, conn));
        }
    }
}
