//! The data of a load: the names of keys, the text of values, and the limit on responses.

use clap::ValueEnum;
use rand::{RngExt as _, SeedableRng as _, rngs::Xoshiro256PlusPlus};
use serde::Serialize;

/// Maximum size of a response, in bytes.
pub(super) const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// Number of decimal digits in a key's name, so that all names have the same length.
const KEY_DIGITS: usize = 12;

/// Number of keys that share a prefix: their names differ only in the last digit.
pub(super) const PREFIX_KEYS: u64 = 10;

/// Maximum number of keys.
pub(crate) const MAX_KEYS: u64 = 1_000_000_000;

/// The key of the first account. Its balance is a number, so it lies far above the keys of other loads.
pub(super) const FIRST_ACCOUNT: u64 = 900 * MAX_KEYS;

/// Size of the random text that values are cut from, in bytes.
const POOL_BYTES: usize = 1 << 20;

/// The alphabet of base64url: 6 bits per byte, and no character that JSON must escape.
const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// How the number of a key becomes its name. Paths, queries and JSON take every name without escapes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Layout {
    /// k000001234567
    #[default]
    Flat,
    /// k00000123456/7: folders of 10 keys; a list reads one, and a transaction stays within one
    Folders,
    /// users/k000001234567
    OneFolder,
}

impl Layout {
    /// Appends the name of a key.
    pub(super) fn push_key(self, to: &mut Vec<u8>, key: u64) {
        if self == Layout::OneFolder {
            to.extend_from_slice(b"users/");
        }
        push_key(to, key);
        if self == Layout::Folders {
            to.insert(to.len() - 1, b'/');
        }
    }

    /// Appends the prefix that a key shares with nine others.
    pub(super) fn push_prefix(self, to: &mut Vec<u8>, key: u64) {
        self.push_key(to, key);
        to.pop();
    }

    /// Returns that prefix.
    pub(super) fn prefix(self, key: u64) -> String {
        let mut name = self.key_name(key);
        name.pop();
        name
    }

    /// Returns the name of a key.
    pub(super) fn key_name(self, key: u64) -> String {
        // Has room for the longest name, so that no layout pays for a second allocation.
        let mut name = Vec::with_capacity(2 * KEY_DIGITS);
        self.push_key(&mut name, key);
        String::from_utf8(name).expect("letters, digits and slashes")
    }
}

/// Appends the name of a key in the flat layout.
pub(super) fn push_key(to: &mut Vec<u8>, key: u64) {
    let mut name = [b'0'; 1 + KEY_DIGITS];
    name[0] = b'k';
    let mut left = key;
    for digit in name[1..].iter_mut().rev() {
        *digit += (left % 10) as u8;
        left /= 10;
    }
    to.extend_from_slice(&name);
}

/// Reads a balance, which is decimal text.
pub(super) fn parse_balance(text: &[u8]) -> Option<i64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Returns the name of a key in the flat layout.
#[cfg(test)]
pub(super) fn key_name(key: u64) -> String {
    Layout::Flat.key_name(key)
}

/// The values: random text, so that compression gains little and each write differs from the previous one.
#[derive(Debug)]
pub(super) struct Values {
    pool: String,
    value_bytes: usize,
}

impl Values {
    pub(super) fn new(value_bytes: usize, seed: u64) -> Self {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut letter = || char::from(ALPHABET[rng.random_range(0..ALPHABET.len())]);
        let pool = std::iter::repeat_with(&mut letter).take(POOL_BYTES + value_bytes).collect();
        Self { pool, value_bytes }
    }

    /// Returns the number of different values.
    pub(super) fn count(&self) -> usize {
        POOL_BYTES
    }

    /// Returns the value with this number, which must be below the count.
    pub(super) fn get(&self, number: usize) -> &str {
        &self.pool[number..number + self.value_bytes]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_sort_as_their_numbers() {
        assert_eq!(key_name(0), "k000000000000");
        assert_eq!(key_name(1_234_567), "k000001234567");
        assert!(FIRST_ACCOUNT + MAX_KEYS < 10_u64.pow(KEY_DIGITS as u32));
    }

    #[test]
    fn each_layout_has_its_names_and_prefixes() {
        for (layout, name, prefix) in [
            (Layout::Flat, "k000001234567", "k00000123456"),
            (Layout::Folders, "k00000123456/7", "k00000123456/"),
            (Layout::OneFolder, "users/k000001234567", "users/k00000123456"),
        ] {
            assert_eq!(layout.key_name(1_234_567), name);
            let mut request = b"GET ".to_vec();
            layout.push_prefix(&mut request, 1_234_567);
            assert_eq!(request, format!("GET {prefix}").as_bytes());
        }
    }

    #[test]
    fn values_are_long_enough_different_and_plain() {
        for value_bytes in [0, 1, 256, 2 << 20] {
            let values = Values::new(value_bytes, 1);
            for number in [0, 1, values.count() - 1] {
                let value = values.get(number);
                assert_eq!(value.len(), value_bytes);
                assert!(value.bytes().all(|byte| ALPHABET.contains(&byte)));
            }
        }
        let values = Values::new(256, 1);
        assert_ne!(values.get(0), values.get(1));
        assert_ne!(values.get(0), Values::new(256, 2).get(0));
    }
}
