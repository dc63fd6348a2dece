//! The answer to a call of the other side, and its memory.

use std::sync::{Arc, atomic::Ordering};

use bytes::Bytes;
use quoring_api::error::Error;
use tokio::time::Instant;

use super::{
    super::{
        frame::Frame,
        limits::{MAX_FRAME_BYTES, MAX_UNREAD_BYTES},
    },
    Conn, Reply,
};
use crate::runtime::memory::{self, MemoryBudget, SMALL_BODY_BYTES};

impl Reply {
    pub(super) fn new(conn: Arc<Conn>, id: u64) -> Self {
        Self { conn, id, answered: false, memory: None }
    }

    /// Returns the connection of the call, and the number that the caller has given it there.
    pub(crate) fn call(&self) -> (Arc<Conn>, u64) {
        (self.conn.clone(), self.id)
    }

    /// Reserves memory for an answer of this size, of the connection and of `node`, until the answer is
    /// written. Returns false if either has no room now.
    pub(crate) fn try_reserve(&mut self, bytes: usize, node: &MemoryBudget) -> bool {
        if bytes <= SMALL_BODY_BYTES {
            return true;
        }
        let nothing = || Box::new([self.conn.reply_memory.nothing(), node.nothing()]);
        let mut memory = self.memory.take().unwrap_or_else(nothing);
        self.memory = memory.iter_mut().all(|memory| memory.grow_to(bytes).is_ok()).then_some(memory);
        self.memory.is_some()
    }

    /// Works as [`Self::try_reserve`], but waits for room until the deadline.
    pub(crate) async fn reserve(
        &mut self,
        bytes: usize,
        node: &MemoryBudget,
        deadline: Instant,
    ) -> Result<(), Error> {
        let of_connection = self.conn.reply_memory.reserve_until(bytes, deadline).await?;
        self.memory = Some(Box::new([of_connection, node.reserve_until(bytes, deadline).await?]));
        Ok(())
    }

    /// Sends the answer. One that is too large for a frame is not sent; the caller learns that there is none.
    pub fn send(mut self, body: Bytes) {
        let body = match self.memory.take() {
            Some(memory) => memory::attach(body, memory),
            None => body,
        };
        let frame = Frame::Response { id: self.id, body };
        if frame.len() > MAX_FRAME_BYTES {
            tracing::error!(bytes = frame.len(), "a reply to a peer is too large");
            return;
        }
        self.answered = true;
        if self.conn.queued_bytes.load(Ordering::Relaxed) > MAX_UNREAD_BYTES {
            tracing::warn!(peer = ?self.conn.peer.node, "the peer does not read its replies");
            self.conn.close();
        }
        self.conn.enqueue(frame);
    }

    /// Answers that the call was not accepted and had no effect.
    pub fn busy(mut self) {
        self.answered = true;
        self.conn.enqueue(Frame::Busy { id: self.id });
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        self.conn.inbound_calls.fetch_sub(1, Ordering::Relaxed);
        if !self.answered {
            self.conn.enqueue(Frame::Dropped { id: self.id });
        }
    }
}
