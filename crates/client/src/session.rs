//! Clients that read at any replica: by a consistency, or as a session.

use std::{ops::Deref, sync::Arc};

use http::HeaderValue;
use quoring_api::units::format_duration_ms;

use super::{
    Client, Error,
    consistency::{Consistency, SESSION, State},
    message::text,
};

/// The token of a session that covers nothing yet.
const NEW_SESSION: &str = "new";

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
        let state = Arc::new(State::new(token));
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
