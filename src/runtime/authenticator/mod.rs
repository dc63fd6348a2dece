//! Recognizes callers at one node, by the tokens in its map.
//!
//! A secret is hashed with Argon2 at its first use here; after that, its SHA-256 is looked up. The cache only
//! says which secret belongs to which hash. The map alone says whether that hash is still valid, so a
//! revocation needs no invalidation.
//!
//! Not here: HTTP, and how the node learns that its map is current (`node/auth.rs`).

mod expiring;
mod failures;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::{Mutex, RwLock};
use quoring_api::command::Timestamp;
use quoring_core::auth::{Auth, Caller, Digest, Salt, Secret, SecretHash, Token, TokenId};
use ring::rand::{SecureRandom as _, SystemRandom};
use tokio::{sync::OwnedMutexGuard, time::timeout};
use zeroize::Zeroizing;

use self::{expiring::ExpiringCertificates, failures::Failures};
use crate::runtime::phrases::NO_COORDINATORS;
use crate::runtime::{clock::Clock, tasks::spawn_blocking};

/// The TTL of the tokens until a map gives the setting `token_cache_ttl`, in milliseconds.
pub const TOKEN_TTL_MS: u64 = 25_000;

/// Uses of a token that are closer than this count as one, in milliseconds.
const USE_RESOLUTION_MS: u64 = 25_000;

/// How long a request waits for its turn to run Argon2. One hash is computed at a time.
const HASH_QUEUE_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a caller was not recognized.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The request has no credentials.
    #[error("this cluster needs a token: send 'Authorization: Bearer SECRET', or use --token")]
    Missing,
    /// The text is the same whether or not a token has the name.
    #[error("the token is not valid here: it is mistyped, revoked or rotated, or belongs to another cluster")]
    Wrong,
    /// The certificate stands for no token.
    #[error("no token has the common name of the client certificate; create one, or send a token's secret")]
    UnknownSubject,
    /// Only the token's holder is told this.
    #[error("the token has expired; ask for a new one")]
    Expired,
    /// The secret is wrong, and its address is over the limit for this long.
    #[error("too many wrong tokens came from this address; valid ones still pass")]
    Throttled(Duration),
    /// The TTL of the tokens has ended, or not begun.
    #[error(
        "this node {NO_COORDINATORS}, so it cannot tell which tokens are valid; for the cause and \
         the remedy, run `quoring status`"
    )]
    Unconfirmed,
    /// The hash was not computed in time.
    #[error("too many secrets are waiting to be hashed; try again")]
    Busy,
}

/// The secret of [`Token::local`] at this node.
struct Local {
    secret: Digest,
    token: Arc<Token>,
    /// The address that the node listens on. Connections from its own machine come from it, or from loopback.
    own: IpAddr,
}

/// What a node knows about callers besides its map.
pub struct Authenticator {
    clock: Arc<Clock>,
    authenticates_peers: bool,
    local: OnceLock<Local>,
    /// The options by which a command on this machine uses the local token.
    pub(crate) local_options: OnceLock<String>,
    /// The millisecond after the last confirmation of the map, by [`Clock::elapsed_ms`]; 0 before the first.
    unconfirmed_from_ms: AtomicU64,
    token_ttl_ms: AtomicU64,
    /// The secrets that Argon2 has confirmed: at most two for each token.
    verified: RwLock<BTreeMap<Salt, Digest>>,
    hashing: Arc<tokio::sync::Mutex<()>>,
    /// The last use of each token, and whether the coordinators know of it.
    uses: RwLock<BTreeMap<TokenId, (Timestamp, bool)>>,
    failures: Mutex<Failures>,
    pub(crate) expiring: ExpiringCertificates,
}

/// Returns random bytes from the operating system.
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the operating system has random bytes");
    bytes
}

