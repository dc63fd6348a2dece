//! The stream of appends to one member.

use std::{collections::VecDeque, future::pending, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::errors::{NetworkError, Unreachable};
use quoring_api::ids::GroupId;
use tokio::time::{Instant, Sleep, sleep_until};

use super::{
    ahead::Append,
    pace::Pace,
    replicated_index::ReplicatedIndex,
    signals::{SentCommit, Signals},
};
use crate::cluster::{
    consensus::{
        forms::Form,
        group::CAUGHT_UP_ENTRIES,
        types::{AppendRequest, AppendResult, LogId, RpcError, Vote},
        wire::{self, Answer, Gap, method},
    },
    peer::{Call, CallError, Conn},
};

/// Maximum number of unanswered appends per session.
const MAX_APPENDS_IN_FLIGHT: usize = 32;

/// Maximum number of entries whose confirmation is delayed. With more, a member would not count as caught up.
const MAX_DEFERRED_ENTRIES: u64 = CAUGHT_UP_ENTRIES / 2;

/// A stream that omits committed entries in this many requests in a row was overtaken by a purge. openraft's
/// alpha would ask the log for those entries for ever, so the session fails, and the member gets a snapshot.
const STARVED_REQUESTS: u32 = 3;

/// Timeout of an append, from when it was sent or a large frame on the connection last made progress:
/// megabytes may take minutes. openraft suggests the heartbeat interval, but a leader's liveness does not
/// depend on either: heartbeats are sent separately.
const APPEND_TIMEOUT: Duration = Duration::from_secs(5);

/// The appends to one member, in order on one connection.
///
/// Every message between two members costs both of them more than its content. Two kinds of messages that
/// nothing is blocked on are therefore delayed as [`Pace`] says, and combined with whatever comes
/// meanwhile:
///
/// - *The commit index*, sent to a follower. The follower applies entries that much later than the leader,
///   and those that have gathered in one batch. A delayed index is like a slow network. A replica that is
///   elected meanwhile has the entries, and finds out that they are committed by its own first one.
/// - *A follower's confirmation of entries that are committed already*, reported to openraft at the leader: a
///   majority of others was faster. Omitting it is sound, as openraft takes the response to a later append of
///   the same session as one to all before it.
pub(super) struct Session {
    group: GroupId,
    replicated_index: ReplicatedIndex,
    /// For all members; `sent_commit` is for this one.
    group_sent_commit: SentCommit,
    number: u64,
    conn: Arc<Conn>,
    /// Unanswered appends, in order.
    unanswered: VecDeque<Unanswered>,
    /// Append timeout; checks the oldest unanswered append when it fires.
    late: Pin<Box<Sleep>>,
    /// The newest log id that the member has confirmed. Until there is one, an append without entries is a
    /// probe for where the logs diverge, not a commit notice.
    matched: Option<LogId>,
    /// The newest log id that was sent. A notice may follow it before the member has answered, because the
    /// session is ordered and ends at a rejection. After `matched`, a notice could commit no later entry.
    sent_last: Option<LogId>,
    /// The latest requests in a row that had no entries, although committed ones were still to be sent.
    starved: u32,
    /// The leader's vote.
    vote: Vote,
    /// The last committed log id, as far as openraft has announced it.
    committed: Option<LogId>,
    /// The last committed log id that was sent to the member, and when.
    sent_commit: Option<LogId>,
    sent_commit_at: Instant,
    /// A delayed response that cannot advance the commit index.
    deferred: Option<AppendResult>,
    /// The index that the member had confirmed before that delay began.
    deferred_after: u64,
    /// Expires when delayed messages are due; armed while there are any.
    due: Pin<Box<Sleep>>,
    is_due_set: bool,
    pace: Pace,
}

struct Unanswered {
    call: Result<Call, CallError>,
    sent_at: Instant,
}

impl Session {
    pub(super) fn new(group: GroupId, signals: &Signals, conn: Arc<Conn>, vote: Vote) -> Self {
        let now = Instant::now();
        Self {
            group,
            replicated_index: signals.replicated_index.clone(),
            group_sent_commit: signals.sent_commit.clone(),
            // It tells the receiver which appends belong together in order.
            number: raft_store::random::serial(),
            conn,
            unanswered: VecDeque::new(),
            late: Box::pin(sleep_until(now + APPEND_TIMEOUT)),
            matched: None,
            sent_last: None,
            starved: 0,
            vote,
            committed: None,
            sent_commit: None,
            sent_commit_at: now,
            deferred: None,
            deferred_after: 0,
            due: Box::pin(sleep_until(now)),
            is_due_set: false,
            pace: Pace::new(signals.sent_appends.clone()),
        }
    }

    /// Sends requests until there is a response to report; `None` when there will be no more.
    pub(super) async fn next(
        &mut self,
        requests: &mut Option<impl Stream<Item = Append> + Unpin>,
    ) -> Option<Result<AppendResult, RpcError>> {
        loop {
            if self.starved >= STARVED_REQUESTS {
                return Some(Err(outrun_error()));
            }
            let may_send = self.unanswered.len() < MAX_APPENDS_IN_FLIGHT;
            let more = requests.is_some();
            if !more && self.unanswered.is_empty() {
                return self.deferred.take().map(Ok);
            }
            tokio::select! {
                biased;
                // Requests first: they carry the commit index, which decides which responses may be delayed.
                request = next_of(requests), if may_send && more => match request {
                    Some(request) => self.take(request),
                    None => *requests = None,
                },
                answer = next_answer(&mut self.unanswered) => match answer {
                    Ok(Ok(matched)) => {
                        let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
                        if self.deferred.is_none() {
                            self.deferred_after = index(self.matched);
                        }
                        self.matched = self.matched.max(matched);
                        let may_wait = index(matched) < self.deferred_after + MAX_DEFERRED_ENTRIES;
                        if more && matched <= self.committed && may_wait {
                            // The answer to a notice may name less than one that is still delayed.
                            self.deferred = Some(Ok(self.matched));
                            self.set_due();
                        } else {
                            self.deferred = None;
                            return Some(Ok(Ok(matched)));
                        }
                    }
                    answer => return Some(answer),
                },
                () = &mut self.due, if self.is_due_set && may_send => {
                    self.is_due_set = false;
                    if self.sent_commit < self.committed {
                        self.announce_commit();
                    }
                    if let Some(answer) = self.deferred.take() {
                        return Some(Ok(answer));
                    }
                }
                // Only while a response is awaited: an idle group causes no wake-ups.
                () = &mut self.late, if !self.unanswered.is_empty() => {
                    let moved = self.conn.last_progress();
                    let oldest = self.unanswered.front().map(|oldest| oldest.sent_at.max(moved) + APPEND_TIMEOUT);
                    match oldest {
                        Some(deadline) if deadline <= Instant::now() => {
                            return Some(Err(rpc_error(&CallError::Timeout)));
                        }
                        deadline => {
                            let next = deadline.unwrap_or_else(|| Instant::now() + APPEND_TIMEOUT);
                            self.late.as_mut().reset(next);
                        }
                    }
                }
            }
        }
    }

    pub(super) fn take(&mut self, append: Append) {
        let Append { mut request, gaps } = append;
        self.vote = request.vote;
        self.committed = self.committed.max(request.leader_commit);
        let is_starved = request.entries.is_empty() && request.prev_log_id < request.leader_commit;
        self.starved = if is_starved { self.starved + 1 } else { 0 };
        let is_notice =
            request.entries.is_empty() && self.matched.is_some() && request.prev_log_id <= self.sent_last;
        if is_notice {
            return self.set_due();
        }
        let now = Instant::now();
        if !request.entries.is_empty() {
            self.pace.record(now);
        }
        if self.matched.is_some() && now - self.sent_commit_at < self.pace.delay() {
            request.leader_commit = self.sent_commit;
            if self.sent_commit < self.committed {
                self.set_due();
            }
        }
        self.send(&request, &gaps);
    }

    /// Arms the timer for delayed messages, unless it is armed already.
    fn set_due(&mut self) {
        if !self.is_due_set {
            self.is_due_set = true;
            self.due.as_mut().reset(Instant::now() + self.pace.delay());
        }
    }

    /// Sends the commit index in a notice, unless an append is likely to carry it soon. The member then
    /// learns it at most half a delay later.
    fn announce_commit(&mut self) {
        let (now, latest) = (Instant::now(), self.sent_commit_at + self.pace.delay() * 3 / 2);
        if now < latest && self.pace.expects_entries(now) {
            self.is_due_set = true;
            return self.due.as_mut().reset(latest);
        }
        let notice = AppendRequest {
            vote: self.vote,
            prev_log_id: self.sent_last,
            entries: Vec::new(),
            leader_commit: self.committed,
        };
        self.send(&notice, &[]);
    }

    fn send(&mut self, request: &AppendRequest, gaps: &[Gap]) {
        let sent_at = Instant::now();
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        self.sent_last = self.sent_last.max(last);
        self.group_sent_commit.raise(request.leader_commit.as_ref());
        if self.sent_commit < request.leader_commit {
            self.sent_commit = request.leader_commit;
            self.sent_commit_at = sent_at;
        }
        let body = wire::append(self.group, self.number, self.replicated_index.get(), request);
        let (method, body) = match gaps {
            [] => (method::APPEND, body),
            _ => (method::APPEND_WITH_GAPS, wire::with_gaps(&body, gaps)),
        };
        // Ordered per group, not per session: messages left over from an earlier session must not arrive in
        // the middle of this one.
        let call = self.conn.call_in_order(self.group.0, method, body);
        self.unanswered.push_back(Unanswered { call, sent_at });
    }
}

/// Waits for the response to the oldest append; forever if there is none.
async fn next_answer(unanswered: &mut VecDeque<Unanswered>) -> Result<AppendResult, RpcError> {
    let answer = match unanswered.front_mut() {
        Some(Unanswered { call: Ok(call), .. }) => call.await,
        Some(Unanswered { call: Err(error), .. }) => Err(error.clone()),
        None => pending().await,
    };
    unanswered.pop_front();
    open(answer)
}

/// Waits for the next request; forever once there are no more.
async fn next_of<S: Stream<Item = Append> + Unpin>(requests: &mut Option<S>) -> Option<Append> {
    match requests {
        Some(requests) => requests.next().await,
        None => pending().await,
    }
}

pub(super) fn outrun_error() -> RpcError {
    NetworkError::from_string("the entries that the member lacks are purged, or its disk is full").into()
}

pub(super) fn rpc_error(error: &CallError) -> RpcError {
    match error {
        // openraft pauses before it retries only if the node is unreachable.
        CallError::NotSent(_) | CallError::Refused(_) | CallError::Busy | CallError::Timeout => {
            Unreachable::new(error).into()
        }
        CallError::Broken => NetworkError::new(error).into(),
    }
}

pub(super) fn open<T: Form>(answer: Result<Bytes, CallError>) -> Result<T, RpcError> {
    let body = answer.map_err(|error| rpc_error(&error))?;
    match wire::read::<Answer<T>>(&body) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(reason)) => Err(Unreachable::from_string(reason).into()),
        Err(malformed) => Err(Unreachable::new(&malformed).into()),
    }
}

