//! A stream of Server-Sent Events (the HTML standard, section 9.2). Its next piece is made only when the
//! connection has taken the last one, so a slow reader holds one piece. Streams with the same large piece
//! share it. If another stream lacks memory for its piece, it waits while the slow readers are cut off.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt as _, stream};
use hyper::Version;
use metrics::Counter;
use quoring_api::{
    changes::{CellEvent, MAX_EVENT_VALUE_BYTES},
    error::Error,
};
use quoring_core::auth::Caller;
use tokio::time::{Instant, sleep_until};

use super::{
    events::{self, FRAME_BYTES},
    request::{WatchRequest, as_seen_by},
    text_key::{self, Format},
};
use crate::{
    cluster::router::watch::{EVENT_MEMBERS_BYTES, Selection, Step, Stream},
    http::{
        backend::Backend,
        context::Gateway,
        error::{Kind, Problem},
        input::position::Binding,
        limits::{PRESSED_STALL_TIMEOUT, SMALL_BODY_BYTES},
        routing::{
            access, event_stream,
            request::Call,
            response::{Body, Response},
            waiting::{Interruption, Waiting},
        },
        shared_reads::EventText,
        wait_limits::{WaitKind, displaced},
    },
    runtime::{
        json_size,
        memory::{self, Reservation},
        metrics::{WATCH_EVENTS_TOTAL, WATCH_RESETS_TOTAL},
        trace::{self, RequestId},
    },
};

/// The state of a stream between its pieces.
struct Events {
    gateway: Arc<Gateway>,
    waiting: Waiting,
    caller: Caller,
    stream: Stream<Backend>,
    binding: Binding,
    values: bool,
    timeout: Duration,
    request_id: Option<RequestId>,
    sent: Counter,
    /// The rest of the last piece.
    unsent: Bytes,
    /// The `id` line that a shared piece lacks, and the number of the piece's bytes that follow that line.
    unsent_id: Option<(Bytes, usize)>,
    /// The remaining parts of the event that is being sent, last first. Nothing may come between them.
    rest_of_event: Vec<Bytes>,
    /// Whether the last piece has memory reserved.
    holds_memory: bool,
    /// When the token's rate allows the next slice, if that is not now.
    paid_at: Option<Instant>,
}

pub(super) async fn serve(mut call: Call, request: WatchRequest) -> Result<Response, Problem> {
    if call.parts.version < Version::HTTP_11 {
        return Err(Problem::invalid(
            "streams need HTTP/1.1. Behind nginx, set 'proxy_http_version 1.1'; or poll, without 'Accept: \
             text/event-stream'",
        ));
    }
    let WatchRequest { selection, binding, values, start, after, progress } = request;
    let waiting = Waiting::begin(&mut call, WaitKind::Stream)?;
    // It opens before the response begins, so that an immediate failure has its own status.
    let mut stream = Stream::open(call.watching(), selection, start, after).await?;
    if let Some(interval) = progress {
        stream.set_progress(interval);
    }
    let Call { gateway, caller, timeout, .. } = call;
    let (request_id, sent) = (trace::request_id(), metrics::counter!(WATCH_EVENTS_TOTAL));
    let mut events = Box::new(Events {
        gateway,
        waiting,
        caller,
        stream,
        binding,
        values,
        timeout,
        request_id,
        sent,
        unsent: Bytes::new(),
        unsent_id: None,
        rest_of_event: Vec::new(),
        holds_memory: false,
        paid_at: None,
    });
    // A client must not escape its debt by opening a new stream.
    events.charge(0);
    let pieces = stream::unfold(Some(events), |events| async move {
        let mut events = events?;
        match events.next_piece().await {
            Ok(piece) => Some((piece?, Some(events))),
            Err(problem) => Some((events.problem(&problem), None)),
        }
    });
    Ok(event_stream::response(Body::stream(pieces)))
}

fn stopping() -> Problem {
    Problem::new(Kind::Unavailable, "the node is stopping; resume at another one")
}

