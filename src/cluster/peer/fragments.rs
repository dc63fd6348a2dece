//! Large frames travel in fragments, and smaller frames go between them: on a slow link no small frame waits
//! until megabytes have passed.
//!
//! Invariants:
//! - Frames with the same ordering key arrive as they were sent: one that follows a large one waits for it.
//! - At most [`MAX_FRAGMENTED_FRAMES`] frames are in transit in fragments, which bounds the incomplete frames
//!   that the receiver holds.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Bytes, BytesMut};

use super::{
    frame::{Fragment, Frame, Malformed},
    limits::{MAX_FRAGMENT_BYTES, MAX_FRAME_BYTES},
};

/// Limit on the large frames in transit at once, per connection and direction.
pub(super) const MAX_FRAGMENTED_FRAMES: usize = 4;

/// Ordering key of a frame. A frame without one may overtake all others and be overtaken.
pub(super) type OrderingKey = Option<u64>;

/// Frames that wait for their turn on a connection.
#[derive(Debug, Default)]
pub(super) struct SendQueue {
    queues: VecDeque<Queue>,
    /// The queue that sends the next fragment.
    next_queue: usize,
    /// A [`Frame::GoAwayAck`] waits. It promises that no calls follow it, so it goes after all of them.
    has_go_away_ack: bool,
}

/// Frames that are sent one after the other, at least one. The first to arrive was a large one.
#[derive(Debug)]
struct Queue {
    order: OrderingKey,
    frames: VecDeque<Frame>,
    /// Number of bytes of the first frame's body that are sent.
    sent: usize,
}

impl SendQueue {
    /// Returns whether nothing waits.
    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty() && !self.has_go_away_ack
    }

    /// Queues a frame that is large, or that follows a large one with its ordering key. Returns any other
    /// frame: it may go now.
    pub(super) fn admit(&mut self, order: OrderingKey, frame: Frame) -> Option<Frame> {
        if matches!(frame, Frame::GoAwayAck) && !self.queues.is_empty() {
            self.has_go_away_ack = true;
            return None;
        }
        if order.is_some()
            && let Some(queue) = self.queues.iter_mut().find(|queue| queue.order == order)
        {
            queue.frames.push_back(frame);
            return None;
        }
        if frame.body().len() <= MAX_FRAGMENT_BYTES {
            return Some(frame);
        }
        self.queues.push_back(Queue { order, frames: VecDeque::from([frame]), sent: 0 });
        None
    }

    /// Returns the next frame to send, if any waits, and how many of the waiting bytes that completes. A
    /// frame that is no longer `wanted` when its turn comes is skipped.
    pub(super) fn next(&mut self, wanted: impl Fn(&Frame) -> bool) -> (Option<Frame>, usize) {
        let mut done = 0;
        while !self.queues.is_empty() {
            self.next_queue = (self.next_queue + 1) % self.queues.len().min(MAX_FRAGMENTED_FRAMES);
            let queue = &mut self.queues[self.next_queue];
            let wanted = queue.sent > 0 || wanted(&queue.frames[0]);
            let next = wanted.then(|| queue.next_fragment());
            if queue.sent == 0 {
                done += queue.frames.pop_front().map_or(0, |frame| frame.len());
            }
            if queue.frames.is_empty() {
                self.queues.remove(self.next_queue);
            }
            if next.is_some() {
                return (next, done);
            }
        }
        if std::mem::take(&mut self.has_go_away_ack) {
            return (Some(Frame::GoAwayAck), done + Frame::GoAwayAck.len());
        }
        (None, done)
    }
}

impl Queue {
    /// Returns the next fragment of the first frame, or all of it if it is small. After the last one, `sent`
    /// is 0.
    fn next_fragment(&mut self) -> Frame {
        let (id, method, body) = match &self.frames[0] {
            Frame::Request { id, method, body } => (*id, Some(*method), body),
            Frame::Response { id, body } => (*id, None, body),
            other => return other.clone(),
        };
        if body.len() <= MAX_FRAGMENT_BYTES {
            return self.frames[0].clone();
        }
        let end = body.len().min(self.sent + MAX_FRAGMENT_BYTES);
        let remaining = u32::try_from(body.len() - end).expect("senders keep bodies below MAX_FRAME_BYTES");
        let body = body.slice(self.sent..end);
        self.sent = if remaining == 0 { 0 } else { end };
        Frame::Fragment(Fragment { id, method, remaining, body })
    }
}

/// Frames that have arrived in part, each with the length that its first fragment has announced.
#[derive(Debug, Default)]
pub(super) struct Reassembler(BTreeMap<(u64, Option<u8>), (usize, BytesMut)>);

