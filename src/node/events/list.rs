//! The events that this node knows, in memory.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;
use quoring_api::bodies::events::Event;
use raft_store::random;
use rand::RngExt as _;
use tokio::sync::watch;

/// The most events of one kind. Each kind has its own bound, so a storm of elections displaces no order.
pub(super) const MAX_EVENTS_OF_A_KIND: usize = 250;

/// The most kinds. A newer binary may have kinds that this one does not know.
pub(super) const MAX_EVENT_KINDS: usize = 32;

/// A bounded set of events. Each has the number of its arrival, by which readers find what is new to them.
pub(in crate::node) struct EventList {
    /// Tells this list from that of an earlier process.
    pub(in crate::node) run: u64,
    /// The events of each kind, the oldest first.
    kinds: Mutex<BTreeMap<String, VecDeque<(u64, Event)>>>,
    /// The number of the last arrival.
    arrivals: watch::Sender<u64>,
}

impl Default for EventList {
    fn default() -> Self {
        Self {
            run: random::with(|rng| rng.random()),
            kinds: Mutex::default(),
            arrivals: watch::Sender::new(0),
        }
    }
}

fn order(event: &Event) -> (&str, &str) {
    (&event.time, &event.id)
}

impl EventList {
    /// Adds the events that are new, and not older than all that are kept of their kind. Two lists that pass
    /// their news to each other therefore come to rest.
    pub(in crate::node) fn add(&self, events: impl IntoIterator<Item = Event>) {
        let mut kinds = self.kinds.lock();
        let mut arrival = *self.arrivals.borrow();
        for event in events {
            if kinds.len() >= MAX_EVENT_KINDS && !kinds.contains_key(&event.kind) {
                continue;
            }
            let alike = kinds.entry(event.kind.clone()).or_default();
            match alike.binary_search_by(|(_, known)| order(known).cmp(&order(&event))) {
                Err(place) if place > 0 || alike.len() < MAX_EVENTS_OF_A_KIND => {
                    arrival += 1;
                    alike.insert(place, (arrival, event));
                    alike.drain(..alike.len().saturating_sub(MAX_EVENTS_OF_A_KIND));
                }
                _ => {}
            }
        }
        self.arrivals.send_if_modified(|last| std::mem::replace(last, arrival) != arrival);
    }

    /// Returns the newest events that meet a condition, the oldest first.
    pub(in crate::node) fn newest(&self, limit: usize, is_wanted: impl Fn(&Event) -> bool) -> Vec<Event> {
        let kinds = self.kinds.lock();
        let mut events: Vec<_> =
            kinds.values().flatten().map(|(_, event)| event).filter(|it| is_wanted(it)).collect();
        events.sort_by(|one, other| order(one).cmp(&order(other)));
        events[events.len().saturating_sub(limit)..].iter().map(|event| (*event).clone()).collect()
    }

    /// Returns the first events that have arrived after `seen`, and the number to pass next time.
    pub(super) fn after(&self, seen: u64, limit: usize) -> (Vec<Event>, u64) {
        let kinds = self.kinds.lock();
        let mut news: Vec<_> = kinds.values().flatten().filter(|(arrival, _)| *arrival > seen).collect();
        news.sort_by_key(|(arrival, _)| *arrival);
        let last = news.get(limit).map_or(*self.arrivals.borrow(), |(next, _)| next - 1);
        (news.into_iter().take(limit).map(|(_, event)| event.clone()).collect(), last)
    }

    /// Returns a receiver of the number of the last arrival.
    pub(super) fn arrivals(&self) -> watch::Receiver<u64> {
        self.arrivals.subscribe()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::node::events) fn event(kind: &str, number: usize) -> Event {
        let mut event = Event::default();
        (event.kind, event.time, event.id) = (kind.into(), format!("{number:09}"), format!("{kind}{number}"));
        event
    }

    #[test]
    fn a_storm_displaces_only_its_own_kind() {
        let list = EventList::default();
        list.add([event("order", 0)]);
        list.add((1..=10_000).map(|number| event("election", number)));
        let all = list.newest(usize::MAX, |_| true);
        assert_eq!((all.len(), &all[0]), (1 + MAX_EVENTS_OF_A_KIND, &event("order", 0)));
        assert_eq!(list.newest(2, |_| true), [event("election", 9_999), event("election", 10_000)]);
    }

    #[test]
    fn lists_that_pass_on_their_news_agree_and_come_to_rest() {
        let lists = [EventList::default(), EventList::default()];
        lists[0].add((0..400).map(|number| event("up", 2 * number)));
        lists[1].add((0..300).rev().map(|number| event("up", 2 * number + 1)));
        let (mut seen, mut rounds) = ([0, 0], 0);
        while (0..2).any(|from| seen[from] < *lists[from].arrivals().borrow()) {
            for from in 0..2 {
                let (news, last) = lists[from].after(seen[from], 64);
                lists[1 - from].add(news);
                seen[from] = last;
            }
            rounds += 1;
            assert!(rounds < 20);
        }
        let [one, other] = lists.map(|list| list.newest(usize::MAX, |_| true));
        assert_eq!((one.len(), &one), (MAX_EVENTS_OF_A_KIND, &other));
    }
}
