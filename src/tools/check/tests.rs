//! Tests that the checker accepts linearizable histories and rejects others: a checker that accepts
//! everything would make every test above it worthless.

use proptest::prelude::*;

use super::{
    Entry, Op, Origin, Outcome, Recorder, Value, Verdict,
    nemesis::is_spare,
    search::{Found, search},
    shrink::any_excerpt,
};

fn check(history: &[Entry]) -> Found {
    search(history, &|| false)
}

fn recorded(history: &[Entry]) -> Recorder {
    let recorder = Recorder::default();
    history.iter().for_each(|entry| recorder.push("row", *entry));
    recorder
}

#[track_caller]
fn shortest(history: &[Entry]) -> Vec<Entry> {
    match recorded(history).judge(&|| false) {
        Verdict::Violation(violation) if violation.minimal => violation.offending,
        other => panic!("{other:?}"),
    }
}

fn entry(called: u64, returned: u64, op: Op, outcome: Outcome) -> Entry {
    Entry { op, outcome, called, returned, origin: Origin::default() }
}

fn put(called: u64, returned: u64, value: Value) -> Entry {
    entry(called, returned, Op::Put(value), Outcome::Written)
}

fn get(called: u64, returned: u64, value: Option<Value>) -> Entry {
    entry(called, returned, Op::Get, Outcome::Got(value))
}

fn delete(called: u64, returned: u64, existed: bool) -> Entry {
    entry(called, returned, Op::Delete, Outcome::Deleted(existed))
}

fn swap(called: u64, returned: u64, expected: Option<Value>, new: Value, held: bool) -> Entry {
    entry(called, returned, Op::Swap { expected, new }, Outcome::Swapped(held))
}

fn unknown(called: u64, op: Op) -> Entry {
    entry(called, 0, op, Outcome::Unknown)
}

#[track_caller]
fn accepts(history: &[Entry]) {
    assert_eq!(check(history), Found::Linearizable, "{history:?}");
}

#[track_caller]
fn rejects(history: &[Entry]) {
    assert!(matches!(check(history), Found::Stuck(_)), "{history:?}");
}

#[test]
fn one_after_the_other() {
    accepts(&[]);
    accepts(&[get(1, 2, None), put(3, 4, 1), get(5, 6, Some(1)), delete(7, 8, true), get(9, 10, None)]);
    rejects(&[get(1, 2, Some(1))]);
    rejects(&[put(1, 2, 1), get(3, 4, None)]);
    rejects(&[put(1, 2, 1), delete(3, 4, false)]);
    rejects(&[delete(1, 2, true)]);
}

#[test]
fn a_lost_write_is_seen() {
    rejects(&[put(1, 2, 1), put(3, 4, 2), get(5, 6, Some(1))]);
    rejects(&[put(1, 2, 1), put(3, 4, 2), get(5, 6, None)]);
}

#[test]
fn a_stale_read_is_seen() {
    // Two readers beside one long write: once a value was read, it stays.
    accepts(&[put(1, 2, 1), put(3, 10, 2), get(4, 5, Some(1)), get(6, 7, Some(2))]);
    rejects(&[put(1, 2, 1), put(3, 10, 2), get(4, 5, Some(2)), get(6, 7, Some(1))]);
}

#[test]
fn overlapping_operations_may_have_any_order() {
    for first in [1, 2] {
        accepts(&[put(1, 10, 1), put(2, 9, 2), get(11, 12, Some(first))]);
    }
    rejects(&[put(1, 10, 1), put(2, 9, 2), get(11, 12, Some(1)), get(13, 14, Some(2))]);
}

#[test]
fn a_write_comes_back_only_by_another_write() {
    // An old value must not show again after a newer one was read.
    rejects(&[put(1, 2, 1), put(3, 4, 2), get(5, 6, Some(2)), get(7, 8, Some(1))]);
    // A delete must last.
    rejects(&[put(1, 2, 1), delete(3, 4, true), get(5, 6, Some(1))]);
}

#[test]
fn an_unknown_write_may_happen_at_any_time_or_never() {
    let lost = unknown(1, Op::Put(7));
    accepts(&[lost, get(2, 3, None), get(4, 5, None)]);
    accepts(&[lost, get(2, 3, None), get(4, 5, Some(7))]);
    accepts(&[lost, put(2, 3, 1), get(4, 5, Some(1)), get(6, 7, Some(7))]);
    rejects(&[lost, get(2, 3, Some(7)), get(4, 5, None)]);
    // An unknown write happens at most once.
    rejects(&[lost, get(2, 3, Some(7)), put(4, 5, 1), get(6, 7, Some(1)), get(8, 9, Some(7))]);
    // It does not happen before its call.
    rejects(&[get(1, 2, Some(7)), unknown(3, Op::Put(7))]);
    accepts(&[put(1, 2, 1), unknown(3, Op::Delete), get(4, 5, Some(1)), get(6, 7, None)]);
    rejects(&[put(1, 2, 1), unknown(3, Op::Delete), get(4, 5, None), get(6, 7, Some(1))]);
}

