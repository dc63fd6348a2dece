//! The calls in JSON.

use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
    time::timeout,
};

use super::client::*;
use crate::harness::{Cluster, HEAL, Spec, host_of};

/// Returns the next chunk of a response, which must be one message.
async fn chunk(stream: &mut BufReader<TcpStream>) -> Value {
    loop {
        let mut line = String::new();
        assert!(timeout(HEAL, stream.read_line(&mut line)).await.unwrap().unwrap() > 0);
        if let Ok(length) = usize::from_str_radix(line.trim(), 16) {
            let mut bytes = vec![0; length];
            stream.read_exact(&mut bytes).await.unwrap();
            return serde_json::from_slice(&bytes).unwrap();
        }
    }
}

#[tokio::test]
async fn answers_omit_defaults_and_each_message_of_a_watch_is_one_chunk() {
    let cluster = Cluster::start("etcd-json", Spec { nodes: 1, shards: 1, ..Spec::both_roles() }).await;
    let (node, etcd) = (cluster.any(), Etcd::plain(cluster.any().port).await);
    until_ok(async || etcd.get("a").await).await;
    let (id, error) = (
        i64::MAX.to_string(),
        |code: u8, text: &str| json!({ "code": code, "message": text, "error": text }),
    );
    let kv =
        json!({ "key": "+/8=", "create_revision": "2", "mod_revision": "2", "version": "1", "lease": id });
    let compare = json!([{ "key": "+/8=", "target": "CREATE", "createRevision": 0 }]);
    for (path, request, status, expected) in [
        ("v3/lease/grant", json!({ "TTL": 6.0e2, "ID": i64::MAX }), 200, json!({ "ID": id, "TTL": "600" })),
        ("v3beta/kv/put", json!({ "key": "-_8", "lease": id, "value": null, "further": 1 }), 200, json!({})),
        ("v3/kv/range", json!({ "key": "YQ==" }), 200, json!({})),
        (
            "v3/kv/txn",
            json!({ "compare": compare, "failure": [{ "requestRange": { "key": "+/8=", "sort_order": 1 } }] }),
            200,
            json!({ "responses": [{ "response_range": { "header": { "revision": "2" }, "kvs": [kv], "count": "1" } }] }),
        ),
        ("v3/kv/lease/revoke", json!({ "ID": 9 }), 404, error(5, "etcdserver: requested lease not found")),
        ("v3/kv/put", json!({ "key": "a b" }), 400, error(3, "key must be a string in base64")),
        ("v3/auth/authenticate", json!({}), 400, error(9, "etcdserver: authentication is not enabled")),
    ] {
        let mut answer = node.post(format!("/{path}"), &request).await.is(status).json();
        assert_eq!(answer.as_object_mut().unwrap().remove("header").is_some(), status == 200);
        assert_eq!(answer, expected, "{path}");
    }
    let renewed = node.post("/v3/lease/keepalive", &json!({ "ID": 9 })).await.is(200).json();
    assert_eq!((&renewed["result"]["ID"], renewed["result"].get("TTL")), (&json!("9"), None));

    let begin = async |path: &str, body: &str| {
        let mut stream = BufReader::new(TcpStream::connect((host_of(node.port), node.port)).await.unwrap());
        let head = format!("POST /v3/{path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}", body.len());
        stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.unwrap();
        stream
    };
    let mut watch = begin("watch", r#"{"create_request":{"key":"YQ=="}}"#).await;
    assert_eq!(chunk(&mut watch).await["result"]["created"], true);
    for key in ["a", "b", "c", "d"] {
        etcd.put(key, "abc".repeat(400_000)).await.unwrap();
    }
    let large = "YWJj".repeat(400_000);
    assert!(chunk(&mut watch).await["result"]["events"][0]["kv"]["value"] == large);
    let found =
        node.post("/v3/kv/range", &json!({ "key": "YQ==", "range_end": "eg==" })).await.is(200).json();
    assert!((0..4).all(|at| found["kvs"][at]["value"] == large));

    node.post("/v3/lock/lock", &json!({ "name": "eA==", "lease": id })).await.is(200);
    let mut keys = etcd.watch(watch_of("x/", 0)).await.unwrap();
    let waiter =
        begin("lock/lock", &json!({ "name": "eA==", "lease": etcd.grant(3_600).await.unwrap() }).to_string())
            .await;
    assert_eq!(keys.events(1).await[0].kind, 0);
    drop(waiter);
    assert_eq!(keys.events(1).await[0].kind, 1);

    cluster.nodes[0].ask_to_stop();
    let end = chunk(&mut watch).await;
    assert_eq!(json!([end["error"]["code"], end["error"]["http_code"]]), json!([14, 503]));
}
