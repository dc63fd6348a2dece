//! Checks the head of a request before anything is done with it. A server that guessed what was meant could
//! change another row than the client named, so a head that violates RFC 3986 or RFC 9112 is refused.

use hyper::{
    HeaderMap, Request, Uri, Version,
    header::{HOST, TRANSFER_ENCODING},
    http::uri::Scheme,
};
use quoring_core::config::Authority;

use crate::http::{error::Problem, server::signals::Signals};

/// Refuses a head that does not say clearly what it requests, and from which host. Returns the host in
/// `Host`; only HTTP/1.0 can do without. Without TLS, `scheme` is `http`, else `https`.
pub(crate) fn check<'r, B>(
    request: &'r Request<B>,
    scheme: &Scheme,
    signals: &Signals,
) -> Result<Option<Authority<'r>>, Problem> {
    if signals.follows_fault() {
        return Err(Problem::invalid("an earlier request on this connection is malformed: open a new one"));
    }
    if signals.has_fragment() {
        return Err(Problem::invalid("a '#' ends a URL's path and query; write it as %23 inside a name"));
    }
    let host = host(request.version(), request.headers(), default_port(scheme))?;
    check_target(request.uri(), scheme, host)?;
    check_codings(request.headers())?;
    Ok(host)
}

/// Returns the port of a URL that names none.
fn default_port(scheme: &Scheme) -> u16 {
    if *scheme == Scheme::HTTPS { 443 } else { 80 }
}

/// Checks `Host`, and returns the host in it (RFC 9112, section 3.2).
fn host(version: Version, headers: &HeaderMap, default_port: u16) -> Result<Option<Authority<'_>>, Problem> {
    let mut lines = headers.get_all(HOST).iter();
    match (lines.next(), lines.next()) {
        (None, _) if version < Version::HTTP_11 => Ok(None),
        (None, _) => Err(Problem::invalid("a request needs a 'Host' header")),
        (Some(_), Some(_)) => Err(Problem::invalid("a request must have only one 'Host' header")),
        (Some(line), None) => {
            let host = line.to_str().ok().and_then(|text| Authority::parse(text, default_port));
            host.map(Some).ok_or_else(|| Problem::invalid("the 'Host' header must be HOST or HOST:PORT"))
        }
    }
}

fn check_target(uri: &Uri, scheme: &Scheme, host: Option<Authority<'_>>) -> Result<(), Problem> {
    let in_path = uri.path().bytes().find(|byte| !is_path_byte(*byte));
    if let Some(byte) = in_path.or_else(|| uri.query()?.bytes().find(|byte| !is_query_byte(*byte))) {
        return Err(Problem::invalid(format!(
            "the byte 0x{byte:02X} is not allowed in a URL; write it as %{byte:02X}"
        )));
    }
    let is_for_us = match (uri.scheme(), uri.authority()) {
        (None, None) => true,
        (Some(named_scheme), Some(named)) if named_scheme == scheme => {
            let named = Authority::parse(named.as_str(), default_port(scheme));
            named.is_some() && (host.is_none() || named == host)
        }
        _ => false,
    };
    if is_for_us {
        return Ok(());
    }
    Err(Problem::invalid(
        "the URL names another server: send only the path, or the scheme and the value of 'Host' before it",
    ))
}

/// Checks that `chunked` is applied only once (RFC 9112, section 7.1); hyper would take the inner coding
/// for the body.
fn check_codings(headers: &HeaderMap) -> Result<(), Problem> {
    let lines = headers.get_all(TRANSFER_ENCODING).iter();
    let codings = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    if codings.filter(|coding| coding.trim_ascii().eq_ignore_ascii_case(b"chunked")).count() > 1 {
        return Err(Problem::invalid("the Transfer-Encoding names 'chunked' more than once"));
    }
    Ok(())
}

/// Returns whether a byte may appear in a path: those of RFC 3986, section 3.3, and four that clients send
/// unencoded by the WHATWG URL Standard, such as `fetch` and httpx. None of these can be taken for another.
fn is_path_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=:@/%".contains(&byte) || b"[]|^".contains(&byte)
}

/// Returns whether a byte may appear in a query, where those clients encode even less.
fn is_query_byte(byte: u8) -> bool {
    is_path_byte(byte) || b"?{}`\\".contains(&byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_as_the_standards_say_and_for_this_server() {
        let check =
            |uri: &str| check_target(&uri.parse().unwrap(), &Scheme::HTTP, Authority::parse("a", 80)).is_ok();
        for good in
            ["/", "/kv/a-._~!$&'()*+,;=:@%23", "/kv?prefix=/?:@", "*", "http://a/kv/b", "http://A:80/"]
        {
            assert!(check(good), "{good}");
        }
        assert!(check("/kv/a[0]|^b") && check("/kv?prefix=[]|^{}`\\"));
        for bad in [
            "/kv/a\"b",
            "/kv/{a}",
            "/kv/a\\b",
            "/kv/é",
            "/kv?x=é",
            "http://b/kv/a",
            "https://a/kv/a",
            "http://a:81/",
            "http://u@a/",
            "ftp://a/",
            "a:80",
        ] {
            assert!(!check(bad), "{bad}");
        }
        let secure = |uri: &str| {
            check_target(&uri.parse().unwrap(), &Scheme::HTTPS, Authority::parse("a", 443)).is_ok()
        };
        assert!(secure("/kv/a") && secure("https://a/kv/a") && secure("https://a:443/"));
        assert!(!secure("http://a/kv/a") && !secure("https://a:80/"));
        for byte in (0..=u8::MAX).filter(|byte| !is_query_byte(*byte)) {
            assert!(b"\"#<> ".contains(&byte) || !(0x20..0x7f).contains(&byte), "{byte}");
        }
    }
}
