//! Snapshot transfers between members: on a connection class of their own, in checksummed chunks, and resumed
//! after a broken connection.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use openraft::errors::{NetworkError, StreamingError, Unreachable};
use parking_lot::Mutex;
use quoring_api::ids::{GroupId, NodeId};
use raft_store::{
    Chunk, SnapshotContents, SnapshotData, SnapshotPosition, SnapshotSink, SnapshotSource, StagedSnapshot,
    Store, StoreError, types::TypeConfig,
};
use tokio::time::{Instant, sleep_until};

use super::{misfits::Misfits, retention::RetentionGuard, throttle::SnapshotThrottle};
use crate::{
    cluster::{
        consensus::{
            forms::Form,
            room,
            types::{Snapshot, SnapshotResponse, Vote},
            wire::{self, Answer, method},
        },
        peer::{CallError, ConnectionClass, Links, Peer},
    },
    runtime::{
        metrics::{SNAPSHOT_RECEIVED_BYTES_TOTAL, SNAPSHOT_SENT_BYTES_TOTAL},
        tasks::spawn_blocking,
    },
};

/// Timeout of one chunk: it is written to disk before it is answered.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(20);

/// Timeout of the installation of a received snapshot.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(300);

/// Number of broken connections that a transfer survives; after one more, openraft begins a newer transfer.
const MAX_RESUMES: u32 = 8;

/// Pause after a broken connection.
const RESUME_PAUSE: Duration = Duration::from_millis(200);

/// Maximum number of transfers that one node receives at once; the sender of another one has to wait.
const MAX_INCOMING_SNAPSHOTS: usize = 8;

/// Idle time after which an incoming transfer is dropped.
const INCOMING_SNAPSHOT_IDLE: Duration = Duration::from_secs(120);

const NO_SPACE_FOR_SNAPSHOT: &str = "this node's disk has no space for it";

/// The first message of a transfer: the id of the sender's snapshot, and its contents.
type Begin = (u64, SnapshotContents);

/// Where the receiver wants the next chunk to begin: its number and the last key received.
type ResumePosition = (u64, Option<Bytes>);

/// Sends a snapshot and waits until it is installed. Without `throttle` it is sent as fast as possible.
pub(crate) async fn send(
    links: &Arc<Links>,
    throttle: Option<&SnapshotThrottle>,
    sending: &RetentionGuard,
    to: &Peer,
    group: GroupId,
    vote: Vote,
    snapshot: Snapshot,
) -> Result<SnapshotResponse, StreamingError<TypeConfig>> {
    let SnapshotData::Source(source) = snapshot.snapshot else {
        return Err(Unreachable::from_string("only a snapshot of this node can be sent").into());
    };
    let transfer = Transfer { links, throttle, sending, to, group, source };
    let mut resumes = 0;
    loop {
        match transfer.run(vote).await {
            Ok(response) => return Ok(response),
            Err(TransferError::Disk(error)) => return Err(Unreachable::new(&error).into()),
            Err(TransferError::Refused(why)) => return Err(Unreachable::from_string(why).into()),
            Err(TransferError::Call(error)) if resumes == MAX_RESUMES => {
                return Err(NetworkError::new(&error).into());
            }
            Err(TransferError::Call(error)) => {
                tracing::info!(%group, ?to, %error, "snapshot interrupted, resuming");
                resumes += 1;
                sleep_until(Instant::now() + RESUME_PAUSE).await;
            }
        }
    }
}

/// The reason why a run of a transfer ended early.
enum TransferError {
    Call(CallError),
    Refused(String),
    Disk(StoreError),
}

struct Transfer<'a> {
    links: &'a Arc<Links>,
    throttle: Option<&'a SnapshotThrottle>,
    sending: &'a RetentionGuard,
    to: &'a Peer,
    group: GroupId,
    source: SnapshotSource,
}

