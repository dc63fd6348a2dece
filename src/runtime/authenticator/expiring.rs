//! The client certificates in use at this node that will soon expire.

use std::{collections::BTreeMap, sync::Arc, time::UNIX_EPOCH};

use parking_lot::Mutex;

use crate::runtime::clock;

/// A certificate is reported from this many seconds before its end.
const CLIENT_EXPIRY_WARNING_SECONDS: i64 = 14 * 24 * 3_600;

/// A certificate counts as in use for this many seconds after a call.
const CERTIFICATE_USE_SECONDS: i64 = 3_600;

/// The most names that are remembered.
const MAX_EXPIRING_CERTIFICATES: usize = 4_096;

/// The end and the last use of each certificate by its common name, in seconds since 1970.
#[derive(Default)]
pub(crate) struct ExpiringCertificates(Mutex<BTreeMap<Arc<str>, (i64, i64)>>);

impl ExpiringCertificates {
    pub(crate) fn note_use(&self, name: &Arc<str>, ends_at: i64) {
        let now = now();
        if ends_at - now < CLIENT_EXPIRY_WARNING_SECONDS {
            let mut all = self.0.lock();
            if all.len() < MAX_EXPIRING_CERTIFICATES || all.contains_key(name) {
                all.insert(name.clone(), (ends_at, now));
            }
        }
    }

    /// Forgets a certificate that was renewed. A client that still has the old one brings it back.
    pub(crate) fn note_connection(&self, name: &str, ends_at: i64) {
        let mut all = self.0.lock();
        if all.get(name).is_some_and(|(old, _)| *old < ends_at) {
            all.remove(name);
        }
    }

    /// Returns the seconds that each certificate has left with its name, the most urgent first.
    pub(crate) fn list(&self) -> Vec<(i64, Arc<str>)> {
        let (now, mut all) = (now(), self.0.lock());
        all.retain(|_, (_, used_at)| now - *used_at < CERTIFICATE_USE_SECONDS);
        let mut list: Vec<_> = all.iter().map(|(name, (ends_at, _))| (ends_at - now, name.clone())).collect();
        list.sort_unstable();
        list
    }
}

fn now() -> i64 {
    clock::machine_time().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() as i64
}