#[cfg(test)]
mod tests {
    //! An append session between the two ends of an in-memory connection, with a clock that the test
    //! advances.

    use futures_util::stream;
    use openraft::EntryPayload;
    use quoring_api::ids::{Incarnation, NodeId, StoreId};
    use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
    use uuid::Uuid;

    use super::*;
    use crate::cluster::{
        consensus::{replication::pace::MIN_DELAY, types::Entry},
        peer::{Handler, Identity, Reply},
    };

    const GROUP: GroupId = GroupId(3);
    const MS: Duration = Duration::from_millis(1);

    /// A member that accepts every append and reports it to the test.
    struct Member(UnboundedSender<AppendRequest>);

    impl Handler for Member {
        fn dispatch(&self, _: &Arc<Conn>, _: u8, mut body: Bytes, reply: Reply) {
            assert_eq!(wire::group(&mut body), Ok(GROUP));
            let (_, _, request) = wire::read_append(body).unwrap();
            let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
            self.0.send(request).unwrap();
            reply.send(wire::answer(&Answer::<AppendResult>::Ok(Ok(last))));
        }
    }

    fn id(index: u64) -> Option<LogId> {
        (index > 0).then(|| LogId::new(raft_store::types::leader_vote(1, 1).leader_id, index))
    }

    /// Returns a request from openraft: `entries` entries after `prev`, and the commit index.
    fn request(prev: u64, entries: u64, committed: u64) -> AppendRequest {
        let entry = |index| Entry { log_id: id(index).expect("from 1 on"), payload: EntryPayload::Blank };
        AppendRequest {
            vote: raft_store::types::leader_vote(1, 1),
            prev_log_id: id(prev),
            entries: (prev + 1..=prev + entries).map(entry).collect(),
            leader_commit: id(committed),
        }
    }

