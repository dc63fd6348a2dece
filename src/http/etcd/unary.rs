//! The calls with one request and one answer.

use bytes::Bytes;
use hyper::StatusCode;
use prost::Message as _;
use quoring_api::command::MAX_READ_BYTES;
use quoring_core::{
    auth::DataRight,
    shard::etcd::{self, Answer, Change, Op, Outcome, Question, Refusal, Txn, TxnOutcome},
};
use quoring_etcd as wire;
use tokio::time::{Instant, timeout_at};

use super::{
    call::{Call, RAFT_TERM},
    inbox::Inbox,
    message::Message,
    method::Method,
    outbox::{FREE_ANSWER_BYTES, Outbox, SENDING_BYTES},
    requests,
    share::{MIN_ETCD_WRITE_BYTES, WRITTEN_KEY_BYTES},
    status::Status,
};
use crate::{
    cluster::router::{Consistency, etcd::Failure},
    http::{
        audit::record::Subject,
        limits::{BACKEND_GRACE, MAX_ETCD_CALL_TIME},
        server::signals::Security,
    },
};

/// The version of etcd whose API is served. Kubernetes trusts progress reports from this version on.
const ETCD_VERSION: &str = "3.5.13";
/// The first room for the answer to a range. A usual page of Kubernetes fits with its values.
const WIDE_ROOM_BYTES: usize = 2 << 20;

/// Serves a call, up to its status.
pub(super) async fn serve(call: &Call<'_>, inbox: Inbox<'_>, outbox: &mut Outbox<'_>) -> Result<(), Status> {
    outbox.permit = Some(call.share.calls.take(1)?);
    let began = Instant::now();
    let request =
        timeout_at(began + call.timeout.max(MAX_ETCD_CALL_TIME), inbox.only(&call.share.bodies)).await;
    let (request, body_memory) =
        request.map_err(|_| Status::UNAVAILABLE.because("the request arrives too slowly"))??;
    // Even a put can return a value, so every call needs this permission.
    let account = call.authorize(DataRight::Read)?;
    account.iter().for_each(|account| account.charge(request.len()));
    let (deadline, request_bytes) = (Instant::now() + call.timeout, request.len());
    let mut unary = Unary { call, deadline, request_bytes, keys: 0, is_change: false, outbox: &mut *outbox };
    let answer = async {
        match call.method {
            Method::Range | Method::Put | Method::DeleteRange | Method::Txn => {
                let (txn, consistency) = requests::transaction(call.method, request)?;
                unary.outbox.consistency = consistency;
                unary.transact(txn, consistency).await
            }
            _ => Box::pin(unary.answer(request)).await,
        }
    };
    let message = timeout_at(deadline + BACKEND_GRACE, answer).await.map_err(|_| Status::TIMED_OUT)??;
    drop(body_memory);
    call.audit.finish(StatusCode::OK).await;
    account.iter().for_each(|account| account.charge(message.length()));
    let is_change = unary.is_change;
    match outbox.add(message).await {
        // Any other status would say that nothing has changed.
        Err(status) if is_change => Err(Status::TIMED_OUT.because(status.cause)),
        Err(status) => Err(status),
        Ok(()) => outbox.flush().await,
    }
}

/// What a call asks of its shard.
#[derive(Clone)]
enum Ask {
    Txn(Txn, Consistency),
    Write(Change),
    Read(Question),
}

struct Unary<'c, 'o> {
    call: &'c Call<'c>,
    deadline: Instant,
    request_bytes: usize,
    /// The number of keys that a write may touch.
    keys: usize,
    is_change: bool,
    outbox: &'c mut Outbox<'o>,
}