impl Reassembler {
    /// Returns whether no frame is incomplete.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a fragment. Returns the complete frame with its last one.
    pub(super) fn take(&mut self, fragment: Fragment) -> Result<Option<Frame>, Malformed> {
        let Fragment { id, method, remaining, body } = fragment;
        let held = self.0.len();
        let rest = body.len() + remaining as usize;
        let (length, whole) = self.0.entry((id, method)).or_insert((rest, BytesMut::new()));
        if whole.len() + rest != *length {
            return Err(Malformed("fragments disagree on their length"));
        }
        if *length > MAX_FRAME_BYTES || (whole.is_empty() && held >= MAX_FRAGMENTED_FRAMES) {
            return Err(Malformed("too many fragments in progress"));
        }
        whole.reserve(rest);
        whole.extend_from_slice(&body);
        if remaining > 0 {
            return Ok(None);
        }
        let body = self.0.remove(&(id, method)).map_or_else(Bytes::new, |(_, whole)| whole.freeze());
        Ok(Some(match method {
            Some(method) => Frame::Request { id, method, body },
            None => Frame::Response { id, body },
        }))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn request(id: u64, length: usize) -> Frame {
        Frame::Request { id, method: 1, body: Bytes::from(vec![id as u8; length]) }
    }

    /// Sends frames, and returns them as they arrive; `wanted` is asked about those that waited.
    fn sent(
        frames: impl IntoIterator<Item = (OrderingKey, Frame)>,
        wanted: impl Fn(&Frame) -> bool,
    ) -> Vec<Frame> {
        let (mut outgoing, mut incoming, mut arrived) =
            (SendQueue::default(), Reassembler::default(), Vec::new());
        let (mut waiting, mut done) = (0, 0);
        for (order, frame) in frames {
            waiting += frame.len();
            if let Some(frame) = outgoing.admit(order, frame) {
                done += frame.len();
                arrived.push(frame);
            }
        }
        while !outgoing.is_empty() {
            let (next, bytes) = outgoing.next(&wanted);
            done += bytes;
            match next {
                Some(Frame::Fragment(fragment)) => arrived.extend(incoming.take(fragment).unwrap()),
                next => arrived.extend(next),
            }
        }
        assert!(incoming.is_empty());
        assert_eq!(done, waiting, "the bytes that are done with");
        arrived
    }

    fn ids(frames: &[Frame]) -> Vec<u64> {
        let id = |frame: &Frame| if let Frame::Request { id, .. } = frame { *id } else { 0 };
        frames.iter().map(id).collect()
    }

    #[test]
    fn small_frames_overtake_large_ones_of_other_ordering_keys() {
        let large = 3 * MAX_FRAGMENT_BYTES + 1;
        let frames = [
            (Some(7), request(1, large)),
            (Some(7), request(2, 5)),
            (None, request(3, 5)),
            (Some(8), request(4, 5)),
            (None, request(5, MAX_FRAGMENT_BYTES + 1)),
            (None, Frame::GoAwayAck),
            (None, Frame::Pong),
        ];
        let arrived = sent(frames, |_| true);
        assert_eq!(ids(&arrived), [3, 4, 0, 5, 1, 2, 0]);
        assert_eq!(arrived.last(), Some(&Frame::GoAwayAck), "no call comes behind it");
    }

    #[test]
    fn frames_of_cancelled_calls_are_skipped() {
        let frames = (1..=4).map(|id| (None, request(id, 2 * MAX_FRAGMENT_BYTES)));
        let wanted = |frame: &Frame| ids(std::slice::from_ref(frame)) != [2];
        let mut ids = ids(&sent(frames, wanted));
        ids.sort_unstable();
        assert_eq!(ids, [1, 3, 4]);
    }

    #[test]
    fn fragmented_frames_are_bounded() {
        let fragment =
            |id, remaining| Fragment { id, method: None, remaining, body: Bytes::from_static(b"x") };
        let mut incoming = Reassembler::default();
        assert!(incoming.take(fragment(0, MAX_FRAME_BYTES as u32)).is_err());
        let mut incoming = Reassembler::default();
        for id in 0..MAX_FRAGMENTED_FRAMES as u64 {
            assert_eq!(incoming.take(fragment(id, 9)), Ok(None));
        }
        assert!(incoming.take(fragment(99, 9)).is_err());
    }

    /// A frame whose fragments disagree on its length must not be delivered.
    #[test]
    fn a_frame_with_a_missing_fragment_is_malformed() {
        let fragment =
            |remaining| Fragment { id: 1, method: None, remaining, body: Bytes::from_static(b"x") };
        let mut incoming = Reassembler::default();
        assert_eq!(incoming.take(fragment(2)), Ok(None));
        assert!(incoming.take(fragment(0)).is_err());
    }

    proptest! {
        #[test]
        fn frames_arrive_whole_and_in_their_order(
            sizes in proptest::collection::vec((0_u64..4, 0..4 * MAX_FRAGMENT_BYTES), 1..12),
        ) {
            let frames: Vec<_> = sizes
                .iter()
                .enumerate()
                .map(|(id, (order, size))| (Some(*order).filter(|order| *order > 0), request(id as u64, *size)))
                .collect();
            let arrived = sent(frames.clone(), |_| true);
            prop_assert_eq!(arrived.len(), frames.len());
            for order in 1..4 {
                let of_order = |frame: &&Frame| frames.iter().any(|(of, sent)| *of == Some(order) && sent == *frame);
                let ids = ids(&arrived.iter().filter(of_order).cloned().collect::<Vec<_>>());
                prop_assert!(ids.is_sorted(), "{:?}", ids);
            }
            let mut arrived = arrived;
            arrived.sort_by_key(|frame| ids(std::slice::from_ref(frame)));
            let sent: Vec<_> = frames.into_iter().map(|(_, frame)| frame).collect();
            prop_assert!(arrived == sent);
        }
    }
}
