//! The services Lock and Election. They store only the keys that `etcdctl lock` and `elect` store: each
//! contender has the key `NAME/LEASE`, and the oldest key leads.
//!
//! **Only one contender leads.** A call returns once one read has shown both its key, and no older key. New
//! keys are younger, so that stays true while the key exists. A watch only tells the call when to read again.
//!
//! **A waiter that leaves takes no lock away.** It deletes its key only if the key is unchanged, and a call
//! that takes over the key of a waiter writes that key again. For example, a client loses its connection to
//! node A, repeats its call at node B, and gets the lock. When A notices the loss, its delete does nothing.

use std::{future::pending, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::FutureExt as _;
use prost::Message as _;
use quoring_core::{
    auth::DataRight,
    shard::etcd::{
        Change, Entry, Event, Op, Operand, Outcome, Put, Range, Record, Relation, Revision, SortBy, Span, Txn,
    },
};
use quoring_etcd::{
    CompactionResponse,
    internal::{CampaignRequest, CampaignResponse, LeaderKey, LockResponse, NameRequest, ProclaimRequest},
};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{
    asker::{Ask, Asker},
    audited::audit,
    call::Call,
    inbox::Inbox,
    message::Message,
    method::Method,
    outbox::Outbox,
    status::{Code, Status},
    waiter,
};
use crate::cluster::router::{
    Consistency::Linearizable,
    etcd::{Failure, Notice, Order, WatchSpec, Watches},
};

/// The TTL of the lease that a contender without one gets, in seconds.
const DEFAULT_LOCK_TTL: i64 = 60;
/// The pause before a waiter asks a shard again that has not answered.
const LOCK_RETRY_PAUSE: Duration = Duration::from_millis(250);
/// How long a waiter that has left tries to delete its key.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(60);
const EXPIRED: &str = "mutex: session is expired";

/// Answers a unary call.
pub(super) async fn answer(asker: &mut Asker<'_, '_>, request: Bytes) -> Result<Message, Status> {
    carry_out(asker, request).await.map_err(|mut status| {
        // etcd's services are clients of its keys, and pass on only the text of a refusal.
        if matches!(status.code, Code::NotFound | Code::InvalidArgument) {
            status.code = Code::Unknown;
        }
        status
    })
}

async fn carry_out(asker: &mut Asker<'_, '_>, request: Bytes) -> Result<Message, Status> {
    let call = asker.call;
    let txn = match call.method {
        Method::Lock | Method::Campaign => return contend(asker, CampaignRequest::decode(request)?).await,
        Method::Leader => {
            let Found { revision, entries: [leader, _], .. } =
                run(asker, leader_of(&NameRequest::decode(request)?.name)).await?;
            let leader = leader.ok_or(Status::FAILED.because("election: no leader"))?;
            return Ok(Message::of_leader(&call.header(revision), &leader));
        }
        Method::Unlock => Txn::of(delete(&NameRequest::decode(request)?.name)),
        method => {
            let ProclaimRequest { leader, value } = ProclaimRequest::decode(request)?;
            let LeaderKey { key, rev, lease, .. } =
                leader.ok_or(Status::FAILED.because("\"leader\" field must be provided"))?;
            let change = if method == Method::Resign { delete(&key) } else { put(&key, &value, lease) };
            // An absent key has the revision 0, and no key has the revision 1.
            only_if(&key, Operand::CreateRevision(rev.max(1)), change)
        }
    };
    let Found { revision, succeeded, .. } = run(asker, txn).await?;
    if !succeeded && call.method == Method::Proclaim {
        return Err(Status::FAILED.because("election: not leader"));
    }
    Ok(Message::plain(&CompactionResponse { header: Some(call.header(revision)) }))
}

/// Serves `Lock` and `Campaign`.
async fn contend(asker: &mut Asker<'_, '_>, request: CampaignRequest) -> Result<Message, Status> {
    let (call, is_lock) = (asker.call, asker.call.method == Method::Lock);
    let lease = if request.lease == 0 { rand::random_range(1..=i64::MAX) } else { request.lease };
    let (name, value) = (request.name, if is_lock { Bytes::new() } else { request.value });
    let suffix = format!("/{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs());
    let key = Bytes::from([&name, suffix.as_bytes()].concat());
    let write = Txn::new(Vec::new(), vec![put(&key, &value, lease), get(&key), oldest(&name, 0)], Vec::new());
    let is_absent = (one(&key), Relation::Equal, Operand::CreateRevision(0));
    write.check()?;
    // A write that the deadline had cut off could leave a key that nobody withdraws.
    asker.is_thorough = true;
    audit(call, &write, None);
    asker.announce().await?;
    check_client(asker)?;
    if request.lease == 0 {
        asker.ask(&Ask::Write(Change::Grant { id: lease, ttl: DEFAULT_LOCK_TTL }), false).boxed().await?;
    }
    let mut found =
        run(asker, Txn::new(vec![is_absent], write.success.clone(), write.success[1..].to_vec())).await?;
    if let (false, [Some(own), _]) = (found.succeeded, &found.entries) {
        let at_creation = run(asker, Txn::of(oldest(&name, own.record.create_revision))).await;
        let has_waited =
            !matches!(at_creation, Ok(Found { entries: [Some(first), _], .. }) if first.key == key);
        if has_waited || own.value.as_ref() != Some(&value) {
            check_client(asker)?;
            found = run(asker, write).await?;
        }
    }
    let Found { mut revision, entries: [Some(own), Some(first)], .. } = found else {
        return Err(Status::unexpected());
    };
    if first.key != key {
        match wait(asker, &name, &own).await {
            Ok(at) => revision = at,
            Err(status) => {
                withdraw(call, &key, own.record).await;
                return Err(status);
            }
        }
    }
    let (header, rev) = (Some(call.header(revision)), own.record.create_revision);
    Ok(match is_lock {
        true => Message::plain(&LockResponse { header, key }),
        false => {
            Message::plain(&CampaignResponse { header, leader: Some(LeaderKey { name, key, rev, lease }) })
        }
    })
}

/// Waits until a key is the oldest, and returns the revision of that read.
async fn wait(asker: &mut Asker<'_, '_>, name: &[u8], own: &Entry) -> Result<Revision, Status> {
    let (call, created) = (asker.call, own.record.create_revision);
    let interrupted = waiter::enter(call, DataRight::Write, asker.outbox)?;
    let mut before = first_of(name);
    (before.is_descending, before.create_revisions) = (true, (0, created - 1));
    let look = Txn::new(Vec::new(), vec![get(&own.key), Op::Range(before)], Vec::new());
    let turn = async {
        loop {
            let Found { revision, entries: [present, before], .. } = insist(asker, &look).await?;
            match (before, present) {
                (Some(before), _) => drop(next_events(asker, one(&before.key), revision).await?),
                (None, Some(it)) if it.record.place == own.record.place => return Ok(revision),
                // Another call with this lease may have taken the key over, and may still withdraw it.
                (None, _) => {
                    let mut same = Put::default();
                    (same.key, same.keeps_value, same.keeps_lease) = (own.key.clone(), true, true);
                    let claim = only_if(&own.key, Operand::CreateRevision(created), Op::Put(same));
                    let Found { revision, succeeded, .. } = run(asker, claim).await?;
                    return succeeded.then_some(revision).ok_or(Status::FAILED.because(EXPIRED));
                }
            }
        }
    };
    let late = async { if let Some(end) = call.deadline { sleep_until(end).await } else { pending().await } };
    let revision = tokio::select! {
        biased;
        status = interrupted => Err(status),
        () = late => Err(Status::LATE),
        revision = turn => revision,
    }?;
    check_client(asker).map(|()| revision)
}

/// Ends a call whose client has left. After a stall of this node, it would take the key of that client's next
/// call over.
fn check_client(asker: &mut Asker<'_, '_>) -> Result<(), Status> {
    asker.outbox.sink.client_gone().now_or_never().map_or(Ok(()), |()| Err(Status::GONE))
}

/// Deletes the key of a waiter, which would otherwise get the lock and keep it for as long as its lease.
async fn withdraw(call: &Call<'_>, key: &Bytes, record: Record) {
    let txn = only_if(key, Operand::ModRevision(record.place.0), delete(key));
    let keyspace = call.share.keyspace.clone();
    let attempts = async move {
        let attempt =
            || keyspace.write(Change::Txn(txn.clone()), 0, Instant::now() + WITHDRAWAL_TIMEOUT / 6).boxed();
        while matches!(attempt().await, Err(Failure::Failed(_))) {
            sleep(LOCK_RETRY_PAUSE).await;
        }
    };
    // The client of a node that is cut off has to hear of that before the attempts end.
    if let Ok(inspection) = call.gateway.inspection() {
        let task =
            inspection.router.tasks().spawn("withdraw from a lock", timeout(WITHDRAWAL_TIMEOUT, attempts));
        let _ = timeout(4 * LOCK_RETRY_PAUSE, task).await;
    }
}

/// Serves `Observe`.
pub(super) async fn observe(
    call: &Call<'_>,
    inbox: Inbox<'_>,
    outbox: &mut Outbox<'_>,
) -> Result<(), Status> {
    let name = NameRequest::decode(inbox.first().await?)?.name;
    let (mut asker, mut sent) = (Asker::new(call, outbox), None);
    loop {
        let Found { mut revision, entries: [mut leader, _], .. } =
            insist(&mut asker, &leader_of(&name)).await?;
        let (mut news, mut is_known) = (Vec::from_iter(leader.clone()), true);
        loop {
            for entry in news.drain(..) {
                if sent.replace(entry.record.place) != Some(entry.record.place) {
                    let (account, header) = (call.authorize(DataRight::Read)?, call.header(revision));
                    asker.outbox.add_paced(Message::of_leader(&header, &entry), account.as_deref()).await?;
                }
            }
            asker.outbox.flush().await?;
            if !is_known {
                break;
            }
            let span = leader.as_ref().map_or_else(|| first_of(&name).span, |leader| one(&leader.key));
            let Some((reached, events)) = next_events(&mut asker, span, revision).await? else { break };
            revision = reached;
            for Event { entry, .. } in events.iter().map(|event| &**event) {
                if leader.get_or_insert_with(|| entry.clone()).key == entry.key {
                    is_known &= entry.record.is_live();
                    news.extend(is_known.then(|| entry.clone()));
                }
            }
        }
    }
}

/// Waits for the first changes of a span after a revision; `None` if they were compacted.
async fn next_events(
    asker: &mut Asker<'_, '_>,
    span: Span,
    after: Revision,
) -> Result<Option<(Revision, Vec<Arc<Event>>)>, Status> {
    let (call, mut watches) = (asker.call, Watches::new(asker.call.share.keyspace.clone()));
    watches.order(Order::Create(WatchSpec { span, start: after + 1, ..WatchSpec::default() }));
    asker.outbox.memory = None;
    loop {
        tokio::select! {
            biased;
            () = asker.outbox.sink.client_gone() => return Err(Status::GONE),
            () = watches.ready() => {}
        }
        let turns = if watches.is_behind() { &call.share.backlog_reads } else { &call.share.reads };
        let Ok(turn) = turns.wait(1, Instant::now() + call.timeout).await else { continue };
        match watches.begin_round(Instant::now() + call.timeout).boxed().await {
            Err(Failure::Failed(_)) if !call.needs_leader => {
                drop(turn);
                sleep(LOCK_RETRY_PAUSE).await;
                continue;
            }
            begun => begun?,
        }
        while let Some((revision, notice)) = watches.take() {
            match notice {
                Notice::Created(_) => {}
                Notice::Events { events, .. } => return Ok(Some((revision, events))),
                _ => return Ok(None),
            }
        }
    }
}

/// The outcome of a transaction.
struct Found {
    revision: Revision,
    succeeded: bool,
    /// The keys of its first two ranges.
    entries: [Option<Entry>; 2],
}

async fn run(asker: &mut Asker<'_, '_>, txn: Txn) -> Result<Found, Status> {
    let (revision, done) = asker.transact(txn, Linearizable).boxed().await?;
    let mut ranges = done.outcomes.into_iter().filter_map(|(_, outcome)| match outcome {
        Outcome::Range { mut entries, .. } => Some(entries.pop()),
        _ => None,
    });
    Ok(Found { revision, succeeded: done.succeeded, entries: [(); 2].map(|()| ranges.next().flatten()) })
}

/// Repeats a read until the shard answers it.
async fn insist(asker: &mut Asker<'_, '_>, read: &Txn) -> Result<Found, Status> {
    loop {
        match run(asker, read.clone()).await {
            Err(status) if status.is_passing() && !asker.call.needs_leader => {
                if timeout(LOCK_RETRY_PAUSE, asker.outbox.sink.client_gone()).await.is_ok() {
                    return Err(Status::GONE);
                }
            }
            found => return found,
        }
    }
}

fn one(key: &Bytes) -> Span {
    Span::new(key.clone(), "")
}

fn get(key: &Bytes) -> Op {
    let mut range = Range::default();
    range.span = one(key);
    Op::Range(range)
}

fn put(key: &Bytes, value: &Bytes, lease: i64) -> Op {
    let mut put = Put::default();
    (put.key, put.value, put.lease) = (key.clone(), value.clone(), lease);
    // A key without a lease would lead for ever.
    put.keeps_lease = lease == 0;
    Op::Put(put)
}

fn delete(key: &Bytes) -> Op {
    Op::Delete { span: one(key), wants_previous: false }
}

fn only_if(key: &Bytes, operand: Operand, change: Op) -> Txn {
    Txn::new(vec![(one(key), Relation::Equal, operand)], vec![change], Vec::new())
}

fn first_of(name: &[u8]) -> Range {
    let mut range = Range::default();
    range.span = Span::new([name, b"/"].concat(), [name, b"0"].concat());
    (range.sort_by, range.limit) = (SortBy::CreateRevision, 1);
    range
}

/// Reads the oldest key at a revision, where zero is the present one.
fn oldest(name: &[u8], revision: Revision) -> Op {
    let mut range = first_of(name);
    range.revision = revision;
    Op::Range(range)
}

fn leader_of(name: &[u8]) -> Txn {
    Txn::of(oldest(name, 0))
}
