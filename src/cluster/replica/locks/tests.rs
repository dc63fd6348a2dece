//! The order in which writes and reads pass locks.

use quoring_api::{command::Timestamp, format, names::NameRange};

use super::*;

fn id(nonce: u64) -> TxnId {
    TxnId { home: Position(9), stamp: 1, nonce }
}

fn lock(locks: &Locks, nonce: u64, row: &str) {
    let lock = Lock { id: id(nonce), position: Position(1), row: row.into(), tables: TableFilter::of("t") };
    locks.note(vec![TxnEvent::Locked(lock)]);
}

fn unlock(locks: &Locks, nonce: u64, row: &str) {
    locks.note(vec![TxnEvent::Unlocked(id(nonce), row.into())]);
    locks.release();
}

fn rows(rows: &[&'static str]) -> Wants<&'static str> {
    Wants { rows: rows.iter().map(|row| ("t", *row)).collect(), ..Wants::default() }
}

fn range(prefix: &str) -> Wants<&'static str> {
    Wants { ranges: vec![("t", NameRange::of_prefix(prefix))], ..Wants::default() }
}

fn lock_range(locks: &Locks, nonce: u64, prefix: &str) {
    let fields = (id(nonce), Timestamp(0), "t", NameRange::of_prefix(prefix), KeyRange::FULL);
    locks.note_ranges(vec![format::decode_plain(&format::encode_plain(&fields, &[])).unwrap()]);
}

async fn has_turn(claim: &mut Claim<'_>) -> bool {
    claim.turn(Instant::now()).await.unwrap()
}

fn read(row: &str) -> Query {
    Query::Row { table: "t".into(), row: row.into() }
}

#[tokio::test(start_paused = true)]
async fn a_read_waits_for_the_intents_that_it_finds_and_for_no_later_one() {
    let locks = Locks::default();
    lock(&locks, 1, "a");
    let first = locks.before(&read("a")).remove(0);
    assert!(locks.before(&read("b")).is_empty());
    assert_eq!(locks.before(&Query::HasTable { table: "t".into() }).len(), 1);
    locks.note(vec![TxnEvent::Unlocked(id(1), "a".into())]);
    lock(&locks, 2, "a");
    assert!(first.has_changed().is_ok(), "the resolution cannot be read yet");
    locks.release();
    assert!(first.has_changed().is_err());
    assert_eq!(locks.locked_rows(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_prepare_yields_to_older_claims_and_a_plain_write_does_not() {
    let (locks, now) = (Locks::default(), Instant::now());
    lock(&locks, 1, "a");
    let mut both = Claim::new(&locks, rows(&["a", "b"]), ClaimKind::Locks, now);
    let mut younger = Claim::new(&locks, rows(&["b"]), ClaimKind::Locks, now + Duration::from_millis(1));
    let mut plain = Claim::new(&locks, rows(&["b"]), ClaimKind::Passes, now + Duration::from_millis(2));
    assert_eq!([has_turn(&mut both).await, has_turn(&mut younger).await], [false, false]);
    assert!(has_turn(&mut plain).await);
    unlock(&locks, 1, "a");
    assert_eq!([has_turn(&mut younger).await, has_turn(&mut both).await], [false, true]);
    assert!(!has_turn(&mut plain).await, "the row is being prepared");
    drop((both, plain));
    assert!(has_turn(&mut younger).await);
    drop(younger);
    assert!(!locks.has_rows() && locks.table.lock().places == 0);
}

#[tokio::test(start_paused = true)]
async fn a_stuck_lock_blocks_no_other_row_and_becomes_overdue() {
    let (locks, now) = (Locks::default(), Instant::now());
    lock(&locks, 1, "a");
    let mut both = Claim::new(&locks, rows(&["a", "b"]), ClaimKind::Locks, now);
    assert!(locks.take_overdue(9).is_empty());
    assert!(!both.turn(now + SETTLE_AFTER).await.unwrap() && !has_turn(&mut both).await);
    assert!(has_turn(&mut Claim::new(&locks, rows(&["b"]), ClaimKind::Locks, Instant::now())).await);
    assert_eq!(locks.take_overdue(9), [(id(1), vec!["a".to_owned()])]);
    assert!(locks.take_overdue(9).is_empty());
    locks.narrow(KeyRange { start: Position(2), end: Position(0) });
    assert!(has_turn(&mut both).await);
}

/// Otherwise transfers among few accounts wait for queues of queues.
#[tokio::test(start_paused = true)]
async fn a_commit_passes_a_released_row_before_an_older_prepare_locks_it() {
    let (locks, now) = (Locks::default(), Instant::now());
    lock(&locks, 1, "a");
    lock(&locks, 2, "b");
    let later = now + Duration::from_millis(1);
    let mut prepare = Claim::new(&locks, rows(&["a"]), ClaimKind::Locks, now);
    let mut commit = Claim::new(&locks, rows(&["a"]), ClaimKind::Passes, later);
    let mut blocked = Claim::new(&locks, rows(&["a", "b"]), ClaimKind::Passes, later);
    for claim in [&mut prepare, &mut commit, &mut blocked] {
        assert!(!has_turn(claim).await);
    }
    unlock(&locks, 1, "a");
    assert_eq!([has_turn(&mut prepare).await, has_turn(&mut commit).await], [false, true]);
    commit.leave();
    assert_eq!([has_turn(&mut blocked).await, has_turn(&mut prepare).await], [false, true]);
}

#[tokio::test(start_paused = true)]
async fn ranges_share_their_names_until_a_write_waits() {
    for held_for in [Duration::ZERO, SETTLE_AFTER] {
        let (locks, began) = (Locks::default(), Instant::now());
        let claim = |wants, kind| Claim::new(&locks, wants, kind, began);
        lock_range(&locks, 1, "a/");
        tokio::time::advance(held_for).await;
        assert!(has_turn(&mut claim(range("a/"), ClaimKind::Locks)).await);
        assert!(!has_turn(&mut claim(Wants { is_exclusive: true, ..range("a") }, ClaimKind::Locks)).await);
        let elsewhere = Wants { rows: vec![("t", "b"), ("u", "a/1")], ..Wants::default() };
        assert!(has_turn(&mut claim(elsewhere, ClaimKind::Passes)).await);
        assert!(locks.before(&read("a/1")).is_empty());

        let mut write = Claim::new(&locks, rows(&["a/1"]), ClaimKind::Passes, began + SETTLE_AFTER);
        let mut older = claim(range("a/"), ClaimKind::Locks);
        assert_eq!([has_turn(&mut write).await, has_turn(&mut older).await], [false, false]);
        locks.note_ranges(Vec::new());
        assert_eq!([has_turn(&mut older).await, has_turn(&mut write).await], [false, true]);
        drop(write);
        assert!(has_turn(&mut older).await);
        assert!(
            !has_turn(&mut claim(rows(&["a/2"]), ClaimKind::Passes)).await,
            "the range is being prepared"
        );
        drop(older);
        assert!(!locks.has_rows() && locks.table.lock().places == 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiting_range_keeps_younger_prepares_back_unless_its_lock_is_stuck() {
    let locks = Locks::default();
    let claim = |wants| Claim::new(&locks, wants, ClaimKind::Locks, Instant::now());
    lock(&locks, 1, "a/1");
    let mut waiting = claim(range("a/"));
    assert!(!has_turn(&mut waiting).await && !has_turn(&mut claim(rows(&["a/2"]))).await);
    tokio::time::advance(SETTLE_AFTER).await;
    assert!(!has_turn(&mut waiting).await && has_turn(&mut claim(rows(&["a/2"]))).await);
    unlock(&locks, 1, "a/1");
    assert!(has_turn(&mut waiting).await);
}

#[tokio::test(start_paused = true)]
async fn a_range_intent_without_rows_becomes_overdue() {
    let locks = Locks::default();
    lock_range(&locks, 1, "a/");
    tokio::time::advance(SETTLE_AFTER).await;
    assert_eq!(
        (locks.take_overdue(9), locks.arcs_of(id(1))),
        (vec![(id(1), Vec::new())], vec![KeyRange::FULL])
    );
}
