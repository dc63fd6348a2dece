//! Bad requests get the errors that etcd's clients know, and change nothing.

use prost::Message as _;
use quoring_etcd::*;
use serde_json::json;

use super::{client::*, site::*};
use crate::harness::{Cluster, Raw, Spec, decided};

fn nested(levels: usize) -> TxnRequest {
    (1..levels).fold(all([put("deep", "")]), |inner, _| all([Request::Txn(inner)]))
}

#[tokio::test]
async fn each_refusal_has_its_code_and_text() {
    let (_cluster, etcd) = keyspace("refusals").await;
    let puts = |count: usize| all((0..count).map(|n| put(&n.to_string(), "")));
    for request in [nested(16), puts(128), all([put("k", vec![0; (3 << 19) - 100])])] {
        etcd.txn(&request).await.unwrap();
    }
    etcd.compact(3).await.unwrap();
    let invalid = |text| Status::of_etcd(INVALID_ARGUMENT, text);
    let compacted = Status::of_etcd(OUT_OF_RANGE, "mvcc: required revision has been compacted");
    let future = Status::of_etcd(OUT_OF_RANGE, "mvcc: required revision is a future revision");
    assert_eq!([etcd.compact(3).await, etcd.compact(5).await], [Err(compacted.clone()), Err(future.clone())]);
    let put_with = |key, value, lease, (ignore_value, ignore_lease)| {
        Request::Put(PutRequest { lease, ignore_value, ignore_lease, ..put_of(key, bytes(value)) })
    };
    for (request, status) in [
        (Request::Range(RangeRequest { revision: 2, ..under("") }), compacted),
        (Request::Range(RangeRequest { revision: 6, ..under("") }), future),
        (Request::Range(RangeRequest::default()), invalid("key is not provided")),
        (Request::DeleteRange(DeleteRangeRequest::default()), invalid("key is not provided")),
        (put("", ""), invalid("key is not provided")),
        (put("k", vec![0; 3 << 19]), invalid("request is too large")),
        (put_with("absent", "", 0, (true, false)), invalid("key not found")),
        (put_with("k", "v", 0, (true, false)), invalid("value is provided")),
        (put_with("k", "", 1, (false, true)), invalid("lease is provided")),
        (put_with("k", "", 1, (false, false)), Status::of_etcd(NOT_FOUND, "requested lease not found")),
        (Request::Txn(all([put("k", ""), put("k", "")])), invalid("duplicate key given in txn request")),
        (Request::Txn(puts(129)), invalid("too many operations in txn request")),
        (Request::Txn(nested(17)), invalid("too many operations in txn request")),
    ] {
        let (method, message) = match &request {
            Request::Range(it) => ("KV/Range", it.encode_to_vec()),
            Request::Put(it) => ("KV/Put", it.encode_to_vec()),
            Request::DeleteRange(it) => ("KV/DeleteRange", it.encode_to_vec()),
            Request::Txn(it) => ("KV/Txn", it.encode_to_vec()),
        };
        assert_eq!(etcd.call_raw(method, framed(&message)).await.err(), Some(status.clone()));
        assert_eq!(etcd.txn(&all([put("first", ""), request])).await.err(), Some(status));
    }
    let long = etcd.put(&"k".repeat(4_097), "").await.unwrap_err();
    assert!(long.code == INVALID_ARGUMENT && long.message.contains("4096"), "{long:?}");
    assert_eq!((etcd.get("first").await, etcd.put("last", "").await), (Ok(None), Ok(5)));
}

