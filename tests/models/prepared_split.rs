//! A shard prepares the name index of its child between writes, snapshots and abandoned splits
//! (`shard/names/preparation.rs`). A set of rows is a set of bits, and a row's number is its position.

use super::explore::{Model, explore};

const ROWS: usize = 4;
const WRONG_NAMES: &str = "a child serves from an index that differs from its cells";

#[derive(Clone, Copy, PartialEq)]
enum Rule {
    Right,
    NoClearing,
    WritesSkipTheCopy,
    SnapshotsOmitTheCopy,
    SplitsWhileCopying,
    OtherSplitsKeepTheCopy,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Phase {
    Idle,
    Clearing,
    /// The copy is ready once `next` is [`ROWS`].
    Copying {
        at: usize,
        next: usize,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct State {
    /// The end of the parent's arc.
    end: usize,
    cells: u8,
    /// The entries under each position.
    copies: [u8; ROWS],
    phase: Phase,
    has_wrong_child: bool,
}

fn below(position: usize) -> u8 {
    (1 << position) - 1
}

impl Rule {
    fn write(self, state: &mut State, row: usize) {
        state.cells ^= 1 << row;
        if let Phase::Copying { at, .. } = state.phase
            && row >= at
            && self != Rule::WritesSkipTheCopy
        {
            state.copies[at] = (state.copies[at] & !(1 << row)) | (state.cells & (1 << row));
        }
    }

    fn step(self, state: &mut State, wanted: Option<usize>) {
        state.phase = match state.phase {
            Phase::Idle => wanted.map_or(Phase::Idle, |at| Phase::Copying { at, next: 0 }),
            Phase::Copying { at, next } if wanted == Some(at) => {
                state.copies[at] |= state.cells & (1 << next) & !below(at);
                Phase::Copying { at, next: ROWS.min(next + 1) }
            }
            Phase::Copying { .. } if self == Rule::NoClearing => Phase::Idle,
            Phase::Copying { .. } => Phase::Clearing,
            Phase::Clearing => match state.copies[..state.end].iter_mut().find(|copy| **copy != 0) {
                Some(copy) => {
                    *copy &= *copy - 1;
                    Phase::Clearing
                }
                None => Phase::Idle,
            },
        };
    }

    fn split(self, state: &mut State, position: usize) {
        state.phase = match state.phase {
            Phase::Copying { at, next }
                if at == position && (next == ROWS || self == Rule::SplitsWhileCopying) =>
            {
                state.has_wrong_child = state.copies[at] != state.cells & !below(at);
                Phase::Idle
            }
            phase if phase == Phase::Idle || self == Rule::OtherSplitsKeepTheCopy => phase,
            _ => Phase::Clearing,
        };
        (state.end, state.cells) = (position, state.cells & below(position));
    }

    fn install_snapshot(self, state: &mut State) {
        state.copies[if self == Rule::SnapshotsOmitTheCopy { 0 } else { state.end }..].fill(0);
    }
}

impl Model for Rule {
    type State = State;
    type Step = String;

    fn initial(&self) -> Vec<State> {
        vec![State { end: ROWS, cells: 0, copies: [0; ROWS], phase: Phase::Idle, has_wrong_child: false }]
    }

    fn next(&self, state: &State, out: &mut Vec<(String, State)>) {
        let mut add = |name: String, change: &dyn Fn(&mut State)| {
            let mut next = *state;
            change(&mut next);
            out.push((name, next));
        };
        add("abandon".into(), &|state| self.step(state, None));
        add("install a snapshot".into(), &|state| self.install_snapshot(state));
        for row in 0..state.end {
            add(format!("put or delete {row}"), &|state| self.write(state, row));
        }
        for at in 1..state.end {
            add(format!("prepare at {at}"), &|state| self.step(state, Some(at)));
            add(format!("split at {at}"), &|state| self.split(state, at));
        }
    }

    fn broken_property(&self, state: &State) -> Option<&'static str> {
        state.has_wrong_child.then_some(WRONG_NAMES)
    }
}

#[test]
fn a_prepared_index_equals_the_cells_of_its_child() {
    explore(&Rule::Right, 100_000).is_clean("the code's rules", 500);
}

#[test]
fn each_rule_is_needed() {
    for (rule, name) in [
        (Rule::NoClearing, "no clearing"),
        (Rule::WritesSkipTheCopy, "writes skip the copy"),
        (Rule::SnapshotsOmitTheCopy, "snapshots omit the copy"),
        (Rule::SplitsWhileCopying, "a split takes an unfinished copy"),
        (Rule::OtherSplitsKeepTheCopy, "another split keeps the copy"),
    ] {
        explore(&rule, 100_000).breaks(name, WRONG_NAMES);
    }
}
