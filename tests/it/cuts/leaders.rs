//! A shard's leader that is cut off from the other workers while clients still reach it. It acknowledges no
//! write and returns no stale value, and no acknowledged write is lost when the network heals.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{
    task::JoinHandle,
    time::{MissedTickBehavior, interval},
};

use crate::harness::{
    Cluster, HEAL, Http, Load, Network, Node, Spec, check_times, decided, eventually, in_network,
};

/// The key whose shard is observed.
const KEY: &str = "cut-leader";

/// The timeout is short from the start, because `check_times` judges every request since then. Each request
/// here is therefore repeated or allowed to fail.
const SETTINGS: &str = "ping_interval = \"500ms\"\nrequest_timeout = \"1s\"";

/// Longer than a node may take with that setting.
const TIMEOUT: Duration = Duration::from_secs(8);

/// Writes acknowledged by the other workers while the leader is cut off.
const MEANWHILE: u64 = 30;

/// Reads and writes at the leader after those.
const LATE_REQUESTS: u32 = 3;

/// Minimum interval between writes to the key, which leaves the nodes some processor time.
const MIN_INTERVAL: Duration = Duration::from_millis(10);

/// The state of the key as known to one writer at the other nodes.
#[derive(Debug, Default)]
struct Known {
    /// The newest acknowledged value.
    acknowledged: AtomicU64,
    /// Values with an unknown outcome: each may become visible at any later time.
    unknown: Mutex<BTreeSet<u64>>,
    stop: AtomicBool,
}

impl Known {
    /// Returns whether a read that began when `floor` was acknowledged may see a value.
    fn allows(&self, value: u64, floor: u64) -> bool {
        value >= floor || self.unknown.lock().unwrap().contains(&value)
    }

    fn newest(&self) -> u64 {
        self.acknowledged.load(Ordering::SeqCst)
    }
}

