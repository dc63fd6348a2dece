//! Finds out whether a server asks its clients for certificates. Only a handshake can tell, because a proxy
//! may stand before the node.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use rustls::{
    ClientConfig, SignatureScheme,
    client::{ResolvesClientCert, Resumption},
    sign::CertifiedKey,
};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::{names::server_name, socket::RecordSocket};

#[derive(Debug, Default)]
struct Asked(AtomicBool);

impl ResolvesClientCert for Asked {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.store(true, Relaxed);
        None
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Verifies the server at `host:port`, and returns whether it asks. In TLS 1.3, this side's handshake ends
/// before the server can refuse the missing certificate.
pub(crate) async fn asks_for_certificate(addr: &str, mut config: ClientConfig) -> io::Result<bool> {
    let asked = Arc::new(Asked::default());
    config.client_auth_cert_resolver = asked.clone();
    config.resumption = Resumption::disabled();
    let socket = RecordSocket::new(TcpStream::connect(addr).await?);
    TlsConnector::from(Arc::new(config)).connect(server_name(addr)?, socket).await?;
    Ok(asked.0.load(Relaxed))
}