impl Authenticator {
    /// Creates the authenticator of a node, which accepts no token until it is confirmed.
    pub fn new(clock: Arc<Clock>, authenticates_peers: bool) -> Self {
        Self {
            clock,
            authenticates_peers,
            local: OnceLock::new(),
            local_options: OnceLock::new(),
            unconfirmed_from_ms: AtomicU64::new(0),
            token_ttl_ms: AtomicU64::new(TOKEN_TTL_MS),
            verified: RwLock::default(),
            hashing: Arc::default(),
            uses: RwLock::default(),
            failures: Mutex::default(),
            expiring: ExpiringCertificates::default(),
        }
    }

    /// Returns whether other nodes have to prove themselves to this one. Tokens are useless without that.
    pub fn authenticates_peers(&self) -> bool {
        self.authenticates_peers
    }

    /// Makes the secret of [`Token::local`], for a node that listens on `own`. Only the first one is valid.
    pub fn make_local_secret(&self, own: IpAddr) -> Secret {
        let token = Arc::new(Token::local());
        let secret = Secret::new(&token.name, &Zeroizing::new(random()));
        self.local.get_or_init(|| Local { secret: Digest::of(secret.expose()), token, own });
        secret
    }

    /// Makes a secret for a token, and its hash.
    pub async fn make_secret(&self, name: &str) -> Result<(Secret, SecretHash), Denied> {
        let secret = Secret::new(name, &Zeroizing::new(random()));
        let (hash, _) = hash(self.turn_to_hash().await?, Digest::of(secret.expose()), random()).await?;
        Ok((secret, hash))
    }

    /// Recognizes the caller that sent a secret from an address. `is_current` says whether the tokens of the
    /// map may be used.
    pub(crate) async fn by_secret_if(
        &self,
        is_current: Result<(), Denied>,
        auth: &Auth,
        secret: &str,
        from: IpAddr,
    ) -> Result<Caller, Denied> {
        let (digest, from) = (Digest::of(secret), from.to_canonical());
        if let Some(local) = self.local.get()
            && local.secret == digest
            && (from.is_loopback() || from == local.own)
        {
            return Ok(Caller::new(&local.token, None));
        }
        is_current?;
        let now = self.clock.now();
        if let Some(token) = Secret::name_in(secret).and_then(|name| auth.tokens.get(name))
            && let Some(kept) = token.secrets(now).find(|kept| kept.may_match(&digest))
            && (self.is_verified(kept, &digest) || Box::pin(self.verify(auth, kept, digest)).await?)
        {
            return self.admit(token, Some(kept.salt), now);
        }
        let wait = self.failures.lock().record(from, &digest, self.clock.elapsed_ms());
        Err(wait.map_or(Denied::Wrong, Denied::Throttled))
    }

    /// Returns the token that a secret claims to be of. That is no proof, and only for a cluster that asks
    /// for none. The name alone decides, so that every node finds the same token, also after a rotation.
    pub fn guess_token(&self, auth: &Auth, secret: &str) -> Option<TokenId> {
        let name = Secret::name_in(secret)?;
        let local = self.local.get().map(|local| &local.token).filter(|local| local.name == name);
        local.or_else(|| auth.tokens.get(name)).map(|token| token.id)
    }

    /// Recognizes the caller whose verified certificate has this common name. This does not check whether the
    /// tokens of the map are [current](Self::check_token_ttl).
    pub(crate) fn by_known_subject(&self, auth: &Auth, name: &str) -> Result<Caller, Denied> {
        self.admit(auth.tokens.get(name).ok_or(Denied::UnknownSubject)?, None, self.clock.now())
    }

    /// Recognizes a caller again, later in its request.
    pub fn renew(&self, auth: &Auth, caller: &Caller) -> Result<Caller, Denied> {
        if caller.id().ok_or(Denied::Missing)? == TokenId::LOCAL {
            return Ok(caller.clone());
        }
        self.check_token_ttl()?;
        caller.renewed(auth, self.clock.now()).ok_or(Denied::Wrong)
    }

    /// Extends the TTL of the tokens: the node's map has all that was committed at this time of
    /// [`Clock::elapsed_ms`].
    pub fn confirm(&self, as_of_ms: u64) {
        self.unconfirmed_from_ms.fetch_max(as_of_ms + 1, Relaxed);
    }