/// Waits until a time, but no longer than a stream may hold memory that others need.
async fn pause(until: Option<Instant>) {
    let latest = Instant::now() + PRESSED_STALL_TIMEOUT;
    sleep_until(until.map_or(latest, |until| until.min(latest))).boxed().await;
}

/// Waits until a stream has to end, and returns the problem to end it with, unless the client has left.
async fn ended(waiting: &mut Waiting, gateway: &Gateway, caller: &Caller) -> Result<(), Problem> {
    loop {
        match waiting.interrupted().await {
            Interruption::Stopping => return Err(stopping()),
            Interruption::Gone => return Ok(()),
            Interruption::Displaced => return Err(displaced()),
            // A copy is renewed, so that `keeps_permissions` still sees what has changed.
            Interruption::NewMap => access::renew(gateway, &mut caller.clone())?,
        }
    }
}

impl Events {
    /// Returns the next events; `None` if the client has left.
    async fn next_piece(&mut self) -> Result<Option<Bytes>, Problem> {
        if let Some(part) = self.rest_of_event.pop() {
            return Ok(Some(part));
        }
        loop {
            tokio::select! {
                biased;
                interruption = self.waiting.interrupted() => match interruption {
                    Interruption::Stopping => return Err(stopping()),
                    Interruption::Gone => return Ok(None),
                    Interruption::Displaced => return Err(displaced()),
                    Interruption::NewMap => {}
                },
                () = pause(self.paid_at), if self.paid_at.is_some() => {}
                () = self.stream.ready(), if self.paid_at.is_none() && self.unsent.is_empty() => {}
                () = std::future::ready(()), if self.paid_at.is_none() && !self.unsent.is_empty() => {}
            }
            self.paid_at = self.paid_at.filter(|at| *at > Instant::now());
            if (self.paid_at.is_some() || !self.unsent.is_empty()) && !self.keeps_permissions()? {
                self.unsent = Bytes::new();
            }
            if !self.unsent.is_empty() {
                if self.holds_memory && self.gateway.wait_limits.evicts_slow_readers() {
                    return Err(Problem::new(
                        Kind::Busy,
                        "this token's rate holds memory that other streams need",
                    ));
                }
                if self.paid_at.is_none() {
                    return Ok(Some(self.slice()));
                }
            }
            if self.paid_at.is_some() {
                if self.stream.is_progress_due() {
                    return self.progress_in_debt().boxed().await;
                }
                continue;
            }
            let Self { gateway, waiting, caller, stream, timeout, .. } = self;
            let step = async {
                let mut turn = None;
                if stream.reads_shards() {
                    // A client without a position would have to begin its snapshot again.
                    let deadline = stream.place().map(|_| Instant::now() + *timeout);
                    turn = Some(gateway.backlog_turns.take(stream.selection(), deadline).boxed().await?);
                }
                Ok::<_, Problem>((stream.step().await, turn))
            };
            let (step, _turn) = tokio::select! {
                biased;
                step = step => step?,
                end = ended(waiting, gateway, caller) => return end.map(|()| None),
            };
            // The current permissions count, however long the step has taken.
            if let (true, Some(step)) = (self.keeps_permissions()?, step?) {
                self.prepare(step).await?;
                return Ok(Some(self.slice()));
            }
        }
    }

    /// Returns the `progress` of a stream that waits for its token's rate, whose client would otherwise give
    /// it up. It is free of charge, or a low rate would never pay off its debt.
    async fn progress_in_debt(&mut self) -> Result<Option<Bytes>, Problem> {
        let Self { gateway, waiting, caller, stream, .. } = self;
        tokio::select! {
            biased;
            confirmed = stream.confirm_progress() => confirmed?,
            end = ended(waiting, gateway, caller) => return end.map(|()| None),
        }
        // The stream's position already covers the events that are still unsent.
        let place = self.stream.place().filter(|_| self.unsent.is_empty());
        let mut piece = Piece::new(0);
        piece.push("progress", b"{}");
        Ok(Some(piece.finish(place.map(|place| self.binding.encode(&place)).as_deref())))
    }

