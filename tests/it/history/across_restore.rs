//! A cluster is backed up under load and goes on. The backup is restored into other shards, under kills.
//!
//! The backup counts as one read of every key, during its request, in the old cluster's history. The new
//! cluster's history goes on from the values of that read.

use std::{fs, sync::Arc};

use futures_util::future::join_all;
use quoring::tools::check::{Op, Outcome, Recorder};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::under_faults::{Running, keys};
use crate::harness::{
    Call, Cluster, HEAL, Http, Node, Process, START, Spec, Workdir, decided, eventually, quoring,
    spawn_quoring,
};

const BANKS: usize = 3;
const ACCOUNTS: usize = 9;
/// Batches of [`ROWS`] rows, which make a restore last.
const BATCHES: usize = 20;
const ROWS: usize = 1000;

/// Moves money between accounts in any shards: a debit, and when that is acknowledged, its credit.
async fn teller(node: Http, bank: usize) {
    let mut balances = [0; ACCOUNTS];
    for step in 0..i64::MAX {
        let account = step as usize % ACCOUNTS;
        balances[account] += if step % 2 == 0 { -step } else { step - 1 };
        let put =
            node.put(format!("/data/bank-{bank}/{account}/c"), json!([step, balances[account]]).to_string());
        decided(put.header("idempotency-key", step.to_string())).await.is(200);
    }
}

/// Asserts that no money is missing but that of a last debit.
async fn check_bank(node: Http, bank: usize) {
    let (mut last, mut sum) = (0, 0);
    for account in 0..ACCOUNTS {
        let cell = decided(node.get(format!("/data/bank-{bank}/{account}/c"))).await.is(200);
        let (step, balance): (i64, i64) = serde_json::from_slice(&cell.body).unwrap();
        (last, sum) = (last.max(step), sum + balance);
    }
    assert_eq!(sum, if last % 2 == 0 { -last } else { 0 }, "bank {bank} at step {last}");
}

fn batch(node: Http, number: usize) -> Call {
    let put = |row| json!({"op": "put", "table": "bulk", "row": format!("{number}-{row}"), "column": "c", "value": "x".repeat(500)});
    node.post("/batch", &(0..ROWS).map(put).collect()).header("idempotency-key", number.to_string())
}

async fn until_all_done(call: impl Fn() -> Call) -> Value {
    eventually("a batch is done", HEAL, async || {
        let results = decided(call()).await.is(200).json();
        let failed =
            results.as_array().unwrap().iter().find(|result| result["status"] != 200).map(Value::to_string);
        failed.map_or(Ok(results), Err)
    })
    .await
}

/// Returns the rows of the batches with their versions, in ring order.
async fn bulk(node: Http, consistency: &str) -> String {
    eventually("the table is listed", HEAL, async || {
        let list = node.get(format!("/data/bulk?values=false&consistency={consistency}"));
        let text = decided(list.header("accept", "application/x-ndjson")).await.is(200).text();
        let (rows, last) = text.trim_end().rsplit_once('\n').unwrap();
        if last.contains("status") { Err(last.to_owned()) } else { Ok(rows.to_owned()) }
    })
    .await
}

async fn check_closed(cluster: &Cluster) {
    for node in cluster.each() {
        eventually("the node says that it is being restored", START, async || {
            let text = node.get("/readyz").attempt().await.map_err(|why| format!("{why:?}"))?.is(503).text();
            if text.contains("quoring restore") { Ok(()) } else { Err(text) }
        })
        .await;
        for path in ["/kv/kept", "/data/bulk?consistency=stale", "/data", "/backup"] {
            node.get(path).await.problem(503);
        }
        node.put("/kv/kept", "early").await.problem(503);
    }
}

