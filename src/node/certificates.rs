//! The node's TLS files: reads them again when they change, and warns before the certificate expires.

use std::{
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use tokio::{signal::unix::Signal, time::sleep};

use crate::runtime::{clock, tasks::detach, throttle::Throttle, tls::Tls};

/// Interval between checks of the files; SIGHUP causes one at once.
const FILES_CHECK_INTERVAL: Duration = Duration::from_secs(5);

const SECONDS_PER_DAY: i64 = 24 * 3600;

/// From this many days before its end on, the node warns of its certificate.
const WARN_DAYS: i64 = 14;

/// Takes over files that have changed, as long as the node runs.
pub(super) async fn monitor(tls: Arc<Tls>, mut hangups: Signal) {
    let errors = Throttle::default();
    loop {
        tokio::select! {
            () = sleep(FILES_CHECK_INTERVAL) => {}
            _ = hangups.recv() => {}
        }
        let reading = tls.clone();
        let reloading = detach(move || if reading.has_pipe() { Ok(false) } else { reading.reload() });
        match reloading.await.unwrap_or(Ok(false)) {
            Ok(true) => tracing::info!(days = days_left(&tls), "use the new TLS files"),
            Ok(false) => {}
            // Someone may be replacing one file after the other.
            Err(error) => {
                if let Some(omitted) = errors.pass() {
                    tracing::error!(%error, omitted, "keep the previous TLS files");
                }
            }
        }
    }
}

/// Returns the number of whole days until the node's certificate, or one above it, expires; negative once
/// it has.
pub(super) fn days_left(tls: &Tls) -> i64 {
    let now = clock::machine_time().duration_since(UNIX_EPOCH).unwrap_or_default();
    tls.expires_in_seconds(now).div_euclid(SECONDS_PER_DAY)
}

/// Returns a warning if the node's certificate expires soon.
pub(super) fn warning(tls: &Tls) -> Option<String> {
    expiry(tls).map(|expiry| format!("{expiry}; replace its files, the node will read them again"))
}

/// Says when the node's certificate expires, if that is soon.
pub(super) fn expiry(tls: &Tls) -> Option<String> {
    let days = days_left(tls);
    (days < WARN_DAYS).then(|| {
        let when = if days < 0 { "has expired".to_owned() } else { format!("expires in {days} days") };
        let authority = tls.expiring_authority().map(|subject| format!("the authority {subject} of "));
        let authority = authority.unwrap_or_default();
        format!("{authority}the node's TLS certificate {when}")
    })
}