#[test]
fn unseen_unknown_writes_are_merged() {
    let mut history: Vec<Entry> = (0..40)
        .map(|number| match number % 3 {
            0 => unknown(number, Op::Delete),
            1 => unknown(number, Op::Put(1000 + number)),
            _ => unknown(number, Op::Swap { expected: Some(7), new: 1000 + number }),
        })
        .collect();
    history.extend([
        put(50, 60, 7),
        swap(61, 70, Some(7), 8, false),
        get(71, 80, Some(7)),
        delete(81, 90, false),
    ]);
    // Another value was written over the 7 before the swap, so the 7 cannot be back after it.
    rejects(&history);
    history.retain(|entry| entry.outcome != Outcome::Got(Some(7)));
    accepts(&history);
}

#[test]
fn conditions_are_evaluated_at_one_moment() {
    accepts(&[swap(1, 2, None, 1, true), swap(3, 4, Some(1), 2, true), get(5, 6, Some(2))]);
    rejects(&[swap(1, 2, None, 1, true), swap(3, 4, None, 2, true)]);
    // Of two swaps that expect the same value, one wins.
    accepts(&[put(1, 2, 1), swap(3, 6, Some(1), 2, true), swap(4, 5, Some(1), 3, false)]);
    rejects(&[put(1, 2, 1), swap(3, 6, Some(1), 2, true), swap(4, 5, Some(1), 3, true)]);
    rejects(&[put(1, 2, 1), swap(3, 4, Some(1), 2, false)]);
    // An unknown swap happens only where its condition holds.
    accepts(&[put(1, 2, 1), unknown(3, Op::Swap { expected: Some(1), new: 2 }), get(4, 5, Some(2))]);
    rejects(&[put(1, 2, 1), unknown(3, Op::Swap { expected: Some(9), new: 2 }), get(4, 5, Some(2))]);
}

#[test]
fn an_answer_to_another_question_is_rejected() {
    rejects(&[entry(1, 2, Op::Get, Outcome::Written)]);
    rejects(&[entry(1, 2, Op::Put(1), Outcome::Deleted(true))]);
}

#[test]
fn the_shortest_history_keeps_the_write_that_a_read_saw() {
    let noise = (3..5_000)
        .flat_map(|n| [swap(n * 10, n * 10 + 1, Some(n - 1), n, true), get(n * 10 + 2, n * 10 + 3, Some(n))]);
    let mut history: Vec<_> = [put(1, 2, 1), put(3, 4, 2)].into_iter().chain(noise).collect();
    history.extend((5..25).map(|called| unknown(called, Op::Delete)));
    accepts(&history);
    history.push(get(300_000, 300_001, Some(1)));
    let [first, second, read] = shortest(&history)[..] else { panic!("{:?}", shortest(&history)) };
    assert_eq!(
        (first, second.outcome, read),
        (put(1, 2, 1), Outcome::Written, get(300_000, 300_001, Some(1)))
    );
}

#[test]
fn the_shortest_history_blames_no_correct_answer() {
    let (lost, refused) = ([put(7, 8, 2), get(9, 10, None)], entry(7, 8, Op::Put(2), Outcome::Failed));
    let twice = [put(7, 8, 2), swap(9, 12, Some(2), 3, true), swap(10, 11, Some(2), 4, true)];
    for wrong in [&lost[..], &[refused, get(9, 10, Some(2))], &twice] {
        let correct = [put(1, 2, 1), delete(3, 4, true), get(5, 6, None)];
        assert_eq!(shortest(&[&correct, wrong].concat()), wrong);
    }
}

#[test]
fn a_late_checker_passes_nothing_and_keeps_a_violation_that_it_found() {
    let recorder = recorded(&[put(1, 2, 1), put(3, 4, 2), get(5, 6, Some(1))]);
    let after = |steps: u32| {
        let taken = std::cell::Cell::new(0);
        recorder.judge(&|| taken.replace(taken.get() + 1) >= steps)
    };
    assert!(matches!(after(2), Verdict::Inconclusive { .. }));
    assert!(matches!(after(3), Verdict::Violation(found) if !found.minimal && found.offending.len() == 3));
}

