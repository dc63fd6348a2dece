//! What the files of `[tls]` hold, checked as a whole, in the forms that rustls needs.

use std::{fs, path::Path, sync::Arc};

use rustls::{
    CipherSuite, ClientConfig, NamedGroup, RootCertStore, ServerConfig,
    client::{Resumption, WebPkiServerVerifier, danger::ServerCertVerifier as _},
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject as _},
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
};
use x509_parser::parse_x509_certificate;
use xxhash_rust::xxh3::xxh3_128;
use zeroize::Zeroizing;

use super::{
    error::{Error, describe},
    names::{HTTP1, HTTP2, NODE_PROTOCOL, server_name},
};
use crate::config::{self, Address, ClientAuth};

/// The credentials of a node.
#[derive(Debug)]
pub(super) struct Credentials {
    /// For connections from clients, and from nodes.
    pub(super) for_clients: Arc<ServerConfig>,
    pub(super) for_nodes: Arc<ServerConfig>,
    /// For connections to nodes.
    pub(super) to_nodes: Arc<ClientConfig>,
    /// Checks the certificate of a node that has connected.
    pub(super) verifier: Arc<WebPkiServerVerifier>,
    /// Checks the certificate of any caller.
    clients: Arc<dyn ClientCertVerifier>,
    /// When the node's certificate expires, in seconds since 1970.
    pub(super) expires_at: i64,
    /// Of the files' content.
    pub(super) digest: [u128; 3],
}

/// The content of a node's files.
pub(super) struct Files {
    cert: Zeroizing<Vec<u8>>,
    key: Zeroizing<Vec<u8>>,
    ca: Zeroizing<Vec<u8>>,
}

impl Files {
    pub(super) fn read(settings: &config::Tls) -> Result<Self, Error> {
        Ok(Self { cert: read(&settings.cert)?, key: read(&settings.key)?, ca: read(&settings.ca)? })
    }

    pub(super) fn digest(&self) -> [u128; 3] {
        [&self.cert, &self.key, &self.ca].map(|file| xxh3_128(file))
    }
}

impl Credentials {
    /// Checks the files of a node that others reach at `own`.
    pub(super) fn new(files: &Files, settings: &config::Tls, own: &Address) -> Result<Self, Error> {
        let chain = certificates(&settings.cert, &files.cert)?;
        let roots = Arc::new(roots(&settings.ca, &files.ca)?);
        let key = Zeroizing::new(private_key(&settings.key, &files.key)?);

        let provider = provider();
        let verifier = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        let verifier = verifier.map_err(|error| invalid(&settings.ca, error.to_string()))?;
        let name =
            server_name(&own.to_string()).map_err(|error| invalid(&settings.cert, error.to_string()))?;
        verifier.verify_server_cert(&chain[0], &chain[1..], &name, &[], UnixTime::now()).map_err(
            |error| {
                invalid(
                    &settings.cert,
                    format!("is no certificate for this node, {}: {}", name.to_str(), describe(&error)),
                )
            },
        )?;
        // A node shows its certificate to others as their client, too.
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        let clients = clients.map_err(|error| invalid(&settings.ca, error.to_string()))?;
        clients.verify_client_cert(&chain[0], &chain[1..], UnixTime::now()).map_err(|error| {
            let why =
                format!("cannot identify this node to others, which needs the purpose clientAuth: {error}");
            invalid(&settings.cert, why)
        })?;
        let unfit = |error: rustls::Error| match error {
            rustls::Error::InconsistentKeys(_) => {
                invalid(&settings.key, format!("does not belong to {}", settings.cert.display()))
            }
            error => invalid(&settings.key, error.to_string()),
        };
        let expires_at = parse_x509_certificate(&chain[0])
            .map_or(i64::MAX, |(_, certificate)| certificate.validity().not_after.timestamp());

        let server = |auth, protocols: &[&[u8]]| -> Result<_, rustls::Error> {
            let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
            let clients = match auth {
                ClientAuth::Off => Ok(WebPkiClientVerifier::no_client_auth()),
                ClientAuth::Optional => clients.allow_unauthenticated().build(),
                ClientAuth::Required => clients.build(),
            };
            let clients = clients.map_err(|error| rustls::Error::General(error.to_string()))?;
            let mut config = ServerConfig::builder_with_provider(without_p384(&provider))
                .with_safe_default_protocol_versions()?
                .with_client_cert_verifier(clients)
                .with_single_cert(chain.clone(), key.clone_key())?;
            config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
            // Clients that come back save half of the handshake, and this node remembers none of them.
            config.ticketer = ring::Ticketer::new()?;
            Ok(Arc::new(config))
        };
        Ok(Self {
            for_clients: server(settings.client_auth, &[HTTP2, HTTP1]).map_err(unfit)?,
            for_nodes: server(ClientAuth::Required, &[NODE_PROTOCOL]).map_err(unfit)?,
            to_nodes: to_nodes(provider.clone(), verifier.clone(), &chain, &key).map_err(unfit)?,
            verifier,
            clients,
            expires_at,
            digest: files.digest(),
        })
    }