impl Transfer<'_> {
    async fn run(&self, vote: Vote) -> Result<SnapshotResponse, TransferError> {
        let begin: Begin = (self.source.id(), self.source.contents().clone());
        let body = wire::message(self.group, &begin);
        let (seq, after): ResumePosition = self.ask(method::SNAPSHOT_BEGIN, body, CHUNK_TIMEOUT).await?;
        let mut position = SnapshotPosition { seq, after };
        loop {
            if let Some(throttle) = self.throttle {
                throttle.wait().await;
            }
            let began = Instant::now();
            let chunk = self.source.chunk(position.clone()).await.map_err(TransferError::Disk)?;
            let last = chunk.last;
            let body = [&self.group.0.to_le_bytes()[..], &chunk.header(), &chunk.body].concat();
            let (seq, after): ResumePosition =
                self.ask(method::SNAPSHOT_CHUNK, body.into(), CHUNK_TIMEOUT).await?;
            if let Some(throttle) = self.throttle {
                throttle.sent(began.elapsed());
            }
            self.sending.count_sent(chunk.body.len() as u64);
            metrics::counter!(SNAPSHOT_SENT_BYTES_TOTAL).increment(chunk.body.len() as u64);
            position = SnapshotPosition { seq, after };
            if last {
                break;
            }
        }
        let body = wire::message(self.group, &(vote, self.source.id()));
        self.ask(method::SNAPSHOT_END, body, INSTALL_TIMEOUT).await
    }

    async fn ask<T: Form>(&self, method: u8, body: Bytes, time: Duration) -> Result<T, TransferError> {
        // On a slow link a chunk may take longer than `time`, and is not abandoned while it makes progress.
        let call =
            self.links.start_call(self.to, ConnectionClass::Bulk, method, body, Instant::now() + time).await;
        let answer =
            call.map_err(TransferError::Call)?.answer_within(time).await.map_err(TransferError::Call)?;
        match wire::read::<Answer<T>>(&answer) {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(why)) => Err(TransferError::Refused(why)),
            Err(malformed) => Err(TransferError::Refused(malformed.to_string())),
        }
    }
}

/// The group whose snapshot is transferred, and the sender.
type TransferKey = (GroupId, NodeId);

/// Decides whether a snapshot may replace the state here, by its group, its sender, and the forks that it
/// carries.
pub(crate) type InstallGuard =
    Box<dyn Fn(GroupId, NodeId, Vec<GroupId>) -> BoxFuture<'static, Answer<()>> + Send + Sync>;

/// The snapshot transfers that this node receives.
pub(crate) struct IncomingSnapshots {
    pub(crate) guard: OnceLock<InstallGuard>,
    store: Store,
    current: Arc<Mutex<BTreeMap<TransferKey, Arc<IncomingSnapshot>>>>,
    misfits: Arc<Mutex<Misfits>>,
}

struct IncomingSnapshot {
    source: u64,
    forks: Vec<GroupId>,
    sink: tokio::sync::Mutex<SnapshotSink>,
    touched: Mutex<Instant>,
    meter: Meter,
}

/// Keeps one arriving state from filling the disk.
pub(crate) struct Meter {
    group: GroupId,
    store: Store,
    misfits: Arc<Mutex<Misfits>>,
    began: Instant,
    /// The space that it could use then. Its files are compressed, so more than that may arrive.
    spare_bytes: u64,
    received_bytes: AtomicU64,
}

impl Meter {
    /// Fails unless the disk can take `step` more bytes.
    pub(crate) async fn admit(&self, step: u64) -> Answer<()> {
        let bytes = self.received_bytes.fetch_add(step, Ordering::Relaxed) + step;
        if has_space(&self.store, step, bytes).await {
            return Ok(());
        }
        self.misfits.lock().record(self.group, bytes.min(self.spare_bytes), self.began, Instant::now());
        Err(NO_SPACE_FOR_SNAPSHOT.into())
    }

