//! The cluster of the tests that need only a keyspace of their own, and the requests that they share.

use std::sync::{Arc, Weak};

use quoring_etcd::*;
use tokio::sync::Mutex;

use super::client::{Etcd, bytes, put_of, until_ok};
use crate::harness::{Cluster, Spec, quoring};

/// Starts a cluster that takes plain connections, and certificates of the CA in its directory `tls`.
pub(super) async fn with_certificates(name: &str, spec: Spec) -> Cluster {
    let mut cluster = Cluster::unstarted(name, spec).await;
    for args in [&["cert", "ca"][..], &["cert", "node", "127.0.0.1"]] {
        quoring(cluster.dir.path(), args).await.exits(0);
    }
    std::fs::write(cluster.dir.path().join("secret"), "0123456789abcdef0123456789abcdef\n").unwrap();
    for node in &mut cluster.nodes {
        node.set_tls(&cluster.dir.path().join("tls"), Some("permissive"));
        node.add_args(&["--tls-client-auth=optional"]);
    }
    cluster.restart_all().await;
    cluster
}

/// Connects to a node with a certificate for this name, which is made at its first use.
pub(super) async fn client_of(cluster: &Cluster, node: usize, name: &str) -> Etcd {
    let dir = cluster.dir.path().join("tls");
    if !dir.join(format!("{name}.pem")).exists() {
        quoring(cluster.dir.path(), &["cert", "client", name]).await.exits(0);
    }
    Etcd::tls(cluster.nodes[node].port, &dir, Some(name)).await
}

/// Returns a cluster that runs while any test holds it, and the client of an unused keyspace. All keyspaces
/// lie in one shard. The client talks to the coordinator, so its requests cross the network between nodes.
pub(super) async fn keyspace(name: &str) -> (Arc<Cluster>, Etcd) {
    static SHARED: Mutex<Weak<Cluster>> = Mutex::const_new(Weak::new());
    let mut shared = SHARED.lock().await;
    let spec =
        Spec { shards: 1, settings: "ping_interval = \"500ms\"\nrequest_timeout = \"30s\"", ..Spec::one() };
    let cluster = match shared.upgrade() {
        Some(cluster) => cluster,
        None => Arc::new(Box::pin(with_certificates(&format!("etcd-site-{name}"), spec)).await),
    };
    *shared = Arc::downgrade(&cluster);
    let client = client_of(&cluster, 0, name).await;
    until_ok(async || client.get("any").await).await;
    (cluster, client)
}

pub(super) fn ops(requests: impl IntoIterator<Item = Request>) -> Vec<RequestOp> {
    requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect()
}

/// Returns a transaction without comparisons.
pub(super) fn all(requests: impl IntoIterator<Item = Request>) -> TxnRequest {
    TxnRequest { success: ops(requests), ..Default::default() }
}

pub(super) fn put(key: &str, value: impl AsRef<[u8]>) -> Request {
    Request::Put(put_of(key, value))
}

/// Returns Kubernetes' update: a put if the key has this `mod_revision`, and a read otherwise.
pub(super) fn update(key: &str, known: i64, value: &str) -> TxnRequest {
    let operand = Some(Operand::ModRevision(known));
    TxnRequest {
        compare: vec![Compare { target: 2, key: bytes(key), operand, ..Default::default() }],
        success: ops([put(key, value)]),
        failure: ops([Request::Range(RangeRequest { key: bytes(key), ..Default::default() })]),
    }
}

pub(super) fn results(done: TxnResponse) -> Vec<Response> {
    done.responses.into_iter().map(|op| op.response.unwrap()).collect()
}

/// Returns a key without a lease. The numbers are `create_revision`, `mod_revision` and `version`.
pub(super) fn kv(key: &str, value: &str, [create_revision, mod_revision, version]: [i64; 3]) -> KeyValue {
    KeyValue { key: bytes(key), value: bytes(value), create_revision, mod_revision, version, lease: 0 }
}

/// Returns the event of a delete, without the previous record.
pub(super) fn deleted(key: &str, revision: i64) -> Event {
    Event { kind: 1, kv: Some(kv(key, "", [0, revision, 0])), prev_kv: None }
}

pub(super) fn revisions(events: &[Event]) -> Vec<i64> {
    events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision).collect()
}
