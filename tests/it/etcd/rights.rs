//! What keeps tenants apart: certificates, tokens, rate limits and quotas.

use std::fs;

use futures_util::future::join_all;
use quoring_etcd::*;
use serde_json::{Value, json};

use super::{client::*, site::*};
use crate::harness::{HEAL, Spec, eventually, quoring};

#[tokio::test]
async fn a_certificate_chooses_the_keyspace() {
    let (cluster, ann) = keyspace("ann").await;
    let (bob, port) = (client_of(&cluster, 0, "bob").await, cluster.any().port);
    let lease = ann.grant(3_600).await.unwrap();
    assert_eq!(ann.put_leased("k", "ann", lease).await, Ok(2));
    ann.compact(ann.put("other", "").await.unwrap()).await.unwrap();
    assert_eq!(bob.time_to_live(lease).await.unwrap().ttl, -1);
    assert_eq!((bob.delete("").await, bob.put("k", "bob").await), (Ok(1), Ok(2)));
    assert_eq!(Etcd::plain(port).await.put("k", "default").await, Ok(2));
    let nameless = Etcd::tls(port, &cluster.dir.path().join("tls"), None).await;
    for (client, name) in [(bob, "bob"), (nameless, "default")] {
        let found = client.range(RangeRequest { revision: 2, ..under("") }).await.unwrap();
        assert_eq!(found.kvs, [kv("k", name, [2, 2, 1])]);
    }
    assert_eq!(ann.get("k").await.unwrap().unwrap().value, "ann");
}

#[tokio::test]
async fn a_full_keyspace_stops_no_neighbor_and_can_free_itself() {
    let (cluster, etcd) = keyspace("full").await;
    let neighbor = client_of(&cluster, 0, "roomy").await;
    cluster.any().call("PUT", "/cluster/keyspaces/full").json(&json!({ "quota": "1MiB" })).await.is(200);
    let (value, full) =
        (vec![0; 400 << 10], Status::of_etcd(RESOURCE_EXHAUSTED, "mvcc: database space exceeded"));
    for outcome in [Ok(2), Ok(3), Err(full.clone())] {
        assert_eq!(etcd.put("k", &value).await, outcome);
        neighbor.put("k", &value).await.unwrap();
    }
    // The history counts until it is compacted.
    assert_eq!((etcd.delete("k").await, etcd.put("k", &value).await), (Ok(4), Err(full)));
    assert!(etcd.txn(&update("compact_rev_key", 0, "4")).await.unwrap().succeeded);
    etcd.compact(5).await.unwrap();
    assert_eq!((etcd.put("k", &value).await, etcd.put("k", &value).await), (Ok(6), Ok(7)));
}

#[tokio::test]
async fn unread_answers_leave_memory_for_a_neighbor() {
    let (cluster, greedy) = keyspace("greedy").await;
    let neighbor = client_of(&cluster, 0, "modest").await;
    for (etcd, key) in [(&greedy, "a"), (&greedy, "b"), (&neighbor, "a"), (&neighbor, "b")] {
        etcd.put(key, vec![0; 1 << 20]).await.unwrap();
    }
    // Together they ask for more than the node has for all responses.
    let mut unread = Vec::new();
    for _ in 0..4 {
        let connection = client_of(&cluster, 0, "greedy").await;
        for _ in 0..100 {
            let mut call = connection.open("KV/Range").await.unwrap();
            call.send(&under(""));
            call.finish();
            unread.push(call);
        }
    }
    unread[0].head().await.unwrap();
    for _ in 0..8 {
        assert_eq!(neighbor.range(under("")).await.unwrap().kvs.len(), 2);
    }
    drop(unread);
    assert_eq!(until_ok(async || greedy.range(under("")).await).await.kvs.len(), 2);
}

