//! The calls that send and receive at the same time: watches, and the renewals of leases. Both work in
//! rounds, each of which takes all requests that have arrived.

use std::{pin::pin, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::join_all};
use prost::Message as _;
use quoring_api::error::Error;
use quoring_core::{
    auth::DataRight,
    shard::etcd::{Answer, Change},
};
use quoring_etcd::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use tokio::time::{Instant, sleep};

use super::{
    call::Call,
    elections,
    inbox::Inbox,
    message::Message,
    method::Method,
    outbox::{Outbox, SENDING_BYTES},
    requests,
    share::Share,
    snapshot,
    status::Status,
    waiter,
};
use crate::{
    cluster::router::etcd::{Failure, HISTORY_PAGE_BYTES, Notice, Order, WatchSpec, Watches},
    http::{allowance::Permit, limits::WRITE_STALL_TIMEOUT},
};

/// The watches of one stream.
const MAX_STREAM_WATCHES: usize = 100_000;
/// The bytes of its keys for which a watch counts once more.
const WATCH_UNIT_BYTES: usize = 512;
/// The requests that one round takes.
const MAX_ROUND_REQUESTS: usize = 512;
/// The interval of the reports that `progress_notify` asks for.
const PROGRESS_NOTIFY_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a round has failed.
const ROUND_RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The memory for a page of history while it is read. Its last revision may have several large values.
const BACKLOG_ROOM_BYTES: usize = 8 * HISTORY_PAGE_BYTES;

/// Serves a stream until its client leaves, or it has to end.
pub(super) async fn serve(call: &Call<'_>, inbox: Inbox<'_>, outbox: &mut Outbox<'_>) -> Result<(), Status> {
    let right = if call.method == Method::KeepAlive { DataRight::Write } else { DataRight::Read };
    let interrupted = waiter::enter(call, right, outbox)?;
    let work = match call.method {
        Method::Watch => watch(call, inbox, outbox).boxed(),
        Method::Observe => elections::observe(call, inbox, outbox).boxed(),
        Method::Snapshot => snapshot::send(call, inbox, outbox).boxed(),
        _ => keep_alive(call, inbox, outbox).boxed(),
    };
    tokio::select! {
        biased;
        status = interrupted => Err(status),
        ended = work => ended,
    }
}

/// Returns a request and those that have arrived behind it. A token's rate slows its stream down, because a
/// refusal would end all of the stream's watches.
async fn gather(
    call: &Call<'_>,
    right: DataRight,
    inbox: &mut Inbox<'_>,
    first: Bytes,
) -> Result<Vec<Bytes>, Status> {
    let (account, mut bytes, mut requests) = (call.authorize(right)?, first.len(), vec![first]);
    loop {
        if let Some(account) = &account {
            let mut has_waited = false;
            while let Err(problem) = account.admit() {
                sleep(problem.retry_after.unwrap_or(ROUND_RETRY_PAUSE)).await;
                has_waited = true;
            }
            account.charge(requests.last().map_or(0, Bytes::len));
            if has_waited {
                return Ok(requests);
            }
        }
        if requests.len() == MAX_ROUND_REQUESTS || bytes > MAX_ROUND_REQUESTS * WATCH_UNIT_BYTES {
            return Ok(requests);
        }
        let Some(next) = inbox.next().now_or_never().transpose()?.flatten() else { return Ok(requests) };
        bytes += next.len();
        requests.push(next);
    }
}

async fn keep_alive(call: &Call<'_>, mut inbox: Inbox<'_>, outbox: &mut Outbox<'_>) -> Result<(), Status> {
    while let Some(first) = inbox.next().await? {
        let mut ids = Vec::new();
        for request in gather(call, DataRight::Write, &mut inbox, first).await? {
            ids.push(LeaseKeepAliveRequest::decode(request)?.id);
        }
        let deadline = Instant::now() + call.timeout;
        let turn = call.share.renewals.wait(ids.len(), deadline).await?;
        let renew = |id| call.share.keyspace.write(Change::Renew(id), 0, deadline).boxed();
        let renewals: Vec<_> = ids.iter().copied().map(renew).collect();
        let answers = join_all(renewals).await;
        drop(turn);
        for (id, answer) in ids.into_iter().zip(answers) {
            let Answer::Lease(revision, lease) = answer? else { return Err(Status::unexpected()) };
            let (header, ttl) = (Some(call.header(revision)), lease.map_or(0, |lease| lease.ttl));
            outbox.add(Message::plain(&LeaseKeepAliveResponse { header, id, ttl })).await?;
        }
        outbox.flush().await?;
    }
    Ok(())
}

