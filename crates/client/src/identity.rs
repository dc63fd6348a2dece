//! The id of the cluster, which a client sends to the addresses that it has discovered.
//!
//! A discovered address may lead elsewhere. For example, a node behind a tunnel advertises `127.0.0.1:7001`,
//! where the client's machine runs a cluster of its own. That cluster sees the id, and refuses before it
//! acts. A restore changes the id, so the addresses that the user gave get none, and only they may name a
//! new one. From then on, the nodes of the former cluster refuse the client.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use http::{HeaderName, HeaderValue};
use tokio::time::Instant;

use super::Server;

pub(super) const CLUSTER: HeaderName = HeaderName::from_static("quoring-cluster");

/// How often a client that uses discovered addresses asks the given ones for the id.
pub(super) const CONFIRM_INTERVAL: Duration = Duration::from_secs(60);

/// The same while discovered addresses refuse the client.
pub(super) const REFUSED_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Identity {
    pub(super) given: Vec<Server>,
    pub(super) discovered: Vec<Server>,
    /// `None` for a cluster whose nodes name no id.
    id: Mutex<Option<HeaderValue>>,
    asked: Mutex<Instant>,
}

impl Identity {
    pub(super) fn new(given: Vec<Server>, discovered: Vec<Server>, id: Option<HeaderValue>) -> Self {
        Self { given, discovered, id: Mutex::new(id), asked: Mutex::new(Instant::now()) }
    }

    pub(super) fn id(&self) -> MutexGuard<'_, Option<HeaderValue>> {
        self.id.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the caller is to ask the given addresses now.
    pub(super) fn take_due(&self, interval: Duration) -> bool {
        let mut asked = self.asked.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = asked.elapsed() >= interval;
        if is_due {
            *asked = Instant::now();
        }
        is_due
    }
}
