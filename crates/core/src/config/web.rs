//! Hosts and origins, in the syntax of HTTP clients and browsers.

use super::address::Address;

/// A host and a port, as in a `Host` header or after the scheme of a URL.
#[derive(Debug, Clone, Copy)]
pub struct Authority<'a> {
    /// A name, an IPv4 address, or an IPv6 address in brackets.
    pub host: &'a str,
    pub port: u16,
}

impl<'a> Authority<'a> {
    /// Parses `host` or `host:port`.
    pub fn parse(text: &'a str, default_port: u16) -> Option<Self> {
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => (host, port),
            _ => (text, ""),
        };
        let port = match port {
            "" => default_port,
            digits if digits.bytes().all(|byte| byte.is_ascii_digit()) => digits.parse().ok()?,
            _ => return None,
        };
        Address::is_host(host).then_some(Self { host, port })
    }
}

impl PartialEq for Authority<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.port == other.port && self.host.eq_ignore_ascii_case(other.host)
    }
}

impl Eq for Authority<'_> {}

/// The origin of a page (RFC 6454): scheme, host and port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Origin<'a> {
    /// Whether the scheme is `https`; otherwise it is `http`.
    pub is_secure: bool,
    /// Host and port.
    pub authority: Authority<'a>,
}

impl<'a> Origin<'a> {
    /// Parses an origin as browsers send it, such as `https://admin.example.com`.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://")?;
        let (is_secure, default_port) = match scheme {
            "http" => (false, 80),
            "https" => (true, 443),
            _ => return None,
        };
        Authority::parse(rest, default_port).map(|authority| Self { is_secure, authority })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_authority_is_a_host_and_a_port() {
        for (text, host, port) in [
            ("localhost", "localhost", 80),
            ("LocalHost:7001", "LocalHost", 7001),
            ("127.0.0.1:1", "127.0.0.1", 1),
            ("[::1]", "[::1]", 80),
            ("[::FFFF:1.2.3.4]:65535", "[::FFFF:1.2.3.4]", 65535),
            ("node_1.local", "node_1.local", 80),
            ("a:", "a", 80),
        ] {
            let parsed = Authority::parse(text, 80).unwrap();
            assert_eq!((parsed.host, parsed.port), (host, port), "{text}");
        }
        for text in [
            "",
            ":1",
            "a b",
            "a,b",
            "a:b",
            "a:1:2",
            "a:+1",
            "a:65536",
            "::1",
            "[::1",
            "[]",
            "[::1]x",
            "[a]:1",
            "u@a",
            "a/",
            "a%41",
            "é",
            "http://a",
            "a:-1",
            "a\t",
            "[::1%25lo]",
        ] {
            assert_eq!(Authority::parse(text, 80), None, "{text}");
        }
    }

    #[test]
    fn origins_are_compared_as_a_whole() {
        let same = |a, b| Origin::parse(a).unwrap() == Origin::parse(b).unwrap();
        assert!(same("http://a", "http://A:80") && same("https://a:443", "https://a"));
        assert!(
            !same("http://a", "https://a")
                && !same("http://a:1", "http://a:2")
                && !same("http://a", "http://b")
        );
        for text in
            ["null", "a", "", "ftp://a", "http://", "http://a/", "http://a/b", "//a", "http://a http://b"]
        {
            assert_eq!(Origin::parse(text), None, "{text}");
        }
    }
}
