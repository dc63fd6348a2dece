//! The receiving side of replication: takes the appends of leaders, in the order in which they arrive, and
//! their snapshots.

use std::{
    collections::BTreeMap,
    future::ready,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker},
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quoring_api::ids::NodeId;
use raft_store::{types::leader_vote, version::append_response};
use tokio::sync::{mpsc, watch};

use super::acks::Acks;
use crate::{
    cluster::{
        consensus::{
            types::{
                AppendRequest, AppendResponse, AppendResult, LogId, Raft, Snapshot, SnapshotResponse, Vote,
            },
            wire::{self, Answer},
        },
        peer::{Conn, Reply},
    },
    runtime::tasks::spawn,
};

/// Maximum number of queued appends per session: the sender's window, and some more.
const MAX_QUEUED_APPENDS: usize = 64;

/// A replica's record as a follower: what it has accepted from leaders, and acknowledged to them.
#[derive(Debug, Default)]
pub(crate) struct Follower {
    /// The term of the last append accepted from a leader since the replica started, or since the leader last
    /// reconnected.
    append_term: AtomicU64,
    /// The highest term of any append that has arrived, whether or not openraft has looked at it yet.
    arrived_term: AtomicU64,
    /// Number of appends accepted.
    appends: AtomicU64,
    /// The value of `appends` at the last tick.
    appends_at_tick: AtomicU64,
    /// The last index of the newest snapshot that a leader has offered.
    offered_index: AtomicU64,
    pub(crate) acks: Acks,
    /// The last entry that this replica has synced under the vote of that entry's own leader.
    synced: watch::Sender<Option<LogId>>,
    /// Held while a snapshot is installed.
    install_lock: tokio::sync::Mutex<()>,
}

impl Follower {
    fn record_arrival(&self, vote: &Vote) {
        if vote.leader_id.term > self.arrived_term() {
            self.arrived_term.fetch_max(vote.leader_id.term, Ordering::Relaxed);
        }
    }

    /// Returns the term of the newest leader that has sent an append.
    pub(crate) fn arrived_term(&self) -> u64 {
        self.arrived_term.load(Ordering::Relaxed)
    }

    pub(crate) fn record_offer(&self, index: u64) {
        self.offered_index.fetch_max(index, Ordering::Relaxed);
    }

    pub(crate) fn offered_index(&self) -> u64 {
        self.offered_index.load(Ordering::Relaxed)
    }

    fn record_append(&self, vote: &Vote) {
        self.append_term.store(vote.leader_id.term, Ordering::Relaxed);
        self.appends.fetch_add(1, Ordering::Relaxed);
    }

    fn record_sync(&self, vote: &Vote, last: Option<LogId>) {
        if last.is_some_and(|last| last.leader_id == vote.leader_id) && *self.synced.borrow() < last {
            self.synced.send_modify(|synced| *synced = last.max(*synced));
        }
    }

    /// Waits until this replica has synced an entry under the vote of its leader. Returns false if a later
    /// leader has come first.
    async fn has_synced(&self, entry: LogId) -> bool {
        let mut synced = self.synced.subscribe();
        let reached = synced.wait_for(|synced| *synced >= Some(entry)).await;
        reached.is_ok_and(|synced| synced.is_some_and(|synced| synced.leader_id == entry.leader_id))
    }

    /// Returns whether the replica has accepted an append since the last call, which was at the last tick.
    pub(crate) fn has_appended(&self) -> bool {
        let appends = self.appends.load(Ordering::Relaxed);
        self.appends_at_tick.swap(appends, Ordering::Relaxed) != appends
    }

    /// Returns the term of the last append accepted from a leader; 0 if there was none since the last
    /// [`Follower::reset_term`].
    pub(crate) fn append_term(&self) -> u64 {
        self.append_term.load(Ordering::Relaxed)
    }

    /// Resets the term: the leader must send another append before this replica counts as following.
    pub(crate) fn reset_term(&self) {
        self.append_term.store(0, Ordering::Relaxed);
    }
}

/// Passes an append to openraft, unless it is one that only a leader's abandoned stream sends. A leader on
/// openraft's alpha sends both kinds, and openraft does not check for a gap:
///
/// - The stream has read the log during a purge. For example, it sends the entries from 9 on as those that
///   follow entry 4, which would leave a gap in this log.
/// - The stream has read the commit index after its node was elected again. With the old vote, that index
///   would commit an entry here which the leader in between has replaced.
pub(crate) async fn accept(raft: &Raft, request: AppendRequest) -> Answer<AppendResponse> {
    let next = request.prev_log_id.map_or(0, |prev| prev.index.saturating_add(1));
    if request.entries.first().is_some_and(|first| first.log_id.index != next) {
        return Err("the entries of an append do not follow its previous entry".into());
    }
    if request.leader_commit.is_some_and(|commit| commit.leader_id > request.vote.leader_id) {
        return Err("a message has an entry of a later leader than its sender".into());
    }
    raft.append_entries(request).await.map(append_response).map_err(|fatal| fatal.to_string())
}

