//! Changes of the tokens. They are part of the coordinators' log, and carry hashes, never secrets.

use std::sync::Arc;

use quoring_api::{bodies::tokens::Limits, command::Timestamp};
use serde::{Deserialize, Serialize};

use super::{
    caller::Credential,
    rights::Rights,
    secret::SecretHash,
    token::{Auth, ROOT, Token, TokenId},
};

/// The most tokens besides the one named `root`: every map carries them.
pub const MAX_TOKENS: usize = 1_000;

/// A change of [`Auth`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Makes requests need a token, and makes a new token `root` with every right.
    Enable {
        /// The secret of `root`.
        secret: SecretHash,
    },
    /// Lets requests pass without a token. The tokens stay.
    Disable,
    /// Makes a token.
    Create {
        name: String,
        rights: Rights,
        /// Milliseconds until it expires.
        ttl_ms: Option<u64>,
        secret: SecretHash,
    },
    /// Changes what is given of a token.
    Update {
        name: String,
        /// Its new rights.
        rights: Option<Rights>,
        /// Milliseconds from now until it expires; `Some(None)` for never.
        ttl_ms: Option<Option<u64>>,
    },
    /// Gives a token a new secret.
    Rotate {
        name: String,
        /// Its new secret.
        secret: SecretHash,
        /// Milliseconds for which the present secret stays valid.
        grace_ms: u64,
    },
    /// Removes a token.
    Revoke { name: String },
    /// Replaces all limits of a token.
    SetLimits {
        name: String,
        /// Its new limits.
        limits: Limits,
    },
}

impl Change {
    /// Returns the name of the token that changes.
    pub fn name(&self) -> Option<&str> {
        match self {
            Change::Enable { .. } => Some(ROOT),
            Change::Disable => None,
            Change::Create { name, .. }
            | Change::Update { name, .. }
            | Change::Rotate { name, .. }
            | Change::SetLimits { name, .. }
            | Change::Revoke { name } => Some(name),
        }
    }
}

/// Why a change has changed nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Rejected {
    /// The caller was admitted by an older map.
    #[error("the caller has lost the right to manage tokens; use a root token")]
    NotRoot,
    /// Enabling again would replace a root token that is in use.
    #[error("auth is enabled already; for a new root secret, see quoring auth token rotate --help")]
    Enabled,
    /// The name is taken.
    #[error("a token with this name exists; rotate it, or choose another name")]
    Taken,
    /// [`MAX_TOKENS`] is reached.
    #[error("the cluster has the maximum of {MAX_TOKENS} tokens; revoke some, expired ones count too")]
    Full,
    /// No token has the name.
    #[error("there is no such token; GET /auth/tokens lists them")]
    NotFound,
}

impl Auth {
    /// Applies a change that a caller asks for.
    pub fn apply(&mut self, by: Option<Credential>, change: &Change, now: Timestamp) -> Result<(), Rejected> {
        // A gateway has checked this, but by its own map: a secret that has ended must make no successor.
        let is_root = |by: Credential| {
            by.id == TokenId::LOCAL
                || self.tokens.values().any(|token| by.proves(token, now) && token.rights.is_root())
        };
        if self.enabled && !by.is_some_and(is_root) {
            return Err(Rejected::NotRoot);
        }
        let after = |ms: u64| Timestamp(now.0.saturating_add(ms));
        let has_root = self.tokens.contains_key(ROOT);
        match change {
            Change::Enable { .. } if self.enabled && has_root => return Err(Rejected::Enabled),
            Change::Enable { secret } => {
                self.insert(ROOT, Rights::root(), *secret, now);
                self.enabled = true;
            }
            Change::Disable => self.enabled = false,
            Change::Create { name, .. } if self.tokens.contains_key(name) => return Err(Rejected::Taken),
            Change::Create { .. } if self.tokens.len() >= MAX_TOKENS + usize::from(has_root) => {
                return Err(Rejected::Full);
            }
            Change::Create { name, rights, ttl_ms, secret } => {
                self.insert(name, rights.clone(), *secret, now);
                self.token_mut(name)?.expires_at = ttl_ms.map(after);
            }
            Change::Update { name, rights, ttl_ms } => {
                let token = self.token_mut(name)?;
                if let Some(rights) = rights {
                    token.rights = rights.clone();
                }
                if let Some(ttl_ms) = ttl_ms {
                    token.expires_at = ttl_ms.map(after);
                }
            }
            Change::Rotate { name, secret, grace_ms } => {
                let token = self.token_mut(name)?;
                // Without a grace period, no clock decides when the secret ends.
                token.previous = (*grace_ms > 0).then(|| (token.secret, after(*grace_ms)));
                token.secret = *secret;
            }
            Change::SetLimits { name, limits } => self.token_mut(name)?.limits = limits.clone(),
            Change::Revoke { name } => drop(self.tokens.remove(name).ok_or(Rejected::NotFound)?),
        }
        Ok(())
    }

    fn insert(&mut self, name: &str, rights: Rights, secret: SecretHash, now: Timestamp) {
        self.last_id += 1;
        let token = Token::new(TokenId(self.last_id), name, rights, secret, now);
        self.tokens.insert(name.into(), Arc::new(token));
    }

    fn token_mut(&mut self, name: &str) -> Result<&mut Token, Rejected> {
        self.tokens.get_mut(name).map(Arc::make_mut).ok_or(Rejected::NotFound)
    }
}
