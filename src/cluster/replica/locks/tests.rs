//! The order in which writes and reads pass locks.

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
    let mut both = Claim::new(&locks, vec!["a", "b"], ClaimKind::Locks, now);
    let mut younger = Claim::new(&locks, vec!["b"], ClaimKind::Locks, now + Duration::from_millis(1));
    let mut plain = Claim::new(&locks, vec!["b"], ClaimKind::Passes, now + Duration::from_millis(2));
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
    let mut both = Claim::new(&locks, vec!["a", "b"], ClaimKind::Locks, now);
    assert!(locks.take_overdue(9).is_empty());
    assert!(!both.turn(now + SETTLE_AFTER).await.unwrap() && !has_turn(&mut both).await);
    assert!(has_turn(&mut Claim::new(&locks, vec!["b"], ClaimKind::Locks, Instant::now())).await);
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
    let mut prepare = Claim::new(&locks, vec!["a"], ClaimKind::Locks, now);
    let mut commit = Claim::new(&locks, vec!["a"], ClaimKind::Passes, later);
    let mut blocked = Claim::new(&locks, vec!["a", "b"], ClaimKind::Passes, later);
    for claim in [&mut prepare, &mut commit, &mut blocked] {
        assert!(!has_turn(claim).await);
    }
    unlock(&locks, 1, "a");
    assert_eq!([has_turn(&mut prepare).await, has_turn(&mut commit).await], [false, true]);
    commit.leave();
    assert_eq!([has_turn(&mut blocked).await, has_turn(&mut prepare).await], [false, true]);
}
