//! What the loss of the coordinators means for a cluster that requires tokens.

use std::time::Duration;

use super::words;
use crate::runtime::authenticator::Authenticator;

/// How the asking node treats tokens.
#[derive(Debug, Clone, Default)]
pub(super) struct Tokens {
    /// For how much longer it accepts them without the coordinators; zero if it refuses them.
    pub(super) time_left: Duration,
    /// The options by which a command uses the node's local token, if it has one.
    pub(super) local_options: Option<String>,
}

impl Tokens {
    pub(super) fn of(authenticator: &Authenticator) -> Self {
        let local_options = authenticator.local_options.get().cloned();
        Self { time_left: authenticator.token_time_left(), local_options }
    }

    /// Says what works without the coordinators.
    pub(super) fn effect(&self) -> String {
        let when = match self.time_left.as_secs() {
            0 => "tokens are refused".to_owned(),
            _ => format!("in {} (token_cache_ttl) tokens will be refused", words::duration(self.time_left)),
        };
        format!(
            "{when}, even on healthy shards, except for status, events, debug, lease renewals and local tokens"
        )
    }

    /// Says what works in a shard that has no leader either.
    pub(super) fn effect_on_lost_shard(&self) -> String {
        match self.time_left.as_secs() {
            0 => "all requests for data fail, even stale reads".to_owned(),
            _ => format!(
                "requests fail there, and in {} stale reads will fail too",
                words::duration(self.time_left)
            ),
        }
    }
}
