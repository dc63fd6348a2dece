//! `/locks`: the queue, the fencing token, and elections.

use serde_json::{Value, json};

use crate::harness::{
    Call, Cluster, HEAL, Http, Spec, begin_wait, eventually, granted, names, new_lease, pages, run_out,
    token_of, until_gone,
};

/// A lock, as one node offers it.
#[derive(Clone, Copy)]
struct Lock {
    node: Http,
    name: &'static str,
}

impl Lock {
    fn get(self) -> Call {
        self.node.get(format!("/locks/{}", self.name))
    }

    fn take(self, lease: &str, text: &'static str) -> Call {
        self.node.put(format!("/locks/{}?lease={lease}", self.name), text)
    }

    fn release(self, query: &str) -> Call {
        self.node.delete(format!("/locks/{}", self.name)).query(query)
    }

    /// Returns a write under the lock's condition.
    fn fenced(self, lease: &str, token: u64) -> Call {
        let add = json!({"op": "add", "key": self.name, "by": 1});
        self.node.post(
            "/txn",
            &json!({"if": [{"lock": self.name, "lease": lease, "token": token}], "then": [add]}),
        )
    }

    /// Joins the queue without waiting there, and returns how many are ahead.
    async fn join(self, lease: &str, text: &'static str) -> Value {
        self.take(lease, text).query("wait=0s").await.is(202).json()["ahead"].take()
    }

    async fn until_queued(self, waiting: u64) {
        eventually("the queue has its length", HEAL, async || {
            let shown = self.get().await.is(200).json();
            if shown["waiting"] == waiting { Ok(()) } else { Err(shown.to_string()) }
        })
        .await;
    }
}

async fn leases<const N: usize>(node: Http) -> [String; N] {
    let mut leases = Vec::new();
    for _ in 0..N {
        leases.push(granted(new_lease(node)).await);
    }
    leases.try_into().unwrap()
}

#[tokio::test]
async fn a_lock_has_one_holder_and_fences_all_others() {
    let node = Cluster::shared().await.any();
    let lock = Lock { node, name: "locks-one/job" };
    let [ann, bob] = leases(node).await;
    lock.get().await.problem(404);
    let token = token_of(lock.take(&ann, "ann\n").await);
    assert_eq!(token_of(lock.take(&ann, "another text").await), token);
    let locked = lock.take(&bob, "bob").await.problem(423);
    assert!(locked["type"].as_str().unwrap().ends_with("locked"), "{locked}");
    let shown = lock.get().await.is(200);
    assert_eq!(shown.json(), json!({"token": token, "value": "ann\n", "waiting": 0}));
    assert_eq!(shown.version(), token);
    lock.get().header("if-none-match", format!("\"{token}\"")).await.is(304);

    lock.fenced(&ann, token).await.is(200);
    for (lease, token) in [(&ann, token + 1), (&ann, 0), (&bob, token), (&bob, 0)] {
        let refused = lock.fenced(lease, token).await;
        assert!(refused.status == 412 || (token == 0 && refused.status == 400), "{refused:?}");
    }
    Lock { name: "locks-one/other", ..lock }.fenced(&ann, token).await.problem(412);
    for query in [format!("lease={bob}"), format!("token={}", token + 1)] {
        lock.release(&query).await.problem(404);
    }
    let release = lock.release(&format!("lease={ann}"));
    for _ in 0..2 {
        release.clone().header("idempotency-key", "locks-one").await.says("OK");
    }
    release.await.problem(404);
    lock.get().await.problem(404);
    lock.fenced(&ann, token).await.problem(412);

    // The same lease holds the lock again, and its old token stays void.
    let second = token_of(lock.take(&ann, "").await);
    assert!(second > token);
    lock.fenced(&ann, token).await.problem(412);
    lock.release(&format!("token={second}")).await.says("OK");
    lock.fenced(&ann, second).await.problem(412);
    assert!(token_of(lock.take(&bob, "bob").await) > second);
    node.get(format!("/kv/{}", lock.name)).await.says("1");
}

