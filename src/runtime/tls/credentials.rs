//! What the files of `[tls]` hold, checked as a whole, in the forms that rustls needs.

use std::sync::Arc;

use quoring_client::tls::{
    error::{Error, describe},
    pem::{self, certificates, invalid, private_key, read, roots},
    provider,
};
use quoring_core::config::{self, Address, ClientAuth};
use rustls::{
    ClientConfig, NamedGroup, ServerConfig,
    client::{Resumption, WebPkiServerVerifier, danger::ServerCertVerifier as _},
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime},
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
};
use xxhash_rust::xxh3::xxh3_128;
use zeroize::Zeroizing;

use super::{
    expiry::{End, end_of, end_of_chain},
    names::{HTTP1, HTTP2, NODE_PROTOCOL, server_name},
};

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
    /// When the node's certificate, or one above it, expires, in seconds since 1970.
    pub(super) expires_at: i64,
    /// The subject of the certificate that expires then, unless that is the node's own.
    pub(super) expiring_authority: Option<String>,
    /// Of the files' content.
    pub(super) digest: [u128; 3],
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) authorities: Vec<CertificateDer<'static>>,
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
        let now = UnixTime::now();
        verifier.verify_server_cert(&chain[0], &chain[1..], &name, &[], now).map_err(|error| {
            let is_past = |end: &End| end.at < now.as_secs().cast_signed();
            let expired = chain.iter().skip(1).filter_map(end_of).find(is_past);
            let expired =
                expired.map(|end| format!(" (the intermediate authority {} has expired)", end.subject));
            let (name, why) = (name.to_str(), describe(&error) + &expired.unwrap_or_default());
            // Either file may be the wrong one.
            let ca = settings.ca.display();
            invalid(&settings.cert, format!("is no certificate for this node, {name}, by {ca}: {why}"))
        })?;
        // A node shows its certificate to others as their client, too.
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        let clients = clients.map_err(|error| invalid(&settings.ca, error.to_string()))?;
        clients.verify_client_cert(&chain[0], &chain[1..], now).map_err(|error| {
            let why =
                format!("cannot identify this node to others, which needs the purpose clientAuth: {error}");
            invalid(&settings.cert, why)
        })?;
        let unfit = |error| pem::unfit(&settings.cert, &settings.key, &error);
        let authorities = certificates(&settings.ca, &files.ca)?;
        let end = end_of_chain(&chain, &authorities);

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
            expires_at: end.as_ref().map_or(i64::MAX, |end| end.at),
            expiring_authority: end
                .filter(|end| Some(end) != end_of(&chain[0]).as_ref())
                .map(|end| end.subject),
            digest: files.digest(),
            chain,
            authorities,
        })
    }

    /// Checks that the certificates of a client or node come from the authorities, and are valid at a time.
    pub(super) fn verify(&self, chain: &[CertificateDer<'_>], at: UnixTime) -> Result<(), rustls::Error> {
        let (certificate, others) = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        self.clients.verify_client_cert(certificate, others, at).map(drop)
    }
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
