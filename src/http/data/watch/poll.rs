//! A page of changes, for clients that poll.

use std::sync::Arc;

use futures_util::FutureExt as _;
use quoring_core::auth::Caller;
use tokio::time::Instant;

use super::{
    events::{self, FRAME_BYTES},
    request::{WatchRequest, as_seen_by},
    text_key::{self, Format},
};
use crate::{
    cluster::router::watch::{Change, Resume, Selection, Start, Watch, WatchError},
    http::{
        backend::Backend,
        backlog::BacklogTurns,
        error::{Kind, Problem},
        limits::MAX_EVENT_PAGE_BYTES,
        routing::{
            request::Call,
            response::{self, Response},
            waiting::{Wait, Waiting},
        },
        shared_reads::EventText,
        wait_limits::WaitKind,
    },
    runtime::metrics::{WATCH_EVENTS_TOTAL, WATCH_RESETS_TOTAL},
};

/// The bytes of changes in one read. A page cannot end within a read, and escaping may multiply its size.
const READ_BYTES: usize = MAX_EVENT_PAGE_BYTES / 4;

pub(super) async fn serve(mut call: Call, request: WatchRequest) -> Result<Response, Problem> {
    let WatchRequest { selection, binding, values, start, after, .. } = request;
    if start != Start::Now {
        return Err(Problem::invalid(
            "'start=snapshot' needs 'Accept: text/event-stream'; to poll, take a position, list, and then poll",
        ));
    }
    let (backend, selection) = (call.watching(), Arc::new(selection));
    let mut wait = Wait::of(&call)?.filter(|wait| after.is_some() && !wait.is_over());
    // Its queries count against no shard's share, so polls for an unavailable shard could otherwise take the
    // places of all requests that work.
    let _waiting = match &mut wait {
        Some(wait) => wait.enter(&mut call).map(|_| None)?,
        None => Some(Waiting::begin(&mut call, WaitKind::Request)?),
    };
    let mut watch = match after {
        None => Watch::begin(backend, selection.clone()).await?,
        Some(Resume::From(place)) => Watch::resume(backend, selection.clone(), place).await?,
        Some(Resume::Lost) => return Err(WatchError::Lost.into()),
    };
    let (mut changes, mut bytes, late) = (Vec::new(), 0, call.deadline - call.timeout / 2);
    let mut turn = None;
    while watch.is_behind() && bytes < MAX_EVENT_PAGE_BYTES && (changes.is_empty() || Instant::now() < late) {
        if turn.is_none() {
            turn = Some(call.gateway.backlog_turns.take(&selection, Some(call.deadline)).await?);
        }
        let page = watch.read(READ_BYTES.min(MAX_EVENT_PAGE_BYTES - bytes)).await?;
        bytes += shown_bytes(&page);
        changes.extend(page);
    }
    drop(turn);
    if let Some(mut wait) = wait.filter(|_| changes.is_empty()) {
        let check = |caller: &Caller| match as_seen_by(&selection, caller)? == *selection {
            true => Ok(()),
            false => Err(WatchError::Lost.into()),
        };
        let gateway = call.gateway.clone();
        let first = first_changes(&mut watch, &selection, &gateway.backlog_turns);
        changes = match wait.on(&mut call, check, first).await? {
            Some(changes) => changes?,
            // The position of an idle watch moves only when it is read, and must not be as old as the wait.
            None => watch.read(READ_BYTES).now_or_never().transpose()?.unwrap_or_default(),
        };
    }
    let end = format!("],\"position\":\"{}\"}}", binding.encode(&watch.place()));
    let key = text_key::of_changes(&changes, &selection, values, Format::Page(&end));
    let key_bytes = key.as_ref().map_or(0, |key| key.len());
    let render = async {
        let most_bytes = FRAME_BYTES + shown_bytes(&changes) + end.len();
        let mut memory = call.gateway.response_memory.nothing();
        memory.grow_to(most_bytes + key_bytes)?;
        let (mut text, mut count) = (Vec::with_capacity(most_bytes), 0);
        text.extend_from_slice(b"{\"events\":[");
        for change in &changes {
            events::visit(change, &selection, values, |name, data| {
                let separator: &[u8] = if count == 0 { b"" } else { b"," };
                for part in [separator, b"{\"event\":\"", name.as_bytes(), b"\",", &data[1..]] {
                    text.extend_from_slice(part);
                }
                count += 1;
            });
        }
        text.extend_from_slice(end.as_bytes());
        text.shrink_to_fit();
        memory.shrink_to(text.len() + key_bytes);
        Ok(EventText {
            bytes: text.into(),
            events: count,
            memory: Some(Arc::new(memory)),
            last_data_bytes: 0,
        })
    };
    let text = match key {
        Some(key) => call.gateway.shared_reads.event_text(key, render).await?,
        None => render.await?,
    };
    metrics::counter!(WATCH_EVENTS_TOTAL).increment(text.events);
    let mut response = response::with_content_type("application/json", text.bytes);
    response.body_mut().set_memory(text.memory);
    Ok(response)
}

fn shown_bytes(changes: &[Arc<Change>]) -> usize {
    changes.iter().map(|change| change.shown_bytes(FRAME_BYTES)).sum()
}

async fn first_changes(
    watch: &mut Watch<Backend>,
    selection: &Selection,
    turns: &BacklogTurns,
) -> Result<Vec<Arc<Change>>, Problem> {
    loop {
        watch.ready().await;
        let _turn = if watch.is_behind() { Some(turns.take(selection, None).await?) } else { None };
        let changes = watch.read(READ_BYTES).await?;
        if !changes.is_empty() {
            return Ok(changes);
        }
    }
}

impl From<WatchError> for Problem {
    fn from(error: WatchError) -> Self {
        match error {
            WatchError::Failed(error) => error.into(),
            WatchError::Lost => {
                metrics::counter!(WATCH_RESETS_TOTAL).increment(1);
                Problem::new(
                    Kind::Gone,
                    "the changes after this position are no longer known; discard your copy, take a new \
                     position, and list again",
                )
            }
        }
    }
}
