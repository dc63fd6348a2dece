//! The digest of a shard's state: equal on all replicas at one log index.
//!
//! It is the sum of the hashes of the keys that the shard owns, each with its value. A space may also hold
//! keys of other shards, differently on each replica. They decide where a step ends, but a sum does not
//! depend on that. The hash (XXH3, 128 bits) detects accidents, not forgeries.

use std::ops::ControlFlow;

use quoring_api::ids::{GroupId, KeyRange};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use super::{
    keys,
    view::{Fatal, View},
};

/// Cost of visiting a key, beyond its size, bytes.
const KEY_COST_BYTES: u64 = 64;

/// The digest of some keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    /// The sum of their hashes.
    pub sum: u128,
    /// Their size, with their values, bytes.
    pub bytes: u64,
}

impl Digest {
    /// Adds the digest of other keys.
    pub fn merge(&mut self, other: Digest) {
        self.sum = self.sum.wrapping_add(other.sum);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

/// One step through a shard's state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// The digest of the keys that it has passed.
    pub digest: Digest,
    /// The key at which the next step begins; `None` after the last one.
    pub next: Option<Vec<u8>>,
}

/// Hashes about `most` bytes of a shard's state. The first step begins at the empty key.
pub fn step(
    view: &impl View,
    group: GroupId,
    key_range: KeyRange,
    from: Vec<u8>,
    most: u64,
) -> Result<Step, Fatal> {
    let (mut digest, mut next, mut spent) = (Digest::default(), Some(from), 0);
    while spent < most
        && let Some(from) = next.take()
    {
        let mut owned_until = Vec::new();
        view.scan(&from, &[u8::MAX], &mut |key, value| {
            if spent >= most {
                next = Some(key.to_vec());
                return ControlFlow::Break(());
            }
            let bytes = (key.len() + value.len()) as u64;
            spent += bytes + KEY_COST_BYTES;
            if *key >= *owned_until {
                let (is_owned, end) = keys::ownership(key, group, key_range);
                if !is_owned {
                    next = end;
                    return ControlFlow::Break(());
                }
                owned_until = end.unwrap_or_default();
            }
            digest.merge(Digest { sum: xxh3_128_with_seed(value, xxh3_64(key)), bytes });
            ControlFlow::Continue(())
        })?;
    }
    Ok(Step { digest, next })
}

#[cfg(test)]
mod tests {
    //! A digest depends on everything that its shard owns, and on nothing else.

    use std::collections::BTreeMap;

    use bytes::Bytes;
    use proptest::{collection::vec, prelude::*};
    use quoring_api::{command::Timestamp, ids::Position};

    use super::*;

    const ARC: KeyRange = KeyRange { start: Position(2), end: Position(4) };

    /// A key of any kind, and whether shard 2 with [`ARC`] owns it.
    fn key() -> impl Strategy<Value = (Vec<u8>, bool)> {
        (0..5, 0..6_u64, 0..3_u64, "[ab]").prop_map(|(kind, owner, number, table)| {
            let (group, at) = (GroupId(owner), Position(owner));
            let cell = keys::cell(&table, at, "row", &number.to_string());
            match kind {
                0 => (keys::meta(group), owner == 2),
                1 => (keys::idempotency_record(group, number.into()), owner == 2),
                2 => (keys::idempotency_order(group, number), owner == 2),
                3 => (keys::expiry(Timestamp(number * keys::EXPIRY_BUCKET_MS), at, &cell), ARC.contains(at)),
                _ => (cell, ARC.contains(at)),
            }
        })
    }

    fn whole(state: &BTreeMap<Vec<u8>, Bytes>, most: u64) -> u128 {
        let (mut digest, mut next) = (Digest::default(), Some(Vec::new()));
        while let Some(from) = next {
            let step = step(state, GroupId(2), ARC, from, most).unwrap();
            digest.merge(step.digest);
            next = step.next;
        }
        digest.sum
    }

    proptest! {
        #[test]
        fn only_a_change_of_an_owned_key_shows(keys in vec(key(), 1..40), most in 1..1000_u64) {
            let mut state = keys.iter().map(|(key, _)| (key.clone(), Bytes::from("a"))).collect();
            let (before, (key, is_owned)) = (whole(&state, u64::MAX), keys[0].clone());
            prop_assert_eq!(whole(&state, most), before);
            state.insert(key.clone(), "b".into());
            prop_assert_eq!(whole(&state, most) != before, is_owned);
            state.remove(&key);
            prop_assert_eq!(whole(&state, most) != before, is_owned);
        }
    }
}
