//! `Quoring-Session`: the token by which a client carries its session from one request to the next, at any
//! node. Like a cursor, it is opaque, versioned and checked. It needs no secret: a forged one misleads only
//! its sender.
//!
//! Layout before base64url: format version (1 byte), CRC-32 of the rest (4), the end of the cluster's id (8),
//! and for each arc its start (8) and its version (8); numbers big-endian.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use hyper::{HeaderMap, header::HeaderName};
use quoring_api::ids::{ClusterId, Position};

use crate::{
    cluster::router::across::session::Frontier,
    http::{
        error::{Kind, Problem},
        limits::MAX_SESSION_TOKEN_BYTES,
    },
};

/// The name of the header, in requests and in responses.
pub(crate) const SESSION: HeaderName = HeaderName::from_static("quoring-session");

/// Differs from the formats of cursors.
const FORMAT: u8 = 16;

const HEADER_BYTES: usize = 1 + 4 + 8;
const ARC_BYTES: usize = 8 + 8;

/// The arcs that fit into a token.
const ARCS: usize = (MAX_SESSION_TOKEN_BYTES / 4 * 3 - HEADER_BYTES) / ARC_BYTES;

/// Returns the session that a request begins or continues; `None` without the header.
pub(crate) fn parse(headers: &HeaderMap, cluster: ClusterId) -> Result<Option<Frontier>, Problem> {
    let mut lines = headers.get_all(SESSION).iter();
    match (lines.next(), lines.next()) {
        (None, _) => Ok(None),
        (Some(line), None) if line == "new" => Ok(Some(Frontier::default())),
        (Some(line), None) => decode(line.as_bytes(), cluster).map(Some),
        (Some(_), Some(_)) => Err(malformed()),
    }
}

/// Encodes a token for a client.
pub(crate) fn encode(frontier: &Frontier, cluster: ClusterId) -> String {
    let mut checked = end_of(cluster).to_vec();
    for (start, version) in frontier.arcs(ARCS) {
        checked.extend_from_slice([start.0, version].map(u64::to_be_bytes).as_flattened());
    }
    URL_SAFE_NO_PAD.encode([&[FORMAT][..], &crc32fast::hash(&checked).to_be_bytes(), &checked].concat())
}

/// Decodes what [`encode`] wrote in the same cluster.
pub(crate) fn decode(text: &[u8], cluster: ClusterId) -> Result<Frontier, Problem> {
    let (frontier, origin) = read(text).ok_or_else(malformed)?;
    if origin != end_of(cluster) {
        // Clients tell this problem from an ended lease by the header's name in its text.
        let why =
            "this Quoring-Session is from before a restore, or of another cluster: begin again with 'new'";
        return Err(Problem::new(Kind::Gone, why));
    }
    Ok(frontier)
}

fn read(text: &[u8]) -> Option<(Frontier, [u8; 8])> {
    if text.len() > MAX_SESSION_TOKEN_BYTES {
        return None;
    }
    let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    let (sum, checked) = bytes.strip_prefix(&[FORMAT])?.split_first_chunk()?;
    if crc32fast::hash(checked) != u32::from_be_bytes(*sum) {
        return None;
    }
    let (origin, mut rest) = checked.split_first_chunk()?;
    let mut arcs = Vec::new();
    while !rest.is_empty() {
        let (start, behind) = rest.split_first_chunk()?;
        let (version, behind) = behind.split_first_chunk()?;
        arcs.push((Position(u64::from_be_bytes(*start)), u64::from_be_bytes(*version)));
        rest = behind;
    }
    Some((Frontier::from_arcs(&arcs)?, *origin))
}

fn end_of(cluster: ClusterId) -> [u8; 8] {
    cluster.0.as_u64_pair().1.to_be_bytes()
}

fn malformed() -> Problem {
    Problem::invalid("send one Quoring-Session: 'new', or the token of the previous response, unchanged")
}

#[cfg(test)]
mod tests {
    use quoring_api::ids::KeyRange;
    use quoring_core::ring::map::sample::CLUSTER_ID;

    use super::*;
    use crate::fixed_bytes::check;

    #[test]
    fn the_format_is_as_documented() {
        let frontier = Frontier::from_arcs(&[(Position(1), 300), (Position(2), 0)]).unwrap();
        let text = encode(&frontier, CLUSTER_ID);
        let bytes = URL_SAFE_NO_PAD.decode(&text).unwrap();
        check(&bytes, "10 | 3c1c1172 | c1*8 | 00*7 01 | 00*6 012c | 00*7 02 | 00*8");
        assert_eq!(decode(text.as_bytes(), CLUSTER_ID), Ok(frontier));
        assert_eq!(decode(text.as_bytes(), ClusterId(uuid::Uuid::nil())).unwrap_err().kind, Kind::Gone);
        for end in 0..text.len() {
            assert_eq!(decode(&text.as_bytes()[..end], CLUSTER_ID).unwrap_err().kind, Kind::Invalid);
        }
    }

    #[test]
    fn a_token_over_a_thousand_shards_keeps_its_size_and_its_promise() {
        let start = |shard: u64| Position((shard % 1_024) << 54);
        let version = |shard: u64| 1 + shard * 7_919 % 10_007;
        let mut frontier = Frontier::default();
        for shard in 0..1_024 {
            frontier.raise(KeyRange { start: start(shard), end: start(shard + 1) }, version(shard));
        }
        let text = encode(&frontier, CLUSTER_ID);
        assert!(text.len() <= 2_048, "{}", text.len());
        let joined = decode(text.as_bytes(), CLUSTER_ID).unwrap();
        assert!((0..1_024).all(|shard| joined.at(start(shard)) >= version(shard)));
    }
}