#[tokio::test]
async fn the_queue_is_served_in_the_order_of_arrival() {
    let cluster = Cluster::shared().await;
    let lock = Lock { node: cluster.any(), name: "locks-queue" };
    let elsewhere = Lock { node: cluster.nodes[0].http(), ..lock };
    let [holder, first, leaving, second, third] = leases(lock.node).await;
    let mut token = token_of(lock.take(&holder, "holder").query("wait=10m").await);
    assert_eq!(lock.take(&first, "first").query("wait=100ms").await.is(202).json(), json!({"ahead": 1}));
    let left = begin_wait(elsewhere.take(&leaving, "leaving"));
    lock.until_queued(2).await;
    let broken = begin_wait(lock.take(&second, "second"));
    lock.until_queued(3).await;
    broken.abort();
    assert_eq!(elsewhere.join(&third, "third").await, 4);

    // Neither a repeat nor a try without a wait changes a place or its text.
    assert_eq!(elsewhere.join(&first, "changed").await, 1);
    lock.take(&first, "changed").await.problem(423);
    lock.release(&format!("lease={leaving}")).await.says("OK");
    left.await.unwrap().problem(409);
    assert_eq!(lock.join(&third, "changed").await, 3);

    let queue = [(first, "first"), (second, "second"), (third, "third")];
    let waits: Vec<_> = queue.iter().map(|(lease, _)| begin_wait(elsewhere.take(lease, "changed"))).collect();
    for (index, (wait, (lease, text))) in waits.into_iter().zip(&queue).enumerate() {
        lock.release(&format!("token={token}")).await.says("OK");
        let next = token_of(wait.await.unwrap());
        assert!(next > token, "{next} follows {token}");
        token = next;
        let shown = lock.get().await.is(200).json();
        assert_eq!(shown, json!({"token": token, "value": text, "waiting": queue.len() - 1 - index}));
        lock.fenced(lease, token).await.is(200);
    }
}

/// The transactions of distant waiters would keep the lock's row from its holder.
#[tokio::test]
async fn a_waiter_that_asks_again_runs_no_transaction() {
    let cluster = Cluster::start("lock-polls", Spec { nodes: 1, shards: 2, ..Spec::both_roles() }).await;
    let node = cluster.any();
    let transactions = async || {
        let metrics = node.get("/metrics").await.is(200).text();
        let counts = metrics.lines().filter(|line| line.starts_with("quoring_transactions_total{"));
        counts.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum::<u64>()
    };
    let lock = Lock { node, name: "job" };
    let [ann, bob, cat] = leases(node).await;
    token_of(lock.take(&ann, "").await);
    assert_eq!(lock.join(&bob, "").await, 1);
    assert_eq!(lock.join(&cat, "").await, 2);
    let poll = |lease, key| lock.take(lease, "").query("wait=0s").header("idempotency-key", key);
    let before = transactions().await;
    assert!(before >= 3, "{before}");
    for key in ["first", "second"] {
        assert_eq!(lock.join(&bob, "").await, 1);
        assert_eq!(poll(&bob, key).await.is(202).json(), json!({"ahead": 1}));
    }
    poll(&bob, "random").header("prefer", "random-key").await.is(202);
    assert_eq!(transactions().await, before);

    // A late copy of a poll learns of the grant, and never takes the lock again.
    lock.release(&format!("lease={ann}")).await.says("OK");
    let token = token_of(poll(&bob, "first").await);
    assert_eq!(token_of(lock.take(&bob, "").query("wait=0s").await), token);
    lock.release(&format!("lease={bob}")).await.says("OK");
    for key in ["second", "random"] {
        poll(&bob, key).await.problem(409);
        poll(&bob, key).header("prefer", "random-key").await.problem(409);
    }
    assert_eq!(lock.get().await.is(200).json()["waiting"], 0);

    // A lease that has left the queue joins it again, although its node has a hint.
    assert_eq!(lock.join(&bob, "").await, 1);
    lock.release(&format!("lease={bob}")).await.says("OK");
    assert_eq!(lock.join(&bob, "").await, 1);
    assert_eq!(lock.get().await.is(200).json()["waiting"], 1);
    run_out(node, &bob).await;
    poll(&bob, "third").await.problem(410);
    lock.take(&bob, "").query("wait=0s").await.problem(410);
}

/// etcd told a waiter that it had the lock although its lease had ended meanwhile (etcd-io/etcd#11456).
#[tokio::test]
async fn a_lease_that_has_ended_gets_no_lock_and_keeps_none() {
    let node = Cluster::shared().await.any();
    let lock = Lock { node, name: "locks-dead" };
    let [holder, dying, living, last] = leases(node).await;
    let first = token_of(lock.take(&holder, "holder").await);
    let dead = begin_wait(lock.take(&dying, "dying"));
    lock.until_queued(1).await;
    assert_eq!(lock.join(&living, "living").await, 2);
    assert_eq!(lock.join(&last, "last").await, 3);
    // The lock is free right after the lease's end, mostly before the dead place is removed.
    run_out(node, &dying).await;
    lock.release(&format!("lease={holder}")).await.says("OK");
    dead.await.unwrap().problem(410);
    lock.take(&dying, "dying").await.problem(410);
    let second = token_of(begin_wait(lock.take(&living, "living")).await.unwrap());
    lock.fenced(&living, second).await.is(200);

    // A holder that pauses beyond its lease is fenced from that instant.
    let heir = begin_wait(lock.take(&last, "last"));
    run_out(node, &living).await;
    lock.fenced(&living, second).await.problem(412);
    let third = token_of(heir.await.unwrap());
    assert!(first < second && second < third, "{first}, {second}, {third}");
    node.delete(format!("/leases/{last}")).await;
    until_gone(lock.get()).await;
}