async fn watch(call: &Call<'_>, mut inbox: Inbox<'_>, outbox: &mut Outbox<'_>) -> Result<(), Status> {
    let mut watches = Watches::new(call.share.keyspace.clone());
    let mut tally = Tally { share: &call.share, count: 0, units_each: 1, units: call.share.watches.take(0)? };
    let (mut is_open, mut wants_reports, mut report) = (true, false, pin!(sleep(PROGRESS_NOTIFY_INTERVAL)));
    loop {
        let listens = is_open && watches.counts().1 < MAX_ROUND_REQUESTS;
        let request = tokio::select! {
            biased;
            () = report.as_mut(), if wants_reports => {
                report.as_mut().reset(Instant::now() + PROGRESS_NOTIFY_INTERVAL);
                watches.report();
                continue;
            }
            request = inbox.next(), if listens => {
                is_open = matches!(request, Ok(Some(_)));
                request?
            }
            () = outbox.sink.client_gone(), if !listens => return Err(Status::GONE),
            () = watches.ready() => None,
        };
        if let Some(first) = request {
            for request in gather(call, DataRight::Read, &mut inbox, first).await? {
                let mut order = requests::order(request)?;
                if let Order::Create(spec) = &order {
                    wants_reports |= spec.wants_reports;
                    if let Err(status) = tally.add(spec) {
                        order = Order::Refuse(status.cause.into_owned());
                    }
                }
                watches.order(order);
            }
        }
        // A stream that is not read takes no events, so it holds none.
        outbox.settle().await?;
        match begin_round(call, &mut watches, outbox).await? {
            Ok(()) => {
                tally.set(watches.counts().0);
                send_notices(call, &mut watches, outbox).await?;
            }
            Err(Failure::Failed(error)) if !call.needs_leader || matches!(error, Error::Busy(_)) => {
                outbox.memory = None;
                sleep(ROUND_RETRY_PAUSE).await;
            }
            Err(failure) => return Err(failure.into()),
        }
    }
}

/// Begins a round within the keyspace's share. The inner error is the shard's.
async fn begin_round(
    call: &Call<'_>,
    watches: &mut Watches,
    outbox: &mut Outbox<'_>,
) -> Result<Result<(), Failure>, Status> {
    let (share, mut _turn) = (&call.share, None);
    if watches.is_behind() {
        // Pages without an event for this stream would keep the connection's other calls waiting.
        tokio::task::yield_now().await;
        let deadline = Instant::now() + WRITE_STALL_TIMEOUT;
        _turn = Some(share.backlog_reads.wait(1, deadline).await?);
        outbox.memory = Some(share.events.wait(BACKLOG_ROOM_BYTES + SENDING_BYTES, deadline).await?);
    } else if watches.counts().1 > 0 {
        _turn = Some(share.reads.wait(1, Instant::now() + WRITE_STALL_TIMEOUT).await?);
    }
    let begun = watches.begin_round(Instant::now() + call.timeout).await;
    if let Some(memory) = &mut outbox.memory {
        memory.shrink_to(watches.backlog_bytes() + SENDING_BYTES);
    }
    Ok(begun)
}

async fn send_notices(call: &Call<'_>, watches: &mut Watches, outbox: &mut Outbox<'_>) -> Result<(), Status> {
    let (deadline, mut is_first, mut account) = (Instant::now() + WRITE_STALL_TIMEOUT, true, None);
    loop {
        // A stream with memory takes no turn, because those with a turn may be waiting for that memory.
        let turn =
            if outbox.memory.is_none() { Some(call.share.notices.wait(1, deadline).await?) } else { None };
        let Some((revision, mut notice)) = watches.take() else { break };
        // Most streams have no event in most rounds.
        if std::mem::take(&mut is_first) {
            account = call.authorize(DataRight::Read)?;
        }
        let backlog_bytes = watches.backlog_bytes();
        outbox.prepare(&notice, backlog_bytes).await?;
        drop(turn);
        let is_divided = matches!(notice, Notice::Events { id, .. } if watches.wants_fragments(id));
        while is_divided && let Some(fragment) = Message::of_fragment(call.header(revision), &mut notice) {
            outbox.add_paced(fragment, account.as_deref()).await?;
        }
        outbox.add_paced(Message::of_notice(call.header(revision), notice), account.as_deref()).await?;
    }
    outbox.flush().await
}

/// Counts the watches of a stream against their limits. Each counts as much as the stream's largest one.
struct Tally<'c> {
    share: &'c Share,
    count: usize,
    units_each: usize,
    units: Permit,
}

impl Tally<'_> {
    fn add(&mut self, WatchSpec { span, .. }: &WatchSpec) -> Result<(), Status> {
        if self.count >= MAX_STREAM_WATCHES {
            return Err(Status::BUSY.because(format!("a stream has at most {MAX_STREAM_WATCHES} watches")));
        }
        let units_each = self.units_each.max(1 + (span.key.len() + span.end.len()) / WATCH_UNIT_BYTES);
        self.units.merge(self.share.watches.take((self.count + 1) * units_each - self.units.amount())?);
        self.units_each = units_each;
        self.set(self.count + 1);
        Ok(())
    }

    fn set(&mut self, count: usize) {
        if count != self.count {
            self.share.watch_gauge.increment(count as f64 - self.count as f64);
            self.units.shrink_to(count * self.units_each);
            self.count = count;
        }
    }
}

impl Drop for Tally<'_> {
    fn drop(&mut self) {
        self.set(0);
    }
}