#[tokio::test]
async fn a_token_opens_one_whole_keyspace_within_its_limits() {
    let settings = "ping_interval = \"500ms\"\nrequest_timeout = \"30s\"\nsecret_file = \"secret\"\naudit = \"audit.log\"";
    let cluster =
        with_certificates("etcd-tokens", Spec { nodes: 1, shards: 1, settings, ..Spec::both_roles() }).await;
    let (node, plain) = (cluster.any(), Etcd::plain(cluster.any().port).await);
    let mut early = until_ok(async || plain.watch(watch_of("", 0)).await).await;
    let root = node.call("POST", "/auth/enable").await.is(200).json()["secret"].as_str().unwrap().to_owned();
    assert_ne!(early.notice().await.unwrap_err().code, OK);
    let token = async |name: &str, allowed: &str| {
        let line = format!(
            "auth --server http://127.0.0.1:{} --token {root} token create {name} --allow {allowed}",
            node.port
        );
        plain.bearer(&quoring(cluster.dir.path(), &line.split(' ').collect::<Vec<_>>()).await.exits(0).stdout)
    };
    let strangers = [
        plain.bearer("wrong"),
        plain.bearer(&root),
        client_of(&cluster, 0, "shop").await,
        token("narrow", "read,write,list:etcd/shop:k*").await,
        token("wide", "read,write,list:etcd/*").await,
        token("double", "read,write,list:etcd/shop --allow read,write,list:etcd/blog").await,
        token("native", "read,write,list:shop").await,
    ];
    let reader = token("reader", "read,list:etcd/shop").await;
    let blog = token("blog", "read,write,list:etcd/blog").await;
    token("api", "read,write,list:etcd/shop").await;
    let shop = client_of(&cluster, 0, "api").await;
    let lease = until_ok(async || shop.grant(3_600).await).await;
    shop.put("k", "secret value").await.unwrap();

    let denied = Some(Status::of_etcd(PERMISSION_DENIED, "permission denied"));
    for (index, it) in strangers.iter().enumerate() {
        for outcome in
            [it.get("k").await.err(), it.put("k", "").await.err(), it.watch(watch_of("k", 1)).await.err()]
        {
            assert_eq!(outcome, denied, "stranger {index}");
        }
    }
    let line = format!(
        "auth --server http://127.0.0.1:{} --token {root} token create app --allow read:etcd/shop",
        node.port
    );
    let password = quoring(cluster.dir.path(), &line.split(' ').collect::<Vec<_>>()).await.exits(0).stdout;
    let (stale, password) = (plain.with("token", "stale"), password.trim());
    let log_in = async |name: &str, password: &str| {
        let request = internal::AuthenticateRequest { name: name.into(), password: password.into() };
        stale.call::<internal::AuthenticateResponse>("Auth/Authenticate", &request).await.map(|it| it.token)
    };
    let login = until_ok(async || log_in("app", password).await).await;
    let wrong = Err(Status::of_etcd(INVALID_ARGUMENT, "authentication failed, invalid user ID or password"));
    assert_eq!([log_in("app", "guess").await, log_in("blog", password).await], [wrong.clone(), wrong]);
    assert_eq!(plain.get("k").await, Err(Status::of_etcd(INVALID_ARGUMENT, "user name is empty")));
    assert_eq!(stale.get("k").await, Err(Status::of_etcd(UNAUTHENTICATED, "invalid auth token")));
    assert_eq!(plain.with("token", &login).get("k").await.unwrap().unwrap().value, "secret value");
    for (call, token, status) in [
        ("kv/range", &*login, 200),
        ("kv/put", &login, 403),
        ("lock/lock", &login, 403),
        ("kv/range", "stale", 401),
    ] {
        node.post(format!("/v3/{call}"), &json!({ "key": "aw" }))
            .header("authorization", token)
            .await
            .is(status);
    }
    assert_eq!(node.get("/version").await.is(200).json()["etcdserver"], "3.5.30");

    let hidden_write = TxnRequest { failure: ops([Request::Txn(all([put("k", "")]))]), ..all([]) };
    let refusals = [
        reader.put("k", "").await.err(),
        reader.delete("k").await.err(),
        reader.txn(&hidden_write).await.err(),
        reader.compact(2).await.err(),
        reader.grant(60).await.err(),
        reader.call::<()>("Lease/LeaseRevoke", &LeaseRevokeRequest { id: lease }).await.err(),
        reader.call::<()>("Lease/LeaseKeepAlive", &LeaseKeepAliveRequest { id: lease }).await.err(),
    ];
    assert!(refusals.iter().all(|it| *it == denied), "{refusals:?}");
    reader.txn(&all([Request::Range(under(""))])).await.unwrap();
    assert_eq!(
        (reader.get("k").await, blog.get("k").await),
        (Ok(Some(kv("k", "secret value", [2, 2, 1]))), Ok(None))
    );

    let mut watch = shop.watch(watch_of("", 0)).await.unwrap();
    node.call("PUT", "/auth/tokens/blog/limits")
        .json(&json!({ "requests_per_second": 1 }))
        .bearer(&root)
        .await
        .is(200);
    until_error(RESOURCE_EXHAUSTED, "too many requests", async || {
        let (flood, own) =
            tokio::join!(join_all((0..100).map(|_| blog.put("flood", ""))), shop.put("calm", ""));
        assert_eq!(revisions(&watch.events(1).await), [own.unwrap()]);
        flood.into_iter().collect::<Result<Vec<_>, _>>()
    })
    .await;
    node.delete("/auth/tokens/api").bearer(&root).await.is(200);
    assert_eq!(watch.notice().await.err(), denied);
    assert_eq!(shop.get("k").await.err(), denied);

    eventually("the audit log has the put", HEAL, async || {
        let log = fs::read_to_string(cluster.dir.path().join("audit.log")).unwrap();
        assert!(!log.contains("secret value") && !log.contains(&root) && !log.contains(password));
        let is_put = |line: Value| {
            json!([line["token"], line["table"], line["row"], line["outcome"]])
                == json!(["api", "etcd/shop", "k", "applied"])
        };
        if log.lines().flat_map(serde_json::from_str).any(is_put) { Ok(()) } else { Err(log) }
    })
    .await;
}
