//! Versioned records: a version byte, then the value in postcard's encoding (docs/internals/formats.md).

pub mod json_only;
mod version;

use postcard::ser_flavors::Size;
use serde::{Deserialize, Serialize};

pub use self::version::{ClusterVersion, SUPPORTED, Unsupported, VersionRange};

/// The reason why a record cannot be decoded. The node must not go on as if it were not there.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// The record has another version.
    #[error("it is of format {found}, and this binary reads format {expected}; run the binary that wrote it")]
    Version {
        /// The record's version.
        found: u8,
        /// The version that this program reads.
        expected: u8,
    },
    /// The record is empty, or its value is malformed.
    #[error("it is damaged: {0}")]
    Malformed(postcard::Error),
    /// Bytes follow the value. They may be a field of a newer version.
    #[error("it ends with {0} unknown bytes")]
    Trailing(usize),
}

/// Encodes a value as a record of version `VERSION`.
pub fn encode<const VERSION: u8>(value: &(impl Serialize + ?Sized)) -> Vec<u8> {
    encode_plain(&(VERSION, value), &[])
}

/// Encodes a value without a version, followed by `rest`. It allocates once, and leaves no spare capacity,
/// for which a `Bytes` would allocate again.
pub fn encode_plain(value: &(impl Serialize + ?Sized), rest: &[u8]) -> Vec<u8> {
    let mut bytes = postcard::serialize_with_flavor(value, Size::default())
        .and_then(|size: usize| postcard::to_extend(value, Vec::with_capacity(size + rest.len())))
        .expect("a Vec takes any number of bytes, and all lengths in plain data are known");
    bytes.extend_from_slice(rest);
    bytes
}

/// Decodes a record of version `VERSION`.
pub fn decode<'de, const VERSION: u8, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, FormatError> {
    decode_prefix::<VERSION, T>(bytes).and_then(whole)
}

/// Decodes a value without a version. Unlike postcard, it ignores no bytes at the end.
pub fn decode_plain<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, FormatError> {
    postcard::take_from_bytes(bytes).map_err(FormatError::Malformed).and_then(whole)
}

fn whole<T>((value, rest): (T, &[u8])) -> Result<T, FormatError> {
    if rest.is_empty() { Ok(value) } else { Err(FormatError::Trailing(rest.len())) }
}

/// Decodes a record of version `VERSION` at the beginning of `bytes`. Returns the rest, too.
pub fn decode_prefix<'de, const VERSION: u8, T: Deserialize<'de>>(
    bytes: &'de [u8],
) -> Result<(T, &'de [u8]), FormatError> {
    match bytes.split_first() {
        Some((&found, _)) if found != VERSION => Err(FormatError::Version { found, expected: VERSION }),
        Some((_, rest)) => postcard::take_from_bytes(rest).map_err(FormatError::Malformed),
        None => Err(FormatError::Malformed(postcard::Error::DeserializeUnexpectedEnd)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_version_and_damage_are_told_apart() {
        let bytes = encode::<3>(&(7_u64, "a"));
        assert_eq!(bytes, [3, 7, 1, b'a']);
        assert_eq!(decode::<3, (u64, &str)>(&bytes), Ok((7, "a")));
        assert_eq!(decode_prefix::<3, u64>(&bytes), Ok((7, &[1, b'a'][..])));
        assert_eq!(decode::<3, u64>(&bytes), Err(FormatError::Trailing(2)));
        assert_eq!(decode::<2, u64>(&bytes), Err(FormatError::Version { found: 3, expected: 2 }));
        assert!(matches!(decode::<3, (u64, u64, u64, u64)>(&bytes), Err(FormatError::Malformed(_))));
        assert!(matches!(decode::<3, u64>(&[]), Err(FormatError::Malformed(_))));
    }
}