/// Installs a snapshot in a replica that runs, after an empty append that names and commits its last entry.
///
/// If the log has that entry, the append makes the snapshot needless, and openraft drops it. The alpha
/// would install it, and then forget that the entries after it can be applied. The append also waits for the
/// commands that openraft has postponed, behind which it would apply entries that the snapshot has purged.
/// And it waits for the log's sync, which the alpha's answer to a needless snapshot does not.
///
/// Conflicting entries below the snapshot's last one stay until the purge. After a crash in between, the
/// store resets such a log when it opens.
pub(crate) async fn install(
    raft: &Raft,
    follower: &Follower,
    vote: Vote,
    snapshot: Snapshot,
) -> Answer<SnapshotResponse> {
    let _alone = follower.install_lock.lock().await;
    let last = snapshot.meta.last_log_id;
    accept(raft, AppendRequest { vote, prev_log_id: last, entries: Vec::new(), leader_commit: last }).await?;
    raft.install_full_snapshot(vote, snapshot).await.map_err(|fatal| fatal.to_string())
}

/// Commits the entry of a notice once this replica has synced it (`consensus::early`). Returns whether it
/// has.
pub(crate) async fn commit_early(raft: &Raft, follower: &Follower, entry: LogId) -> bool {
    // The commit relies on this replica's copy, just as a leader does after an acknowledgement.
    if !follower.has_synced(entry).await || !follower.acks.try_ack() {
        return false;
    }
    let vote = leader_vote(entry.leader_id.term, entry.leader_id.node_id);
    let commit =
        AppendRequest { vote, prev_log_id: Some(entry), entries: Vec::new(), leader_commit: Some(entry) };
    accept(raft, commit).await.is_ok_and(|response| response.is_success())
}

/// Passes an append outside of any session to the group, and answers it.
pub(crate) async fn append_one(raft: &Raft, follower: &Follower, request: AppendRequest, reply: Reply) {
    let vote = request.vote;
    follower.record_arrival(&vote);
    let result = accept(raft, request).await;
    if result.as_ref().is_ok_and(AppendResponse::is_success) {
        follower.record_append(&vote);
    }
    if result.is_err() || follower.acks.try_ack() {
        reply.send(wire::answer(&result));
    }
}

/// The append sessions of a group: the latest one of each sending member. A member has one at a time; with
/// two, the order between their appends would be lost.
#[derive(Default)]
pub(crate) struct Sessions(Mutex<BTreeMap<NodeId, Session>>);

struct Session {
    conn: u64,
    number: u64,
    queue: mpsc::Sender<(PendingAppend, Reply)>,
}

/// An append that has been passed to the group.
type PendingAppend = BoxFuture<'static, Answer<AppendResult>>;

impl Sessions {
    /// Passes an append to the group, after the earlier ones of its session. Must be called in the order of
    /// arrival.
    pub(crate) fn push(
        &self,
        raft: &Raft,
        follower: &Arc<Follower>,
        from: &Conn,
        session: u64,
        request: AppendRequest,
        reply: Reply,
    ) {
        let Some(node) = from.peer().node else { return };
        let mut sessions = self.0.lock();
        let current = sessions.get(&node).filter(|s| s.conn == from.id() && s.number == session);
        let queue = match current {
            Some(session) => session.queue.clone(),
            None => {
                // The sender has started a new session; the old one ends when its queue is dropped.
                let (queue, appends) = mpsc::channel(MAX_QUEUED_APPENDS);
                spawn(run_session(appends, follower.clone()));
                sessions.insert(node, Session { conn: from.id(), number: session, queue: queue.clone() });
                queue
            }
        };
        drop(sessions);
        // Dropping the reply makes the sender start a new session.
        let Ok(place) = queue.try_reserve() else { return follower.reset_term() };
        let mut pending: PendingAppend = Box::pin(append(raft.clone(), follower.clone(), request));
        // The first poll puts the request into the group's channel, or in line for it. Thus the group gets
        // requests in the order of arrival. That poll needs no waker: the session's task polls next, and is
        // then the one woken.
        if let Poll::Ready(answer) = pending.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            pending = Box::pin(ready(answer));
        }
        place.send((pending, reply));
    }
}

async fn append(raft: Raft, follower: Arc<Follower>, request: AppendRequest) -> Answer<AppendResult> {
    let (prev, vote) = (request.prev_log_id, request.vote);
    follower.record_arrival(&vote);
    let last = request.entries.last().map_or(prev, |entry| Some(entry.log_id));
    let response = accept(&raft, request).await?;
    let result = response.into_stream_result(prev, last);
    if let Ok(matched) = result {
        follower.record_append(&vote);
        follower.record_sync(&vote, matched);
    }
    Ok(result)
}

/// Answers the appends of a session in order. The session ends at the first append that the group rejects;
/// the sender then starts another.
async fn run_session(mut appends: mpsc::Receiver<(PendingAppend, Reply)>, follower: Arc<Follower>) {
    while let Some((pending, reply)) = appends.recv().await {
        let answer = pending.await;
        let is_taken = matches!(answer, Ok(Ok(_)));
        if is_taken && !follower.acks.try_ack() {
            return;
        }
        reply.send(wire::answer(&answer));
        if !is_taken {
            // The appends queued after it are dropped, and may have carried a newer commit index.
            follower.reset_term();
            return;
        }
    }
}