    /// Takes whole events of what is unsent: all, or about a second's worth for a token with a rate. The
    /// permissions are checked again before each slice. A slice is paid for afterwards, so that a stream
    /// holds no memory while it waits, unless its piece has more slices.
    fn slice(&mut self) -> Bytes {
        let rate = self.caller.token().and_then(|token| token.limits.bytes_per_second);
        let from = rate.and_then(|rate| usize::try_from(rate.get()).ok()).unwrap_or(usize::MAX);
        let behind =
            self.unsent.get(from..).and_then(|rest| rest.windows(2).position(|pair| pair == b"\n\n"));
        let mut slice = match behind.map(|behind| from + behind + 2).filter(|end| *end < self.unsent.len()) {
            Some(end) => self.unsent.split_to(end),
            None => std::mem::take(&mut self.unsent),
        };
        let id = self.unsent_id.take_if(|_| self.unsent.is_empty());
        self.charge(slice.len() + id.as_ref().map_or(0, |(line, _)| line.len()));
        if let Some((line, following_bytes)) = id {
            self.rest_of_event = vec![slice.split_off(slice.len() - following_bytes), line];
        }
        slice
    }

    /// Counts bytes against the token's rate.
    fn charge(&mut self, bytes: usize) {
        let account = self.gateway.accounts.of(&self.caller, &self.gateway.backend);
        let debt = account.map(|account| account.charge_stream(bytes)).filter(|debt| !debt.is_zero());
        self.paid_at = debt.map(|debt| Instant::now() + debt);
    }

    /// Returns whether the caller still sees the same rows. If not, the stream begins anew.
    fn keeps_permissions(&mut self) -> Result<bool, Problem> {
        let before = self.caller.token().cloned();
        access::renew(&self.gateway, &mut self.caller)?;
        if before.as_ref().map(Arc::as_ptr) == self.caller.token().map(Arc::as_ptr) {
            return Ok(true);
        }
        if before.as_ref().map(|token| &token.limits) != self.caller.token().map(|token| &token.limits) {
            self.paid_at = None;
        }
        let selection = as_seen_by(self.stream.selection(), &self.caller)?;
        if selection == *self.stream.selection() {
            return Ok(true);
        }
        self.binding = Binding::new(&selection, self.gateway.backend.cluster()?);
        self.stream.reselect(selection);
        Ok(false)
    }

    /// Makes a step the unsent piece.
    async fn prepare(&mut self, step: Step) -> Result<(), Problem> {
        let (gateway, selection, values) = (&*self.gateway, self.stream.selection(), self.values);
        let position = self.stream.place().map(|place| self.binding.encode(&place));
        let (key, mut id) = match &step {
            Step::Cells(rows) => (text_key::of_cells(rows, selection, values), None),
            Step::Changes(changes) => {
                (text_key::of_changes(changes, selection, values, Format::Stream), position)
            }
            Step::Synced | Step::Progress => (None, position),
            Step::Reset => (None, Some(String::new())),
        };
        let has_data = matches!(step, Step::Cells(_) | Step::Changes(_));
        // Each watcher has a position of its own, so a shared text has none.
        let separate_id = id.take_if(|_| key.is_some());
        let key_bytes = key.as_ref().map_or(0, |key| key.len());
        let deadline = Instant::now() + self.timeout;
        let render = async move {
            let size_bytes = most_bytes(&step);
            let memory = reserve(gateway, size_bytes + key_bytes, deadline).await?.map(Arc::new);
            let mut piece = Piece::new(size_bytes + FRAME_BYTES + id.as_ref().map_or(0, String::len));
            piece.push_step(step, selection, values);
            let (events, last_data_bytes) = (piece.events, piece.text.len() - piece.last_data);
            Ok(EventText { bytes: piece.finish(id.as_deref()), events, memory, last_data_bytes })
        };
        let text = match key {
            Some(key) => gateway.shared_reads.event_text(key, render).boxed().await?,
            None => render.await?,
        };
        if has_data {
            self.sent.increment(text.events);
        }
        self.unsent_id = separate_id.map(|id| (id_line(&id).into(), text.last_data_bytes));
        self.holds_memory = text.memory.is_some();
        self.unsent = match text.memory {
            Some(memory) => memory::attach(text.bytes, memory),
            None => text.bytes,
        };
        Ok(())
    }

