//! Answers have no pages, so a request reserves their memory before the shard reads a value. It offers some
//! *room*. If that is too little, the shard applies nothing and says how much is needed, and the request
//! waits for that much. For example, 500 readers of different trees of 50 MB hold one tree at a time.

use std::time::Duration;

use bytes::Bytes;
use quoring_api::error::Error;
use quoring_core::shard::consul::{Access, Answer, Question, Read};
use tokio::time::{Instant, sleep};

use super::datacenter::Datacenter;
use crate::{
    http::{error::Problem, routing::request::Call},
    runtime::{
        deadline::{Deadline as _, THIRD},
        memory::{MemoryBudget, Reservation},
        tasks::spawn_blocking,
    },
};

/// The room that needs no reservation. The number of requests in flight limits such answers.
pub(super) const FREE_ROOM_BYTES: u64 = 32 << 10;
/// The memory for each byte of room: an answer, and beside it either its encoding or its JSON.
const MEMORY_PER_ROOM: f64 = 2.5;
/// An answer with more room than this is turned into JSON away from the runtime's threads.
const INLINE_ROOM_BYTES: usize = 1 << 20;

/// The pause of a request that waits for the removal of a deleted tree.
pub(super) const SWEEP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// An answer, and the memory for it and for its JSON.
pub(super) struct Answered {
    pub(super) answer: Answer,
    pub(super) memory: Reservation,
}

/// Asks with at least this room, and with more until the answer fits.
pub(super) fn ask<F: Future<Output = Result<Answer, Error>>>(
    call: &Call,
    room: u64,
    ask: impl Fn(u64) -> F,
) -> impl Future<Output = Result<Answered, Problem>> {
    ask_within(&call.gateway.response_memory, call.deadline, room, ask)
}

async fn ask_within<F: Future<Output = Result<Answer, Error>>>(
    budget: &MemoryBudget,
    deadline: Instant,
    mut room: u64,
    ask: impl Fn(u64) -> F,
) -> Result<Answered, Problem> {
    // A write that the deadline cuts off has an unknown outcome, although each earlier attempt did nothing.
    let last_attempt = deadline.keeping(THIRD);
    loop {
        // The eighth is for an answer that grows meanwhile.
        let offered = FREE_ROOM_BYTES.max(room + room / 8);
        let memory = match offered {
            FREE_ROOM_BYTES => budget.nothing(),
            _ => budget.reserve_until((offered as f64 * MEMORY_PER_ROOM) as usize, deadline).await?,
        };
        match ask(offered).await? {
            Answer::NeedsRoom(needed) if Instant::now() < deadline => room = needed,
            Answer::NeedsRoom(_) => {
                return Err(Error::Busy("the answer grows faster than it is read".into()).into());
            }
            Answer::Sweeping if Instant::now() + SWEEP_POLL_INTERVAL < last_attempt => {
                drop(memory);
                sleep(SWEEP_POLL_INTERVAL).await;
            }
            answer => return Ok(Answered { answer, memory }),
        }
    }
}

/// Reads the answer to a question, with at least this room.
pub(super) async fn read(
    call: &Call,
    datacenter: &Datacenter,
    access: &Access,
    question: &Question,
    room: u64,
) -> Result<Answered, Problem> {
    let read = |room| Read::new(&datacenter.name, access.with_room(room), question.clone(), 0);
    ask(call, room, |room| call.backend().read_consul(read(room), call.deadline)).await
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

#[cfg(test)]
mod tests {
    use tokio::time::timeout_at;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_deadline_cuts_off_no_attempt_during_a_sweep() {
        let budget = MemoryBudget::new(1 << 20, "answers", metrics::Gauge::noop());
        for attempt in [10, 300, 700, 1_500].map(Duration::from_millis) {
            let began = Instant::now();
            let deadline = began + Duration::from_secs(6);
            let write = async |_| {
                let ended = timeout_at(deadline, sleep(attempt)).await;
                ended.map(|()| Answer::Sweeping).map_err(|_| Error::Unknown("cut off".into()))
            };
            let answered = ask_within(&budget, deadline, 0, write).await;
            assert!(answered.is_ok_and(|it| it.answer == Answer::Sweeping), "{attempt:?}");
            assert!(began.elapsed() > Duration::from_secs(3), "it hardly waits for the sweep");
        }
    }
}