#[test]
fn a_node_that_a_majority_needs_is_not_spare() {
    let spare = |groups: &[&str], ready: &str| -> String {
        let groups: Vec<_> = groups.iter().map(|voters| voters.split(' ').collect()).collect();
        let ready: Vec<_> = ready.chars().map(String::from).collect();
        ready.iter().filter(|node| is_spare(node, &groups, &ready)).cloned().collect()
    };
    assert_eq!(spare(&["a b c", "x"], "abcxz"), "abc");
    assert_eq!(spare(&["a b c", "x y z"], "abxyz"), "xyz");
    assert_eq!(spare(&["a b c", "b c d"], "bcd"), "d");
    assert_eq!(spare(&["a b"], "ab"), "");
    assert_eq!(spare(&["a b c d e"], "abcd"), "abcd");
}

/// Decides by the definition: it tries every order.
fn has_order(state: Option<Value>, rest: &[Entry]) -> bool {
    !rest.iter().any(Entry::is_answered)
        || rest.iter().enumerate().any(|(index, entry)| {
            rest.iter().all(|other| !other.is_answered() || other.returned >= entry.called)
                && entry
                    .step(state)
                    .is_some_and(|state| has_order(state, &[&rest[..index], &rest[index + 1..]].concat()))
        })
}

/// A short history with random answers.
fn arbitrary() -> impl Strategy<Value = Vec<Entry>> {
    let op = (0..8u8, prop::option::weighted(0.5, 0..4u64), any::<bool>(), 1..12u64);
    prop::collection::vec(op, 1..9).prop_map(|ops| {
        let one = |(new, (kind, expected, held, length)): (u64, (u8, _, _, u64))| {
            let (called, returned) = (new * 4 + 1, new * 4 + 1 + length);
            match kind {
                0 => get(called, returned, expected),
                1 => put(called, returned, new),
                2 => delete(called, returned, held),
                3 | 4 => swap(called, returned, expected, new, held),
                5 => unknown(called, Op::Put(new)),
                6 => unknown(called, Op::Delete),
                _ => unknown(called, Op::Swap { expected, new }),
            }
        };
        (0..).zip(ops).map(one).collect()
    })
}

/// A history of a real register: every operation takes effect at a moment between its call and its return.
fn real(operations: usize) -> impl Strategy<Value = Vec<Entry>> {
    let op = (0..4u8, 1..40u64, 0..40u64, 0..40u64, any::<bool>());
    prop::collection::vec(op, 1..operations).prop_map(|ops| {
        let mut state = None;
        let mut history = Vec::new();
        for (index, (kind, value, before, after, is_known)) in ops.into_iter().enumerate() {
            // Distinct moments of effect, in this order, with durations that overlap those of the neighbours.
            let moment = 100 + index as u64 * 10;
            let value = value * 1_000 + index as u64;
            let (op, outcome) = match kind {
                0 => (Op::Get, Outcome::Got(state)),
                1 => {
                    state = Some(value);
                    (Op::Put(value), Outcome::Written)
                }
                2 => {
                    let existed = state.take().is_some();
                    (Op::Delete, Outcome::Deleted(existed))
                }
                _ => {
                    let expected = state;
                    state = Some(value);
                    (Op::Swap { expected, new: value }, Outcome::Swapped(true))
                }
            };
            let outcome = if is_known || kind == 0 { outcome } else { Outcome::Unknown };
            // Even and odd moments: no call coincides with a return.
            let (called, returned) = ((moment - before) * 2, (moment + after) * 2 + 1);
            history.push(entry(called, returned, op, outcome));
        }
        history
    })
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn search_and_excerpts_agree_with_the_definition(cases in prop::collection::vec((arbitrary(), any::<u16>()), 20)) {
        for (history, kept) in cases {
            if has_order(None, &history) {
                accepts(&history);
                let mut bits = (0..16).map(|bit| kept >> bit & 1 == 1);
                let excerpt = any_excerpt(&history, || bits.next().unwrap());
                prop_assert!(has_order(None, &excerpt), "{:?} is invented from {:?}", excerpt, history);
            } else {
                prop_assert!(!has_order(None, &shortest(&history)));
            }
        }
    }

    // The cost of checking is exponential in the number of overlapping calls, and these overlap at random: a
    // longer history would now and then take minutes.
    #[test]
    fn a_real_register_is_accepted(history in real(16)) {
        prop_assert_eq!(check(&history), Found::Linearizable);
    }

    #[test]
    fn a_value_that_was_never_written_is_rejected(history in real(16), at in 0..100_000u64) {
        let mut history = history;
        history.push(get(at * 2, at * 2 + 1, Some(u64::MAX)));
        let rejected = matches!(check(&history), Found::Stuck(_));
        prop_assert!(rejected);
    }
}
