//! A model of a standby: in every order of its orders, it opens only with the whole of one backup.

use proptest::prelude::*;
use uuid::Uuid;

use super::*;
use crate::{
    coordinator::{
        command::{Command, Reply},
        state::State,
    },
    fixed_bytes::check_variants,
    ring::{
        map::sample,
        restore::{self, Restore},
    },
};

const SOURCE: ClusterId = ClusterId(Uuid::from_u128(7));

fn point(number: u64) -> Point {
    Point {
        name: "n".into(),
        fingerprint: number.into(),
        cut: PinId(number),
        at: Timestamp(number),
        version: number,
    }
}

fn aim(number: u64, clears: bool) -> Step {
    Step::Aim { target: point(number).into(), clears, facts: None }
}

fn begin(source: ClusterId) -> Order {
    Order::Begin { source, partitioner: sample::map().partitioner(), settings: "{}".into() }
}

fn awaiting() -> State {
    let mut map = sample::map();
    map.restore = Some(Restore::default());
    State { map: Some(map), ..State::default() }
}

fn is_done(state: &mut State, order: &Order) -> bool {
    matches!(state.order_standby(order).0, Reply::Done { .. })
}

fn opens(state: &State, backup: u128) -> bool {
    let open = Command::Restore { backup, step: restore::Step::Open };
    matches!(state.clone().apply(&open, Timestamp(1)).0, Reply::Done { .. })
}

proptest! {
    #[test]
    fn only_a_whole_backup_is_promoted(steps in prop::collection::vec((0..6_u8, 0..3_u64), 1..40)) {
        let mut state = awaiting();
        prop_assert!(is_done(&mut state, &begin(SOURCE)));
        // This is what the shards have: all of a backup, or a part of one.
        let mut whole = None;
        for (number, step) in (10_u64..).zip(steps) {
            let before = state.standby().unwrap().clone();
            let order = [aim(number, false), aim(number, true), Step::Cleared, Step::Reached, Step::Loaded(3), Step::Promote];
            let round = before.round.saturating_sub(step.1 / 2);
            state.order_standby(&Order::In(round, order[usize::from(step.0)].clone()));
            let after = state.standby().unwrap().clone();
            if round != before.round || before.is_promoted {
                prop_assert_eq!(&after, &before);
            } else if after.target != before.target {
                prop_assert!(after.target.is_none() || after.is_clearing || whole.is_some());
                whole = before.target.filter(|_| after.target.is_none() && !before.is_clearing);
            }
            for backup in (10..=number).map(u128::from).chain([SOURCE.0.as_u128()]) {
                let is_right = after.is_promoted && whole.as_ref().is_some_and(|it: &Point| it.fingerprint == backup);
                prop_assert_eq!(opens(&state, backup), is_right);
            }
        }
    }
}

#[test]
fn a_standby_has_one_source_and_takes_no_ordinary_restore() {
    let mut state = awaiting();
    assert!(is_done(&mut state, &begin(SOURCE)) && is_done(&mut state, &begin(SOURCE)));
    assert!(!is_done(&mut state, &begin(ClusterId(Uuid::nil()))));
    let step = restore::Step::Loaded(1);
    assert!(matches!(state.apply(&Command::Restore { backup: 1, step }, Timestamp(1)).0, Reply::Refused(_)));
    assert_eq!(State::from_records(state.records()).unwrap().standby(), state.standby());

    let mut restoring = awaiting();
    restoring.map.as_mut().unwrap().restore = Some(Restore { backup: Some(1), ..Restore::default() });
    assert!(!is_done(&mut restoring, &begin(SOURCE)));
}

#[test]
fn the_lag_rises_by_itself_and_is_judged_by_the_interval_of_the_source() {
    let settings = r#"{"backup_schedule": {"to": "b", "every": "5s", "keep": "1d"}}"#.into();
    let standby = Standby { reached: Some(point(1_000)), settings, ..Standby::of(SOURCE) };
    let at = |ms| standby.status(false, Timestamp(ms));
    assert_eq!(
        [31_000, 32_000].map(|ms| (at(ms).lag_seconds, at(ms).lagging)),
        [(Some(30), false), (Some(31), true)]
    );
    assert_eq!(standby.status(true, Timestamp(32_000)).lag_seconds, None);
}

#[test]
fn orders_have_fixed_bytes() {
    let facts = Some(Facts { auth: Auth::default(), settings: "s".into() }.into());
    check_variants(&[
        (
            Step::Aim { target: point(2).into(), clears: true, facts },
            "00 | 01 'n' 02*4 | 01 | 01 00*3 01 's'",
        ),
        (Step::Cleared, "01"),
        (Step::Loaded(3), "02 03"),
        (Step::Reached, "03"),
        (Step::Promote, "04"),
    ]);
    let begin = Order::Begin { source: SOURCE, partitioner: AnyPartitioner::Xxh3, settings: "s".into() };
    check_variants(&[
        (begin, "00 | 10 00*15 07 | 00 | 01 's'"),
        (Order::Report { from: "f".into(), problem: None }, "01 | 01 'f' | 00"),
        (Order::In(2, Step::Cleared), "02 | 02 01"),
    ]);
}
