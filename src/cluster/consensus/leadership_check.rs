//! Leadership checks for linearizable reads: they confirm that a leader still leads, without log entries
//! and without clocks.
//!
//! A leader is confirmed once a majority of the voters has said, *after the read arrived*, that it has
//! voted for no newer leader. Then no newer leader can have acknowledged anything before the read arrived:
//! it needed a majority for that, which includes one of the voters asked, and that voter's vote was on its
//! disk before it acknowledged anything to the newer leader (`raft_store::RaftLog::vote`). Which entries
//! the leader must then have applied is decided by [`super::read_index`].
//!
//! This does not use openraft's ReadIndex, which also accepts the response to an append that was sent
//! before the read as confirmation (an empty append with the same last log id, queued after the read, is
//! taken as answered with it). Besides, one message between two nodes here carries the checks of all their
//! groups.
//!
//! The voters are those of the leader's latest membership as openraft shows it, which may be one step
//! behind. That is safe: a leader takes the next step only after the last one is committed and shown, and a
//! majority of the joint or of the old voters intersects every majority of the step after. A read shares an
//! earlier read's check only if the membership is still the same: a check may wait for slow voters for as
//! long as two steps take.
//!
//! A voter has one request at a time, which the reads that arrive meanwhile wait for. Where a round is mostly
//! waiting, further requests follow as closely as [`Rounds`] allows. Each has only checks that began before
//! it was sent, so their order does not matter.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use quoring_api::{
    error::Error,
    ids::{GroupId, NodeId},
};
use quoring_core::quorum::has_quorum;
use raft_store::Store;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, sleep_until, timeout_at},
};

use super::{
    rounds::{MAX_ROUNDS_IN_FLIGHT, Rounds},
    types::{LogId, Vote},
    wire::{Malformed, method},
};
use crate::cluster::peer::{ConnectionClass, Links, Peer};

/// Maximum number of reads per node that wait for a leadership check.
const MAX_WAITING_READS: usize = 65_536;

/// Maximum number of groups in one request.
const MAX_GROUPS_PER_REQUEST: usize = 4096;

/// Timeout of a request on the main connection. It shares its writes and wake-ups there with other calls,
/// which saves a tenth of a read's CPU time, but may wait behind large values.
const SHARED_TIMEOUT: Duration = Duration::from_millis(500);

/// Time for which a voter is asked on the control connection after a request on the main one has failed.
const CROWDED_FOR: Duration = Duration::from_secs(10);

/// Timeout of a request on the control connection; the voter is then asked again. A broken connection is
/// noticed earlier: this is for a link so full that a response takes seconds.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause before a voter that did not respond is asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Bytes per group in a request: group, term and node of the leader.
const CHECK_BYTES: usize = 24;

/// A voter's response for a group: it has voted for no newer candidate.
const CONFIRMED: u8 = 1;
/// A voter's response for a group: it has voted for a newer leader or candidate.
const SUPERSEDED: u8 = 0;

/// The leadership to confirm: a group, and the vote that its leader was elected with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Leadership {
    pub(super) group: GroupId,
    /// The vote that elected the leader.
    pub(super) vote: Vote,
}

/// The voters of a group.
#[derive(Debug, Clone)]
pub(super) struct Membership {
    /// The log entry that holds this membership.
    pub(super) log_id: Option<LogId>,
    /// One set of voters, or two in a joint configuration; a majority of each is needed.
    pub(super) voters: Vec<BTreeSet<u64>>,
}

type Waiter = oneshot::Sender<Result<(), Error>>;

/// One leadership check, shared by all reads that arrived before it was sent.
struct LeadershipCheck {
    lead: Leadership,
    membership: Membership,
    state: Mutex<CheckState>,
}

struct CheckState {
    /// Voters that have confirmed the leader.
    acks: Vec<u64>,
    waiters: Vec<Waiter>,
    done: bool,
}

impl LeadershipCheck {
    fn is_done(&self) -> bool {
        let state = self.state.lock();
        state.done || state.waiters.iter().all(Waiter::is_closed)
    }

