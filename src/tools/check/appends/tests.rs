//! Small histories with each anomaly, and random ones against serial executions.

use std::collections::BTreeMap;

use proptest::{collection::vec, prelude::*, sample::Index};

use super::*;

/// Reads lines such as `0 9 ok x=1,2 y+3`: the moments, the ending, a read of `x` and an append to `y`.
fn history(lines: &[&str]) -> Vec<Transaction> {
    let transaction = |line: &&str| {
        let words: Vec<_> = line.split(' ').collect();
        let number = |word: &str| word.parse::<u64>().unwrap();
        let items = |sign| words[3..].iter().filter_map(move |word| word.split_once::<char>(sign));
        let list = |list: &str| list.split_terminator(',').map(number).collect();
        Transaction {
            origin: "client".into(),
            reads: items('=').map(|(key, elements)| (key.into(), list(elements))).collect(),
            appends: items('+').map(|(key, element)| (key.into(), number(element))).collect(),
            ending: match words[2] {
                "ok" => Ending::Ok,
                "failed" => Ending::Failed,
                _ => Ending::Unknown,
            },
            called: number(words[0]),
            returned: number(words[1]),
        }
    };
    lines.iter().map(transaction).collect()
}

fn kinds(lines: &[&str]) -> Vec<Kind> {
    find_anomalies(&history(lines)).iter().map(|anomaly| anomaly.kind).collect()
}

#[test]
fn histories_that_an_order_explains_pass() {
    let histories: [&[&str]; 8] = [
        &[],
        &["0 1 ok x= x+1 x+2 y+1", "2 3 ok x=1,2 y=1 y+2", "4 5 ok y=1,2"],
        // Equal moments order nothing.
        &["0 1 ok x+1", "1 2 ok x="],
        &["0 1 unknown x+1 y+1", "2 3 ok x= y=", "4 5 ok x=1 y=1"],
        &["0 1 unknown x+1 y+1", "2 3 ok x= y="],
        // The conditions of a transaction that did not commit need not have held.
        &["0 1 failed x=7 x+1", "0 1 unknown x=8 x+2", "2 3 ok x="],
        &["0 9 ok x= x+1", "0 9 ok x=", "0 9 ok x+2"],
        &["0 1 unknown x+1 y+1", "2 5 ok x=1", "3 4 ok y="],
    ];
    for lines in histories {
        assert_eq!(kinds(lines), [], "{lines:?}");
    }
}

