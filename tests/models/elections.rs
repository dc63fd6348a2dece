//! Two clients of etcd's service Lock (`http/etcd/elections.rs`). A client may give a waiting call up, and
//! repeat it at another node. The first node deletes the waiter's key at any later time.

use crate::explore::{Model, explore};

const TWO_HOLDERS: &str = "two clients hold the lock";
const MOST_REVISIONS: u8 = 7;

#[derive(PartialEq)]
enum Rule {
    Sound,
    RepeatsWriteNothing,
    DeletesAnyKey,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Key {
    created: u8,
    changed: u8,
    has_waited: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Client {
    key: Option<Key>,
    /// The key as its waiting call has seen it.
    waiting: Option<Key>,
    holds: bool,
    /// The revisions that the deletes of its abandoned calls compare.
    withdrawals: Vec<u8>,
}

impl Model for Rule {
    type State = (u8, [Client; 2]);
    type Step = (usize, &'static str);

    fn initial(&self) -> Vec<Self::State> {
        vec![Default::default()]
    }

    fn next(&self, state @ (revision, clients): &Self::State, out: &mut Vec<(Self::Step, Self::State)>) {
        for (index, own) in clients.iter().enumerate() {
            let other = clients[1 - index].key;
            let is_oldest = |key: Key| other.is_none_or(|other| key.created < other.created);
            let mut push = |step, change: &dyn Fn(&mut Client)| {
                let mut next = state.clone();
                next.0 += u8::from(step == "calls");
                change(&mut next.1[index]);
                out.push(((index, step), next));
            };
            if own.holds {
                push("unlocks", &|it| (it.holds, it.key) = (false, None));
                push("misses the answer", &|it| it.holds = false);
            } else if let Some(seen) = own.waiting {
                push("gives up", &|it| it.withdrawals.extend(it.waiting.take().map(|key| key.changed)));
                if is_oldest(seen) {
                    let exists = own.key.is_some_and(|key| key.created == seen.created);
                    push("reads", &|it| (it.waiting, it.holds) = (None, exists));
                }
            } else if *revision < MOST_REVISIONS {
                let mut key = own.key.unwrap_or(Key {
                    created: *revision,
                    changed: *revision,
                    has_waited: other.is_some(),
                });
                if key.has_waited && *self != Self::RepeatsWriteNothing {
                    key.changed = *revision;
                }
                let holds = is_oldest(key);
                push("calls", &|it| {
                    (it.key, it.holds, it.waiting) = (Some(key), holds, (!holds).then_some(key))
                });
            }
            for at in 0..own.withdrawals.len() {
                push("is withdrawn", &|it| {
                    let changed = it.withdrawals.remove(at);
                    it.key.take_if(|key| key.changed == changed || *self == Self::DeletesAnyKey);
                });
            }
        }
    }

    fn broken_property(&self, (_, clients): &Self::State) -> Option<&'static str> {
        clients.iter().all(|client| client.holds).then_some(TWO_HOLDERS)
    }
}

#[test]
fn a_late_withdrawal_takes_no_lock_away() {
    explore(&Rule::Sound, 500_000).is_clean("two contenders", 500);
    explore(&Rule::RepeatsWriteNothing, 500_000).breaks("a repeat leaves the key as it is", TWO_HOLDERS);
    explore(&Rule::DeletesAnyKey, 500_000).breaks("the delete has no condition", TWO_HOLDERS);
}
