//! The sender of a request.

use std::sync::Arc;

use quoring_api::command::Timestamp;
use serde::{Deserialize, Serialize};

use super::{
    rights::Rights,
    secret::Salt,
    token::{Auth, Token, TokenId},
};

/// What a caller has shown, for checking it again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    /// Its token.
    pub id: TokenId,
    /// Identifies the secret; a certificate has none.
    pub salt: Option<Salt>,
}

impl Credential {
    /// Returns whether this still stands for a token.
    pub(super) fn proves(&self, token: &Token, now: Timestamp) -> bool {
        let has_secret = |salt| token.secrets(now).any(|secret| secret.salt == salt);
        token.id == self.id && self.salt.is_none_or(has_secret) && !token.is_expired(now)
    }
}

/// The sender of a request. The default one was not asked for a token, and may do anything.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    token: Option<Arc<Token>>,
    /// Identifies the secret that it has shown; a certificate has none.
    salt: Option<Salt>,
    /// The token that it has shown although none was asked for.
    shown: Option<TokenId>,
}

impl Caller {
    /// Returns the holder of a token.
    pub fn new(token: &Arc<Token>, salt: Option<Salt>) -> Self {
        Self { token: Some(Arc::clone(token)), salt, shown: None }
    }

    /// Returns a caller that was not asked for a token, and has shown this one.
    pub fn unasked(shown: Option<TokenId>) -> Self {
        Self { shown, ..Self::default() }
    }

    /// Returns the token that its idempotency keys belong to. That does not depend on whether the cluster
    /// asks for tokens, so that a repeat finds its record after `auth` was enabled or disabled.
    pub fn key_owner(&self) -> Option<TokenId> {
        self.id().or(self.shown)
    }

    /// Returns its token, as it was when the caller was recognized.
    pub fn token(&self) -> Option<&Arc<Token>> {
        self.token.as_ref()
    }

    /// Returns the number of its token.
    pub fn id(&self) -> Option<TokenId> {
        self.token().map(|token| token.id)
    }

    /// Returns what it has shown.
    pub fn credential(&self) -> Option<Credential> {
        Some(Credential { id: self.id()?, salt: self.salt })
    }

    /// Returns whether its rights pass a test.
    pub fn may(&self, test: impl FnOnce(&Rights) -> bool) -> bool {
        self.token().is_none_or(|token| test(&token.rights))
    }

    /// Returns the same caller with the rights that it has now; `None` if its proof no longer holds.
    pub fn renewed(&self, auth: &Auth, now: Timestamp) -> Option<Self> {
        let token = auth.tokens.get(&self.token()?.name)?;
        self.credential()?.proves(token, now).then(|| Self::new(token, self.salt))
    }
}
