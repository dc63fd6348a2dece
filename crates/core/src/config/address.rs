//! The address of a node: a host and a port.

use std::{fmt, net::IpAddr, str::FromStr};

/// An address `HOST:PORT`: a name, an IPv4 address or a bracketed IPv6 address, and a port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address {
    text: String,
    port: u16,
}

/// The error for a text that is not an [`Address`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("must be HOST:PORT, such as 127.0.0.1:7001")]
pub struct InvalidAddress;

impl Address {
    /// Maximum length of a host name (RFC 1035, section 2.3.4).
    const MAX_HOST_CHARS: usize = 253;

    fn new_unchecked(host: impl fmt::Display, port: u16) -> Self {
        Self { text: format!("{host}:{port}"), port }
    }

    /// Returns the address of a host that is known to be well-formed.
    pub(super) fn new(host: &'static str, port: u16) -> Self {
        Self::new_unchecked(host, port)
    }

    /// Returns the address of a port at an IP address.
    pub fn from_ip(ip: IpAddr, port: u16) -> Self {
        match ip {
            IpAddr::V4(ip) => Self::new_unchecked(ip, port),
            IpAddr::V6(ip) => Self::new_unchecked(format_args!("[{ip}]"), port),
        }
    }

    /// Returns whether a text is a host: a name, an IPv4 address, or an IPv6 address in brackets.
    pub fn is_host(text: &str) -> bool {
        match text.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            Some(ip) => ip.parse::<std::net::Ipv6Addr>().is_ok(),
            None => {
                (1..=Self::MAX_HOST_CHARS).contains(&text.len())
                    && text
                        .bytes()
                        .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'))
            }
        }
    }

    /// Returns `host:port`.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The port.
    pub fn port(&self) -> u16 {
        self.port
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl FromStr for Address {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Self, InvalidAddress> {
        let (host, port) = text.rsplit_once(':').ok_or(InvalidAddress)?;
        if !port.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(InvalidAddress);
        }
        let port = port.parse::<u16>().ok().filter(|port| *port != 0).ok_or(InvalidAddress)?;
        if Self::is_host(host) { Ok(Self::new_unchecked(host, port)) } else { Err(InvalidAddress) }
    }
}
