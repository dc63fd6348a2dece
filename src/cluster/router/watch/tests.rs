//! The feeds of a node, without shards.

use std::sync::Arc;

use futures_util::FutureExt as _;
use quoring_api::{
    changes::{CellEvent, EventKind, RowChange, Scope},
    ids::{KeyRange, Position},
};

use super::{
    Feeds, Rows, Selection,
    feed::{Feed, Reader, Seed, Taken},
};

fn selection(prefix: &str) -> Selection {
    Selection::new("t", Rows::Prefix(prefix.into()), None)
}

/// Joins the feed of a table, and becomes idle. Returns the feed if it is new.
fn join(feeds: &Feeds, table: &str, prefix: &str) -> (Reader, Option<Arc<Feed>>) {
    let seed = Seed { key_range: KeyRange::FULL, groups: vec![Default::default()], position: Arc::default() };
    let scope = Scope { table: table.into(), prefix: String::new() };
    let joined = feeds.join(&scope, Arc::new(selection(prefix)), seed, None).unwrap();
    joined.reader.ready().now_or_never().unwrap();
    joined.reader.take(1);
    (joined.reader, joined.new)
}

fn publish(feed: &Feed, number: u64, row: &str, bytes: usize) {
    let events = Some(vec![CellEvent { column: "c".repeat(bytes), kind: EventKind::Delete(number) }]);
    let change = RowChange { number, position: Position(0), row: row.into(), txn: None, events };
    feed.publish(KeyRange::FULL, number, vec![change]);
}

/// Returns the position up to which a reader was idle, and the numbers of its batches.
fn take(reader: &Reader) -> (Option<u64>, Result<Vec<u64>, u64>) {
    let (idled_to, taken) = reader.take(usize::MAX);
    let numbers = match taken {
        Taken::Batches(batches, _) => Ok(batches.iter().map(|batch| batch.reached).collect()),
        Taken::Behind(target) => Err(target.at(Position(0))),
        Taken::Ended(_) => Err(0),
    };
    (idled_to.map(|position| position.at(Position(0))), numbers)
}

#[test]
fn an_idle_reader_gets_the_position_before_its_first_change() {
    let feeds = Feeds::default();
    let ((reader, Some(feed)), (other, None)) = (join(&feeds, "t", "a/"), join(&feeds, "t", "é")) else {
        panic!()
    };
    publish(&feed, 1, "b", 1);
    assert!(reader.ready().now_or_never().is_none() && feeds.cached_bytes() == 0);
    publish(&feed, 2, "a/1", 1);
    publish(&feed, 3, "aé", 1);
    assert!(reader.ready().now_or_never().is_some() && other.ready().now_or_never().is_none());
    assert_eq!((take(&reader), take(&other)), ((Some(1), Ok(vec![2, 3])), (Some(3), Ok(vec![]))));
    assert_eq!(feeds.cached_bytes(), 0);
    publish(&feed, 4, "a/1", 1);
    feeds.end(&feed, None);
    assert_eq!((take(&reader), take(&other), feeds.loops()), ((Some(3), Err(0)), (Some(4), Err(0)), 0));
}

#[test]
fn slow_readers_hold_bounded_memory_and_take_nothing_from_others() {
    let feeds = Feeds::default();
    let slow: Vec<_> = (0..12).map(|table| join(&feeds, &table.to_string(), "")).collect();
    let (quick, Some(quick_feed)) = join(&feeds, "quick", "") else { panic!() };
    for number in 1..=20 {
        publish(&quick_feed, number, "r", 1);
        for (_, feed) in &slow {
            publish(feed.as_ref().unwrap(), number, "r", 1 << 19);
            feeds.limit_caches();
            assert!(feeds.cached_bytes() <= 64 << 20);
        }
        assert_eq!(take(&quick).1, Ok(vec![number]));
    }
    assert_eq!(take(&slow[0].0), (Some(0), Err(20)), "it reads the shards from where it was");
    drop(slow);
    assert_eq!(feeds.cached_bytes(), 0);
}

#[test]
fn many_prefixes_share_wider_scopes() {
    let feeds = Feeds::default();
    let choose =
        |prefix: String| feeds.choose_scope(&selection(&prefix), quoring_api::format::SUPPORTED.max).prefix;
    assert_eq!(choose("é".repeat(500)), "é".repeat(64));
    assert!((1..16).all(|n| choose(format!("a/{n}")) == format!("a/{n}")));
    assert!((16..32).all(|n| choose(format!("{n}:b/c")) == format!("{n}:")));
    assert_eq!(["a/7", "17:x", "z/1"].map(|prefix| choose(prefix.into())), ["a/7", "17:", ""]);
}

#[test]
fn a_token_that_has_all_loops_gives_up_half_of_them() {
    let feeds = Feeds::default();
    let join = |owner: u64, table: usize| {
        let scope = Scope { table: format!("{owner}-{table}"), prefix: String::new() };
        let seed = Seed {
            key_range: KeyRange::FULL,
            groups: (1..=1_024).map(quoring_api::ids::GroupId).collect(),
            position: Arc::default(),
        };
        feeds.join(&scope, Arc::new(selection("")), seed, Some(quoring_core::auth::TokenId(owner))).ok()
    };
    let [first, second] = [1, 2].map(|owner| (0..).map_while(|table| join(owner, table)).collect::<Vec<_>>());
    assert_eq!((first.len(), second.len(), feeds.loops()), (32, 16, 32_768));
    assert!(join(1, 99).is_none());
    drop(first);
    assert!(join(1, 99).is_some(), "its unread feeds give way");
}
