//! Histories that break each rule of watches, and similar ones that break none.

use super::{
    Cell, Change, ChangeKind, Data, History,
    Item::{self, Position, Progress, Reset, Synced},
    Rule, Start, Watcher, Write, find_anomalies,
};
use crate::tools::check::appends::Ending;

const NOW: Item = Item::Connect { start: Start::Now, resumes: false };
const SNAPSHOT: Item = Item::Connect { start: Start::Snapshot, resumes: false };
const RESUME: Item = Item::Connect { start: Start::Snapshot, resumes: true };

/// Returns an acknowledged put to row `r`. Its value and the moment of its call equal its version.
fn wrote(column: &str, version: u64) -> Write {
    Write {
        row: "r".into(),
        column: column.into(),
        value: Some(version.to_string()),
        may_expire: false,
        ending: Ending::Ok,
        version: Some(version),
        called: version,
        returned: version + 1,
    }
}

fn removed(column: &str, called: u64) -> Write {
    Write { value: None, version: None, ..wrote(column, called) }
}

fn unknown(write: Write) -> Write {
    Write { ending: Ending::Unknown, version: None, ..write }
}

fn event(kind: ChangeKind, column: &str, version: u64) -> Item {
    let value = (kind == ChangeKind::Put).then(|| version.to_string());
    Item::Change(Change { kind, row: "r".into(), column: column.into(), version, value })
}

fn put(column: &str, version: u64) -> Item {
    event(ChangeKind::Put, column, version)
}

fn delete(column: &str, version: u64) -> Item {
    event(ChangeKind::Delete, column, version)
}

/// Returns a watcher that gets `early` before all writes, and `late` after them.
fn watcher(early: &[Item], late: &[Item]) -> Watcher {
    let items = (0..).zip(early.iter().cloned()).chain((100..).zip(late.iter().cloned())).collect();
    Watcher { items, ..Watcher::default() }
}

fn history(writes: &[Write], early: &[Item], late: &[Item]) -> History {
    History { writes: writes.into(), watchers: vec![watcher(early, late)], ..History::default() }
}

fn broken(history: &History) -> Option<Rule> {
    find_anomalies(history).first().map(|anomaly| anomaly.rule)
}

/// Judges a watcher that was synced before all writes.
fn followed(writes: &[Write], items: &[Item]) -> Option<Rule> {
    broken(&history(writes, &[NOW, Synced], items))
}

/// Judges a watcher that begins after all writes.
fn joined(writes: &[Write], items: &[Item]) -> Option<Rule> {
    broken(&history(writes, &[], items))
}

#[test]
fn a_skipped_change_is_a_gap() {
    let writes = [wrote("a", 10), wrote("a", 20), wrote("a", 30)];
    assert_eq!(
        followed(&writes, &[put("a", 10), put("a", 20), put("a", 30), Position, RESUME, Synced]),
        None
    );
    assert_eq!(followed(&writes, &[put("a", 10), put("a", 30)]), Some(Rule::Gap));
    assert_eq!(followed(&writes, &[put("a", 20)]), Some(Rule::Gap));
}

#[test]
fn a_delete_that_all_watchers_miss_is_a_gap() {
    let writes = [wrote("a", 10), removed("a", 20), wrote("a", 30)];
    assert_eq!(
        followed(&writes, &[put("a", 10), delete("a", 20), put("a", 30), Position, RESUME, Synced]),
        None
    );
    assert_eq!(followed(&writes, &[put("a", 10), put("a", 30)]), Some(Rule::Gap));
    assert_eq!(followed(&writes[..2], &[put("a", 10), Position, RESUME, Synced]), Some(Rule::EarlySynced));
}

#[test]
fn an_unknown_write_is_owed_only_once_somebody_has_seen_it() {
    let writes = [unknown(wrote("a", 10)), wrote("a", 20)];
    let mut history = history(&writes, &[NOW, Synced], &[put("a", 20), Position, RESUME, Synced]);
    assert_eq!(broken(&history), None);
    history.watchers.push(watcher(&[NOW, Synced], &[put("a", 10)]));
    assert_eq!(broken(&history), Some(Rule::Gap));
}

#[test]
fn an_unknown_write_may_take_effect_long_after_its_answer() {
    let late = Write { called: 5, returned: 6, ..unknown(wrote("a", 30)) };
    let items = [put("a", 20), Position, RESUME, Synced, put("a", 30)];
    assert_eq!(followed(&[late, wrote("a", 20)], &items), None);
}

#[test]
fn a_write_in_flight_at_the_start_may_arrive_or_not() {
    let writes = [Write { called: 0, ..wrote("a", 10) }, wrote("a", 20)];
    assert_eq!(followed(&writes, &[put("a", 20), Position, RESUME, Synced]), None);
    assert_eq!(followed(&writes, &[put("a", 10), put("a", 20), Position, RESUME, Synced]), None);
    assert_eq!(joined(&writes, &[NOW, Synced]), None);
}

#[test]
fn only_what_follows_the_last_position_may_come_again() {
    let writes = [wrote("a", 10), wrote("a", 20)];
    assert_eq!(
        followed(&writes, &[put("a", 10), Position, put("a", 20), RESUME, put("a", 20), Synced]),
        None
    );
    assert_eq!(followed(&writes, &[put("a", 10), Position, RESUME, put("a", 10)]), Some(Rule::Repeat));
    assert_eq!(followed(&writes, &[put("a", 10), RESUME, put("a", 20)]), Some(Rule::Gap));
}