    /// The leader's end, driven by a task.
    struct Leader {
        requests: UnboundedSender<AppendRequest>,
        /// Responses reported to openraft.
        answers: UnboundedReceiver<Option<LogId>>,
        /// Appends that the member has received.
        got: UnboundedReceiver<AppendRequest>,
    }

    impl Leader {
        fn new() -> Self {
            let (near, far) = tokio::io::duplex(1 << 16);
            let (show, got) = mpsc::unbounded_channel();
            let member: Arc<dyn Handler> = Arc::new(Member(show));
            let identity = |node| Identity {
                cluster: None,
                node: Some(NodeId(node)),
                store: StoreId(Uuid::from_u128(node.into())),
                incarnation: Incarnation { id: 1, durable_seq: 1 },
            };
            let start = |node, io| {
                Conn::start(
                    identity(node),
                    tokio::io::split(io),
                    member.clone(),
                    Arc::new(|| 1),
                    Arc::default(),
                )
            };
            let (conn, _) = (start(2, near), start(1, far));
            let (requests, mut asked) = mpsc::unbounded_channel::<AppendRequest>();
            let (tell, answers) = mpsc::unbounded_channel();
            tokio::spawn(async move {
                let mut session =
                    Session::new(GROUP, &Signals::default(), conn, raft_store::types::leader_vote(1, 1));
                let mut stream = Some(stream::poll_fn(move |cx| asked.poll_recv(cx)).map(Append::from));
                while let Some(Ok(answer)) = session.next(&mut stream).await {
                    tell.send(answer.unwrap()).unwrap();
                }
            });
            Self { requests, answers, got }
        }

