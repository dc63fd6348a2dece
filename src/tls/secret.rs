//! The proof by a shared secret, for nodes without certificates.
//!
//! Each node derives the same Ed25519 key from the secret, and both sides sign a TLS 1.3 handshake with it
//! (raw public keys, RFC 7250). The random values of both sides are the challenges, so a recorded proof is of
//! no use. The handshake's keys protect all that follows. A proof alone would not be enough: a host that was
//! called could pass it on to a real node, and then take the connection over.
//!
//! The caller has the role of the TLS server, which signs first. A stranger that connects therefore gets
//! nothing against which it could test guesses.

use std::{fs::File, io, io::Read as _, sync::Arc};

use argon2::{Algorithm, Argon2, Params, Version};
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, ServerConfig,
    SignatureScheme,
    client::{
        AlwaysResolvesClientRawPublicKeys, Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime},
    server::{
        AlwaysResolvesServerRawPublicKeys,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::CertifiedKey,
    version::TLS13,
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use zeroize::Zeroizing;

use super::{
    credentials::{invalid, provider},
    error::{Error, cause},
    handshakes::Handshakes,
    socket::RecordSocket,
    stream::TlsStream,
};
use crate::config::{self, TlsMode};

/// The shortest secret, in bytes.
const MIN_SECRET_BYTES: usize = 16;

/// The largest file of secrets, in bytes.
const MAX_SECRET_FILE_BYTES: usize = 4096;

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
}

impl SharedSecret {
    /// Reads the file. The node proves its first secret, and accepts the proof of a second one, too.
    pub fn open(settings: &config::Secret) -> Result<Self, Error> {
        let path = &settings.file;
        // A buffer that grew would leave copies behind.
        let mut content = Zeroizing::new(Vec::with_capacity(2 * MAX_SECRET_FILE_BYTES));
        File::open(path)
            .and_then(|file| file.take(MAX_SECRET_FILE_BYTES as u64 + 1).read_to_end(&mut content))
            .map_err(|error| invalid(path, format!("cannot be read: {error}")))?;
        let secrets = secrets(&content)
            .map_err(|why| invalid(path, format!("{why}; openssl rand -hex 32 prints a good secret")))?;
        Self::new(&secrets, settings.mode).map_err(|error| invalid(path, error.to_string()))
    }

    fn new(secrets: &[&[u8]], mode: TlsMode) -> Result<Self, rustls::Error> {
        let keys = secrets.iter().map(|secret| derive_key(secret)).collect::<Result<Vec<_>, _>>()?;
        Self::with_keys(&keys, mode)
    }

    fn with_keys(keys: &[Arc<CertifiedKey>], mode: TlsMode) -> Result<Self, rustls::Error> {
        let provider = provider();
        let known = Arc::new(KnownKeys {
            keys: keys.iter().flat_map(|key| key.cert.clone()).collect(),
            algorithms: provider.signature_verification_algorithms,
        });
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(known.clone())
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(keys[0].clone())));
        server.send_tls13_tickets = 0;
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(known)
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(keys[0].clone())));
        client.resumption = Resumption::disabled();
        Ok(Self {
            mode,
            as_caller: Arc::new(server).into(),
            as_callee: Arc::new(client).into(),
            handshakes: Handshakes::new(),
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

/// Returns the one or two secrets in a file: its lines, or all of it if it is not text.
fn secrets(content: &[u8]) -> Result<Vec<&[u8]>, String> {
    let secrets: Vec<_> = match str::from_utf8(content) {
        Ok(text) => text.lines().map(|line| line.trim().as_bytes()).filter(|line| !line.is_empty()).collect(),
        Err(_) => vec![content],
    };
    // A comment, or the first line of a PEM file, would be a secret that anyone can guess.
    let has_comment =
        secrets.len() > 1 && secrets.iter().any(|line| line.starts_with(b"#") || line.contains(&b' '));
    if content.len() > MAX_SECRET_FILE_BYTES {
        Err(format!("has more than {MAX_SECRET_FILE_BYTES} bytes"))
    } else if !(1..=2).contains(&secrets.len()) || has_comment {
        Err("must hold one or two secrets, each a line without spaces, and nothing else".into())
    } else if secrets.iter().any(|secret| secret.len() < MIN_SECRET_BYTES) {
        Err(format!("holds a secret of fewer than {MIN_SECRET_BYTES} bytes"))
    } else {
        Ok(secrets)
    }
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
        ) => io::Error::other("the two nodes have different secrets; give all nodes the same secret_file"),
        _ => error,
    }
}

/// Accepts the other side if it signs the handshake with one of these keys.
#[derive(Debug)]
struct KnownKeys {
    keys: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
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
        &[]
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
    fn a_file_holds_one_or_two_secrets() {
        let (one, two) = ("0123456789abcdef", "fedcba9876543210");
        assert_eq!(secrets(one.as_bytes()).unwrap(), [one.as_bytes()]);
        assert_eq!(
            secrets(format!(" {one}\r\n\n{two}\n").as_bytes()).unwrap(),
            [one, two].map(str::as_bytes)
        );
        let binary = b"\xff123456\n89abcde\n";
        assert_eq!(secrets(binary).unwrap(), [binary]);
        for (content, why) in [
            ("\n".into(), "one or two"),
            (format!("{one}\n{two}\n{one}"), "one or two"),
            (format!("#{two}\n{one}"), "nothing else"),
            (format!("{one}\n{}", &one[1..]), "fewer than 16"),
            (format!("the secret of the cluster\n{one}"), "nothing else"),
            (one.repeat(257), "more than 4096"),
        ] {
            assert!(secrets(content.as_bytes()).unwrap_err().contains(why), "{content}");
        }
    }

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
            [real, forged].map(|key| SharedSecret::with_keys(&[key], TlsMode::Required).unwrap());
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
