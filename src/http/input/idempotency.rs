//! `Idempotency-Key`: turns a client's name for a request into the key under which shards keep
//! idempotency records.

use hyper::{HeaderMap, Method};
use quoring_api::command::IdempotencyKey;
use quoring_core::auth::{Digest, TokenId};
use xxhash_rust::xxh3::Xxh3;

use crate::http::{error::Problem, limits::MAX_IDEMPOTENCY_KEY_BYTES};

/// The name of the header.
pub(crate) const IDEMPOTENCY_KEY: &str = "idempotency-key";

/// A hash of what a request would do, made of parts that cannot run into each other.
pub(crate) struct Fingerprint(Xxh3);

impl Fingerprint {
    pub(crate) fn new() -> Self {
        Self(Xxh3::new())
    }

    /// Adds a part that decides the request's meaning.
    pub(crate) fn part(mut self, part: &[u8]) -> Self {
        self.0.update(&(part.len() as u64).to_be_bytes());
        self.0.update(part);
        self
    }

    /// Adds the headers and the part of the URL that decide a write's meaning.
    pub(crate) fn conditions(self, headers: &HeaderMap, ttl_ms: Option<u64>) -> Self {
        let mut this = self.part(&ttl_ms.map_or([0; 8], u64::to_be_bytes));
        for name in [hyper::header::IF_MATCH, hyper::header::IF_NONE_MATCH] {
            for line in headers.get_all(&name) {
                this = this.part(line.as_bytes());
            }
            this = this.part(b"");
        }
        this
    }

    pub(super) fn digest(&self) -> u128 {
        self.0.digest128()
    }
}

/// Returns the idempotency key of a request, `None` without the header. The key's scope is the caller, the
/// method and the decoded names in the path, so that two spellings of a path are one.
pub(crate) fn idempotency_key(
    caller: Option<TokenId>,
    headers: &HeaderMap,
    method: &Method,
    path: &[&str],
    fingerprint: impl FnOnce(Fingerprint) -> Fingerprint,
) -> Result<Option<IdempotencyKey>, Problem> {
    let mut keys = headers.get_all(IDEMPOTENCY_KEY).iter();
    let Some(key) = keys.next() else { return Ok(None) };
    if keys.next().is_some() || !(1..=MAX_IDEMPOTENCY_KEY_BYTES).contains(&key.len()) {
        return Err(Problem::invalid(format!(
            "send one Idempotency-Key of 1 to {MAX_IDEMPOTENCY_KEY_BYTES} bytes"
        )));
    }
    let scope = path
        .iter()
        .fold(Fingerprint::new().part(method.as_str().as_bytes()), |scope, name| scope.part(name.as_bytes()));
    Ok(Some(IdempotencyKey {
        key: of_caller(caller, scope.part(key.as_bytes()).digest()),
        fingerprint: fingerprint(Fingerprint::new()).digest(),
    }))
}

/// Returns a key that no other caller has.
pub(super) fn of_caller(caller: Option<TokenId>, key: u128) -> u128 {
    // XXH3 would not do: a caller could construct another one's key, and be given that one's response.
    let digest = |id: TokenId| Digest::of([id.0.into(), key].map(u128::to_be_bytes).as_flattened());
    caller.map_or(key, |id| u128::from_be_bytes(digest(id).prefix()))
}

#[cfg(test)]
mod tests {
    use hyper::header::{HeaderName, HeaderValue};

    use super::*;

    fn headers(lines: &[(&'static str, &'static str)]) -> HeaderMap {
        lines
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)))
            .collect()
    }

    fn key(method: &Method, path: &[&str], key: &'static str) -> u128 {
        idempotency_key(None, &headers(&[(IDEMPOTENCY_KEY, key)]), method, path, |part| part)
            .unwrap()
            .unwrap()
            .key
    }

    #[test]
    fn the_scope_is_method_and_path() {
        let first = key(&Method::PUT, &["t", "r", "c"], "k");
        assert_eq!(first, key(&Method::PUT, &["t", "r", "c"], "k"));
        for other in [
            key(&Method::DELETE, &["t", "r", "c"], "k"),
            key(&Method::PUT, &["t", "r", "d"], "k"),
            key(&Method::PUT, &["tr", "", "c"], "k"),
            key(&Method::PUT, &["t", "r", "c"], "l"),
        ] {
            assert_ne!(first, other);
        }
    }

    #[test]
    fn fingerprints_distinguish_requests() {
        let print = |lines: &[(&'static str, &'static str)], ttl_ms, body: &[u8]| {
            let fingerprint = Fingerprint::new().conditions(&headers(lines), ttl_ms);
            fingerprint.part(body).digest()
        };
        let first = print(&[("if-match", "\"1\"")], Some(5), b"body");
        assert_eq!(first, print(&[("if-match", "\"1\""), ("accept", "*/*")], Some(5), b"body"));
        for other in [
            print(&[("if-none-match", "\"1\"")], Some(5), b"body"),
            print(&[("if-match", "\"2\"")], Some(5), b"body"),
            print(&[], Some(5), b"body"),
            print(&[("if-match", "\"1\"")], Some(6), b"body"),
            print(&[("if-match", "\"1\"")], None, b"body"),
            print(&[("if-match", "\"1\"")], Some(5), b"bodY"),
        ] {
            assert_ne!(first, other);
        }
    }

    /// Shards keep idempotency records under these numbers.
    #[test]
    fn the_hashes_stay() {
        assert_eq!(key(&Method::PUT, &["t", "r", "c"], "k"), 0x4fb5_a0a4_9565_2acb_ef18_56be_e125_09e1);
        let print = Fingerprint::new().conditions(&headers(&[("if-match", "\"1\"")]), Some(5));
        let print = print.part(b"a/b").part(b"body");
        assert_eq!(print.digest(), 0x531a_81d5_d8aa_2f78_d258_d902_69aa_912f);
    }

    #[test]
    fn a_key_is_one_and_in_bounds() {
        let parse = |lines: &HeaderMap| idempotency_key(None, lines, &Method::PUT, &[], |part| part);
        assert_eq!(parse(&headers(&[])), Ok(None));
        assert!(parse(&headers(&[(IDEMPOTENCY_KEY, "")])).is_err());
        assert!(parse(&headers(&[(IDEMPOTENCY_KEY, "any thing: \"{}\"")])).unwrap().is_some());
        let mut twice = headers(&[(IDEMPOTENCY_KEY, "a")]);
        twice.append(IDEMPOTENCY_KEY, HeaderValue::from_static("a"));
        assert!(parse(&twice).is_err());
        let mut long = headers(&[]);
        long.insert(IDEMPOTENCY_KEY, HeaderValue::try_from("x".repeat(1_025)).unwrap());
        assert!(parse(&long).is_err());
    }
}
