//! An append session between the two ends of an in-memory connection, with a clock that the test advances.

use futures_util::stream;
use openraft::EntryPayload;
use quoring_api::ids::{Incarnation, NodeId, StoreId};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use uuid::Uuid;

use super::*;
use crate::cluster::{
    consensus::types::Entry,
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
            Conn::start(identity(node), tokio::io::split(io), member.clone(), Arc::new(|| 1), Arc::default())
        };
        let (conn, _) = (start(2, near), start(1, far));
        let (requests, mut asked) = mpsc::unbounded_channel::<AppendRequest>();
        let (tell, answers) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            let mut session =
                Session::new(GROUP, &Signals::default(), conn, raft_store::types::leader_vote(1, 1));
            let mut stream = Some(stream::poll_fn(move |cx| asked.poll_recv(cx)));
            while let Some(answer) = session.next(&mut stream).await {
                tell.send(answer.unwrap().unwrap()).unwrap();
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
    tokio::time::advance(COALESCE_DELAY * 2).await;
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
    assert!(asked.elapsed() >= COALESCE_DELAY - MS && asked.elapsed() <= COALESCE_DELAY + MS);
}

#[tokio::test(start_paused = true)]
async fn an_answer_waits_only_if_what_it_confirms_is_committed_already() {
    let mut leader = Leader::new();
    leader.ask(0, 1, 0);
    let asked = Instant::now();
    assert_eq!(leader.answers.recv().await, Some(id(1)));
    assert!(asked.elapsed() < COALESCE_DELAY);
    // A majority of others was faster: entry 2 is committed already, so its response is delayed.
    leader.ask(1, 1, 2);
    let asked = Instant::now();
    assert_eq!(leader.answers.recv().await, Some(id(2)));
    assert!(asked.elapsed() >= COALESCE_DELAY - MS);
    // The next response that advances the commit index replaces the delayed one.
    leader.ask(2, 1, 3);
    leader.ask(3, 1, 3);
    assert_eq!(leader.answers.recv().await, Some(id(4)));
    // At the end nothing is delayed.
    leader.ask(4, 1, 5);
    drop(leader.requests);
    assert_eq!(leader.answers.recv().await, Some(id(5)));
    assert_eq!(leader.answers.recv().await, None);
}
