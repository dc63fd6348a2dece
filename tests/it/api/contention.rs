//! Updates and transactions that meet on the same rows: none is lost, none is seen in part, and no conflict
//! is reported.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use futures_util::future::join_all;
use serde_json::{Value, json};

use super::transactions::spread;
use crate::harness::{Cluster, Http};

fn number(result: &Value) -> i64 {
    result["value"].as_str().map_or(0, |value| value.parse().unwrap())
}

/// Reads numbers in one transaction. A missing cell counts as 0.
async fn snapshot(node: Http, keys: &[String]) -> Vec<i64> {
    let gets: Vec<_> = keys.iter().map(|key| json!({"op": "get", "key": key})).collect();
    let body = node.post("/txn", &json!({"then": gets})).await.is(200).json();
    body["results"].as_array().unwrap().iter().map(number).collect()
}

/// Repeats a check while some work runs, and returns the result of the work.
async fn checking<T>(work: impl Future<Output = T>, check: impl AsyncFn()) -> T {
    let is_done = AtomicBool::new(false);
    let work = async {
        let result = work.await;
        is_done.store(true, Relaxed);
        result
    };
    let checks = async {
        while !is_done.load(Relaxed) {
            check().await;
        }
    };
    tokio::join!(work, checks).0
}

#[tokio::test]
async fn a_hot_counter_gives_each_number_once() {
    const CLIENTS: usize = 24;
    const ROUNDS: usize = 10;
    const STOCK: i64 = 200;
    let cluster = Cluster::shared().await;
    let keys = spread(cluster, "hot").await;
    // Plain updates meet transactions that lock the counter's row.
    let client = async |(client, node): (usize, Http)| {
        let mut numbers = Vec::new();
        for _ in 0..ROUNDS {
            let response = if client % 6 == 0 {
                let add = |key: &String| json!({"op": "add", "key": key, "by": 1, "max": STOCK});
                node.post("/txn", &json!({"then": [add(&keys[0]), add(&keys[3])]})).await
            } else {
                node.call("PATCH", format!("/kv/{}?op=add&max={STOCK}", keys[0])).body("1").await
            };
            if response.status != 409 {
                let body = response.is(200).json();
                numbers.push(body.as_i64().unwrap_or_else(|| number(&body["results"][0])));
            }
        }
        assert!(numbers.is_sorted(), "{numbers:?}");
        numbers
    };
    let numbers = join_all(cluster.each().cycle().take(CLIENTS).enumerate().map(client)).await;
    let by_transactions = numbers.iter().step_by(6).map(Vec::len).sum::<usize>() as i64;
    let mut numbers = numbers.concat();
    numbers.sort_unstable();
    assert_eq!(numbers, (1..=STOCK).collect::<Vec<_>>());
    assert_eq!(snapshot(cluster.any(), &keys).await, [STOCK, 0, 0, by_transactions]);
}

#[tokio::test]
async fn contended_transfers_keep_the_total() {
    const TELLERS: usize = 8;
    const TRANSFERS: usize = 12;
    const OPENING: i64 = 50;
    let cluster = Cluster::shared().await;
    let accounts = spread(cluster, "account").await;
    for account in &accounts {
        cluster.any().put(format!("/kv/{account}"), OPENING.to_string()).await.is(200);
    }
    let teller = async |(teller, node): (usize, Http)| {
        let mut moved = [0; 4];
        for turn in 0..TRANSFERS {
            let (from, amount) = ((teller + turn) % 4, (teller * 7 + turn * 13) as i64 % 40);
            let to = (from + 1 + turn % 3) % 4;
            let debit = json!({"op": "add", "key": accounts[from], "by": -amount, "min": 0});
            let credit = json!({"op": "add", "key": accounts[to], "by": amount});
            let response = node.post("/txn", &json!({"then": [credit, debit]})).await;
            if response.status == 409 {
                assert_eq!(response.problem(409)["failed"]["index"], 1);
            } else {
                response.is(200);
                moved[from] -= amount;
                moved[to] += amount;
            }
        }
        moved
    };
    let audit = async || {
        let balances = snapshot(cluster.any(), &accounts).await;
        assert!(balances.iter().all(|balance| *balance >= 0), "{balances:?}");
        assert_eq!(balances.iter().sum::<i64>(), 4 * OPENING, "{balances:?}");
    };
    let moved = checking(join_all(cluster.each().cycle().take(TELLERS).enumerate().map(teller)), audit).await;
    let expected = (0..4).map(|account| OPENING + moved.iter().map(|moved| moved[account]).sum::<i64>());
    assert_eq!(snapshot(cluster.any(), &accounts).await, expected.collect::<Vec<_>>());
}

#[tokio::test]
async fn plain_reads_never_see_a_transaction_in_part() {
    let cluster = Cluster::shared().await;
    let keys = spread(cluster, "instant").await;
    let adds: Vec<_> = keys.iter().map(|key| json!({"op": "add", "key": key, "by": 1})).collect();
    let raise = cluster.any().post("/txn", &json!({"then": adds}));
    raise.clone().await.is(200);
    let write = async {
        for _ in 0..30 {
            raise.clone().await.is(200);
        }
    };
    // All keys rise at one instant, so no later read of any of them shows less.
    let read = async || {
        let mut seen: Vec<i64> = Vec::new();
        for (node, key) in cluster.each().cycle().zip(keys.iter().chain(keys.iter().rev())) {
            seen.push(node.get(format!("/kv/{key}")).await.is(200).text().parse().unwrap());
        }
        assert!(seen.is_sorted(), "{seen:?}");
    };
    checking(write, read).await;
    assert_eq!(snapshot(cluster.any(), &keys).await, [31; 4]);
}

#[tokio::test]
async fn of_transactions_that_exclude_each_other_one_applies() {
    let cluster = Cluster::shared().await;
    for round in 0..5 {
        let keys = spread(cluster, &format!("skew-{round}")).await;
        let absent: Vec<_> = keys.iter().map(|key| json!({"key": key, "exists": false})).collect();
        // Each writes another row, so only their conditions conflict.
        let claim = async |(node, key): (Http, &String)| {
            let body = json!({"if": absent, "then": [{"op": "put", "key": key, "value": "1"}]});
            node.post("/txn", &body).await.status
        };
        let mut statuses = join_all(cluster.each().zip(&keys).map(claim)).await;
        let won: Vec<_> = statuses.iter().map(|status| i64::from(*status == 200)).collect();
        assert_eq!(snapshot(cluster.any(), &keys).await, won);
        statuses.sort_unstable();
        assert_eq!(statuses, [200, 412, 412, 412]);
    }
}
