//! Which events of a stream may be given to the application, so that a reconnection repeats none of them.
//!
//! A stream resumes at its last position, so the events after that are held back until the next one. Where
//! that is impossible, they pass at once, and a connection that breaks before the next position is a reset.

use std::collections::VecDeque;

use quoring_api::bodies::watch::CellChange;

/// The most bytes of events that are held back. Nodes give a position far more often.
const MAX_HELD_EVENT_BYTES: usize = 64 << 20;

/// An item of a [`Watch`](crate::Watch).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchEvent {
    /// A cell was written, or is part of the snapshot.
    Put(CellChange),
    /// A cell was removed.
    Delete(CellChange),
    /// The TTL of a cell has ended. The watcher may never have seen the cell.
    Expire(CellChange),
    /// The events so far cover every write that was acknowledged before the watch connected. It comes again
    /// after each reconnection and each reset.
    Synced,
    /// Changes were missed. Discard your copy: the watch begins anew, with a snapshot if it has asked for
    /// one. If you list instead, do so after the next [`WatchEvent::Synced`].
    Reset,
}

pub(super) struct Delivery {
    has_snapshot: bool,
    /// Where the next connection resumes.
    resume_at: Option<String>,
    held: Vec<WatchEvent>,
    held_bytes: usize,
    /// Whether events have passed that no position covers.
    is_ahead: bool,
    /// Each event has the position right after it, if there is one.
    ready: VecDeque<(WatchEvent, Option<String>)>,
    /// The position right after the event that was taken last.
    position: Option<String>,
}

impl Delivery {
    pub(super) fn new(has_snapshot: bool, after: Option<String>) -> Self {
        Self {
            has_snapshot,
            resume_at: after.clone(),
            held: Vec::new(),
            held_bytes: 0,
            is_ahead: false,
            ready: VecDeque::new(),
            position: after,
        }
    }

    pub(super) fn resume_at(&self) -> Option<&str> {
        self.resume_at.as_deref()
    }

    /// Returns whether another connection would go on without a reset.
    pub(super) fn can_resume(&self) -> bool {
        self.resume_at.is_some() && !self.is_ahead
    }

    pub(super) fn position(&self) -> Option<&str> {
        self.position.as_deref()
    }

    pub(super) fn take(&mut self) -> Option<WatchEvent> {
        let (event, position) = self.ready.pop_front()?;
        self.position = position;
        Some(event)
    }

    /// Receives an event that had this size in the stream.
    pub(super) fn receive(&mut self, event: WatchEvent, bytes: usize) {
        self.held.push(event);
        self.held_bytes += bytes;
        let is_in_snapshot = self.has_snapshot && self.resume_at.is_none();
        if is_in_snapshot || self.is_ahead || self.held_bytes > MAX_HELD_EVENT_BYTES {
            self.is_ahead = true;
            self.release();
        }
    }

    /// Receives the position after all events so far.
    pub(super) fn reach(&mut self, position: String) {
        self.release();
        self.is_ahead = false;
        let last = self.ready.back_mut().map_or(&mut self.position, |(_, position)| position);
        *last = Some(position.clone());
        self.resume_at = Some(position);
    }

    pub(super) fn reset(&mut self) {
        self.held.clear();
        (self.held_bytes, self.is_ahead, self.resume_at) = (0, false, None);
        self.ready.push_back((WatchEvent::Reset, None));
    }

    /// Records the end of a connection.
    pub(super) fn interrupt(&mut self) {
        self.held.clear();
        self.held_bytes = 0;
        // Another snapshot would not tell of the cells that were deleted since the first one showed them.
        if self.is_ahead {
            self.reset();
        }
    }

    fn release(&mut self) {
        self.ready.extend(self.held.drain(..).map(|event| (event, None)));
        self.held_bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beyond_the_bound_events_pass_and_only_a_position_saves_a_reset() {
        let put = WatchEvent::Put(serde_json::from_str(r#"{"row":"r","column":"c","version":1}"#).unwrap());
        for has_position in [false, true] {
            let mut delivery = Delivery::new(false, Some("a".into()));
            delivery.receive(put.clone(), MAX_HELD_EVENT_BYTES);
            assert_eq!(delivery.take(), None);
            delivery.receive(put.clone(), 1);
            assert_eq!(std::iter::from_fn(|| delivery.take()).count(), 2);
            if has_position {
                delivery.reach("b".into());
            }
            delivery.interrupt();
            assert_eq!(delivery.take(), (!has_position).then_some(WatchEvent::Reset));
            assert_eq!([delivery.resume_at(), delivery.position()], [has_position.then_some("b"); 2]);
        }
    }
}