    /// Notes that the state did fit. It may have taken the space of the others, and now frees its old state.
    pub(crate) fn finish(&self) {
        *self.misfits.lock() = Misfits::default();
    }
}

impl IncomingSnapshots {
    pub(crate) fn new(store: Store) -> Self {
        Self { guard: OnceLock::new(), store, current: Arc::default(), misfits: Arc::default() }
    }

    /// Drops the transfers that their senders have given up, as their files may be what keeps the disk full.
    /// Tells the store how much room the snapshots need that did not fit. Call it periodically.
    pub(crate) fn review(&self, runs: impl Fn(GroupId) -> bool) {
        let room = self.store.free_bytes().saturating_sub(self.store.reserve_bytes());
        let runs = |id: GroupId| runs(id) || self.store.needs_snapshot(id.0);
        self.store.set_needed_bytes(self.misfits.lock().review(Instant::now(), room, runs));
        self.current.lock().retain(|_, incoming| incoming.touched.lock().elapsed() < INCOMING_SNAPSHOT_IDLE);
    }

    pub(crate) fn needed_bytes(&self) -> u64 {
        self.misfits.lock().needed_bytes()
    }

    pub(crate) fn is_misfit(&self, group: GroupId) -> bool {
        self.misfits.lock().contains(group)
    }

    /// Starts to count the space of a state that arrives, unless the last one did not fit a moment ago.
    pub(crate) fn meter(&self, group: GroupId) -> Answer<Meter> {
        let began = Instant::now();
        self.review(|_| true);
        if self.misfits.lock().holds_back(group, began) {
            return Err(NO_SPACE_FOR_SNAPSHOT.into());
        }
        let spare_bytes = room::spare_bytes(self.store.free_bytes(), self.store.reserve_bytes());
        let (store, misfits) = (self.store.clone(), self.misfits.clone());
        Ok(Meter { group, store, misfits, began, spare_bytes, received_bytes: AtomicU64::new(0) })
    }

    /// Begins a transfer, or resumes the one that was interrupted.
    pub(crate) fn begin(&self, key: TransferKey, body: &[u8]) -> Answer<ResumePosition> {
        let (source, contents): Begin = wire::read(body)?;
        let meter = self.meter(key.0)?;
        let mut current = self.current.lock();
        if let Some(incoming) = current.get(&key)
            && incoming.source == source
            && let Ok(sink) = incoming.sink.try_lock()
        {
            return Ok(resume_position(&sink));
        }
        current.remove(&key);
        if current.len() >= MAX_INCOMING_SNAPSHOTS {
            return Err("this node is already receiving the maximum number of snapshots".into());
        }
        let forks = contents.forks.iter().map(|fork| GroupId(fork.group)).collect();
        let sink = self.store.receive_snapshot(key.0.0, contents);
        let first = resume_position(&sink);
        let incoming = IncomingSnapshot {
            source,
            forks,
            sink: tokio::sync::Mutex::new(sink),
            touched: Mutex::new(meter.began),
            meter,
        };
        current.insert(key, Arc::new(incoming));
        Ok(first)
    }

    /// Takes a chunk, for the transfer that is under way at the time of this call.
    pub(crate) fn chunk(
        &self,
        key: TransferKey,
        body: Bytes,
    ) -> impl Future<Output = Answer<ResumePosition>> + use<> {
        let incoming = self.current.lock().get(&key).cloned();
        let current = self.current.clone();
        async move {
            let incoming = incoming.ok_or("no transfer of this snapshot is in progress")?;
            if let Err(why) = incoming.meter.admit(body.len() as u64).await {
                // This deletes its files.
                current.lock().retain(|_, other| !Arc::ptr_eq(other, &incoming));
                return Err(why);
            }
            incoming.take(body).await
        }
    }