    fn complete(&self, result: &Result<(), Error>) {
        let waiters = {
            let mut state = self.state.lock();
            state.done = true;
            std::mem::take(&mut state.waiters)
        };
        for waiter in waiters {
            // Fails if the read has given up.
            let _ = waiter.send(result.clone());
        }
    }

    /// Records a voter's confirmation. Returns true if a majority has now confirmed the leader and the
    /// check is not complete yet.
    fn record_ack(&self, voter: u64) -> bool {
        let mut state = self.state.lock();
        if !state.acks.contains(&voter) {
            state.acks.push(voter);
        }
        !state.done && has_quorum(&self.membership.voters, |voter| state.acks.contains(voter))
    }
}

/// The leadership checks of all groups that this node leads.
pub(super) struct LeadershipChecks {
    store: Store,
    links: Arc<Links>,
    waiting: AtomicUsize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Checks that have not been sent to any voter yet: a new read may join them.
    joinable: BTreeMap<GroupId, Arc<LeadershipCheck>>,
    voters: BTreeMap<NodeId, VoterQueue>,
    /// Voters whose main connection has failed a request, and until when they are not asked there.
    crowded: BTreeMap<NodeId, Instant>,
    /// The rounds of the voters that have lately answered.
    rounds: BTreeMap<NodeId, Rounds>,
}

/// Checks waiting to be sent to one voter.
#[derive(Default)]
struct VoterQueue {
    checks: BTreeMap<GroupId, Vec<Arc<LeadershipCheck>>>,
    /// Whether a task is about to send the checks.
    has_sender: bool,
    in_flight: usize,
    /// When the last request was sent.
    sent: Option<Instant>,
}

/// When a task may send its request.
enum Turn {
    Now,
    At(Instant),
}

impl VoterQueue {
    /// Lets a task send the next request, unless another task will.
    fn take_turn(&mut self, rounds: Option<&Rounds>) -> Option<Turn> {
        if self.has_sender || self.in_flight >= MAX_ROUNDS_IN_FLIGHT {
            return None;
        }
        let turn = match self.sent.filter(|_| self.in_flight > 0) {
            Some(sent) => Turn::At(sent + rounds?.gap()?),
            None => Turn::Now,
        };
        self.has_sender = true;
        Some(turn)
    }
}

/// Counts one waiting read until dropped.
struct WaitingRead<'r>(&'r AtomicUsize);

impl Drop for WaitingRead<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl LeadershipChecks {
    pub(super) fn new(store: Store, links: Arc<Links>) -> Arc<Self> {
        Arc::new(Self { store, links, waiting: AtomicUsize::new(0), state: Mutex::default() })
    }

    /// Returns once it is confirmed that `lead` was still the leadership after this call was made. `log_id`
    /// is the log entry that holds the latest membership. `membership` is called only if there is no
    /// earlier read's check that this one can share.
    pub(super) async fn confirm(
        self: &Arc<Self>,
        lead: Leadership,
        log_id: Option<LogId>,
        membership: impl FnOnce() -> Membership,
        deadline: Instant,
    ) -> Result<(), Error> {
        let waiting_read = WaitingRead(&self.waiting);
        if self.waiting.fetch_add(1, Ordering::Relaxed) >= MAX_WAITING_READS {
            return Err(Error::Busy("reads waiting for their shard's majority".into()));
        }
        let (waiter, confirmed) = oneshot::channel();
        self.begin(lead, log_id, membership, waiter);
        let result = timeout_at(deadline, confirmed).await;
        drop(waiting_read);
        match result {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(Error::Unavailable("this replica is stopping".into())),
            Err(_) => Err(Error::Unavailable("no majority confirmed the leader in time".into())),
        }
    }