/// Writes increasing numbers to the key, at nodes that the leader is cut off from.
fn write(known: &Arc<Known>, nodes: Vec<Http>) -> JoinHandle<()> {
    let known = known.clone();
    tokio::spawn(async move {
        let mut value = known.newest();
        let mut ticker = interval(MIN_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !known.stop.load(Ordering::SeqCst) {
            ticker.tick().await;
            value += 1;
            let node = nodes[(value % nodes.len() as u64) as usize];
            // Inserted before the request is sent: a reader elsewhere may see the value first.
            known.unknown.lock().unwrap().insert(value);
            let response = node.put(format!("/kv/{KEY}"), value.to_string()).timeout(TIMEOUT).await;
            match response.status {
                200 => {
                    known.acknowledged.store(value, Ordering::SeqCst);
                    known.unknown.lock().unwrap().remove(&value);
                }
                504 => {}
                status => {
                    assert!(matches!(status, 429 | 503), "{response:?}");
                    known.unknown.lock().unwrap().remove(&value);
                }
            }
        }
    })
}

/// Answers of the node that is cut off, by kind.
#[derive(Debug, Default)]
struct ReadCounts {
    shown: u64,
    refused: u64,
}

/// Reads the key once at the node that is cut off. A value that it returns must be the newest.
async fn read(node: Http, known: &Known, counts: &mut ReadCounts) {
    let floor = known.newest();
    let response = node.get(format!("/kv/{KEY}")).timeout(TIMEOUT).await;
    match response.status {
        200 => {
            let value = response.text().parse().unwrap();
            assert!(known.allows(value, floor), "{value} was shown, and {floor} was acknowledged before");
            counts.shown += 1;
        }
        status => {
            assert!(matches!(status, 503 | 504), "{response:?}");
            counts.refused += 1;
        }
    }
}

/// Returns another key of the same shard.
async fn companion(cluster: &Cluster, name: &str) -> String {
    let shard =
        async |key: &str| cluster.any().get(format!("/ring?key={key}")).await.is(200).json()["shard"].clone();
    let wanted = shard(KEY).await;
    for number in 0.. {
        let key = format!("{name}-{number}");
        if shard(&key).await == wanted {
            return key;
        }
    }
    unreachable!("some key is in every shard")
}

/// Cuts the leader off by `cut`, heals the network, and checks all that was observed meanwhile.
async fn round(network: &Network, cluster: &Cluster, number: u64, cut: impl Fn(&Node, &Node)) {
    let name = &format!("cut-{number}");
    let (leader, followers) = cluster.leader_and_followers(KEY).await;
    let (own, at_leader) = (companion(cluster, name).await, leader.http());
    let elsewhere: Vec<_> =
        cluster.coordinators().chain(followers.iter().copied()).map(|node| node.port).collect();
    let load = Load::start(name, 4, &elsewhere);
    load.until_more(40).await;
    // Each round has its own range of numbers.
    let base = number * 1_000_000;
    let known = Arc::new(Known { acknowledged: AtomicU64::new(base), ..Known::default() });
    let first = eventually("the key is there", HEAL, async || {
        let response = at_leader.put(format!("/kv/{KEY}"), base.to_string()).await;
        if response.status == 200 { Ok(response) } else { Err(response.text()) }
    });
    first.await;
    let writer = write(&known, elsewhere.iter().copied().map(Http::at).collect());
    eventually("the writer has begun", HEAL, async || {
        if known.newest() > base { Ok(()) } else { Err("no write is acknowledged".into()) }
    })
    .await;

    followers.iter().for_each(|follower| cut(leader, follower));
    let since = known.newest();
    let mut counts = ReadCounts::default();
    let (mut writes, mut late) = (0, 0);
    eventually("the others go on", HEAL, async || {
        let done = known.newest() - since;
        writes += 1;
        let put = at_leader.put(format!("/kv/{own}"), writes.to_string()).timeout(TIMEOUT);
        let ((), response) = tokio::join!(read(at_leader, &known, &mut counts), put);
        // Only this leader has the write on disk, or it never learns that others do: the write is not
        // acknowledged.
        response.problem(if response.status == 504 { 504 } else { 503 });
        late += u32::from(done >= MEANWHILE);
        if late >= LATE_REQUESTS { Ok(()) } else { Err(format!("{done} writes, {counts:?}")) }
    })
    .await;
    assert!(counts.refused > 0, "{counts:?}");
    load.until_more(40).await;
    // By the node's own clock, every request was answered in time.
    check_times(&at_leader.get("/metrics").await.is(200).text());

    network.heal();
    eventually("it shows the newest", HEAL, async || {
        let mut counts = ReadCounts::default();
        read(at_leader, &known, &mut counts).await;
        if counts.shown > 0 { Ok(()) } else { Err(format!("{counts:?}")) }
    })
    .await;
    cluster.until_healthy().await;
    known.stop.store(true, Ordering::SeqCst);
    writer.await.unwrap();
    load.until_more(40).await;
    load.verify(cluster).await;
    // A write that was not acknowledged may have happened: the value is then one of these.
    let response = decided(cluster.any().get(format!("/kv/{own}"))).await;
    if response.status == 200 {
        assert!((1..=writes).contains(&response.text().parse().unwrap()), "{response:?}");
    }
}

#[tokio::test]
async fn cut_off_in_both_directions() {
    in_network("cuts::leaders::cut_off_in_both_directions", async |network| {
        let spec = Spec { settings: SETTINGS, ..Spec::three_workers() };
        let cluster = Cluster::start_in(&network, "cut-both", spec).await;
        for number in 1..=2 {
            round(&network, &cluster, number, |leader, follower| network.partition(leader, follower)).await;
        }
    })
    .await;
}

/// The leader's appends and heartbeats are lost, and it receives all messages of the others.
#[tokio::test]
async fn leader_whose_messages_are_lost() {
    in_network("cuts::leaders::leader_whose_messages_are_lost", async |network| {
        let spec = Spec { settings: SETTINGS, ..Spec::three_workers() };
        let cluster = Cluster::start_in(&network, "cut-unheard", spec).await;
        for number in 1..=2 {
            round(&network, &cluster, number, |leader, follower| network.cut(leader, follower)).await;
        }
    })
    .await;
}

/// The others accept the leader's appends, and it never receives their replies.
#[tokio::test]
async fn leader_that_receives_no_messages() {
    in_network("cuts::leaders::leader_that_receives_no_messages", async |network| {
        let spec = Spec { settings: SETTINGS, ..Spec::three_workers() };
        let cluster = Cluster::start_in(&network, "cut-deaf", spec).await;
        for number in 1..=2 {
            round(&network, &cluster, number, |leader, follower| network.cut(follower, leader)).await;
        }
    })
    .await;
}