impl Unary<'_, '_> {
    /// Waits for the keyspace's turn, and asks the shard with more and more room until the answer fits.
    async fn ask(&mut self, ask: &Ask, is_wide: bool) -> Result<Answer, Status> {
        let (share, deadline) = (&self.call.share, self.deadline);
        let (mut _wide_write, mut _turn, mut room) = (None, None, FREE_ANSWER_BYTES);
        // A write that began just before its deadline would have an unknown outcome.
        let last_turn = deadline - self.call.timeout / 4;
        if self.is_change {
            if is_wide {
                _wide_write = Some(share.wide_write(last_turn).await?);
            }
            let weight = self.request_bytes.max(self.keys * WRITTEN_KEY_BYTES).max(MIN_ETCD_WRITE_BYTES);
            _turn = Some(share.write_bytes.wait(weight, last_turn).await?);
        } else if is_wide {
            // A client that gives up and asks again must not queue behind its own dead calls.
            (_turn, room) = tokio::select! {
                biased;
                () = self.outbox.client_gone() => return Err(Status::GONE),
                turn = share.wide_reads.wait(1, last_turn) => (Some(turn?), WIDE_ROOM_BYTES),
            };
        }
        let Ok(_permit) = self.call.gateway.requests.try_acquire() else {
            return Err(Status::BUSY.because("too many data requests are in flight at this node"));
        };
        loop {
            if room > FREE_ANSWER_BYTES {
                self.outbox.memory = None;
                self.outbox.memory = Some(share.responses.wait(room + SENDING_BYTES, last_turn).await?);
            }
            let answer = match ask.clone() {
                Ask::Txn(txn, consistency) => share.keyspace.transact(txn, room, consistency, deadline).await,
                Ask::Write(change) => share.keyspace.write(change, room, deadline).await,
                Ask::Read(question) => {
                    share.keyspace.read(question, room, Consistency::Linearizable, deadline).await
                }
            };
            if room == MAX_READ_BYTES || !matches!(answer, Err(Failure::Refused(Refusal::NeedsRoom))) {
                return Ok(answer?);
            }
            room = (4 * room).clamp(WIDE_ROOM_BYTES, MAX_READ_BYTES);
        }
    }

    /// Checks that the caller may change the keyspace, and tells the audit log.
    async fn announce(&mut self) -> Result<(), Status> {
        self.call.authorize(DataRight::Write)?;
        self.is_change = true;
        Ok(self.call.audit.announce(self.deadline).await?)
    }

    async fn transact(&mut self, txn: Txn, consistency: Consistency) -> Result<Message, Status> {
        let call = self.call;
        if txn.writes() {
            self.keys = keys_of(&txn);
            audit(call, &txn, None);
            self.announce().await?;
        }
        let (is_wide, ask) = (txn.is_wide(), Ask::Txn(txn, consistency));
        let Answer::Txn(revision, mut done) = self.ask(&ask, is_wide).await? else {
            return Err(Status::unexpected());
        };
        if let (Ask::Txn(txn, _), true) = (&ask, self.is_change) {
            audit(call, txn, Some(&done));
        }
        let outcome = match call.method {
            Method::Txn => Outcome::Txn(done),
            _ => done.outcomes.pop().ok_or_else(Status::unexpected)?.1,
        };
        Ok(Message::of_outcome(&call.header(revision), &outcome))
    }

