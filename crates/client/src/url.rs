//! Request URLs: servers, and the paths of keys and cells.

use std::{fmt, str::FromStr};

use http::uri::{Authority, PathAndQuery, Scheme};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// All characters except the unreserved ones of RFC 3986, section 2.3.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Stands for a path that is longer than any URL can be. No name is escaped to this, and it is never sent.
pub(super) const TOO_LONG_PATH: &str = "/%";

/// A node, as `http://HOST:PORT` or `https://HOST:PORT`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Server {
    scheme: Scheme,
    authority: Authority,
}

/// The error for a text that is not a [`Server`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "'{0}' is not a server URL: use http://HOST:PORT or https://HOST:PORT, such as http://127.0.0.1:7001"
)]
pub struct InvalidServer(String);

impl Server {
    /// Returns whether requests to the server use TLS.
    pub fn is_secure(&self) -> bool {
        self.scheme == Scheme::HTTPS
    }

    /// Returns the same server, with TLS or without.
    pub fn with_tls(self, is_secure: bool) -> Self {
        Self { scheme: if is_secure { Scheme::HTTPS } else { Scheme::HTTP }, ..self }
    }

    /// Returns `HOST:PORT`.
    pub fn host_port(&self) -> &str {
        self.authority.as_str()
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.scheme, self.authority)
    }
}

impl FromStr for Server {
    type Err = InvalidServer;

    /// Parses `http://HOST:PORT` or `https://HOST:PORT`, with or without a trailing slash, and `HOST:PORT`.
    fn from_str(text: &str) -> Result<Self, InvalidServer> {
        // What stands before an `@` may be a password.
        let shown = || text.rsplit_once('@').map_or_else(|| text.to_owned(), |(_, host)| format!("…@{host}"));
        let invalid = || InvalidServer(shown().chars().take(100).collect());
        let (scheme, rest) = match text.split_once("://") {
            Some(("http", rest)) => (Scheme::HTTP, rest),
            Some(("https", rest)) => (Scheme::HTTPS, rest),
            Some(_) => return Err(invalid()),
            None => (Scheme::HTTP, text),
        };
        let authority: Authority = rest.strip_suffix('/').unwrap_or(rest).parse().map_err(|_| invalid())?;
        let port = authority.port_u16().filter(|port| *port != 0);
        if port.is_none() || authority.host().is_empty() || authority.as_str().contains('@') {
            return Err(invalid());
        }
        Ok(Self { scheme, authority })
    }
}

/// The name of a cell, in either form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Key<'a> {
    /// A flat key.
    Flat(&'a str),
    /// A cell in a table.
    Cell {
        /// Its table.
        table: &'a str,
        /// Its row.
        row: &'a str,
        /// Its column.
        column: &'a str,
    },
}

impl<'a> Key<'a> {
    /// Names a cell in a table.
    pub const fn cell(table: &'a str, row: &'a str, column: &'a str) -> Self {
        Self::Cell { table, row, column }
    }

    /// Returns the path of the cell.
    pub fn path(&self) -> PathAndQuery {
        self.path_with(&[])
    }

    pub(super) fn path_with(&self, query: &[(&str, Option<String>)]) -> PathAndQuery {
        self.unfinished_path().query(query).finish()
    }

    pub(super) fn unfinished_path(&self) -> Path {
        match self {
            Key::Flat(key) => Path::new().segment("kv").segment(key),
            Key::Cell { table, row, column } => {
                Path::new().segment("data").segment(table).segment(row).segment(column)
            }
        }
    }
}

/// A path under construction; segments and values are escaped.
#[derive(Debug, Clone)]
pub(super) struct Path {
    text: String,
    has_query: bool,
}

impl Path {
    pub(super) fn new() -> Self {
        Self { text: String::with_capacity(64), has_query: false }
    }

    pub(super) fn segment(mut self, name: &str) -> Self {
        self.text.push('/');
        match name {
            // Unescaped, clients and proxies would take these two for relative path segments.
            "." => self.text.push_str("%2E"),
            ".." => self.text.push_str("%2E%2E"),
            _ => self.text.extend(utf8_percent_encode(name, ESCAPED)),
        }
        self
    }

    /// Adds the parameters that have a value.
    pub(super) fn query(mut self, parameters: &[(&str, Option<String>)]) -> Self {
        for (name, value) in parameters {
            let Some(value) = value else { continue };
            self.text.push(if self.has_query { '&' } else { '?' });
            self.has_query = true;
            self.text.push_str(name);
            self.text.push('=');
            self.text.extend(utf8_percent_encode(value, ESCAPED));
        }
        self
    }

    pub(super) fn finish(self) -> PathAndQuery {
        // Every character is legal, so only the length can be wrong.
        PathAndQuery::from_maybe_shared(bytes::Bytes::from(self.text))
            .unwrap_or_else(|_| PathAndQuery::from_static(TOO_LONG_PATH))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_host_and_port() {
        for (text, shown) in [
            ("http://127.0.0.1:7001", "http://127.0.0.1:7001"),
            ("http://localhost:80/", "http://localhost:80"),
            ("[::1]:8001", "http://[::1]:8001"),
            ("https://h:1", "https://h:1"),
        ] {
            assert_eq!(text.parse::<Server>().unwrap().to_string(), shown);
        }
        let bad = [
            "",
            "http://",
            "localhost",
            "http://h",
            "http://h:0",
            "http://h:99999",
            "ftp://h:1",
            "http://h:1/x",
            "u@h:1",
        ];
        for text in bad {
            assert!(text.parse::<Server>().is_err(), "{text}");
        }
    }

    #[test]
    fn names_are_escaped_as_one_segment() {
        for (name, path) in [
            ("a-b_c.d~e", "/kv/a-b_c.d~e"),
            ("a/b?c#d%e", "/kv/a%2Fb%3Fc%23d%25e"),
            ("..", "/kv/%2E%2E"),
            ("+ \0é", "/kv/%2B%20%00%C3%A9"),
        ] {
            assert_eq!(Key::Flat(name).path().as_str(), path);
        }
        let cell = Key::Cell { table: "t/", row: "r", column: "." };
        assert_eq!(
            cell.path_with(&[("a", None), ("ttl", Some("5&s".into())), ("b", Some("1".into()))]).as_str(),
            "/data/t%2F/r/%2E?ttl=5%26s&b=1"
        );
    }
}
