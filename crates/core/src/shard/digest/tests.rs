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