    /// Checks that the certificates of a client or node come from the authorities, and are valid at a time.
    pub(super) fn verify(&self, chain: &[CertificateDer<'_>], at: UnixTime) -> Result<(), rustls::Error> {
        let (certificate, others) = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        self.clients.verify_client_cert(certificate, others, at).map(drop)
    }
}

/// Returns the implementation of all cryptography.
#[expect(deprecated, reason = "aws-lc-rs, which has post-quantum key exchanges, takes minutes to compile")]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    use ring::kx_group::{SECP256R1, SECP384R1, X25519};

    let mut provider = ring::default_provider();
    // The default begins with P-384, which *ring* computes far slower than the others.
    provider.kx_groups = vec![X25519, SECP256R1, SECP384R1];
    // Browsers and Go offer it first, too: it is as strong as X25519, and faster than AES-256.
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

/// A server of rustls picks P-384 whenever the client has it, whatever the order. Most clients then need
/// another round trip. All of them have P-256 (RFC 8446, section 9.1).
fn without_p384(provider: &CryptoProvider) -> Arc<CryptoProvider> {
    let mut provider = provider.clone();
    provider.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
    Arc::new(provider)
}

fn to_nodes(
    provider: Arc<CryptoProvider>,
    verifier: Arc<WebPkiServerVerifier>,
    chain: &[CertificateDer<'static>],
    key: &PrivateKeyDer<'_>,
) -> Result<Arc<ClientConfig>, rustls::Error> {
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_webpki_verifier(verifier)
        .with_client_auth_cert(chain.to_vec(), key.clone_key())?;
    config.alpn_protocols = vec![NODE_PROTOCOL.to_vec()];
    // A resumed session would not check the certificate again.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

pub(super) fn invalid(path: &Path, message: String) -> Error {
    Error { path: path.to_owned(), message }
}

/// Reads a file. Any of them may hold a key.
pub(super) fn read(path: &Path) -> Result<Zeroizing<Vec<u8>>, Error> {
    fs::read(path).map(Zeroizing::new).map_err(|error| invalid(path, format!("cannot be read: {error}")))
}

/// Returns the private key in a file. The error leaves out its cause, which may quote the key.
pub(super) fn private_key(path: &Path, pem: &[u8]) -> Result<PrivateKeyDer<'static>, Error> {
    PrivateKeyDer::from_pem_slice(pem).map_err(|_| invalid(path, "holds no private key in PEM format".into()))
}

/// Returns the certificates in a file, at least one.
pub(super) fn certificates(path: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    let found = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(invalid(path, "holds no certificate in PEM format".into())),
        // The file may be that of a key, which the error would quote.
        Err(_) => Err(invalid(path, "is truncated or damaged; copy it again".into())),
    }
}

/// Returns the authorities in a file.
pub(super) fn roots(path: &Path, pem: &[u8]) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    for authority in certificates(path, pem)? {
        roots.add(authority).map_err(|error| invalid(path, error.to_string()))?;
    }
    Ok(roots)
}
