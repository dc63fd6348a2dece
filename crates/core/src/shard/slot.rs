//! Slots: idempotency keys of which a shard keeps only the newest answer.
//!
//! A client numbers the writes of a slot, and sends the next one only when it has the answer to the last. The
//! new write then overwrites the slot's record, so a client takes as many records as it has writes in flight.
//!
//! **No write is applied twice.** The record has the number of the slot's last write in this shard. The same
//! number gets the recorded answer, and a lower one is refused. For example, the first attempt at write 7
//! hangs in a proxy, a second attempt is applied, and write 8 replaces its record. When the first attempt
//! arrives, 7 is below 8. Had the client only released the record of 7, that attempt would be applied again.
//! A write 8 in another shard leaves the record of 7 where it is. A split copies the record, and a merge
//! keeps the one with the higher number.
//!
//! A slot's [`IdempotencyKey`] has the released layout. Its key is the slot, and its fingerprint is:
//!
//! ```text
//! the key's low 64 bits | overwritten, 1 bit | number, 31 bits | hash of the request, 32 bits
//! ```
//!
//! Gateways make such keys from cluster version 10 on. Any other key has this form with a chance of 2^-64.

use quoring_api::command::IdempotencyKey;

/// The highest number of a write in a slot.
pub const MAX_SLOT_NUMBER: u32 = u32::MAX >> 1;

/// Set in a record that was overwritten since it has got its place among the records.
const OVERWRITTEN: u128 = 1 << 63;

/// Returns the key of a slot's write. `number` is at most [`MAX_SLOT_NUMBER`].
pub fn key(slot: u128, number: u32, request: u32) -> IdempotencyKey {
    let fingerprint = slot << 64 | u128::from(number & MAX_SLOT_NUMBER) << 32 | u128::from(request);
    IdempotencyKey { key: slot, fingerprint }
}

/// Returns the number of a write; `None` if it is in no slot.
pub(super) fn number(&IdempotencyKey { key, fingerprint }: &IdempotencyKey) -> Option<u32> {
    (fingerprint >> 64 == u128::from(key as u64)).then_some((fingerprint >> 32) as u32 & MAX_SLOT_NUMBER)
}

/// Returns the fingerprint of a record that replaces another one of its slot.
pub(super) fn overwritten(key: &IdempotencyKey) -> u128 {
    key.fingerprint | OVERWRITTEN
}

