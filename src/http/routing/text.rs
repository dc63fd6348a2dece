//! The text of a response, whose memory is reserved ahead of its bytes.

use std::{io, sync::Arc};

use bytes::Bytes;
use quoring_api::error::Error;
use serde::Serialize;

use super::response::{self, Response};
use crate::{
    http::error::Problem,
    runtime::{
        json_line,
        memory::{self, Reservation, SMALL_BODY_BYTES},
    },
};

/// A text that is being written.
pub(crate) struct Text<'m> {
    bytes: Vec<u8>,
    memory: &'m mut Reservation,
    /// Whether the request has no effect that its client must learn of.
    may_refuse: bool,
    refusal: Option<Error>,
}

impl<'m> Text<'m> {
    pub(crate) fn new(memory: &'m mut Reservation, may_refuse: bool) -> Self {
        // A reservation leaves out the punctuation. A text that outgrew its buffer for those few bytes would
        // be copied, and take twice its size. The spare pages cost no memory until they are written.
        let capacity = (memory.bytes() + memory.bytes() / 4).max(128);
        Self { bytes: Vec::with_capacity(capacity), memory, may_refuse, refusal: None }
    }

    /// Begins the text of a request that has changed nothing.
    pub(crate) fn of_read(memory: &'m mut Reservation) -> Self {
        Self::new(memory, true)
    }

    /// Appends a line of JSON.
    pub(crate) fn push_line(&mut self, value: &impl Serialize) -> Result<(), Problem> {
        let written = json_line::to_writer(&mut *self, value);
        self.explain(written)?;
        self.bytes.push(b'\n');
        Ok(())
    }

    /// Returns a response with only this value.
    pub(crate) fn into_json(self, value: &impl Serialize) -> Result<Response, Problem> {
        let (bytes, memory) = self.into_json_bytes(value)?;
        let mut response = response::with_content_type("application/json", bytes);
        response.body_mut().set_memory(memory.map(Arc::new));
        Ok(response)
    }

    /// Returns the JSON of only this value, and its memory.
    pub(crate) fn into_json_bytes(
        mut self,
        value: &impl Serialize,
    ) -> Result<(Bytes, Option<Reservation>), Problem> {
        let written = serde_json::to_writer(&mut self, value);
        self.explain(written)?;
        Ok(self.finish())
    }

    /// Returns the text as a piece of a stream, which holds its memory until it is written.
    pub(crate) fn into_piece(self) -> Bytes {
        let (bytes, memory) = self.finish();
        memory::attach(bytes, memory)
    }

    fn explain(&mut self, written: serde_json::Result<()>) -> Result<(), Problem> {
        written
            .map_err(|error| self.refusal.take().map_or_else(|| response::unencodable(&error), Problem::from))
    }

    fn finish(mut self) -> (Bytes, Option<Reservation>) {
        if self.memory.bytes() == 0 {
            return (self.bytes.into(), None);
        }
        self.bytes.shrink_to_fit();
        self.memory.shrink_to(self.bytes.len());
        (self.bytes.into(), Some(self.memory.hand_over()))
    }

    /// Reserves a quarter more than is needed if there is room, so that a long text asks seldom.
    #[cold]
    fn make_room(&mut self, bytes: usize) -> io::Result<()> {
        if self.memory.grow_to(bytes + bytes / 4).is_ok() {
            return Ok(());
        }
        let bytes = bytes + SMALL_BODY_BYTES;
        if !self.may_refuse {
            self.memory.force_to(bytes);
        } else if let Err(refusal) = self.memory.grow_to(bytes) {
            self.refusal = Some(refusal);
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        Ok(())
    }
}

impl io::Write for Text<'_> {
    fn write(&mut self, more: &[u8]) -> io::Result<usize> {
        self.write_all(more).map(|()| more.len())
    }

    #[inline]
    fn write_all(&mut self, more: &[u8]) -> io::Result<()> {
        let bytes = self.bytes.len() + more.len();
        if bytes > self.memory.bytes().max(SMALL_BODY_BYTES) {
            self.make_room(bytes)?;
        }
        self.bytes.extend_from_slice(more);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use metrics::Gauge;

    use super::*;
    use crate::runtime::memory::MemoryBudget;

    #[test]
    fn a_text_that_slightly_exceeds_its_reservation_keeps_its_buffer() {
        let mut memory = MemoryBudget::new(8 << 20, "responses", Gauge::noop()).reserve(1 << 20).unwrap();
        let mut text = Text::of_read(&mut memory);
        let capacity = text.bytes.capacity();
        text.write_all(&vec![b'x'; (1 << 20) + 1_000]).unwrap();
        assert_eq!(text.bytes.capacity(), capacity);
    }
}
