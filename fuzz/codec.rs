//! Checks and seeds for any type in postcard's encoding, and targets that consist of several parsers.

use std::any::type_name;

use serde::{Serialize, de::DeserializeOwned};

/// The check and the seeds of one parser in a target. The first byte of an input selects the parser.
pub(crate) type Parser = (fn(&[u8]) -> bool, fn() -> Vec<Vec<u8>>);

pub(crate) fn check(parsers: &[Parser], input: &[u8]) -> bool {
    let Some((number, rest)) = input.split_first() else { return false };
    parsers.get(usize::from(*number)).is_some_and(|(check, _)| check(rest))
}

pub(crate) fn seeds(parsers: &[Parser]) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    for (number, (_, seeds)) in (0..).zip(parsers) {
        all.extend(seeds().iter().map(|seed| [&[number], &seed[..]].concat()));
    }
    all
}

/// Returns the parser of a message. A node that passes the message on must not change it.
pub(crate) const fn message<T: Serialize + DeserializeOwned>() -> Parser {
    let check = |input: &[u8]| {
        let Ok(message) = postcard::from_bytes::<T>(input) else { return false };
        let bytes = encode(&message);
        assert!(bytes.len() <= input.len(), "a message grows");
        assert_eq!(postcard::from_bytes::<T>(&bytes).map(|again| encode(&again)), Ok(bytes));
        true
    };
    (check, samples::<T>)
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_stdvec(value).expect("plain data")
}

/// Returns encoded values of a type: one for each variant of an enum, with an element in each list.
pub(crate) fn samples<T: DeserializeOwned>() -> Vec<Vec<u8>> {
    let beginnings = (0..32).map(|variant| vec![variant]).chain([Vec::new()]);
    let samples: Vec<_> = beginnings.filter_map(|bytes| complete::<T>(bytes, &mut 2_000)).collect();
    assert!(!samples.is_empty(), "{} has a field that no piece fits", type_name::<T>());
    samples
}

/// Appends pieces until the bytes are a whole value: a depth-first search of limited length.
fn complete<T: DeserializeOwned>(bytes: Vec<u8>, attempts_left: &mut u32) -> Option<Vec<u8>> {
    /// A number or tag, a name, an address, a UUID, and nothing.
    const PIECES: [&[u8]; 5] = [b"\x01", b"\x01a", b"\x03a:1", b"\x100123456789abcdef", b"\0"];
    *attempts_left = attempts_left.checked_sub(1)?;
    match postcard::from_bytes::<T>(&bytes) {
        Ok(_) => Some(bytes),
        Err(postcard::Error::DeserializeUnexpectedEnd) => {
            PIECES.iter().find_map(|piece| complete::<T>([&bytes, *piece].concat(), attempts_left))
        }
        Err(_) => None,
    }
}
