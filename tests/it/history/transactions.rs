//! Transfers in a bank and transactions on lists and ranges, under faults and across backups. The bank must
//! keep its total, and the histories must be strictly serializable.

use std::{fs, time::Duration};

use quoring::tools::check::{
    Gateway,
    appends::{Ending, Transaction, parse},
    transactions::{BANK_TOTAL, Judgement, TransactionClients, TransactionWorkload},
};
use quoring_client::{Client, Options};
use serde_json::json;

use super::observers::Observers;
use crate::harness::{
    Cluster, HEAL, Http, Node, Spec, Workdir, decided, eventually, host_of, in_network, merge_down_to,
    quoring,
};

/// The timeout while one node is dead or isolated: clients that pick it soon get an answer.
const SHORT_TIMEOUT: &str = "3s";

/// Acknowledged writes between faults.
const BETWEEN: u64 = 30;

/// Acknowledged writes during a fault, in which many requests wait for their whole timeout.
const DURING: u64 = 5;

const BACKUPS: usize = 3;

/// Acknowledged inserts into ranges, among which a phantom would show.
const INSERTS: u64 = 80;

pub(super) fn servers(cluster: &Cluster) -> Vec<String> {
    cluster.ports().into_iter().map(|port| format!("{}:{port}", host_of(port))).collect()
}

fn client(cluster: &Cluster) -> Client {
    let servers = servers(cluster).iter().map(|server| server.parse().unwrap()).collect();
    // Clients outwait the nodes. On a busy machine, abandoned transactions would crowd out all new ones.
    Client::new(servers, &Options::default())
}

/// Every node is a gateway, so each fault also hits transactions that it is in the middle of.
fn workload(cluster: &Cluster) -> TransactionWorkload {
    TransactionWorkload::new(Gateway::of_servers(&client(cluster)), "kv", "history")
}

async fn until_more(clients: &TransactionClients, more: u64) {
    let wanted = clients.counts().writes + more;
    eventually("transactions are acknowledged", HEAL, async || {
        let counts = clients.counts();
        if counts.writes >= wanted { Ok(()) } else { Err(format!("{counts}; {wanted} writes are wanted")) }
    })
    .await;
}

fn verify(clients: &TransactionClients) {
    let findings = clients.findings();
    println!("{findings}");
    assert_eq!((&findings.verdict, &findings.warning), (&Judgement::Serializable, &None));
    assert!(findings.transfers > 0 && findings.audits > 0);
    assert_eq!(json!(findings)["ranges"]["verdict"], "correct");
}

/// Returns the value of a list or of an account; nothing if it is missing.
async fn value(node: Http, workload: &TransactionWorkload, name: &str) -> String {
    let read = decided(node.get(format!("/kv/{}", workload.row(name)))).await;
    if read.status == 404 { String::new() } else { read.is(200).text() }
}

/// Returns a new cluster with the data of a backup.
pub(super) async fn restored(name: &str, dir: &Workdir, file: &str) -> Cluster {
    let spec = Spec { nodes: 1, shards: 3, replication: 1, args: &["--restore"], ..Spec::both_roles() };
    let new = Cluster::unstarted(name, spec).await;
    new.nodes.iter().for_each(Node::start);
    eventually("every shard has a leader", HEAL, async || new.check_healthy(&new.status().await?)).await;
    quoring(dir.path(), &["restore", file, "--server", &servers(&new)[0]]).await.exits(0);
    new
}

#[tokio::test]
async fn racing_inserts_meet_no_phantom() {
    let mut workload = workload(Cluster::shared().await);
    // Only the client for ranges runs.
    (workload.table, workload.clients, workload.interval) = ("phantoms", 0, Duration::from_millis(1));
    let mut clients = TransactionClients::start(workload);
    eventually("inserts are acknowledged", HEAL, async || {
        let ranges = json!(clients.findings())["ranges"].take();
        if ranges["operations"]["writes"].as_u64() >= Some(INSERTS) {
            Ok(())
        } else {
            Err(ranges.to_string())
        }
    })
    .await;
    clients.stop().await;
    let findings = clients.findings();
    assert_eq!(json!(findings)["ranges"]["verdict"], "correct", "{findings}");
}

#[tokio::test]
async fn kills_partitions_splits_and_merges() {
    in_network("history::transactions::kills_partitions_splits_and_merges", async |network| {
        let spec = Spec { shards: 3, ..Spec::both_roles() };
        let cluster = Cluster::start_in(&network, "txn-faults", spec).await;
        let mut clients = TransactionClients::start(workload(&cluster));
        let observers = Observers::start(&client(&cluster));
        until_more(&clients, BETWEEN).await;

        cluster.shorten_timeout(SHORT_TIMEOUT).await;
        cluster.split(cluster.shards().await[0], "").await;
        // While the split may still be in progress.
        cluster.nodes[0].kill();
        until_more(&clients, DURING).await;
        cluster.restart_all().await;
        until_more(&clients, BETWEEN).await;

        let (leader, others) = cluster.leader_and_followers("history-account-0").await;
        others.iter().for_each(|other| network.partition(leader, other));
        until_more(&clients, DURING).await;
        network.heal();
        cluster.until_healthy().await;
        cluster.restore_timeout().await;
        until_more(&clients, BETWEEN).await;

        cluster.kill_all();
        cluster.restart_all().await;
        until_more(&clients, BETWEEN).await;

        merge_down_to(&cluster, 2).await;
        until_more(&clients, BETWEEN).await;
        tokio::join!(clients.stop(), observers.verify());
        verify(&clients);
    })
    .await;
}

/// Each backup counts as one read of all lists, during its request, in the old cluster's history.
#[tokio::test]
async fn backups_hold_whole_transactions() {
    let dir = Workdir::new("txn-backups");
    let old = Cluster::start("txn-old", Spec::both_roles()).await;
    let workload = workload(&old);
    let mut clients = TransactionClients::start(workload.clone());
    let mut requests = Vec::new();
    for (number, node) in old.each().cycle().take(BACKUPS).enumerate() {
        until_more(&clients, BETWEEN).await;
        let called = workload.clock.moment();
        let backup = decided(node.get("/backup")).await.is(200);
        requests.push((called, workload.clock.moment()));
        fs::write(dir.path().join(number.to_string()), &backup.body).unwrap();
    }
    clients.stop().await;
    drop(old);

    for (number, (called, returned)) in requests.into_iter().enumerate() {
        let new = restored(&format!("txn-new-{number}"), &dir, &number.to_string()).await;
        let (mut total, mut reads) = (0, Vec::new());
        for account in clients.accounts() {
            total += value(new.any(), &workload, &account).await.parse::<i64>().unwrap();
        }
        assert_eq!(total, BANK_TOTAL, "backup {number}");
        for name in clients.lists() {
            let list = parse(value(new.any(), &workload, &name).await.as_bytes());
            reads.push((name, list));
        }
        let origin = format!("backup {number}");
        clients.note(Transaction {
            origin,
            reads,
            appends: Vec::new(),
            ending: Ending::Ok,
            called,
            returned,
        });
    }
    verify(&clients);
}