    /// Answers a call that names no key.
    async fn answer(&mut self, request: Bytes) -> Result<Message, Status> {
        let (call, mut lease, mut is_wide, mut sweeps) = (self.call, 0, false, false);
        let header = |revision| Some(call.header(revision));
        let ask = match call.method {
            Method::Compact => {
                let wire::CompactionRequest { revision, physical } = prost::Message::decode(request)?;
                sweeps = physical;
                Ask::Write(Change::Compact(revision))
            }
            Method::Grant => {
                let wire::LeaseGrantRequest { id, ttl } = prost::Message::decode(request)?;
                lease = if id == 0 { rand::random_range(1..=i64::MAX) } else { id };
                Ask::Write(Change::Grant { id: lease, ttl })
            }
            Method::Revoke => {
                lease = wire::LeaseRevokeRequest::decode(request)?.id;
                Ask::Write(Change::Revoke(lease))
            }
            Method::TimeToLive => {
                let wire::LeaseTimeToLiveRequest { id, keys } = prost::Message::decode(request)?;
                (lease, is_wide) = (id, keys);
                Ask::Read(Question::Lease { id, wants_keys: keys })
            }
            Method::Alarm => {
                return match wire::AlarmRequest::decode(request)?.action {
                    0 | 2 => {
                        Ok(Message::plain(&wire::AlarmResponse { header: header(0), alarms: Vec::new() }))
                    }
                    1 => Err(Status::UNIMPLEMENTED.because("a keyspace has no alarms that could be raised")),
                    _ => Err(Status::INVALID.because("the field action has an unknown value")),
                };
            }
            Method::MemberList => return wire::MemberListRequest::decode(request).map(|_| members(call))?,
            method => {
                <()>::decode(request)?;
                (is_wide, sweeps) = (method == Method::Leases, method == Method::Defragment);
                Ask::Read(if is_wide { Question::Leases } else { Question::Status })
            }
        };
        if sweeps || matches!(ask, Ask::Write(_)) {
            let target = match ask {
                Ask::Write(Change::Compact(revision)) => Some(revision.to_string()),
                _ => (lease != 0).then(|| format!("{lease:016x}")),
            };
            call.audit.set_subjects([Subject {
                table: Some(call.share.table.clone()),
                target,
                ..Subject::default()
            }]);
            self.announce().await?;
        }
        if call.method == Method::Revoke {
            match self.few_keys(lease).await? {
                Some(keys) => self.keys = keys,
                None => is_wide = true,
            }
        }
        let answer = self.ask(&ask, is_wide).await?;
        if let Answer::Status(status) = &answer {
            status.phase.admit()?;
        }
        if sweeps {
            // The shard's leader sweeps whatever is left.
            let _ = Box::pin(timeout_at(self.deadline - call.timeout / 4, self.sweep())).await;
        }
        Ok(match (call.method, answer) {
            (Method::Status, Answer::Status(status)) => describe(call, &status)?,
            // The answers to a compaction, a revocation and a defragmentation have the same single field.
            (_, Answer::Done(revision) | Answer::Status(etcd::Status { revision, .. })) => {
                Message::plain(&wire::CompactionResponse { header: header(revision) })
            }
            (Method::Grant, Answer::Lease(revision, Some(etcd::Lease { id, ttl, .. }))) => {
                Message::plain(&wire::LeaseGrantResponse {
                    header: header(revision),
                    id,
                    ttl,
                    error: String::new(),
                })
            }
            (Method::TimeToLive, Answer::Lease(revision, found)) => {
                let (ttl, granted_ttl, keys) =
                    found.map_or((-1, 0, Vec::new()), |it| (it.left, it.ttl, it.keys));
                let header = header(revision);
                Message::plain(&wire::LeaseTimeToLiveResponse { header, id: lease, ttl, granted_ttl, keys })
            }
            (_, Answer::Leases(revision, ids)) => {
                let leases = ids.into_iter().map(|id| wire::LeaseStatus { id }).collect();
                Message::plain(&wire::LeaseLeasesResponse { header: header(revision), leases })
            }
            _ => return Err(Status::unexpected()),
        })
    }

    /// Returns the number of a lease's keys, unless they are many.
    async fn few_keys(&self, id: i64) -> Result<Option<usize>, Status> {
        /// A lease whose time is over shows no keys, but may still have a few.
        const UNSEEN_KEYS: usize = 16;
        let (keyspace, question) = (&self.call.share.keyspace, Question::Lease { id, wants_keys: true });
        match keyspace.read(question, FREE_ANSWER_BYTES, Consistency::Linearizable, self.deadline).await {
            Ok(Answer::Lease(_, Some(lease))) => Ok(Some(lease.keys.len())),
            Ok(_) => Ok(Some(UNSEEN_KEYS)),
            Err(Failure::Refused(Refusal::NeedsRoom)) => Ok(None),
            Err(failure) => Err(failure.into()),
        }
    }

    /// Removes the compacted history.
    async fn sweep(&self) -> Result<(), Status> {
        loop {
            let _turn = self.call.share.wide_write(self.deadline).await?;
            if !self.call.share.keyspace.sweep(self.deadline).await? {
                return Ok(());
            }
        }
    }
}