    fn begin(
        self: &Arc<Self>,
        lead: Leadership,
        log_id: Option<LogId>,
        membership: impl FnOnce() -> Membership,
        waiter: Waiter,
    ) {
        let mut state = self.state.lock();
        if let Some(check) = state.joinable.get(&lead.group)
            && check.lead == lead
            && check.membership.log_id == log_id
        {
            let mut joined = check.state.lock();
            if !joined.done {
                joined.waiters.push(waiter);
                return;
            }
        }
        let me = lead.vote.leader_id.node_id;
        let check = Arc::new(LeadershipCheck {
            lead,
            membership: membership(),
            state: Mutex::new(CheckState { acks: Vec::new(), waiters: vec![waiter], done: false }),
        });
        let others: BTreeSet<u64> =
            check.membership.voters.iter().flatten().copied().filter(|id| *id != me).collect();
        state.joinable.insert(lead.group, check.clone());
        for voter in others {
            let voter = NodeId(voter);
            let State { voters, rounds, .. } = &mut *state;
            let queue = voters.entry(voter).or_default();
            let checks = queue.checks.entry(lead.group).or_default();
            // Other voters have completed these checks meanwhile: they must not pile up for a voter that does
            // not respond.
            checks.retain(|check| !check.is_done());
            checks.push(check.clone());
            if let Some(turn) = queue.take_turn(rounds.get(&voter)) {
                tokio::spawn(ask(self.clone(), voter, turn));
            }
        }
        drop(state);
        self.handle_ack(&check, me);
    }

    /// Returns the checks to send to a voter now; no more reads join them. `None` if there are none.
    fn next_request(&self, voter: NodeId, now: Instant) -> Option<Vec<Arc<LeadershipCheck>>> {
        let mut state = self.state.lock();
        let State { joinable, voters, .. } = &mut *state;
        let queue = voters.get_mut(&voter)?;
        let mut request = Vec::new();
        queue.checks.retain(|group, checks| {
            if request.len() >= MAX_GROUPS_PER_REQUEST {
                return true;
            }
            request.extend(checks.drain(..).filter(|check| !check.is_done()));
            joinable.remove(group);
            false
        });
        queue.has_sender = false;
        if request.is_empty() {
            // Nothing is kept for a voter that is gone for good.
            if queue.in_flight == 0 {
                voters.remove(&voter);
            }
            return None;
        }
        (queue.in_flight, queue.sent) = (queue.in_flight + 1, Some(now));
        Some(request)
    }

    /// Records the end of a request, with the time of its sending if it was answered. Returns the turn of its
    /// task for the next request.
    fn end_request(&self, voter: NodeId, answered: Option<Instant>) -> Option<Turn> {
        let mut state = self.state.lock();
        let State { voters, rounds, .. } = &mut *state;
        if let Some(sent) = answered {
            let now = Instant::now();
            if !rounds.contains_key(&voter) {
                rounds.retain(|_, rounds| !rounds.is_outdated(now));
            }
            rounds.entry(voter).or_default().note(now, now - sent);
        }
        let queue = voters.get_mut(&voter)?;
        queue.in_flight -= 1;
        queue.take_turn(rounds.get(&voter))
    }

    /// Returns the connection to ask a voter on, and the timeout there.
    fn route(&self, voter: NodeId) -> (ConnectionClass, Duration) {
        let crowded = &mut self.state.lock().crowded;
        if crowded.get(&voter).is_some_and(|until| Instant::now() < *until) {
            return (ConnectionClass::Control, CHECK_TIMEOUT);
        }
        crowded.remove(&voter);
        (ConnectionClass::Main, SHARED_TIMEOUT)
    }

    fn requeue(&self, voter: NodeId, request: Vec<Arc<LeadershipCheck>>) {
        let mut state = self.state.lock();
        let queue = state.voters.entry(voter).or_default();
        for check in request.into_iter().filter(|check| !check.is_done()) {
            queue.checks.entry(check.lead.group).or_default().push(check);
        }
    }

    /// Handles a voter's confirmation. This node is a voter itself: its own vote is checked last, once a
    /// majority has confirmed.
    fn handle_ack(&self, check: &LeadershipCheck, voter: u64) {
        if check.record_ack(voter) {
            let still = self.store.vote(check.lead.group.0) == Some(check.lead.vote);
            check.complete(&if still { Ok(()) } else { Err(superseded()) });
        }
    }
}

