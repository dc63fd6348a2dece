//! How fresh the reads of a client are: its consistency, and the token of its session.

use std::sync::{Mutex, MutexGuard, PoisonError};

use http::{HeaderMap, HeaderValue};

use super::gate::Gate;

/// The header that carries the token of a session, in both directions.
pub(super) const SESSION: &str = "quoring-session";

/// What a read of cells, rows or lists must show. See also [`crate::Client::session`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Consistency {
    /// Every write that was acknowledged before the read.
    #[default]
    Linearizable,
    /// Whatever a replica has, even one that lags behind.
    Stale,
    /// Every write that was acknowledged some time before the read.
    Bounded {
        /// That time, in milliseconds.
        max_stale_ms: u64,
    },
}

/// What the clones of a session share.
#[derive(Debug)]
pub(super) struct State {
    token: Mutex<HeaderValue>,
    /// Held during a request. Of the tokens of two concurrent requests, neither would cover the other.
    pub(super) gate: Gate,
}

impl State {
    pub(super) fn new(token: HeaderValue) -> Self {
        Self { token: Mutex::new(token), gate: Gate::new(1) }
    }

    pub(super) fn token(&self) -> MutexGuard<'_, HeaderValue> {
        self.token.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn send(&self, request: &mut HeaderMap) {
        request.insert(SESSION, self.token().clone());
    }

    pub(super) fn receive(&self, response: &HeaderMap) {
        if let Some(token) = response.get(SESSION) {
            *self.token() = token.clone();
        }
    }
}
