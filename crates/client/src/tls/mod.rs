//! TLS for clients of a cluster.

// A node reads its files and explains its errors by the same code.
#[doc(hidden)]
pub mod error;
mod error_text;
#[doc(hidden)]
pub mod pem;

use std::{path::Path, sync::Arc};

use rustls::{
    CipherSuite, ClientConfig, RootCertStore,
    crypto::{CryptoProvider, ring},
};

pub use self::error::Error;
use self::pem::{certificates, private_key, read, roots, unfit};

/// The files of a client, in PEM format.
#[derive(Debug, Clone, Copy, Default)]
pub struct ClientFiles<'a> {
    /// The authorities that the servers' certificates come from. Without any, no server is trusted.
    pub ca: Option<&'a Path>,
    /// The client's own certificate and its private key.
    pub identity: Option<(&'a Path, &'a Path)>,
}

/// Reads a client's files.
pub fn client_config(files: ClientFiles<'_>) -> Result<ClientConfig, Error> {
    let roots = match files.ca {
        Some(ca) => roots(ca, &read(ca)?)?,
        None => RootCertStore::empty(),
    };
    config_with_roots(roots, files.identity)
}

pub(super) fn config_with_roots(
    roots: RootCertStore,
    identity: Option<(&Path, &Path)>,
) -> Result<ClientConfig, Error> {
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("the provider has the default versions")
        .with_root_certificates(roots);
    let Some((cert, key)) = identity else { return Ok(config.with_no_client_auth()) };
    let chain = certificates(cert, &read(cert)?)?;
    config
        .with_client_auth_cert(chain, private_key(key, &read(key)?)?)
        .map_err(|error| unfit(cert, key, &error))
}

/// Returns the implementation of all cryptography.
#[expect(deprecated, reason = "aws-lc-rs, which has post-quantum key exchanges, takes minutes to compile")]
#[doc(hidden)]
pub fn provider() -> Arc<CryptoProvider> {
    use ring::kx_group::{SECP256R1, SECP384R1, X25519};

    let mut provider = ring::default_provider();
    // The default begins with P-384, which *ring* computes far slower than the others.
    provider.kx_groups = vec![X25519, SECP256R1, SECP384R1];
    // Browsers and Go offer it first, too: it is as strong as X25519, and faster than AES-256.
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}