    /// Ends the transfer that is under way at the time of this call. Returns the sender's vote, and a
    /// snapshot that may be installed.
    pub(crate) fn end(
        &self,
        key: TransferKey,
        body: Bytes,
    ) -> impl Future<Output = Answer<(Vote, StagedSnapshot)>> + use<> {
        let incoming = self.current.lock().remove(&key).inspect(|incoming| incoming.meter.finish());
        let guard = self.guard.get().zip(incoming.as_ref());
        let allowed = guard.map(|(guard, incoming)| guard(key.0, key.1, incoming.forks.clone()));
        async move {
            if let Some(allowed) = allowed {
                allowed.await?;
            }
            stage(incoming, body).await
        }
    }
}

/// Returns whether the disk can take a chunk of `step` bytes, with which a snapshot has `whole` bytes.
async fn has_space(store: &Store, step: u64, whole: u64) -> bool {
    if store.is_low_on_space() {
        // Chunks come faster than the regular measurements. If this one fails, the last one holds.
        let store = store.clone();
        let _ = spawn_blocking(move || store.measure_disk_space()).await;
    }
    room::may_catch_up(store.free_bytes(), store.reserve_bytes(), step, whole)
}

fn resume_position(sink: &SnapshotSink) -> ResumePosition {
    let position = sink.position();
    (position.seq, position.after)
}

impl IncomingSnapshot {
    async fn take(&self, body: Bytes) -> Answer<ResumePosition> {
        *self.touched.lock() = Instant::now();
        let chunk = Chunk::decode(body).map_err(|error| error.to_string())?;
        metrics::counter!(SNAPSHOT_RECEIVED_BYTES_TOTAL).increment(chunk.body.len() as u64);
        let mut sink = self.sink.lock().await;
        sink.push(chunk).await.map_err(|error| error.to_string())?;
        Ok(resume_position(&sink))
    }
}

async fn stage(incoming: Option<Arc<IncomingSnapshot>>, body: Bytes) -> Answer<(Vote, StagedSnapshot)> {
    let (vote, source): (Vote, u64) = wire::read(&body)?;
    let incoming =
        incoming.filter(|incoming| incoming.source == source).ok_or("the snapshot is incomplete")?;
    let incoming = Arc::into_inner(incoming).ok_or("a chunk of the snapshot is still being written")?;
    Ok((vote, incoming.sink.into_inner().finish().await.map_err(|error| error.to_string())?))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use raft_store::{
        Fork,
        types::{Membership, Node, SnapshotMeta, StoredMembership, leader_vote},
    };
    use uuid::Uuid;

    use super::*;
    use crate::{
        cluster::consensus::{forms::check_message, rebuild::OpenedState, types::LogId},
        fixed_bytes::check,
    };

    #[test]
    fn the_beginning_and_the_end_have_fixed_bytes() {
        let id = |index| LogId::new(leader_vote(300, 2).leader_id, index);
        let node = Node { addr: "a:1".into(), store: Uuid::from_bytes([0x51; 16]) };
        let members = Membership::new(vec![BTreeSet::from([1])], BTreeMap::from([(1, node)])).unwrap();
        let last_membership = StoredMembership::new(Some(id(1)), members);
        let meta =
            |index| SnapshotMeta { last_log_id: Some(id(index)), last_membership: last_membership.clone() };
        let contents = SnapshotContents { meta: meta(4), forks: vec![Fork { group: 5, meta: meta(3) }] };
        let begin: Begin = (300, contents);
        let members = "01 ac02 02 01 | 01 | 01 01 | 01 | 01 03 'a:1' 10 51*16 | 00";
        let text = format!("ac02 | 01 ac02 02 04 | {members} | 01 | 05 | 01 ac02 02 03 | {members}");
        check(&wire::message(GroupId(7), &begin), &format!("07 00*7 | {text}"));
        check_message::<OpenedState>(&begin, &text);

        check_message::<ResumePosition>(&(300, Some(Bytes::from_static(b"key"))), "ac02 | 01 03 'key'");
        check_message::<(Vote, u64)>(&(leader_vote(300, 2), 7), "ac02 02 01 | 07");
    }
}