#[test]
fn each_anomaly_is_named() {
    let histories: &[(Kind, &[&str])] = &[
        (Kind::ReusedElement, &["0 1 ok x+1", "2 3 ok x+1"]),
        (Kind::GarbageRead, &["0 1 ok y+1", "2 3 ok x=1"]),
        (Kind::Duplicate, &["0 1 ok x+1", "2 3 ok x=1,1"]),
        (Kind::AbortedRead, &["0 1 failed x+1", "2 3 ok x=1"]),
        (Kind::AbortedRead, &["0 9 failed x+1", "0 9 ok x+2 x+3", "0 9 ok x=1", "0 9 ok x=2,3"]),
        (Kind::IncompatibleOrder, &["0 9 ok x+1", "0 9 ok x+2", "0 9 ok x=1,2", "0 9 ok x=2,1"]),
        (Kind::IncompatibleOrder, &["0 9 ok x+1 y+1", "0 9 ok x+2 y+2", "0 9 ok x=1,2 y=2,1"]),
        (Kind::LostAppend, &["0 1 ok x+1", "2 3 ok x+2", "4 5 ok x=2"]),
        (Kind::PartialCommit, &["0 1 unknown x+1 y+1", "2 3 ok x=1", "4 5 ok y="]),
        (Kind::LostUpdate, &["0 9 ok x= x+1", "0 9 ok x= x+2", "10 11 ok x=1,2"]),
        (Kind::LostUpdate, &["0 9 ok x= x+1", "0 9 ok x= x+2"]),
        (Kind::LostUpdate, &["0 9 ok x+1", "0 9 unknown x= x+2", "10 11 ok x=1,2"]),
        (Kind::FracturedRead, &["0 9 ok x+1 y+1", "0 9 ok x=1 y=", "10 11 ok y=1"]),
        (Kind::FracturedRead, &["0 1 unknown x+1 y+1", "2 3 ok x=1 y="]),
        (Kind::FracturedRead, &["0 9 ok x+1 x+2", "0 9 ok x=1"]),
        (Kind::FracturedRead, &["0 9 ok x+1 x+2", "0 9 ok x=1", "0 9 ok x=1,2"]),
        (Kind::FracturedRead, &["0 9 ok x+1 x+2", "0 9 ok x=2,1"]),
        // The first commit is known only from the condition of the second.
        (Kind::FracturedRead, &["0 1 unknown x+1 y+1", "0 1 unknown x=1 z+1", "2 3 ok z=1 y="]),
        (Kind::CircularRead, &["0 9 ok x+1 y=1", "0 9 ok y+1 x=1"]),
        (Kind::CircularRead, &["0 9 ok x=1 x+1"]),
        (Kind::WriteSkew, &["0 9 ok x= y+1", "0 9 ok y= x+1", "10 11 ok x=1 y=1"]),
        (Kind::WriteSkew, &["0 9 ok x= y+1", "0 9 ok y= x+1"]),
        (Kind::LongFork, &["0 9 ok x+1", "0 9 ok y+1", "0 9 ok x=1 y=", "0 9 ok x= y=1"]),
        (Kind::RealTime, &["0 1 ok x+1", "2 3 ok x=", "4 5 ok x=1"]),
        (Kind::RealTime, &["0 1 ok x+1", "2 3 ok x+2", "4 5 ok x=2,1"]),
        (Kind::RealTime, &["0 1 ok x=1", "2 3 unknown x+1"]),
        (Kind::RealTime, &["0 9 ok x+1 y+1", "1 2 ok x=1", "3 4 ok y="]),
    ];
    for (kind, lines) in histories {
        assert_eq!(kinds(lines), [*kind], "{lines:?}");
    }
}

#[test]
fn a_cycle_is_explained_without_the_transactions_in_between() {
    let lines = ["0 1 ok x+1", "2 3 ok y+1", "4 5 ok y=1", "6 7 ok x=", "8 9 ok x=1"];
    let explained = verify(&history(&lines)).unwrap_err();
    let mut explained: Vec<_> = explained.lines().collect();
    explained[3..].sort_unstable();
    let expected = [
        "violation of real-time order:",
        "  T0  0..1 client: append 1 to x → ok",
        "  T3  6..7 client: read x [] → ok",
        "T0 precedes T3, which was called after T0 had returned.",
        "T3 precedes T0, whose 1 it did not see in x.",
    ];
    assert_eq!(explained, expected);
}

#[test]
fn edges_are_linear_where_dependencies_are_quadratic() {
    let reads = (0..5_000).map(|_| "0 1 ok x=".to_owned());
    let lines: Vec<_> = reads.chain((0..5_000).map(|element| format!("2 3 ok x+{element}"))).collect();
    let history = history(&lines.iter().map(String::as_str).collect::<Vec<_>>());
    let (orders, _) = Orders::infer(&history);
    let mut graph = Dependencies::new(&history, &orders);
    graph.add_real_time(&history, &orders);
    assert!(graph.0.edge_count() <= 4 * history.len(), "{}", graph.0.edge_count());
    assert_eq!(verify(&history).unwrap(), "10000 transactions, 0 unknown, 0 failed");
}

#[test]
fn damaged_text_is_no_list_that_was_written() {
    assert_eq!(parse(text(&[1, 20]).as_bytes()), [1, 20]);
    assert!(parse(b"").is_empty());
    for damaged in [&b"1 20"[..], b"1  ", b"1 \xff "] {
        assert_eq!(parse(damaged), [1, Element::MAX]);
    }
}

const KEYS: [&str; 3] = ["x", "y", "z"];

