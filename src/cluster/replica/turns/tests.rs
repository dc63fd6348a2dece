//! Tests of turns with their queues, on a paused clock.

use futures_util::FutureExt as _;
use tokio::time::advance;

use super::{rule::MAX_PRESENCE, *};

/// Takes the turns that need no wait.
fn take<'t>(turns: &'t Turns, name: &str, lane: Lane, most: usize) -> Vec<Turn<'t>> {
    let deadline = Instant::now() + Duration::from_secs(60);
    std::iter::from_fn(|| turns.take(name, Claim::of(lane), deadline).now_or_never()?.ok())
        .take(most)
        .collect()
}

#[tokio::test(start_paused = true)]
async fn a_flood_gets_what_is_idle_or_as_much_as_its_rival() {
    for (round_ms, beside_rival) in [(1, 16), (20, 50)] {
        let turns = Turns::default();
        let flood = || take(&turns, "a", Lane::Write, usize::MAX).len();
        let first = take(&turns, "b", Lane::Write, 1).remove(0);
        assert_eq!(flood(), 1_000, "one request makes no rival");
        advance(Duration::from_millis(round_ms)).await;
        first.finish(Duration::ZERO);
        advance(MAX_PRESENCE).await;
        let rival = take(&turns, "b", Lane::Write, 16);
        assert_eq!((rival.len(), flood()), (16, beside_rival));
        drop(rival);
        advance(MAX_PRESENCE).await;
        assert_eq!(flood(), 1_000);
    }
}

#[tokio::test(start_paused = true)]
async fn a_flood_fills_the_round_of_a_rival_that_it_does_not_delay() {
    let turns = Turns::default();
    let mut floods = Vec::new();
    let mut rival = take(&turns, "b", Lane::Write, 1).remove(0);
    for round_ms in [20, 20, 25, 30, 20, 20, 20, 20, 31, 40, 40, 20] {
        advance(Duration::from_millis(round_ms)).await;
        rival.finish(Duration::ZERO);
        let flood = take(&turns, "a", Lane::Write, 1);
        rival = take(&turns, "b", Lane::Write, 1).remove(0);
        floods.push(flood.len() + take(&turns, "a", Lane::Write, usize::MAX).len());
    }
    assert_eq!(floods, [50, 75, 100, 125, 150, 175, 200, 200, 125, 75, 50, 75]);
}

#[tokio::test(start_paused = true)]
async fn a_tenant_has_scans_until_they_have_rested() {
    let turns = Turns::default();
    let work = Duration::from_millis(10);
    let _others = (take(&turns, "a", Lane::Read, 1), take(&turns, "b", Lane::Write, 2));
    assert!(!turns.has_scans("a"));
    let scan = take(&turns, "a", Lane::Scan, 1).remove(0);
    assert!(turns.has_scans("a") && !turns.has_scans("b"));
    scan.finish(work);
    assert!(turns.has_scans("a"));
    advance(work).await;
    assert!(!turns.has_scans("a"));
}

#[tokio::test(start_paused = true)]
async fn quick_reads_do_as_much_work_as_the_writes_of_a_rival() {
    // The rival has 8 writes in each round. A round of 40 ms leaves the reads a quarter of the time.
    // If an idle round takes as long, only their own work limits the reads.
    for (idle_ms, round_ms, reads_per_round) in [(1, 2, 8), (1, 40, 100), (40, 40, 3_240)] {
        let turns = Turns::default();
        let mut reads = 0;
        let first = take(&turns, "b", Lane::Write, 1).remove(0);
        advance(Duration::from_millis(idle_ms)).await;
        first.finish(Duration::ZERO);
        for round in 0..12 {
            let writes = take(&turns, "b", Lane::Write, 8);
            for _ in 0..round_ms {
                while let Some(read) = take(&turns, "a", Lane::Read, 1).pop() {
                    read.finish(Duration::from_micros(10));
                    reads += usize::from(round >= 2);
                }
                advance(Duration::from_millis(1)).await;
            }
            writes.into_iter().for_each(|write| write.finish(Duration::ZERO));
        }
        assert!((reads / 10).abs_diff(reads_per_round) <= 1, "{reads} reads in ten rounds of {round_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn scans_give_way_only_to_a_tenant_that_waits_much() {
    for (pause_ms, scans) in [(15, 100), (1, 8)] {
        let turns = Turns::default();
        let first = take(&turns, "b", Lane::Write, 1).remove(0);
        advance(Duration::from_millis(2)).await;
        first.finish(Duration::ZERO);
        advance(Duration::from_millis(pause_ms)).await;
        let _second = take(&turns, "b", Lane::Write, 1);
        assert_eq!(take(&turns, "a", Lane::Scan, 100).len(), scans);
        assert_eq!(take(&turns, "a", Lane::Write, 100).len(), 8);
    }
}

#[tokio::test(start_paused = true)]
async fn only_work_that_was_in_the_way_needs_a_rest() {
    let turns = Turns::default();
    let second = Duration::from_secs(1);
    let of_range = |most| take(&turns, "a", Lane::RangeWrite, most);
    (0..2).for_each(|_| of_range(1).remove(0).finish(second));
    assert_eq!(of_range(9).len(), 1);
    turns.note_other_write();
    of_range(1).remove(0).finish(second);
    assert_eq!((of_range(9).len(), take(&turns, "a", Lane::Write, 9).len()), (0, 9));
    let other_range = Claim { ranges: 1, ..Claim::of(Lane::RangeWrite) };
    assert!(turns.take("a", other_range, Instant::now() + second).now_or_never().is_some());
    advance(second).await;
    let slow = of_range(1).remove(0);
    advance(second).await;
    turns.note_other_write();
    slow.finish(Duration::ZERO);
    assert_eq!(of_range(1).len(), 1, "time on the network is no work");
}

#[tokio::test(start_paused = true)]
async fn a_request_begins_when_a_turn_ends_and_waits_only_for_three_quarters_of_its_time() {
    let turns = Turns::default();
    let began = Instant::now();
    let wait = || Box::pin(turns.take("a", Claim::of(Lane::Write), Instant::now() + Duration::from_secs(4)));
    let mut window = take(&turns, "a", Lane::Write, usize::MAX);
    assert!(matches!(wait().await, Err(Error::Busy(_))));
    assert_eq!(began.elapsed(), Duration::from_secs(3));
    let mut next = wait();
    assert!((&mut next).now_or_never().is_none());
    window.pop();
    assert!(next.now_or_never().is_some_and(|turn| turn.is_ok()));
}