#[tokio::test]
async fn observers_of_an_election_wait_for_the_next_leader() {
    let cluster = Cluster::shared().await;
    let lock = Lock { node: cluster.any(), name: "locks-election" };
    let observer = Lock { node: cluster.nodes[0].http(), ..lock };
    let after = |token: u64| observer.get().header("if-none-match", format!("\"{token}\""));
    let [ann, bob] = leases(lock.node).await;
    observer.get().query("wait=100ms").await.problem(404);
    let elected = begin_wait(observer.get());
    let first = token_of(lock.take(&ann, "ann:80").query("wait=10m").await);
    assert_eq!(elected.await.unwrap().is(200).json()["value"], "ann:80");

    // A further candidate is no news, and between two leaders the lock is never free.
    let replaced = begin_wait(after(first));
    assert_eq!(lock.join(&bob, "bob:80").await, 1);
    after(first).query("wait=100ms").await.is(304);
    lock.release(&format!("lease={ann}")).await.says("OK");
    let replaced = replaced.await.unwrap().is(200);
    assert_eq!(replaced.json()["value"], "bob:80");
    assert_eq!(token_of(lock.take(&bob, "bob:80").await), replaced.version());

    let vacant = begin_wait(after(replaced.version()));
    lock.release(&format!("lease={bob}")).await.says("OK");
    vacant.await.unwrap().problem(404);
}

#[tokio::test]
async fn locks_are_listed_and_are_no_rows_of_any_table() {
    let node = Cluster::shared().await.any();
    let [holder, waiter] = leases(node).await;
    node.put("/data/locks/locks-list%2Frow/c", "data").await.is(200);
    let mut expected = Vec::new();
    for name in ["locks-list/a", "locks-list/b\nc", "locks-list/row"] {
        let path = names("/locks", [name]);
        let token = token_of(node.put(format!("{path}?lease={holder}"), name).await);
        node.put(format!("{path}?lease={waiter}&wait=0"), "").await.is(202);
        expected.push(json!({"name": name, "token": token, "value": name, "waiting": 1}));
    }
    let listed = pages(node.get("/locks?prefix=locks-list/&limit=2")).await;
    let locks = listed.iter().flat_map(|page| page["locks"].as_array().unwrap().clone());
    assert_eq!(locks.collect::<Vec<_>>(), expected);

    let deleted = node.delete("/data/locks?prefix=locks-list/").await.is(200).json();
    assert_eq!(deleted["deleted"], 1);
    node.get("/locks/locks-list/row").await.is(200);
    let tables = node.get("/data").await.is(200).json()["tables"].take();
    assert!(!tables.as_array().unwrap().contains(&json!("")), "{tables}");
    for path in ["/watch/", "/data/", "/data//row"] {
        let refused = node.get(path).await;
        assert!(matches!(refused.status, 400 | 404), "{refused:?}");
    }
}

#[tokio::test]
async fn bad_requests_for_locks_are_refused() {
    let node = Cluster::shared().await.any();
    let lock = Lock { node, name: "locks-bad" };
    let [lease] = leases(node).await;
    for call in [
        lock.take(&lease, "").without_query(),
        lock.take(&lease, "").query("wait=601s"),
        lock.take(&lease, "").body(vec![0xff_u8]),
        lock.release("token=first"),
        lock.release("token=1").without_query(),
        lock.release(&format!("token=1&lease={lease}")),
        lock.get().query("wait=soon"),
        node.put(format!("/locks/{}?lease={lease}", "n".repeat(1_025)), ""),
    ] {
        call.await.problem(400);
    }
    lock.take(&lease, "").body("x".repeat(4_097)).await.problem(413);
    lock.get().await.problem(404);
    lock.take(&lease, "").body("x".repeat(4_096)).await.is(200);
    node.put(format!("/locks/{}?lease={lease}", "n".repeat(1_024)), "").await.is(200);
}

#[tokio::test]
async fn locks_and_leases_are_listed_after_a_name() {
    let node = Cluster::shared().await.any();
    let mut ids: [String; 3] = leases(node).await;
    ids.sort();
    for name in ["locks-after/a", "locks-after/b", "locks-after/c"] {
        token_of(Lock { node, name }.take(&ids[0], "").await);
    }
    let listed = async |list: String, member: &str, field: &str| -> Vec<String> {
        let pages = pages(node.get(list)).await;
        let items = pages.iter().flat_map(|page| page[member].as_array().unwrap());
        items.map(|item| item[field].as_str().unwrap().to_owned()).collect()
    };
    let locks =
        listed("/locks?prefix=locks-after/&after=locks-after/a&limit=1".into(), "locks", "name").await;
    assert_eq!(locks, ["locks-after/b", "locks-after/c"]);
    let later = listed(format!("/leases?after={}", ids[1]), "leases", "id").await;
    assert!(later.contains(&ids[2]) && later.iter().all(|id| *id > ids[1]), "{later:?}");
}
