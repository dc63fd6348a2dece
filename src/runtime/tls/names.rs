//! Names in handshakes: of protocols (ALPN, RFC 7301) and of hosts.

use std::io;

use rustls::pki_types::ServerName;

/// The protocol between nodes.
pub(super) const NODE_PROTOCOL: &[u8] = b"quoring-peer/1";

/// The protocols of clients.
pub(super) const HTTP2: &[u8] = b"h2";
pub(super) const HTTP1: &[u8] = b"http/1.1";

/// Returns the host in `host:port`, as a certificate names it.
pub fn server_name(addr: &str) -> io::Result<ServerName<'static>> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidInput, format!("{addr} is no HOST:PORT"));
    let (host, _) = addr.rsplit_once(':').ok_or_else(invalid)?;
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    ServerName::try_from(host.to_owned()).map_err(|_| invalid())
}
