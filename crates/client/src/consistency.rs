//! How fresh the reads of a client are: its consistency, and sessions.

use std::{
    ops::Deref,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use http::{HeaderMap, HeaderValue};
use quoring_api::units::format_duration_ms;

use super::{Client, Error, message::text};

/// The header that carries the token of a session, in both directions.
const SESSION: &str = "quoring-session";

/// The token of a session that covers nothing yet.
const NEW_SESSION: &str = "new";

/// What a read of cells, rows or lists must show. See also [`Client::session`].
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

/// A client whose reads may go to any replica, and still show all that it has written and read before. It has
/// all calls of a [`Client`].
///
/// Each token follows from the one before, so the requests of a session and its clones run one at a time. The
/// timeout of a request begins with its turn. Give concurrent tasks a session each.
#[derive(Debug, Clone)]
pub struct Session {
    client: Client,
    state: Arc<State>,
}

/// What the clones of a session share.
#[derive(Debug)]
pub(super) struct State {
    token: Mutex<HeaderValue>,
    /// Held during a request. Of the tokens of two concurrent requests, neither would cover the other.
    pub(super) turn: tokio::sync::Mutex<()>,
}

impl State {
    fn token(&self) -> MutexGuard<'_, HeaderValue> {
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

impl Session {
    /// Returns the token that covers the session so far, for [`Client::resume_session`] in any process. It
    /// does not cover a write whose outcome is unknown.
    pub fn token(&self) -> String {
        text(Some(&self.state.token())).unwrap_or_default()
    }
}

impl Deref for Session {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

/// # Reading at any replica
impl Client {
    /// Returns a client that reads cells, rows and lists with this consistency. Batches and transactions stay
    /// linearizable.
    pub fn with_consistency(&self, consistency: Consistency) -> Client {
        let mut client = self.clone();
        client.consistency = Some(consistency);
        client
    }

    /// Begins a session.
    pub fn session(&self) -> Session {
        self.session_at(HeaderValue::from_static(NEW_SESSION))
    }

    /// Continues the session that has given this [token](Session::token). After a restore of the cluster, its
    /// calls fail with the status 410.
    pub fn resume_session(&self, token: &str) -> Result<Session, Error> {
        let token = token.parse().ok().filter(|token: &HeaderValue| token.to_str().is_ok());
        Ok(self.session_at(token.ok_or_else(|| Error::invalid_header(self.server(), SESSION))?))
    }

    fn session_at(&self, token: HeaderValue) -> Session {
        let state = Arc::new(State { token: Mutex::new(token), turn: tokio::sync::Mutex::default() });
        let mut client = self.clone();
        (client.consistency, client.session) = (None, Some(Arc::clone(&state)));
        Session { client, state }
    }

    /// Returns the parameters that ask for this client's consistency.
    pub(super) fn freshness(&self) -> [(&'static str, Option<String>); 2] {
        let (name, max_stale_ms) = match self.consistency {
            None => (self.session.as_ref().map(|_| "session"), None),
            Some(Consistency::Linearizable) => (None, None),
            Some(Consistency::Stale) => (Some("stale"), None),
            Some(Consistency::Bounded { max_stale_ms }) => (Some("bounded"), Some(max_stale_ms)),
        };
        [("consistency", name.map(str::to_owned)), ("max_stale", max_stale_ms.map(format_duration_ms))]
    }
}