/// Counts the comparisons and the operations of a transaction's longest path.
fn keys_of(txn: &Txn) -> usize {
    let of_op = |op: &Op| if let Op::Txn(inner) = op { keys_of(inner) } else { 1 };
    let of_branch = |ops: &[Op]| ops.iter().map(of_op).sum::<usize>();
    txn.compare.len() + of_branch(&txn.success).max(of_branch(&txn.failure))
}

/// Gives the audit log the writes of a transaction, or, once it is done, which of them have run.
fn audit(call: &Call<'_>, txn: &Txn, done: Option<&TxnOutcome>) {
    if call.gateway.audit.is_none() {
        return;
    }
    let mut writes = Vec::new();
    list_writes(&call.share.table, txn, done, &mut writes);
    match done {
        None => call.audit.set_subjects(writes.into_iter().map(|(subject, _)| subject)),
        Some(_) => call.audit.set_statuses(writes.into_iter().map(|(_, status)| status)),
    }
}

fn list_writes(table: &str, txn: &Txn, done: Option<&TxnOutcome>, writes: &mut Vec<(Subject, StatusCode)>) {
    let text =
        |key: &[u8]| str::from_utf8(key).map_or_else(|_| key.escape_ascii().to_string(), str::to_owned);
    for (ops, succeeded) in [(&txn.success, true), (&txn.failure, false)] {
        let done = done.filter(|done| done.succeeded == succeeded);
        let status = if done.is_some() { StatusCode::OK } else { StatusCode::PRECONDITION_FAILED };
        let write = |op, key: &[u8], end: &[u8]| {
            let (table, target) = (Some(table.to_owned()), (!end.is_empty()).then(|| text(end)));
            (Subject { op: Some(op), table, row: Some(text(key)), column: None, target }, status)
        };
        for (index, op) in ops.iter().enumerate() {
            match (op, done.and_then(|done| done.outcomes.get(index))) {
                (Op::Put(put), _) => writes.push(write("put", &put.key, &[])),
                (Op::Delete { span, .. }, _) => writes.push(write("delete", &span.key, &span.end)),
                (Op::Txn(inner), Some((_, Outcome::Txn(done)))) => {
                    list_writes(table, inner, Some(done), writes)
                }
                (Op::Txn(inner), _) => list_writes(table, inner, None, writes),
                _ => {}
            }
        }
    }
}

/// Answers `Status`. Clients take a size of zero for a fault.
fn describe(call: &Call<'_>, status: &etcd::Status) -> Result<Message, Status> {
    let leader = call.gateway.backend.locate(&etcd::row(call.share.name()))?.leader;
    let (size, index) = (status.size_bytes.max(1) as i64, status.revision as u64);
    Ok(Message::plain(&wire::StatusResponse {
        header: Some(call.header(status.revision)),
        version: ETCD_VERSION.to_owned(),
        db_size: size,
        db_size_in_use: size,
        leader: leader.ok_or(Status::NO_LEADER)?.0,
        raft_index: index,
        raft_applied_index: index,
        raft_term: RAFT_TERM,
        ..Default::default()
    }))
}

/// Answers `MemberList` with the nodes of `GET /nodes`, because each of them serves every keyspace.
fn members(call: &Call<'_>) -> Result<Message, Status> {
    let (map, mut urls) = (call.gateway.backend.require_map()?, call.gateway.node.public_urls());
    let scheme = if call.client.security == Security::Tls { "https" } else { "http" };
    let workers = map.workers.iter().map(|(node, worker)| (*node, worker.id.to_string(), &worker.addr));
    let others = map.coordinators.iter().filter(|(node, _)| !map.workers.contains_key(node));
    let nodes =
        workers.chain(others.map(|(node, other)| (*node, format!("coordinator-{node}"), &other.addr)));
    let members = nodes.map(|(node, name, addr)| {
        let url = format!("{scheme}://{addr}");
        let client_urls = vec![urls.remove(addr).unwrap_or_else(|| url.clone())];
        wire::Member { id: node.0, name, peer_urls: vec![url], client_urls, is_learner: false }
    });
    Ok(Message::plain(&wire::MemberListResponse { header: Some(call.header(0)), members: members.collect() }))
}
