//! One lease asks for a lock twice, with two idempotency keys (`router/leases/polls.rs`). Copies of either
//! request run at any time, also beside each other and after the release.

use crate::explore::{Model, explore};

const JOINS_AGAIN: &str = "a copy of an answered request has joined the queue";
const COPIES: u8 = 3;

#[derive(PartialEq)]
enum Rule {
    Sound,
    /// A poll reads the place, and leaves no record.
    PollsAreNotRecorded,
    /// Some gateways ignore the claim's condition, as those of 0.4.0 do.
    SomeGatewaysAlwaysJoin,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Request {
    sent: u8,
    /// The record of the claim: whether the lease had a place.
    claim: Option<bool>,
    /// The copies that have passed the claim, and have yet to run the transaction.
    joining: u8,
    /// Whether the transaction has a record.
    has_joined: bool,
    is_answered: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct State {
    has_place: bool,
    requests: [Request; 2],
    has_joined_late: bool,
}

impl Model for Rule {
    type State = State;
    type Step = (&'static str, Option<usize>);

    fn initial(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn next(&self, state: &State, out: &mut Vec<(Self::Step, State)>) {
        if state.has_place {
            out.push((("releases", None), State { has_place: false, ..state.clone() }));
        }
        for (index, own) in state.requests.iter().enumerate() {
            let mut push = |step, request, joins: bool| {
                let mut next = state.clone();
                next.requests[index] = request;
                next.has_joined_late |= joins && own.is_answered && !state.has_place;
                next.has_place |= joins;
                out.push(((step, Some(index)), next));
            };
            if own.sent < COPIES {
                let is_poll = own.claim.unwrap_or(state.has_place);
                let claim = Some(is_poll).filter(|is_poll| !is_poll || *self != Self::PollsAreNotRecorded);
                let claimed = Request { sent: own.sent + 1, claim, ..*own };
                if is_poll {
                    push("polls", Request { is_answered: true, ..claimed }, false);
                }
                if !is_poll || *self == Self::SomeGatewaysAlwaysJoin {
                    push("claims", Request { joining: own.joining + 1, ..claimed }, false);
                }
            }
            if let Some(joining) = own.joining.checked_sub(1) {
                let joined = Request { joining, has_joined: true, is_answered: true, ..*own };
                push("runs the transaction", joined, !own.has_joined);
            }
        }
    }

    fn broken_property(&self, state: &State) -> Option<&'static str> {
        state.has_joined_late.then_some(JOINS_AGAIN)
    }
}

#[test]
fn a_late_copy_of_a_poll_joins_no_queue() {
    explore(&Rule::Sound, 100_000).is_clean("two requests of one lease", 100);
    explore(&Rule::PollsAreNotRecorded, 100_000).breaks("a poll leaves no record", JOINS_AGAIN);
    explore(&Rule::SomeGatewaysAlwaysJoin, 100_000).breaks("polls beside an old gateway", JOINS_AGAIN);
}
