//! The proof by a shared secret, for nodes without certificates.
//!
//! Each node derives the same Ed25519 key from the secret, and both sides sign a TLS 1.3 handshake with it
//! (raw public keys, RFC 7250). The random values of both sides are the challenges, so a recorded proof is of
//! no use. The handshake's keys protect all that follows. A proof alone would not be enough: a host that was
//! called could pass it on to a real node, and then take the connection over.
//!
//! The caller has the role of the TLS server, which signs first. A stranger that connects therefore gets
//! nothing against which it could test guesses.
//!
//! The release `dc6ca39` takes a byte order mark, UTF-16 or a lone CR for a part of the secret. Such a file
//! therefore has two readings: as *text*, and *verbatim*. A node accepts the keys of both. It proves that of
//! the text to a node that announces [`READS_TEXT`], and the verbatim one to any other. A forged announcement
//! gains nothing: both keys come from the secret, and the signatures cover it.

use std::{io, path::Path, sync::Arc};

use argon2::{Algorithm, Argon2, Params, Version};
use quoring_api::text;
use quoring_client::tls::{
    error::{Error, cause},
    pem::invalid,
    provider,
};
use quoring_core::config::{self, TlsMode};
use ring::digest::{SHA256, digest};
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, ServerConfig,
    SignatureScheme,
    client::{
        ResolvesClientCert, Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime},
    server::{
        ClientHello, ResolvesServerCert,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::CertifiedKey,
    version::TLS13,
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use zeroize::Zeroizing;

use super::{
    handshakes::Handshakes,
    secret_file::{MAX_SECRET_FILE_BYTES, secrets},
    socket::RecordSocket,
    stream::TlsStream,
};
use crate::runtime::phrases::SAME_SECRET;

/// The callee offers this as a protocol (ALPN), and the caller names it as an authority in its request for a
/// certificate. A node that does not know it ignores both.
const READS_TEXT: &[u8] = b"quoring-secret/text";

/// The salt of the key's derivation, which sets it apart from other uses.
const SALT: &[u8] = b"quoring-peer/1 secret";

/// The costs of Argon2id. A host that a node calls sees the public key, and pays them for each guess.
const SEED_MEMORY_KIB: u32 = 19 << 10;
const SEED_PASSES: u32 = 2;

/// The bytes before the seed in an Ed25519 private key (RFC 8410, section 7).
const ED25519_PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// The keys that are derived from a node's secrets. The secrets themselves are not kept.
pub struct SharedSecret {
    mode: TlsMode,
    as_caller: TlsAcceptor,
    as_callee: TlsConnector,
    handshakes: Handshakes,
    digests: SecretDigests,
}

impl SharedSecret {
    /// Reads the file. The node proves its first secret, and accepts the proof of a second one, too.
    pub fn open(settings: &config::Secret) -> Result<Self, Error> {
        let path = &settings.file;
        read(path, |as_text, verbatim| Self::new(as_text, verbatim, settings.mode))?
            .map_err(|error| invalid(path, error.to_string()))
    }

    pub(crate) fn digests(&self) -> SecretDigests {
        self.digests.clone()
    }

    fn new(as_text: &[&[u8]], verbatim: &[&[u8]], mode: TlsMode) -> Result<Self, rustls::Error> {
        let derive = |secrets: &[&[u8]]| {
            secrets.iter().map(|secret| derive_key(secret)).collect::<Result<Vec<_>, _>>()
        };
        let keys = derive(as_text)?;
        let verbatim = if verbatim == as_text { keys.clone() } else { derive(verbatim)? };
        Ok(Self { digests: SecretDigests::of(as_text), ..Self::with_keys(&keys, &verbatim, mode)? })
    }

    fn with_keys(
        as_text: &[Arc<CertifiedKey>],
        verbatim: &[Arc<CertifiedKey>],
        mode: TlsMode,
    ) -> Result<Self, rustls::Error> {
        let provider = provider();
        let known = Arc::new(KnownKeys {
            keys: as_text.iter().chain(verbatim).flat_map(|key| key.cert.clone()).collect(),
            algorithms: provider.signature_verification_algorithms,
            announcement: [READS_TEXT.to_vec().into()],
        });
        let own = Arc::new(OwnKeys { as_text: as_text[0].clone(), verbatim: verbatim[0].clone() });
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(known.clone())
            .with_cert_resolver(own.clone());
        server.send_tls13_tickets = 0;
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(known)
            .with_client_cert_resolver(own);
        client.alpn_protocols = vec![READS_TEXT.to_vec()];
        client.resumption = Resumption::disabled();
        Ok(Self {
            mode,
            as_caller: Arc::new(server).into(),
            as_callee: Arc::new(client).into(),
            handshakes: Handshakes::new(),
            digests: SecretDigests::default(),
        })
    }

    /// Returns whether nodes without a secret are refused.
    pub fn is_required(&self) -> bool {
        self.mode == TlsMode::Required
    }

    /// Exchanges the proofs on a connection that this node has made.
    pub async fn connect(&self, socket: TcpStream) -> io::Result<TlsStream> {
        Ok(self.as_caller.accept(RecordSocket::new(socket)).await.map_err(explain)?.into())
    }

    /// Exchanges the proofs on a connection that this node has accepted.
    pub async fn accept(&self, socket: TcpStream) -> io::Result<TlsStream> {
        let caller = socket.peer_addr()?.ip();
        let socket = RecordSocket::new(socket);
        let proving = self.handshakes.run(caller, || self.as_callee.connect(caller.into(), socket));
        Ok(proving.await.map_err(explain)?.into())
    }
}

/// Tells the secrets of a file apart, without the cost of deriving their keys. It never leaves the process.
#[derive(Clone, Default)]
pub(crate) struct SecretDigests(Vec<Vec<u8>>);

impl SecretDigests {
    /// Fails for the files for which [`SharedSecret::open`] fails.
    pub(crate) fn read(path: &Path) -> Result<Self, Error> {
        read(path, |as_text, _| Self::of(as_text))
    }

    fn of(secrets: &[&[u8]]) -> Self {
        Self(secrets.iter().map(|secret| digest(&SHA256, secret).as_ref().to_vec()).collect())
    }

    /// Returns whether each of two nodes accepts the secret that the other one proves.
    pub(crate) fn agree_with(&self, other: &Self) -> bool {
        [(self, other), (other, self)]
            .iter()
            .all(|(from, to)| from.0.first().is_some_and(|own| to.0.contains(own)))
    }
}

/// Lends out a file's secrets in both readings: as text, and verbatim.
fn read<T>(path: &Path, take: impl FnOnce(&[&[u8]], &[&[u8]]) -> T) -> Result<T, Error> {
    let unreadable = |error| invalid(path, format!("cannot be read: {error}"));
    let content = text::read_bytes(path, MAX_SECRET_FILE_BYTES).map_err(unreadable)?;
    // Random bytes are no text, and have only the verbatim reading.
    let text = text::normalize(&content).ok().filter(|text| str::from_utf8(text).is_ok());
    let (as_text, verbatim) = match (secrets(text.as_ref().unwrap_or(&content)), secrets(&content)) {
        (Ok(as_text), Ok(verbatim)) => (as_text, verbatim),
        (Ok(only), Err(_)) | (Err(_), Ok(only)) => (only.clone(), only),
        (Err(why), Err(_)) => {
            return Err(invalid(path, format!("{why}; openssl rand -hex 32 prints a good secret")));
        }
    };
    Ok(take(&as_text, &verbatim))
}

fn derive_key(secret: &[u8]) -> Result<Arc<CertifiedKey>, rustls::Error> {
    let mut seed = Zeroizing::new([0_u8; 32]);
    Params::new(SEED_MEMORY_KIB, SEED_PASSES, 1, None)
        .map(|params| Argon2::new(Algorithm::Argon2id, Version::V0x13, params))
        .and_then(|argon2| argon2.hash_password_into(secret, SALT, &mut seed[..]))
        .expect("all lengths and costs are within Argon2's limits");
    // The provider zeroes what it is given.
    let private = PrivateKeyDer::Pkcs8([ED25519_PKCS8_PREFIX, &seed[..]].concat().into());
    let key = provider().key_provider.load_private_key(private)?;
    let public = key.public_key().expect("an Ed25519 key knows its public key").to_vec();
    Ok(Arc::new(CertifiedKey::new(vec![public.into()], key)))
}

fn explain(error: io::Error) -> io::Error {
    match cause(&error) {
        Some(
            rustls::Error::InvalidCertificate(_)
            | rustls::Error::AlertReceived(AlertDescription::AccessDenied),
        ) => io::Error::other(format!("the two nodes have different secrets; {SAME_SECRET}")),
        _ => error,
    }
}

/// Chooses the key that this node proves.
#[derive(Debug)]
struct OwnKeys {
    as_text: Arc<CertifiedKey>,
    verbatim: Arc<CertifiedKey>,
}

impl OwnKeys {
    fn choose<'a>(&self, mut announced: impl Iterator<Item = &'a [u8]>) -> Arc<CertifiedKey> {
        if announced.any(|name| name == READS_TEXT) { self.as_text.clone() } else { self.verbatim.clone() }
    }
}