fn superseded() -> Error {
    Error::NotLeader { leader: None }
}

/// Sends requests to one voter as long as checks are waiting for it.
async fn ask(checks: Arc<LeadershipChecks>, voter: NodeId, mut turn: Turn) {
    loop {
        match turn {
            Turn::At(due) if Instant::now() < due => sleep_until(due).await,
            // Lets reads that are ready to run now share the request.
            _ => tokio::task::yield_now().await,
        }
        let sent = Instant::now();
        let Some(request) = checks.next_request(voter, sent) else { return };
        let mut body = BytesMut::with_capacity(request.len() * CHECK_BYTES);
        for check in &request {
            let Leadership { group, vote } = check.lead;
            body.put_u64_le(group.0);
            body.put_u64_le(vote.leader_id.term);
            body.put_u64_le(vote.leader_id.node_id);
        }
        let (class, timeout) = checks.route(voter);
        let (peer, deadline) = (Peer::Node(voter), sent + timeout);
        let answer = checks.links.call(&peer, class, method::CONFIRM_LEADERS, body.freeze(), deadline).await;
        let answered = answer.is_ok().then_some(sent);
        match answer {
            Ok(answer) if answer.len() == request.len() => {
                for (check, answer) in request.iter().zip(answer) {
                    if answer == CONFIRMED {
                        checks.handle_ack(check, voter.0);
                    } else {
                        check.complete(&Err(superseded()));
                    }
                }
            }
            Err(_) if class == ConnectionClass::Main => {
                checks.state.lock().crowded.insert(voter, Instant::now() + CROWDED_FOR);
                checks.requeue(voter, request);
            }
            _ => {
                sleep(RETRY_PAUSE).await;
                checks.requeue(voter, request);
            }
        }
        let Some(next) = checks.end_request(voter, answered) else { return };
        turn = next;
    }
}

/// Answers a leader's checks from the votes on this node's disk. The node need not have a replica of the
/// group now: its earlier votes remain valid forever. The vote is all that a check needs from a replica
/// that was wiped, as the check asks which leader a voter has supported. That no voter supports a candidate
/// which lacks acknowledged entries, and thus that a newer leader's voters intersect this one's in the
/// first place, is ensured by the floor (`election::votes`).
pub(super) fn answer(store: &Store, mut request: Bytes) -> Result<Bytes, Malformed> {
    if !request.len().is_multiple_of(CHECK_BYTES) {
        return Err(Malformed);
    }
    let mut answer = BytesMut::with_capacity(request.len() / CHECK_BYTES);
    while request.has_remaining() {
        let group = request.get_u64_le();
        let (term, node_id) = (request.get_u64_le(), request.get_u64_le());
        let leader = raft_store::types::leader_vote(term, node_id);
        let is_confirmed = store.vote(group).is_none_or(|vote| vote <= leader);
        answer.put_u8(if is_confirmed { CONFIRMED } else { SUPERSEDED });
    }
    Ok(answer.freeze())
}

#[cfg(test)]
mod tests {
    //! Which voters' responses confirm a leader.

    use std::{collections::HashMap, sync::atomic::AtomicBool};

    use futures_util::future::BoxFuture;
    use openraft::storage::RaftLogStorage as _;
    use quoring_api::ids::{Incarnation, StoreId};
    use raft_store::{Options, types::leader_vote};
    use uuid::Uuid;

    use super::*;
    use crate::{
        cluster::peer::{Conn, Handler, Identity, Network, Reply, Transport, network::Boxed},
        fixed_bytes::{check, parse},
    };

    #[derive(Default)]
    struct Voter {
        holds: AtomicBool,
        held: Mutex<Vec<(usize, Reply)>>,
        asked: AtomicUsize,
        last_question: Mutex<Bytes>,
    }