#[tokio::test]
async fn a_history_goes_on_in_other_shards() {
    let dir = Workdir::new("restore-files");
    let old = Cluster::start("restore-old", Spec { coordinators: 1, ..Spec::default() }).await;
    let node = old.any();
    let mut answer = Value::Null;
    for number in 0..BATCHES {
        answer = until_all_done(|| batch(node, number)).await;
    }
    let rows = bulk(node, "linearizable").await;
    assert_eq!(rows.lines().count(), BATCHES * ROWS);
    let kept =
        decided(node.put("/kv/kept?ttl=1h", "before").header("content-type", "a/b")).await.is(200).version();
    let page = decided(node.get("/data/bulk?limit=1")).await.is(200).json();

    let (first, second) = (Arc::new(Recorder::default()), Arc::new(Recorder::default()));
    let running = Running::resume(&old, first.clone(), 0);
    let back_up = async {
        running.until_more().await;
        for bank in 0..BANKS {
            let last = format!("/data/bank-{bank}/{}/c", ACCOUNTS - 1);
            let is_open =
                async || (node.get(&last).await.status == 200).then_some(()).ok_or_else(String::new);
            eventually("all accounts are open", HEAL, is_open).await;
        }
        let (called, backup, returned) =
            (first.moment(), decided(node.get("/backup")).await.is(200), first.moment());
        fs::write(dir.path().join("backup"), &backup.body).unwrap();
        running.until_more().await;
        (called, returned)
    };
    let (called, returned) = tokio::select! {
        _ = join_all((0..BANKS).map(|bank| teller(node, bank))) => unreachable!("tellers go on"),
        moments = back_up => moments,
    };
    running.verify().await;
    let lost = decided(node.put("/kv/kept", "after")).await.is(200).version();
    let old_port = old.worker(0).port;
    old.kill_all();
    fs::rename(&old.worker(0).dir, dir.path().join("old-worker")).unwrap();
    drop(old);

    let new =
        Cluster::unstarted("restore-new", Spec { shards: 7, args: &["--restore"], ..Spec::both_roles() })
            .await;
    new.nodes.iter().for_each(Node::start);
    check_closed(&new).await;
    eventually("every shard has three replicas", HEAL, async || new.check_healthy(&new.status().await?))
        .await;
    let servers = new.ports().iter().map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>().join(",");
    let args = ["restore", "backup", "--server", &servers];
    // Returns the command after it has shown its progress twice, and its first line.
    let until_progress = async || {
        let mut restore = spawn_quoring(dir.path(), &args);
        let mut lines = BufReader::new(restore.stdout.take().unwrap()).lines();
        match (lines.next_line().await, lines.next_line().await) {
            (Ok(Some(line)), Ok(Some(_))) => (restore, line),
            _ => panic!("{:?}", restore.wait_with_output().await),
        }
    };
    until_progress().await.0.kill().await.unwrap();
    new.kill_all();
    new.nodes.iter().for_each(Node::start);
    check_closed(&new).await;
    new.split(new.shards().await[5], "").await;
    let (restore, line) = until_progress().await;
    assert!(line.starts_with("restoring: ") && !line.contains(" 0 of"), "it does not go on: {line}");
    new.nodes[0].kill();
    let output = restore.wait_with_output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    new.nodes[0].start();
    let node = new.nodes[0].http();
    eventually("the node runs", START, async || {
        node.get("/healthz").attempt().await.map_err(|why| format!("{why:?}"))
    })
    .await;
    assert!(bulk(node, "stale").await == rows, "the node that lags serves other rows");
    new.until_healthy().await;
    quoring(dir.path(), &args).await.fails(1, &["nothing was changed"]);

    for bank in 0..BANKS {
        check_bank(node, bank).await;
    }
    for key in keys() {
        let read = decided(node.get(format!("/kv/{key}"))).await;
        let value = (read.status != 404).then(|| read.is(200).text().parse().unwrap());
        first.note_between(&key, Op::Get, Outcome::Got(value), called, returned);
        value.inspect(|value| second.note(&key, Op::Put(*value), Outcome::Written, second.moment()));
    }
    first.verify().unwrap_or_else(|why| panic!("{why}"));
    let running = Running::resume(&new, second, 1);
    running.until_more().await;
    running.verify().await;

    assert_eq!(until_all_done(|| batch(node, BATCHES - 1)).await, answer);
    node.get(format!("/data/bulk?cursor={}", page["next"].as_str().unwrap())).await.problem(410);
    let cell = decided(node.get("/kv/kept")).await.is(200).says("before");
    assert!(cell.header("quoring-expires").is_some() && cell.header("content-type") == Some("a/b"));
    let swap = |version| {
        let put = node.put("/kv/kept", "new").header("if-match", format!("\"{version}\""));
        decided(put.header("idempotency-key", format!("{version}")))
    };
    swap(lost).await.is(412);
    assert!((lost + 1..1 << 53).contains(&swap(kept).await.is(200).version()));

    let log = dir.path().join("old-worker.log");
    let _back =
        Process::quoring(&["worker", &old_port.to_string(), "old-worker", &servers], dir.path(), &log)
            .unwrap();
    eventually("the old worker is refused", HEAL, async || {
        let log = fs::read_to_string(&log).unwrap();
        if log.contains("belongs to cluster") { Ok(()) } else { Err(log) }
    })
    .await;
    assert_eq!(decided(node.get("/cluster")).await.is(200).json()["workers"].as_array().unwrap().len(), 3);
}