impl ResolvesServerCert for OwnKeys {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.choose(hello.alpn().into_iter().flatten()))
    }

    fn only_raw_public_keys(&self) -> bool {
        true
    }
}

impl ResolvesClientCert for OwnKeys {
    fn resolve(&self, authorities: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.choose(authorities.iter().copied()))
    }

    fn only_raw_public_keys(&self) -> bool {
        true
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Accepts the other side if it signs the handshake with one of these keys.
#[derive(Debug)]
struct KnownKeys {
    keys: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
    announcement: [DistinguishedName; 1],
}

impl KnownKeys {
    fn check(&self, key: &CertificateDer<'_>) -> Result<(), rustls::Error> {
        let is_known = self.keys.iter().any(|known| known == key);
        if is_known { Ok(()) } else { Err(CertificateError::ApplicationVerificationFailure.into()) }
    }
}

/// The methods that rustls's verifiers of both sides have in common.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            Err(rustls::PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            verify_tls13_signature_with_raw_key(message, &key.as_ref().into(), signature, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for KnownKeys {
    verify_signatures!();

    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.check(key).map(|()| ServerCertVerified::assertion())
    }
}

impl ClientCertVerifier for KnownKeys {
    verify_signatures!();

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.announcement
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.check(key).map(|()| ClientCertVerified::assertion())
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::fixed_bytes::check;

    #[test]
    fn the_key_has_fixed_bytes() {
        // Computed with libargon2 and OpenSSL.
        let public =
            "302a300506032b6570032100fc354e104168bcf3b181bc6156b3ec4c9110e45054c4783da6ab75905f945f27";
        check(&derive_key(b"0123456789abcdef").unwrap().cert[0], public);
    }

    #[tokio::test]
    async fn the_public_key_proves_nothing() {
        let [real, other] = [b"a", b"b"].map(|secret| derive_key(secret).unwrap());
        let forged = Arc::new(CertifiedKey::new(real.cert.clone(), other.key.clone()));
        let [node, forger] =
            [[real], [forged]].map(|keys| SharedSecret::with_keys(&keys, &keys, TlsMode::Required).unwrap());
        let meet = async |caller: &SharedSecret, callee: &SharedSecret| {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (accepted, _) = listener.accept().await.unwrap();
            let (called, accepted) = tokio::join!(caller.connect(socket), callee.accept(accepted));
            (called.is_ok(), accepted.is_ok())
        };
        assert_eq!(meet(&node, &node).await, (true, true));
        assert_eq!(meet(&forger, &node).await, (false, false));
        assert!(!meet(&node, &forger).await.0);
    }
}
