//! Logs whether the node is ready, each time that changes. The last such line is always true of the node as
//! a whole, whatever its single roles wait for.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;

use crate::node::{not_ready::NotReady, roles::Roles};

/// Interval between checks while the node is not ready, and while it is.
const UNREADY_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const READY_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Runs until the node stops. `url` is where clients reach it.
pub(in crate::node) async fn log_changes(roles: Arc<Roles>, url: String) {
    let mut logged = None;
    loop {
        let why = match roles.ready() {
            // These have lines of their own.
            Err(NotReady::Stopping | NotReady::AboutToStop) => return,
            state => state.err().map(|reason| reason.to_string()),
        };
        // A reason may count the seconds.
        let kind = Some(why.as_ref().map(|why| why.replace(|letter: char| letter.is_ascii_digit(), "")));
        if logged != kind {
            match &why {
                Some(why) => tracing::info!(%why, "not ready"),
                None => tracing::info!(%url, "ready"),
            }
            logged = kind;
        }
        sleep(if why.is_some() { UNREADY_CHECK_INTERVAL } else { READY_CHECK_INTERVAL }).await;
    }
}
