//! Cursors: the place in ring order, or among names, at which a page ended. A cursor holds all that
//! is needed to continue, so that any node can continue from it. It is opaque to clients, versioned and
//! checked, so that one that was altered, or that belongs to another table, is refused.
//!
//! Layout before base64url: format version (1 byte), CRC-32 of the rest (4), xxh3 of the list's name (8),
//! the end of the cluster's id (8), position (8), name (the rest); numbers big-endian.
//!
//! A cursor that names something its caller may not see is *sealed*: format version, nonce (12), and the text
//! of the cursor above, padded with spaces and encrypted with ChaCha20-Poly1305.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use quoring_api::{command::MAX_NAME_BYTES, ids::ClusterId};
use quoring_core::auth::Token;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    http::error::{Kind, Problem},
    runtime::authenticator::random,
};

/// The formats of plain and of sealed cursors.
const FORMAT: u8 = 3;
const SEALED: u8 = 2;

const HEADER_BYTES: usize = 1 + 4 + 8 + 8 + 8;

/// The list that a cursor belongs to.
#[derive(Clone, Copy)]
pub(crate) struct Listed {
    name: [u8; 8],
    cluster: [u8; 8],
}

impl Listed {
    pub(crate) fn new(name: &str, cluster: ClusterId) -> Self {
        Self {
            name: xxh3_64(name.as_bytes()).to_be_bytes(),
            cluster: cluster.0.as_u64_pair().1.to_be_bytes(),
        }
    }
}

/// The last item on a page; in a list by name, the boundary between two pages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// Its position on the ring; zero where names alone give the order.
    pub(crate) position: u64,
    pub(crate) name: String,
}

impl Cursor {
    /// Returns the cursor of a list in which names alone give the order.
    pub(crate) fn of_name(name: String) -> Self {
        Self { position: 0, name }
    }

    /// Encodes the cursor for a client.
    pub(crate) fn encode(&self, listed: Listed) -> String {
        let mut checked = Vec::with_capacity(24 + self.name.len());
        checked.extend_from_slice([listed.name, listed.cluster].as_flattened());
        checked.extend_from_slice(&self.position.to_be_bytes());
        checked.extend_from_slice(self.name.as_bytes());
        let mut bytes = vec![FORMAT];
        bytes.extend_from_slice(&crc32fast::hash(&checked).to_be_bytes());
        bytes.extend_from_slice(&checked);
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Decodes what [`Cursor::encode`] wrote for the same list.
    pub(crate) fn decode(text: &str, listed: Listed) -> Result<Self, Problem> {
        let (cursor, cluster) = Self::read(text, listed).ok_or_else(|| {
            Problem::invalid(
                "this 'cursor' does not belong to this list: use the 'next' of the previous page, unchanged",
            )
        })?;
        if cluster != listed.cluster {
            let why = "this 'cursor' is from before a restore, or of another cluster: list from the start";
            return Err(Problem::new(Kind::Gone, why));
        }
        Ok(cursor)
    }

    /// Like [`Cursor::encode`], but the holder of `token` cannot read the name, nor its length. The cursor is
    /// good until the token is rotated.
    pub(crate) fn seal(&self, listed: Listed, token: &Token) -> String {
        let longest = (HEADER_BYTES + MAX_NAME_BYTES).div_ceil(3) * 4;
        let (nonce, mut text) = (random(), format!("{:longest$}", self.encode(listed)).into_bytes());
        key_of(token)
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut text)
            .expect("a cursor is not too long for the cipher");
        URL_SAFE_NO_PAD.encode([&[SEALED][..], &nonce, &text].concat())
    }

    /// Returns the plain cursor in what [`Cursor::seal`] wrote for the same token.
    pub(crate) fn unseal(text: &str, token: &Token) -> Option<String> {
        let mut bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let [SEALED, rest @ ..] = &mut bytes[..] else { return None };
        let (nonce, sealed) = rest.split_first_chunk_mut()?;
        let text = key_of(token).open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), sealed);
        Some(str::from_utf8(text.ok()?).ok()?.trim_end().to_owned())
    }

    fn read(text: &str, listed: Listed) -> Option<(Self, [u8; 8])> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        if bytes.len() < HEADER_BYTES || bytes[0] != FORMAT {
            return None;
        }
        let (sum, checked) = bytes[1..].split_first_chunk::<4>()?;
        if crc32fast::hash(checked) != u32::from_be_bytes(*sum) {
            return None;
        }
        let (list, rest) = checked.split_first_chunk::<8>()?;
        if *list != listed.name {
            return None;
        }
        let (cluster, rest) = rest.split_first_chunk::<8>()?;
        let (position, name) = rest.split_first_chunk::<8>()?;
        Some((
            Self { position: u64::from_be_bytes(*position), name: str::from_utf8(name).ok()?.to_owned() },
            *cluster,
        ))
    }
}

fn key_of(token: &Token) -> LessSafeKey {
    let key = UnboundKey::new(&CHACHA20_POLY1305, &token.secret.derive_key("cursor"));
    LessSafeKey::new(key.expect("the key has 32 bytes"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::fixed_bytes::check;
    use quoring_core::ring::map::sample::CLUSTER_ID;

    fn list(name: &str) -> Listed {
        Listed::new(name, CLUSTER_ID)
    }

    #[test]
    fn the_format_is_as_documented() {
        let cursor = Cursor { position: 0x0102_0304_0506_0708, name: "row".into() };
        let text = cursor.encode(list("rows\nt"));
        let bytes = URL_SAFE_NO_PAD.decode(&text).unwrap();
        check(&bytes, "03 | 9e9a2378 | 8d56435756692abf | c1*8 | 0102030405060708 | 'row'");
        assert_eq!(Cursor::decode(&text, list("rows\nt")), Ok(cursor.clone()));
        assert!(Cursor::decode(&text, list("rows\nu")).is_err());
    }

    proptest! {
        #[test]
        fn a_cursor_survives_the_client(position: u64, name in ".{0,40}", listed in ".{0,20}") {
            let cursor = Cursor { position, name };
            let text = cursor.encode(list(&listed));
            prop_assert!(text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_'));
            prop_assert_eq!(Cursor::decode(&text, list(&listed)), Ok(cursor));
        }

        #[test]
        fn an_altered_cursor_is_refused(position: u64, at: prop::sample::Index, to in "[A-Za-z0-9_-]") {
            let text = Cursor { position, name: "row".into() }.encode(list("t"));
            let at = at.index(text.len());
            let altered = format!("{}{to}{}", &text[..at], &text[at + 1..]);
            prop_assume!(altered != text);
            prop_assert!(Cursor::decode(&altered, list("t")).is_err());
        }

        #[test]
        fn no_text_panics(text in ".*") {
            prop_assert!(Cursor::decode(&text, list("t")).is_err());
        }
    }
}
