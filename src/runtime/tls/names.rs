//! Names in handshakes: of protocols (ALPN, RFC 7301) and of hosts.

use std::{io, net::IpAddr};

use rustls::pki_types::ServerName;
use x509_parser::{extensions::GeneralName, parse_x509_certificate};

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

/// Returns the host names and IP addresses in a certificate.
pub(super) fn hosts_of(certificate: &[u8]) -> Vec<String> {
    let Ok((_, parsed)) = parse_x509_certificate(certificate) else { return Vec::new() };
    let Ok(Some(names)) = parsed.subject_alternative_name() else { return Vec::new() };
    let host = |name: &GeneralName<'_>| match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            v4.or(<[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok().map(|ip| ip.to_string())
        }
        _ => None,
    };
    names.value.general_names.iter().filter_map(host).collect()
}
