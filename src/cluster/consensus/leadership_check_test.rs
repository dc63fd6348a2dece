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
            let (links, _) = Links::new(identity(number), voter.clone(), Arc::new(|| 1));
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
        Self { voters, checks: LeadershipChecks::new(store, links), lead: Leadership { group: GROUP, vote } }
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

/// A check waits while its voters are slow to respond to an earlier request. Meanwhile the membership changes
/// in two steps, and a new leader may have been elected by the new voters: a read that arrives now asks them.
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