#[test]
fn the_events_of_a_row_are_in_order_and_a_write_is_not_divided() {
    assert_eq!(
        followed(&[wrote("a", 10), wrote("b", 20)], &[put("b", 20), put("a", 10)]),
        Some(Rule::Disorder)
    );
    let both = [wrote("a", 10), wrote("b", 10)];
    assert_eq!(followed(&both, &[put("b", 10), put("a", 10), Position]), None);
    assert_eq!(followed(&both, &[put("a", 10), Position, put("b", 10)]), Some(Rule::DividedWrite));
}

#[test]
fn synced_and_progress_are_not_ahead_of_their_events() {
    let writes = [wrote("a", 10), wrote("a", 20)];
    assert_eq!(followed(&writes, &[RESUME, put("a", 10), Synced]), Some(Rule::EarlySynced));
    assert_eq!(followed(&writes, &[Progress, put("a", 10)]), None);
    assert_eq!(followed(&writes, &[Progress, RESUME, put("a", 20)]), Some(Rule::Gap));
    assert_eq!(joined(&writes, &[SNAPSHOT, Progress]), Some(Rule::EarlyProgress));
    assert_eq!(joined(&writes, &[SNAPSHOT, put("a", 20), Position]), Some(Rule::EarlyProgress));
}

#[test]
fn every_event_needs_a_write() {
    let write = wrote("a", 10);
    for wrong in [
        Write { ending: Ending::Failed, version: None, ..write.clone() },
        Write { value: Some("other".into()), ..write.clone() },
        Write { version: Some(11), ..write.clone() },
        Write { called: 200, returned: 201, ..write.clone() },
        wrote("b", 10),
    ] {
        assert_eq!(followed(&[wrong], &[put("a", 10)]), Some(Rule::Unwritten));
    }
    let writes = [write, removed("a", 20), wrote("a", 30)];
    assert_eq!(joined(&writes, &[NOW, Synced, delete("a", 40)]), Some(Rule::Unwritten));
    let mut unselected = history(&writes, &[NOW, Synced], &[RESUME, Synced]);
    unselected.watchers[0].prefix = "s".into();
    assert_eq!(broken(&unselected), None);
    unselected.watchers[0].items.push((200, put("a", 10)));
    assert_eq!(broken(&unselected), Some(Rule::Unwritten));
}

#[test]
fn only_a_value_with_a_short_ttl_expires() {
    let (writes, expiry) =
        ([Write { may_expire: true, ..wrote("a", 10) }], event(ChangeKind::Expire, "a", 10));
    assert_eq!(joined(&writes, &[SNAPSHOT, Synced, expiry.clone()]), None);
    let items = [put("a", 10), expiry, Position, RESUME, Synced];
    assert_eq!(followed(&writes, &items), None);
    assert_eq!(followed(&[wrote("a", 10)], &items), Some(Rule::Unwritten));
}

#[test]
fn a_reset_needs_a_cause_and_begins_anew() {
    let history =
        history(&[wrote("a", 10), wrote("a", 20)], &[NOW, Synced], &[RESUME, Reset, put("a", 20), Synced]);
    assert_eq!(broken(&history), Some(Rule::NeedlessReset));
    assert_eq!(broken(&History { position_lifetime: Some(50), ..history.clone() }), None);
    assert_eq!(broken(&History { reset_causes: vec![50..=60, 200..=210], ..history.clone() }), None);
    let later = History { reset_causes: vec![200..=210, 300..=310], ..history };
    assert_eq!(broken(&later), Some(Rule::NeedlessReset));
}

#[test]
fn a_snapshot_may_repeat_and_step_back_but_ends_fresh_and_whole() {
    let writes = [wrote("a", 10), wrote("a", 20)];
    assert_eq!(joined(&writes, &[SNAPSHOT, put("a", 20), put("a", 10), put("a", 20), Synced]), None);
    assert_eq!(joined(&writes, &[SNAPSHOT, put("a", 20), put("a", 10), Synced]), Some(Rule::EarlySynced));
    assert_eq!(joined(&writes, &[SNAPSHOT, Synced]), Some(Rule::EarlySynced));
    assert_eq!(joined(&[wrote("a", 10), unknown(removed("a", 5))], &[SNAPSHOT, Synced]), None);
    assert_eq!(joined(&[wrote("a", 10), removed("a", 20)], &[SNAPSHOT, Synced]), None);
    let in_flight = ["a", "b"].map(|column| Write { returned: 200, ..wrote(column, 10) });
    assert_eq!(joined(&in_flight, &[SNAPSHOT, Synced, put("a", 10), put("b", 10)]), None);
    assert_eq!(joined(&in_flight, &[SNAPSHOT, put("a", 10), Synced]), Some(Rule::WrongCopy));
}

#[test]
fn a_copy_equals_the_data_unless_a_write_may_have_followed() {
    let judge = |writes: &[Write], stored: Option<u64>, seen: u64| {
        let cells =
            stored.iter().map(|&version| Cell { row: "r".into(), column: "a".into(), version }).collect();
        let data = Some(Data { cells, called: 50, returned: 51 });
        broken(&History { data, ..history(writes, &[], &[SNAPSHOT, put("a", seen), Synced]) })
    };
    let writes = [wrote("a", 10), unknown(wrote("a", 20))];
    assert_eq!(judge(&writes, Some(20), 20), None);
    assert_eq!(judge(&writes, Some(10), 20), None);
    assert_eq!(judge(&writes, Some(20), 10), Some(Rule::WrongCopy));
    assert_eq!(judge(&writes[..1], None, 10), Some(Rule::WrongCopy));
}
