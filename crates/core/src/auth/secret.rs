//! What the cluster keeps in place of the secret of a token. No `Debug` shows it.

use std::fmt;

use argon2::{Algorithm, Argon2, Params, Version};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

/// The memory of one pass of Argon2id, in KiB. Passwords need more; a secret has 256 random bits.
const HASH_MEMORY_KIB: u32 = 8 << 10;

/// The SHA-256 of a secret. Nodes compare only digests, so the time of a comparison reveals no secret.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Digest(pub [u8; 32]);

impl Digest {
    /// Computes the digest.
    pub fn of(bytes: impl AsRef<[u8]>) -> Self {
        Self(digest(&SHA256, bytes.as_ref()).as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }

    /// Returns the first `N` bytes.
    pub fn prefix<const N: usize>(&self) -> [u8; N] {
        std::array::from_fn(|index| self.0[index])
    }
}

/// The random salt of a hash. It also tells the secrets of a token apart.
pub type Salt = [u8; 16];

/// What the cluster keeps of a secret.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretHash {
    /// The beginning of the digest. It rejects wrong secrets at no cost, so that only the holder of a secret
    /// can make a node run Argon2.
    pub(super) check: [u8; 8],
    pub salt: Salt,
    /// Argon2id of the digest.
    pub(super) hash: [u8; 32],
}

impl SecretHash {
    /// Hashes a secret, which takes milliseconds.
    pub fn new(secret: &Digest, salt: Salt) -> Self {
        let mut hash = [0; 32];
        Params::new(HASH_MEMORY_KIB, 1, 1, None)
            .map(|params| Argon2::new(Algorithm::Argon2id, Version::V0x13, params))
            .and_then(|argon2| argon2.hash_password_into(&secret.0, &salt, &mut hash))
            .expect("all lengths and costs are constants within Argon2's limits");
        Self { check: secret.prefix(), salt, hash }
    }

    /// Returns whether a secret is worth hashing.
    pub fn may_match(&self, secret: &Digest) -> bool {
        self.check == secret.prefix()
    }

    /// Returns a key that every node knows, and no client: not even the secret's holder knows the salt.
    pub fn derive_key(&self, purpose: &str) -> [u8; 32] {
        Digest::of([purpose.as_bytes(), &self.hash].concat()).0
    }
}

impl fmt::Debug for SecretHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretHash(..)")
    }
}