    /// Sets how long a confirmation lasts, including the last one.
    pub(crate) fn set_token_ttl(&self, ttl_ms: u64) {
        self.token_ttl_ms.store(ttl_ms, Relaxed);
    }

    /// Checks that the node's map is recent enough to accept tokens.
    pub fn check_token_ttl(&self) -> Result<(), Denied> {
        if self.token_time_left().is_zero() { Err(Denied::Unconfirmed) } else { Ok(()) }
    }

    /// Returns for how much longer tokens are accepted without another confirmation.
    pub(crate) fn token_time_left(&self) -> Duration {
        let Some(confirmed_ms) = self.unconfirmed_from_ms.load(Relaxed).checked_sub(1) else {
            return Duration::ZERO;
        };
        let age_ms = self.clock.elapsed_ms().saturating_sub(confirmed_ms);
        Duration::from_millis(self.token_ttl_ms.load(Relaxed).saturating_sub(age_ms))
    }

    /// Returns the uses that the coordinators do not know of.
    pub fn unreported_uses(&self) -> BTreeMap<TokenId, Timestamp> {
        self.uses
            .read()
            .iter()
            .filter(|(_, (_, reported))| !reported)
            .map(|(id, (at, _))| (*id, *at))
            .collect()
    }

    /// Records that the coordinators know of these uses, and forgets the reported ones that are old.
    pub fn mark_reported(&self, uses: &BTreeMap<TokenId, Timestamp>) {
        let now = self.clock.now();
        self.uses.write().retain(|id, (at, reported)| {
            *reported |= uses.get(id) == Some(at);
            !*reported || is_recent(*at, now)
        });
    }

    fn admit(&self, token: &Arc<Token>, salt: Option<Salt>, now: Timestamp) -> Result<Caller, Denied> {
        if token.is_expired(now) {
            return Err(Denied::Expired);
        }
        let is_known = self.uses.read().get(&token.id).is_some_and(|(at, _)| is_recent(*at, now));
        if !is_known {
            self.uses.write().insert(token.id, (now, false));
        }
        Ok(Caller::new(token, salt))
    }

    fn is_verified(&self, kept: &SecretHash, secret: &Digest) -> bool {
        self.verified.read().get(&kept.salt) == Some(secret)
    }

    async fn verify(&self, auth: &Auth, kept: &SecretHash, secret: Digest) -> Result<bool, Denied> {
        let turn = self.turn_to_hash().await?;
        // All connections of a client bring its secret at once.
        if self.is_verified(kept, &secret) {
            return Ok(true);
        }
        let (computed, _turn) = hash(turn, secret, kept.salt).await?;
        if computed != *kept {
            return Ok(false);
        }
        let now = self.clock.now();
        let valid = auth.tokens.values().flat_map(|token| token.secrets(now));
        let valid: BTreeSet<Salt> = valid.map(|secret| secret.salt).collect();
        let mut verified = self.verified.write();
        verified.retain(|salt, _| valid.contains(salt));
        verified.insert(kept.salt, secret);
        Ok(true)
    }

    async fn turn_to_hash(&self) -> Result<Turn, Denied> {
        timeout(HASH_QUEUE_TIMEOUT, Arc::clone(&self.hashing).lock_owned()).await.map_err(|_| Denied::Busy)
    }
}

type Turn = OwnedMutexGuard<()>;

/// Runs Argon2 on a thread for blocking work. That thread holds the turn, because it outlives a request that
/// is cancelled.
async fn hash(turn: Turn, secret: Digest, salt: Salt) -> Result<(SecretHash, Turn), Denied> {
    spawn_blocking(move || (SecretHash::new(&secret, salt), turn)).await.map_err(|_| Denied::Busy)
}

/// Returns whether a use at `now` counts as one with that `at`.
pub fn is_recent(at: Timestamp, now: Timestamp) -> bool {
    now.0 < at.0.saturating_add(USE_RESOLUTION_MS)
}

// The released name.
#[doc(hidden)]
pub use self::TOKEN_TTL_MS as TOKEN_LEASE_MS;
