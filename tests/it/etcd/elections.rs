//! The services Lock and Election.

use std::cell::Cell;

use futures_util::future::join_all;
use quoring_etcd::{internal::*, *};

use super::{client::*, site::*};
use crate::harness::{Cluster, Spec};

const LOCK: &str = "/v3lockpb.Lock/Lock";
const UNLOCK: &str = "/v3lockpb.Lock/Unlock";

fn request(lease: i64, value: &str) -> CampaignRequest {
    CampaignRequest { name: bytes("x"), lease, value: bytes(value) }
}

async fn begin(etcd: &Etcd, method: &str, request: &impl prost::Message) -> Stream {
    let mut call = etcd.open(method).await.unwrap();
    call.send(request);
    call.finish();
    call
}

#[tokio::test]
async fn many_waiters_on_one_connection_get_the_lock_one_by_one() {
    let (_cluster, etcd) = keyspace("mutex").await;
    let is_held = Cell::new(false);
    let contend = async |_| {
        let lease = etcd.grant(3_600).await.unwrap();
        let LockResponse { key, .. } = etcd.call(LOCK, &request(lease, "")).await.unwrap();
        assert!(!is_held.replace(true) && key == format!("x/{lease:x}"));
        etcd.compact(etcd.put("work", "").await.unwrap()).await.unwrap();
        is_held.set(false);
        etcd.call::<()>(UNLOCK, &NameRequest { name: key }).await.unwrap();
    };
    join_all((0..140).map(contend)).await;
    assert_eq!(etcd.range(under("x/")).await.unwrap().count, 0);
}

#[tokio::test]
async fn a_waiter_that_leaves_loses_its_key_unless_it_has_repeated_its_call() {
    let (_cluster, etcd) = keyspace("waiters").await;
    let holder: LockResponse = etcd.call(LOCK, &request(etcd.grant(3_600).await.unwrap(), "")).await.unwrap();
    let (mut keys, mut calls) = (etcd.watch(watch_of("x/", 0)).await.unwrap(), Vec::new());
    let leases: Vec<_> =
        join_all([3_600; 3].map(|ttl| etcd.grant(ttl))).await.into_iter().flatten().collect();
    for at in [0, 1, 1, 2] {
        calls.push(begin(&etcd, LOCK, &request(leases[at], "")).await);
        keys.events(1).await;
    }
    let [mut expired, first, mut repeat, leaver] = calls.try_into().unwrap();
    drop((first, leaver));
    assert_eq!(keys.events(1).await[0].kv.as_ref().unwrap().key, format!("x/{:x}", leases[2]));
    etcd.call::<()>("Lease/LeaseRevoke", &LeaseRevokeRequest { id: leases[0] }).await.unwrap();
    etcd.call::<()>(UNLOCK, &NameRequest { name: holder.key }).await.unwrap();
    assert_eq!(
        expired.next::<()>().await,
        Err(Status { code: 2, message: "mutex: session is expired".into() })
    );
    assert_eq!(repeat.next::<LockResponse>().await.unwrap().key, format!("x/{:x}", leases[1]));
}

#[tokio::test]
async fn a_call_that_was_given_up_at_a_stalled_node_leaves_its_repeat_waiting() {
    let cluster = Cluster::start("etcd-dead-lock-call", Spec { shards: 1, ..Spec::one() }).await;
    let (stalled, leader) =
        (Etcd::plain(cluster.nodes[0].port).await, Etcd::plain(cluster.nodes[1].port).await);
    let lease = until_ok(async || stalled.grant(3_600).await).await;
    let holder: LockResponse =
        leader.call(LOCK, &request(leader.grant(3_600).await.unwrap(), "")).await.unwrap();
    let mut keys = leader.watch(watch_of("x/", 0)).await.unwrap();
    cluster.nodes[0].pause();
    let given_up = begin(&stalled, LOCK, &request(lease, "")).await;
    let mut repeat = begin(&leader, LOCK, &request(lease, "")).await;
    let waiter = keys.events(1).await.remove(0).kv.unwrap();
    drop(given_up);
    // The reset leaves the client during this write.
    leader.put("other", "").await.unwrap();
    cluster.nodes[0].resume();
    for _ in 0..20 {
        until_ok(async || stalled.put("other", "").await).await;
        assert_eq!(leader.get(&format!("x/{lease:x}")).await.unwrap().as_ref(), Some(&waiter));
    }
    leader.call::<()>(UNLOCK, &NameRequest { name: holder.key }).await.unwrap();
    assert_eq!(repeat.next::<LockResponse>().await.unwrap().key, waiter.key);
}

#[tokio::test]
async fn an_observer_sees_each_leader_and_only_the_leader_proclaims() {
    let (_cluster, etcd) = keyspace("election").await;
    let (method, name) = (|name| format!("/v3electionpb.Election/{name}"), NameRequest { name: bytes("x") });
    assert_eq!(etcd.call::<()>(&method("Leader"), &name).await.unwrap_err().message, "election: no leader");
    let mut observer = begin(&etcd, &method("Observe"), &name).await;
    // The answer has the fields of a put's.
    let mut observed = async || {
        observer.next::<PutResponse>().await.unwrap().prev_kv.filter(|it| it.lease != 0).unwrap().value
    };
    let first: CampaignResponse = etcd.call(&method("Campaign"), &request(0, "ann")).await.unwrap();
    assert_eq!(observed().await, "ann");
    let mut second = begin(&etcd, &method("Campaign"), &request(0, "bob")).await;
    let claim = ProclaimRequest {
        leader: first.leader.map(|it| LeaderKey { lease: 0, ..it }),
        value: bytes("still ann"),
    };
    for (call, value) in [("Proclaim", "still ann"), ("Resign", "bob")] {
        etcd.call::<()>(&method(call), &claim).await.unwrap();
        assert_eq!(observed().await, value);
    }
    second.next::<()>().await.unwrap();
    assert_eq!(
        etcd.call::<()>(&method("Proclaim"), &claim).await.unwrap_err().message,
        "election: not leader"
    );
}
