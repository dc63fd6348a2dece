//! Repeats of writes with births, at a shard that keeps only a few records.

use proptest::prelude::*;

use super::*;
use crate::shard::{
    births::{self, RecordLimits},
    dedup::RECORD_TTL_MS,
    machine::CommandRun,
    meta::Meta,
    slot,
    time::TICK_MS,
    view::State,
};

const REQUESTS: usize = 24;

/// Sends a request, and returns its reply unless it is forgotten. Half of the requests share two slots, and a
/// third have large answers.
fn send(state: &mut impl State, number: usize, birth_ms: u64, at_ms: u64) -> Option<Reply> {
    let value = vec![0; if number.is_multiple_of(3) { 900 } else { 1 }];
    let mut request = command("r", vec![put("c".into(), value.into(), None), get("c")]);
    request.idempotency_key = Some(match number % 4 {
        slot @ 0..2 => slot::key(100 + slot as u128, number as u32, 9),
        _ => IdempotencyKey { key: number as u128, fingerprint: 0 },
    });
    let mut run = CommandRun::of(SHARD);
    let reply = run.apply_command(state, &request, Some(Timestamp(birth_ms)), Timestamp(at_ms).into());
    run.finish(state);
    reply.unwrap().ok()
}

fn pass_record_ttl(state: &mut impl State, now_ms: &mut u64) {
    for _ in 0..=RECORD_TTL_MS / TICK_MS {
        *now_ms += TICK_MS;
        let mut run = CommandRun::of(SHARD);
        run.apply(state, &nothing(), Timestamp(*now_ms).into()).unwrap();
        run.finish(state);
    }
}

proptest! {
    #[test]
    fn no_write_is_applied_twice_whatever_its_birth(
        births_ms in prop::collection::vec(0..50_u64, REQUESTS),
        steps in prop::collection::vec(0..=REQUESTS, 0..80),
    ) {
        let (empty, mut now_ms, mut first) = (BTreeMap::new(), 50, BTreeMap::new());
        let mut state = Overlay::new(&empty);
        births::keep(&mut state, SHARD, None, Some(RecordLimits::new(5, 2_000)), Timestamp(0)).unwrap();
        for number in steps {
            let Some(birth_ms) = births_ms.get(number) else {
                pass_record_ttl(&mut state, &mut now_ms);
                continue;
            };
            if let Some(reply @ Reply::Done(_)) = send(&mut state, number, *birth_ms, now_ms) {
                prop_assert_eq!(&*first.entry(number).or_insert(reply.clone()), &reply);
            }
            let meta = Meta::read(&state, SHARD).unwrap();
            prop_assert_eq!(meta.version, first.len() as u64);
            prop_assert!(meta.next_record - meta.first_record <= 5 && meta.records_bytes <= 3_000);
        }
        prop_assert!(matches!(send(&mut state, 2 + REQUESTS, now_ms, now_ms), Some(Reply::Done(_))));
        pass_record_ttl(&mut state, &mut now_ms);
        pass_record_ttl(&mut state, &mut now_ms);
        prop_assert_eq!(Meta::read(&state, SHARD).unwrap().records_bytes, 0);
    }
}

#[test]
fn a_write_from_before_the_upgrade_is_not_applied_again() {
    let (empty, mut now_ms) = (BTreeMap::new(), 1);
    let mut state = Overlay::new(&empty);
    assert!(send(&mut state, 2, 1, now_ms).is_some());
    pass_record_ttl(&mut state, &mut now_ms);
    births::keep(&mut state, SHARD, None, None, Timestamp(now_ms)).unwrap();
    assert_eq!(send(&mut state, 2, 1, now_ms), None);
    assert!(send(&mut state, 3, now_ms, now_ms).is_some());
}