    impl Handler for Voter {
        fn dispatch(&self, _: &Arc<Conn>, _: u8, body: Bytes, reply: Reply) {
            self.asked.fetch_add(1, Ordering::SeqCst);
            let count = body.len() / CHECK_BYTES;
            *self.last_question.lock() = body;
            if self.holds.load(Ordering::SeqCst) {
                self.held.lock().push((count, reply));
            } else {
                reply.send(vec![CONFIRMED; count].into());
            }
        }
    }

    impl Voter {
        fn release(&self) {
            self.holds.store(false, Ordering::SeqCst);
            for (count, reply) in self.held.lock().drain(..) {
                reply.send(vec![CONFIRMED; count].into());
            }
        }
    }

    fn identity(node: u64) -> Identity {
        Identity {
            cluster: None,
            node: Some(NodeId(node)),
            store: StoreId(Uuid::from_u128(node.into())),
            incarnation: Incarnation { id: node, durable_seq: 1 },
        }
    }

    struct Net(HashMap<String, Arc<Links>>);

    impl Network for Net {
        fn connect(&self, addr: &str) -> BoxFuture<'static, std::io::Result<Boxed>> {
            let links = self.0.get(addr).cloned();
            Box::pin(async move {
                let links = links.ok_or(std::io::ErrorKind::ConnectionRefused)?;
                let (near, far) = tokio::io::duplex(1 << 16);
                tokio::spawn(async move { links.accept(Box::new(far) as Boxed).await });
                Ok(Box::new(near) as Boxed)
            })
        }
    }

    const GROUP: GroupId = GroupId(7);

    /// Nodes 2 to 9 behind links of their own, and node 1, which leads.
    struct Cluster {
        voters: Vec<Arc<Voter>>,
        checks: Arc<LeadershipChecks>,
        lead: Leadership,
    }

    impl Cluster {
        async fn start() -> Self {
            let voters: Vec<Arc<Voter>> = (0..8).map(|_| Arc::default()).collect();
            let (mut net, mut directory) = (HashMap::new(), HashMap::new());
            for (number, voter) in (2..).zip(&voters) {
                let (links, _) = Links::over(
                    crate::cluster::peer::Transport::Tcp { tls: None, secret: None },
                    String::new(),
                    identity(number),
                    voter.clone(),
                    Arc::new(|| 1),
                );
                net.insert(format!("n{number}"), links);
                directory.insert(NodeId(number), (format!("n{number}"), identity(number).store));
            }
            let nobody: Arc<Voter> = Arc::default();
            let (links, _) = Links::over(
                Transport::Simulated(Arc::new(Net(net))),
                String::new(),
                identity(1),
                nobody,
                Arc::new(|| 1),
            );
            links.set_directory(directory);
            let store = Store::open(Options::in_memory()).unwrap();
            let vote = leader_vote(300, 1);
            store.log(GROUP.0).save_vote(&vote).await.unwrap();
            Self {
                voters,
                checks: LeadershipChecks::new(store, links),
                lead: Leadership { group: GROUP, vote },
            }
        }

        fn voter(&self, number: u64) -> &Voter {
            &self.voters[number as usize - 2]
        }

        /// Starts a read under the membership in the log entry at `index`.
        fn read(&self, index: u64, voters: &[&[u64]]) -> tokio::task::JoinHandle<Result<(), Error>> {
            let log_id = LogId { leader_id: self.lead.vote.leader_id, index };
            let voters = voters.iter().map(|set| set.iter().copied().collect()).collect();
            let membership = Membership { log_id: Some(log_id), voters };
            let (checks, lead) = (self.checks.clone(), self.lead);
            let deadline = Instant::now() + Duration::from_secs(5);
            tokio::spawn(async move { checks.confirm(lead, Some(log_id), || membership, deadline).await })
        }

        /// Waits until each of these voters has been asked this many times.
        async fn asked(&self, voters: &[u64], times: usize) {
            let deadline = Instant::now() + Duration::from_secs(5);
            while voters.iter().any(|voter| self.voter(*voter).asked.load(Ordering::SeqCst) < times) {
                assert!(Instant::now() < deadline, "{voters:?} are not asked");
                tokio::task::yield_now().await;
            }
        }

        fn waiting(&self) -> usize {
            self.checks.waiting.load(Ordering::SeqCst)
        }

        async fn until_waiting(&self, reads: usize) {
            while self.waiting() < reads {
                tokio::task::yield_now().await;
            }
        }
    }

    #[tokio::test]
    async fn questions_have_fixed_bytes() {
        let cluster = Cluster::start().await;
        cluster.read(1, &[&[1, 2]]).await.unwrap().unwrap();
        let text = "07 00*7 | 2c01 00*6 | 01 00*7";
        check(&cluster.voter(2).last_question.lock(), text);
        // The second leader is older than the one voted for; the third group has no vote here.
        let request = parse(&format!("{text} | 07 00*7 | 2c01 00*6 | 00*8 | 08 00*7 | 01 00*7 | 01 00*7"));
        check(&answer(&cluster.checks.store, request.into()).unwrap(), "01 00 01");
    }

    /// A check waits while its voters are slow to respond to an earlier request. Meanwhile the membership
    /// changes in two steps, and a new leader may have been elected by the new voters: a read that arrives
    /// now asks them.
    #[tokio::test]
    async fn a_read_asks_the_voters_of_its_own_membership() {
        let cluster = Cluster::start().await;
        for voter in [2, 3] {
            cluster.voter(voter).holds.store(true, Ordering::SeqCst);
        }
        let first = cluster.read(1, &[&[1, 2, 3]]);
        cluster.asked(&[2, 3], 1).await;
        let second = cluster.read(1, &[&[1, 2, 3]]);
        cluster.until_waiting(2).await;
        let third = cluster.read(2, &[&[1, 4, 5]]);
        cluster.until_waiting(3).await;
        for voter in [2, 3] {
            cluster.voter(voter).release();
        }
        for read in [first, second, third] {
            read.await.unwrap().unwrap();
        }
        let asked = [4, 5].map(|voter| cluster.voter(voter).asked.load(Ordering::SeqCst));
        assert!(asked.iter().sum::<usize>() > 0, "the third read was proved by none of its voters");
    }

    /// During a membership change, a majority of the old voters and one of the new voters are needed.
    #[tokio::test]
    async fn a_check_needs_both_majorities_of_a_joint_configuration() {
        for silent in [[2, 3], [4, 5]] {
            let cluster = Cluster::start().await;
            for voter in silent {
                cluster.voter(voter).holds.store(true, Ordering::SeqCst);
            }
            let read = cluster.read(1, &[&[1, 2, 3], &[1, 4, 5]]);
            cluster.asked(&[2, 3, 4, 5], 1).await;
            // All responses that are not held have arrived once another read has been confirmed by the same
            // voters.
            let others = [2, 3, 4, 5].map(|voter| (!silent.contains(&voter)).then_some(voter));
            let others: Vec<u64> = others.into_iter().flatten().collect();
            cluster.read(2, &[&[1, others[0], others[1]]]).await.unwrap().unwrap();
            assert!(!read.is_finished(), "proved by {others:?} alone");
            for voter in silent {
                cluster.voter(voter).release();
            }
            read.await.unwrap().unwrap();
        }
    }

    /// One voter of five, in addition to the leader itself, is not a majority.
    #[tokio::test]
    async fn a_check_needs_a_majority() {
        let cluster = Cluster::start().await;
        for voter in [3, 4, 5] {
            cluster.voter(voter).holds.store(true, Ordering::SeqCst);
        }
        let read = cluster.read(1, &[&[1, 2, 3, 4, 5]]);
        cluster.asked(&[2, 3, 4, 5], 1).await;
        cluster.read(2, &[&[1, 2]]).await.unwrap().unwrap();
        assert!(!read.is_finished(), "proved by two of five");
        cluster.voter(3).release();
        read.await.unwrap().unwrap();
    }
}