    fn problem(&mut self, problem: &Problem) -> Bytes {
        self.waiting.end_with_connection();
        event_stream::problem_event(problem, self.request_id, "")
    }
}

/// Returns the most bytes that the cells or changes of a step have as events.
fn most_bytes(step: &Step) -> usize {
    match step {
        Step::Cells(rows) => {
            let cells = rows.iter().flat_map(|(row, cells)| cells.iter().map(move |cell| (row, cell)));
            cells
                .map(|(row, (column, cell))| {
                    let value =
                        if cell.bytes.len() <= MAX_EVENT_VALUE_BYTES { json_size::of_cell(cell) } else { 0 };
                    FRAME_BYTES
                        + EVENT_MEMBERS_BYTES
                        + json_size::of_text(row)
                        + json_size::of_text(column)
                        + value
                })
                .sum()
        }
        Step::Changes(changes) => changes.iter().map(|change| change.shown_bytes(FRAME_BYTES)).sum(),
        Step::Synced | Step::Progress | Step::Reset => 0,
    }
}

/// Reserves the memory of a piece, unless the piece is small. Slow readers are cut off while it waits.
async fn reserve(gateway: &Gateway, bytes: usize, deadline: Instant) -> Result<Option<Reservation>, Error> {
    match (bytes > SMALL_BODY_BYTES).then(|| gateway.event_memory.reserve(bytes)) {
        Some(Err(_)) => {
            let _eviction = gateway.wait_limits.evict_slow_readers();
            gateway.event_memory.reserve_until(bytes, deadline).boxed().await.map(Some)
        }
        memory => memory.transpose(),
    }
}

fn id_line(id: &str) -> Vec<u8> {
    [b"id: ", id.as_bytes(), b"\n"].concat()
}

/// Events that are sent together.
struct Piece {
    text: Vec<u8>,
    events: u64,
    /// Where the `data` line of the last event begins.
    last_data: usize,
}

impl Piece {
    fn new(capacity: usize) -> Self {
        Self { text: Vec::with_capacity(capacity), events: 0, last_data: 0 }
    }

    fn push(&mut self, name: &str, data: &[u8]) {
        [b"event: ", name.as_bytes(), b"\n"].iter().for_each(|part| self.text.extend_from_slice(part));
        (self.last_data, self.events) = (self.text.len(), self.events + 1);
        [b"data: ", data, b"\n\n"].iter().for_each(|part| self.text.extend_from_slice(part));
    }

    fn push_step(&mut self, step: Step, selection: &Selection, values: bool) {
        match step {
            Step::Cells(rows) => {
                for (row, cells) in rows {
                    for event in cells.into_iter().map(|(column, cell)| CellEvent::put(column, cell)) {
                        self.push(events::name(&event), &events::data(&row, &event, None, values));
                    }
                }
            }
            Step::Changes(changes) => {
                for change in &changes {
                    events::visit(change, selection, values, |name, data| self.push(name, data));
                }
            }
            Step::Synced => self.push("synced", b"{}"),
            Step::Progress => self.push("progress", b"{}"),
            Step::Reset => {
                metrics::counter!(WATCH_RESETS_TOTAL).increment(1);
                self.push("reset", b"{}");
            }
        }
    }

    /// Gives the last event an id.
    fn finish(mut self, id: Option<&str>) -> Bytes {
        if let Some(id) = id {
            self.text.splice(self.last_data..self.last_data, id_line(id));
        }
        self.text.into()
    }
}