/// Executes random transactions one by one, with overlapping requests, and reads all keys at the end.
fn serial(most: usize) -> impl Strategy<Value = Vec<Transaction>> {
    let keys = || vec(prop::sample::select(&KEYS[..]), 0..3);
    vec((keys(), keys(), 0..8, 0..40u64, 0..40u64), 1..most).prop_map(|plans| {
        let (mut state, mut history) = (BTreeMap::<&str, Vec<Element>>::new(), Vec::new());
        let (mut element, mut now) = (0, 40);
        let count = plans.len();
        for (reads, keys, fate, before, after) in plans.into_iter().chain([(KEYS.into(), vec![], 7, 0, 0)]) {
            now += if history.len() == count { 100 } else { 10 };
            let reads = reads.iter().map(|key| (key.to_string(), state.entry(*key).or_default().clone()));
            let (reads, mut appends) = (reads.collect(), Vec::new());
            for key in keys {
                element += 1;
                appends.push((key.to_owned(), element));
                state.entry(key).or_default().extend((fate >= 2).then_some(element));
            }
            let (ending, returned) = match fate {
                0 => (Ending::Failed, now),
                // The client may give up before the transaction takes effect.
                1 | 2 => (Ending::Unknown, now - before),
                _ => (Ending::Ok, now + after),
            };
            let called = now - before;
            history.push(Transaction { origin: String::new(), reads, appends, ending, called, returned });
        }
        history
    })
}

/// Tries every order of the remaining transactions, and every outcome of the unknown ones.
fn has_order(rest: &[&Transaction], state: &BTreeMap<String, Vec<Element>>) -> bool {
    let answered = || rest.iter().filter(|transaction| transaction.ending == Ending::Ok);
    let can_be_next = |(index, next): (usize, &&Transaction)| {
        let holds = |(key, list): &(String, Vec<Element>)| state.get(key).unwrap_or(&Vec::new()) == list;
        let is_early = answered().any(|other| other.returned < next.called);
        if next.ending == Ending::Failed || is_early || !next.reads.iter().all(holds) {
            return false;
        }
        let mut state = state.clone();
        next.appends.iter().for_each(|(key, element)| state.entry(key.clone()).or_default().push(*element));
        has_order(&[&rest[..index], &rest[index + 1..]].concat(), &state)
    };
    answered().next().is_none() || rest.iter().enumerate().any(can_be_next)
}

proptest! {
    #[test]
    fn serial_executions_pass(history in serial(60).prop_shuffle()) {
        prop_assert_eq!(find_anomalies(&history), []);
    }

    #[test]
    fn a_lost_repeated_or_aborted_append_fails(mut history in serial(60), which: Index, mutation in 0..3) {
        let answered = history.iter().enumerate().filter(|(_, it)| it.ending == Ending::Ok);
        let appends = answered.filter_map(|(id, it)| Some((id, it.appends.first()?.clone())));
        let appends: Vec<_> = appends.collect();
        prop_assume!(!appends.is_empty());
        let (id, (key, element)) = which.get(&appends);
        let (_, last) = history.last_mut().unwrap().reads.iter_mut().find(|read| read.0 == *key).unwrap();
        match mutation {
            0 => last.retain(|other| other != element),
            1 => last.push(*element),
            _ => history[*id].ending = Ending::Failed,
        }
        prop_assert_ne!(find_anomalies(&history), []);
    }

    #[test]
    fn mutated_executions_fail_exactly_if_no_order_exists(
        mut history in serial(7),
        mutations in vec((any::<Index>(), any::<Index>(), 0..4), 1..4),
    ) {
        for (which, place, mutation) in mutations {
            let transaction = which.get_mut(&mut history);
            match (mutation, transaction.reads.first_mut()) {
                (0, Some((_, list))) => list.truncate(place.index(list.len() + 1)),
                (1, Some((_, list))) => list.reverse(),
                (2, _) => transaction.ending = Ending::Ok,
                _ => {
                    transaction.called = place.index(150) as u64;
                    transaction.returned = transaction.called + 5;
                }
            }
        }
        let has_order = has_order(&history.iter().collect::<Vec<_>>(), &BTreeMap::new());
        prop_assert_eq!(verify(&history).is_ok(), has_order, "{:?}", verify(&history));
    }
}