#[tokio::test]
async fn malformed_and_unknown_calls_leave_the_connection_usable() {
    let (_cluster, etcd) = keyspace("frames").await;
    let good = framed(&put_of("k", "v").encode_to_vec());
    let compare = |result, target| {
        let compare = vec![Compare { result, target, key: bytes("k"), ..Default::default() }];
        TxnRequest { compare, ..nested(1) }.encode_to_vec()
    };
    for (method, body) in [
        ("KV/Put", bytes("")),
        ("KV/Put", good.slice(..3)),
        ("KV/Put", good.slice(..good.len() - 3)),
        ("KV/Put", bytes(good.repeat(2))),
        ("KV/Put", bytes([&[1], &good[1..]].concat())),
        ("KV/Put", framed(&[0xff; 9])),
        ("KV/Range", framed(&RangeRequest { sort_target: 5, ..under("") }.encode_to_vec())),
        ("KV/Txn", framed(&compare(4, 0))),
        ("KV/Txn", framed(&compare(0, 5))),
        ("KV/Txn", framed(&nested(60).encode_to_vec())),
        ("Watch/Watch", framed(&[0xff; 9])),
        ("Lease/LeaseKeepAlive", framed(&[0xff; 9])),
    ] {
        let outcome = etcd.call_raw(method, body.clone()).await;
        let is_refusal =
            |it: &Status| [INVALID_ARGUMENT, UNIMPLEMENTED].contains(&it.code) && !it.message.is_empty();
        assert!(outcome.as_ref().is_err_and(is_refusal), "{method} {body:?}: {outcome:?}");
    }
    // The announced length is enough for a refusal.
    for method in ["KV/Put", "Watch/Watch"] {
        let mut call = etcd.open(method).await.unwrap();
        call.send_raw(bytes([0, 0xff, 0xff, 0xff, 0xff]));
        assert_eq!(call.next::<()>().await, Err(Status::of_etcd(INVALID_ARGUMENT, "request is too large")));
    }
    for method in ["KV/RangeStream", "Auth/UserAdd", "Maintenance/Hash", "Cluster/MemberAdd"] {
        assert_eq!(etcd.call::<()>(method, &()).await.map_err(|it| it.code), Err(UNIMPLEMENTED), "{method}");
    }
    // A message may come byte by byte, and may have fields of a later etcd.
    let mut call = etcd.with("content-type", "application/grpc+proto").open("KV/Put").await.unwrap();
    framed(&[&good[5..], &[15 << 3, 1]].concat()).chunks(1).for_each(|byte| call.send_raw(bytes(byte)));
    call.finish();
    assert_eq!(revision(&call.next::<PutResponse>().await.unwrap().header), 2);
}

#[tokio::test]
async fn a_plain_node_serves_only_grpc_clients_and_only_from_version_12() {
    let spec = Spec { nodes: 1, shards: 1, settings: "version = 11", ..Spec::both_roles() };
    let cluster = Cluster::start("etcd-version", spec).await;
    let (node, etcd) = (cluster.any(), Etcd::plain(cluster.any().port).await);
    for early in
        [etcd.put("k", "").await.err(), etcd.get("k").await.err(), etcd.watch(watch_of("", 0)).await.err()]
    {
        assert!(early.as_ref().is_some_and(|it| it.message.contains("version 12")), "{early:?}");
    }
    decided(node.post("/cluster/version", &json!({ "version": 12 }))).await.is(200);
    assert_eq!(until_ok(async || etcd.put("k", "").await).await, 2);

    // A web page can send plain text without asking, and anything else only with its origin.
    let body = framed(&put_of("page", "").encode_to_vec());
    for kind in ["text/plain", "application/grpc", "application/grpc-web"] {
        let call = node.call("POST", "/etcdserverpb.KV/Put").header("content-type", kind).body(body.clone());
        call.await.problem(501);
    }
    for (name, value) in [("content-type", "text/plain"), ("origin", "https://page.example")] {
        etcd.with(name, value).put("page", "").await.unwrap_err();
    }
    let asked = node.call("OPTIONS", "/etcdserverpb.KV/Put").header("origin", "https://page.example");
    assert_eq!(
        asked.header("access-control-request-method", "POST").await.header("access-control-allow-origin"),
        None
    );
    cluster.change_settings(&json!({ "allowed_origins": ["https://allowed.example"] })).await;
    for (name, value) in [
        ("origin", "https://page.example"),
        ("origin", "https://allowed.example"),
        ("sec-fetch-site", "same-origin"),
    ] {
        node.post("/v3/kv/put", &json!({ "key": "cGFnZQ==" })).header(name, value).await.is(403);
    }
    let rebound = "POST /v3/kv/range HTTP/1.1\r\nhost: rebound.example\r\n\r\n";
    assert_eq!(Raw::connect(node.port).await.send(rebound).await.read_status().await, 421);
    assert_eq!(etcd.get("page").await, Ok(None));

    // A connection of gRPC outlasts two idle ones of HTTP.
    cluster.change_settings(&json!({ "idle_timeout": "1s" })).await;
    let idle = until_ok(async || {
        let etcd = Etcd::plain(node.port).await;
        etcd.get("k").await.map(|_| etcd)
    })
    .await;
    for _ in 0..2 {
        Raw::connect(node.port)
            .await
            .send("GET /readyz HTTP/1.1\r\nhost: localhost\r\n\r\n")
            .await
            .end()
            .await;
    }
    assert_eq!(idle.put("k", "").await, Ok(3));
}