        fn ask(&self, prev: u64, entries: u64, committed: u64) {
            self.requests.send(request(prev, entries, committed)).unwrap();
        }

        /// Returns the next append that the member receives: its number of entries, and its commit index.
        async fn next(&mut self) -> (usize, Option<LogId>) {
            let request = self.got.recv().await.expect("the session goes on");
            (request.entries.len(), request.leader_commit)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn commits_are_told_with_later_appends_or_after_a_while() {
        let mut leader = Leader::new();
        leader.ask(0, 1, 0);
        assert_eq!(leader.next().await, (1, None));
        assert_eq!(leader.answers.recv().await, Some(id(1)));
        // Long after the last announcement, an append carries the commit index.
        tokio::time::advance(MIN_DELAY * 2).await;
        leader.ask(1, 1, 1);
        assert_eq!(leader.next().await, (1, id(1)));
        assert_eq!(leader.answers.recv().await, Some(id(2)));
        // Right after that, an append does not carry it, and no separate notice is sent either.
        leader.ask(2, 0, 2);
        leader.ask(2, 1, 2);
        assert_eq!(leader.next().await, (1, id(1)));
        let asked = Instant::now();
        // A separate notice is sent once it is due, after an entry that the member has.
        assert_eq!(leader.next().await, (0, id(2)));
        assert!(asked.elapsed() >= MIN_DELAY - MS && asked.elapsed() <= MIN_DELAY + MS);
    }

    #[tokio::test(start_paused = true)]
    async fn a_notice_is_delayed_although_the_member_has_not_answered_yet() {
        let mut leader = Leader::new();
        leader.ask(0, 1, 0);
        assert_eq!(leader.answers.recv().await, Some(id(1)));
        // A faster member commits each entry before this one has answered.
        for prev in 1..4 {
            leader.ask(prev, 1, prev);
            leader.ask(prev + 1, 0, prev + 1);
        }
        for _ in 0..4 {
            assert_eq!(leader.next().await.0, 1);
        }
        let notice = leader.got.recv().await.unwrap();
        assert_eq!((notice.prev_log_id, notice.leader_commit), (id(4), id(4)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_whose_entries_are_purged_fails() {
        let mut leader = Leader::new();
        leader.ask(0, 1, 0);
        assert_eq!(leader.answers.recv().await, Some(id(1)));
        (0..STARVED_REQUESTS).for_each(|_| leader.ask(1, 0, 9));
        assert_eq!(leader.answers.recv().await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn steady_appends_need_no_notice_until_they_end() {
        let mut leader = Leader::new();
        let mut announced = 0;
        for prev in 0..50 {
            leader.ask(prev, 1, prev);
            let (entries, commit) = leader.next().await;
            assert_eq!(entries, 1, "a notice after {prev}");
            announced = commit.map_or(0, |commit| commit.index);
            assert!(prev - announced <= 5, "{announced} of {prev}");
            assert_eq!(leader.answers.recv().await, Some(id(prev + 1)));
            leader.ask(prev + 1, 0, prev + 1);
            tokio::time::advance(3 * MS).await;
        }
        assert!(announced < 50);
        assert_eq!(leader.next().await, (0, id(50)));
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_waits_only_if_what_it_confirms_is_committed_already() {
        let mut leader = Leader::new();
        leader.ask(0, 1, 0);
        let asked = Instant::now();
        assert_eq!(leader.answers.recv().await, Some(id(1)));
        assert!(asked.elapsed() < MIN_DELAY);
        // A majority of others was faster: entry 2 is committed already, so its response is delayed.
        leader.ask(1, 1, 2);
        let asked = Instant::now();
        assert_eq!(leader.answers.recv().await, Some(id(2)));
        assert!(asked.elapsed() >= MIN_DELAY - MS);
        // The next response that advances the commit index replaces the delayed one.
        leader.ask(2, 1, 3);
        leader.ask(3, 1, 3);
        assert_eq!(leader.answers.recv().await, Some(id(4)));
        // The confirmation of many entries is not delayed.
        let (last, asked) = (4 + MAX_DEFERRED_ENTRIES, Instant::now());
        leader.ask(4, MAX_DEFERRED_ENTRIES, last);
        assert_eq!(leader.answers.recv().await, Some(id(last)));
        assert!(asked.elapsed() < MIN_DELAY - MS);
        // At the end nothing is delayed.
        leader.ask(last, 1, last + 1);
        drop(leader.requests);
        assert_eq!(leader.answers.recv().await, Some(id(last + 1)));
        assert_eq!(leader.answers.recv().await, None);
    }
}