/// Returns the key of the request that a record with this fingerprint answers.
pub(super) fn as_sent(key: u128, fingerprint: u128) -> IdempotencyKey {
    let stored = IdempotencyKey { key, fingerprint };
    if number(&stored).is_some() {
        IdempotencyKey { key, fingerprint: fingerprint & !OVERWRITTEN }
    } else {
        stored
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quoring_api::{
        command::{Action, Command, Condition, Reply, RowOp, Timestamp, Value, Write},
        ids::{GroupId, KeyRange},
        partitioner::AnyPartitioner,
    };

    use super::*;
    use crate::shard::{
        AnyShard,
        dedup::{self, RECORD_TTL_MS},
        import, keys,
        machine::{CommandRun, maintain},
        merge::Contents,
        meta::Meta,
        time::TICK_MS,
        view::{Overlay, State},
    };

    const SHARD: AnyShard = AnyShard::new(GroupId(1), AnyPartitioner::Xxh3);
    const SLOT: u128 = 0x5107;

    fn put(state: &mut impl State, number: u32, at_ms: u64) -> Reply {
        put_under(state, key(SLOT, number, 9), at_ms)
    }

    fn put_under(state: &mut impl State, key: IdempotencyKey, at_ms: u64) -> Reply {
        let value = Value { bytes: "v".into(), content_type: None, ttl_ms: None };
        let op = RowOp {
            table: "t".into(),
            action: Action::Put { column: "c".into(), value },
            condition: Condition::Always,
        };
        let writes = vec![Write { row: "r".into(), ops: vec![op] }];
        let command: Command = Command { writes, idempotency_key: Some(key) };
        let mut run = CommandRun::of(SHARD);
        let reply = run.apply(state, &command, Timestamp(at_ms).into()).unwrap();
        run.finish(state);
        reply
    }

    fn records(state: &impl State) -> (u64, u64) {
        let meta = Meta::read(state, SHARD).unwrap();
        (meta.next_record - meta.first_record, meta.records_bytes)
    }

    #[test]
    fn a_backup_has_the_real_ages_of_an_overwritten_slot_and_of_the_records_behind_it() {
        let empty = BTreeMap::new();
        let mut state = Overlay::new(&empty);
        let plain = |key| IdempotencyKey { key, fingerprint: 0 };
        let writes = [key(SLOT, 1, 9), plain(1), key(SLOT, 2, 9), plain(2), plain(3)];
        for (second, key) in (1..).zip(writes) {
            put_under(&mut state, key, second * 1_000);
        }
        let mut answers = Contents::read(&state, SHARD, KeyRange::FULL).unwrap().unwrap().answers;
        import::sort_answers(&mut answers);
        let ages: Vec<_> = answers.iter().map(|(key, _)| import::answer_age_ms(key)).collect();
        assert_eq!(ages, [3_000, 1_000, 1_000, 0]);
    }

    #[test]
    fn a_key_keeps_its_bits() {
        assert_eq!(key(SLOT, 2, 3).fingerprint, 0x5107_0000_0002_0000_0003);
    }

    #[test]
    fn a_slot_has_one_record_and_refuses_its_earlier_writes() {
        let empty = BTreeMap::new();
        let mut state = Overlay::new(&empty);
        let replies: Vec<_> = (1..=300).map(|number| put(&mut state, number, 1)).collect();
        assert_eq!((records(&state).0, Meta::read(&state, SHARD).unwrap().version), (1, 300));
        assert_eq!(put(&mut state, 300, 1), replies[299]);
        assert_eq!(put(&mut state, 299, 1), Reply::KeyReused);
    }

    #[test]
    fn a_record_lasts_ten_minutes_after_its_last_write_and_then_leaves_nothing() {
        let empty = BTreeMap::new();
        let (mut state, mut last) = (Overlay::new(&empty), None);
        put(&mut state, 1, 1);
        for at_ms in (1..=4 * RECORD_TTL_MS).step_by(TICK_MS as usize) {
            maintain(&mut state, SHARD, Timestamp(at_ms)).unwrap();
            if (RECORD_TTL_MS - TICK_MS..2 * RECORD_TTL_MS - TICK_MS).contains(&at_ms) {
                let reply = put(&mut state, 2, at_ms);
                assert_eq!(*last.get_or_insert_with(|| reply.clone()), reply, "at {at_ms}");
            }
        }
        assert_eq!(records(&state), (0, 0));
    }

    #[test]
    fn a_merge_keeps_the_later_write_of_a_slot() {
        let empty = BTreeMap::new();
        let source = |last: u32| {
            let mut state = Overlay::new(&empty);
            (1..last).for_each(|number| drop(put(&mut state, number, 1)));
            let reply = put(&mut state, last, 1);
            let record = crate::shard::view::View::get(&state, &keys::idempotency_record(SHARD.group, SLOT));
            (record.unwrap().unwrap(), reply)
        };
        for order in [[7, 8], [8, 7]] {
            let (mut target, mut meta) = (Overlay::new(&empty), Meta::default());
            for last in order {
                dedup::import(
                    &mut target,
                    SHARD,
                    &mut meta,
                    SLOT,
                    dedup::IdempotencyRecord::decode(&source(last).0).unwrap(),
                )
                .unwrap();
            }
            meta.write(&mut target, SHARD);
            assert_eq!([7, 8].map(|number| put(&mut target, number, 1)), [Reply::KeyReused, source(8).1]);
        }
    }
}
