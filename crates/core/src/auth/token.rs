//! The tokens of a cluster, as its map carries them.

use std::{collections::BTreeMap, sync::Arc};

use quoring_api::{bodies::tokens::Limits, command::Timestamp};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{rights::Rights, secret::SecretHash};

/// The name of the token that is made when authentication is enabled.
pub const ROOT: &str = "root";

/// The number of a token. It outlives rotations and is never reused, unlike the name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TokenId(pub u64);

impl TokenId {
    /// The number of [`Token::local`].
    pub const LOCAL: Self = Self(0);
}

/// A token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// Its number.
    pub id: TokenId,
    /// Its name; see [`Token::is_name`].
    pub name: String,
    pub rights: Rights,
    /// When it was made.
    pub created_at: Timestamp,
    /// When it stops being valid. It stays in the map until it is revoked.
    pub expires_at: Option<Timestamp>,
    pub secret: SecretHash,
    /// The secret before the last rotation, and the end of its grace period.
    pub previous: Option<(SecretHash, Timestamp)>,
    pub limits: Limits,
}

impl Token {
    /// Returns a token that does not expire.
    pub fn new(id: TokenId, name: &str, rights: Rights, secret: SecretHash, created_at: Timestamp) -> Self {
        Self {
            id,
            name: name.into(),
            rights,
            created_at,
            expires_at: None,
            secret,
            previous: None,
            limits: Limits::default(),
        }
    }

    /// Returns the token of a caller that can read a node's directory. No map has it, and no other token can
    /// have its name. Each node checks a secret of its own for it.
    pub fn local() -> Self {
        let none = SecretHash { check: [0; 8], salt: [0; 16], hash: [0; 32] };
        Self::new(TokenId::LOCAL, "_local", Rights::root(), none, Timestamp(0))
    }

    /// Returns whether a text is 1 to 64 of `A-Z a-z 0-9 . _ -`, and begins with a letter or a digit.
    pub fn is_name(text: &str) -> bool {
        text.len() <= 64
            && text.starts_with(|first: char| first.is_ascii_alphanumeric())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    }

    /// Returns whether the token has expired.
    pub fn is_expired(&self, now: Timestamp) -> bool {
        self.expires_at.is_some_and(|at| at <= now)
    }

    /// Returns the current secret, and the previous one during its grace period.
    pub fn secrets(&self, now: Timestamp) -> impl Iterator<Item = &SecretHash> {
        let previous = self.previous.as_ref().filter(|(_, until)| now < *until);
        std::iter::once(&self.secret).chain(previous.map(|(secret, _)| secret))
    }
}

type Tokens = BTreeMap<String, Arc<Token>>;

/// Whether a cluster asks for tokens, and which ones it has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Auth {
    /// Whether requests need a token.
    pub enabled: bool,
    /// The highest [`TokenId`] that was ever assigned.
    pub last_id: u64,
    /// The tokens by name. Copies of a map, and requests, share them.
    #[serde(serialize_with = "to_list", deserialize_with = "from_list")]
    pub tokens: Tokens,
}

fn to_list<S: Serializer>(tokens: &Tokens, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(tokens.values().map(Arc::as_ref))
}

fn from_list<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Tokens, D::Error> {
    let tokens = Vec::<Token>::deserialize(deserializer)?;
    Ok(tokens.into_iter().map(|token| (token.name.clone(), Arc::new(token))).collect())
}
