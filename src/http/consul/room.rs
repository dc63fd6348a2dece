//! Answers have no pages, so a request reserves their memory before the shard reads a value. It offers some
//! *room*. If that is too little, the shard applies nothing and says how much is needed, and the request
//! waits for that much. For example, 500 readers of different trees of 50 MB hold one tree at a time.

use bytes::Bytes;
use quoring_api::error::Error;
use quoring_core::shard::consul::Answer;
use tokio::time::Instant;

use crate::{
    http::{error::Problem, routing::request::Call},
    runtime::{memory::Reservation, tasks::spawn_blocking},
};

/// The room that needs no reservation. The number of requests in flight limits such answers.
pub(super) const FREE_ROOM_BYTES: u64 = 32 << 10;
/// The memory for each byte of room: an answer, and beside it either its encoding or its JSON.
const MEMORY_PER_ROOM: f64 = 2.5;
/// An answer with more room than this is turned into JSON away from the runtime's threads.
const INLINE_ROOM_BYTES: usize = 1 << 20;

/// An answer, and the memory for it and for its JSON.
pub(super) struct Answered {
    pub(super) answer: Answer,
    pub(super) memory: Reservation,
}

/// Asks with at least this room, and with more until the answer fits.
pub(super) async fn ask<F: Future<Output = Result<Answer, Error>>>(
    call: &Call,
    mut room: u64,
    ask: impl Fn(u64) -> F,
) -> Result<Answered, Problem> {
    let budget = &call.gateway.response_memory;
    loop {
        // The eighth is for an answer that grows meanwhile.
        room = FREE_ROOM_BYTES.max(room + room / 8);
        let memory = match room {
            FREE_ROOM_BYTES => budget.nothing(),
            _ => budget.reserve_until((room as f64 * MEMORY_PER_ROOM) as usize, call.deadline).await?,
        };
        match ask(room).await? {
            Answer::NeedsRoom(needed) if Instant::now() < call.deadline => room = needed,
            Answer::NeedsRoom(_) => {
                return Err(Error::Busy("the answer grows faster than it is read".into()).into());
            }
            answer => return Ok(Answered { answer, memory }),
        }
    }
}

/// The body of a response, and its memory.
pub(super) type Json = (Bytes, Option<Reservation>);

impl Answered {
    /// Turns the answer into the body of a response.
    pub(super) async fn render<T: Send + 'static>(
        mut self,
        render: impl FnOnce(&Answer, &mut Reservation) -> Result<T, Problem> + Send + 'static,
    ) -> Result<T, Problem> {
        let is_small = self.memory.bytes() as f64 <= INLINE_ROOM_BYTES as f64 * MEMORY_PER_ROOM;
        let render = move || render(&self.answer, &mut self.memory);
        if is_small {
            return render();
        }
        spawn_blocking(render).await.map_err(|error| Error::Unknown(error.to_string()))?
    }
}
