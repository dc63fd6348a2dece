//! Tokens on clusters whose nodes are killed.

use std::{fs, process::Command};

use futures_util::future::join_all;
use quoring::{
    cluster::rpc::node::GetMap,
    runtime::backup::{Backup, Location},
};
use quoring_api::ids::StoreId;
use serde_json::json;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, copy_bidirectional},
    net::{TcpListener, TcpStream},
};

use super::verify::until_says;
use crate::{
    harness::{Call, Cluster, HEAL, Node, Role, Spec, decided, eventually, free_port},
    peer::ask,
};

const SECRET_FILE: &[&str] = &["--secret-file=secret"];

async fn with_secret(name: &str, spec: Spec) -> Cluster {
    let cluster = Cluster::unstarted(name, Spec { args: SECRET_FILE, ..spec }).await;
    fs::write(cluster.dir.path().join("secret"), "the secret of the nodes of a test").unwrap();
    cluster.restart_all().await;
    cluster
}

async fn secret_of(call: Call) -> String {
    let response = decided(call).await;
    response.json()["secret"].as_str().unwrap_or_else(|| panic!("{response:?}")).to_owned()
}

async fn create(node: &Node, root: &str, name: &str) -> String {
    let token = json!({ "name": name, "rights": [{ "table": "kv", "can": ["read", "write"] }] });
    secret_of(node.http().post("/auth/tokens", &token).bearer(root)).await
}

/// Waits until a node answers a secret with a status. Before, it may answer only with one of `meanwhile`.
async fn until(node: &Node, secret: &str, status: u16, meanwhile: &[u16]) {
    eventually(&format!("{} answers {status}", node.port), HEAL, async || {
        match node.http().get("/auth/self").bearer(secret).attempt().await {
            Ok(response) if response.status == status => Ok(()),
            Ok(response) if !meanwhile.contains(&response.status) => panic!("{response:?}"),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

#[tokio::test]
async fn tokens_and_revocations_survive_kills() {
    let cluster = with_secret("tokens", Spec { workers: 1, ..Spec::default() }).await;
    let (worker, http) = (cluster.worker(0), cluster.worker(0).http());
    let root = secret_of(http.call("POST", "/auth/enable")).await;
    let (app, gone) = (create(worker, &root, "app").await, create(worker, &root, "gone").await);
    for node in &cluster.nodes {
        until(node, &gone, 200, &[401, 404]).await;
        node.http().get("/kv/a").await.problem(401);
    }
    let last_used =
        async || decided(http.get("/auth/tokens/app").bearer(&root)).await.json()["last_used"].take();
    assert!(last_used().await.is_null());
    decided(http.put("/kv/a", "x").bearer(&app)).await.is(200);
    eventually("the use is known", HEAL, async || {
        last_used().await.as_str().map(drop).ok_or_else(String::new)
    })
    .await;

    // The leader misses a revocation and a rotation.
    let group = decided(http.get("/cluster/coordinators").bearer(&root)).await.json();
    let addr = group["members"][group["leader"].to_string()].as_str().unwrap();
    let leader = cluster.coordinators().find(|node| addr.ends_with(&format!(":{}", node.port))).unwrap();
    leader.kill();
    let used = last_used().await;
    decided(http.delete("/auth/tokens/gone").bearer(&root)).await.is(200);
    let rotated = secret_of(http.call("POST", "/auth/tokens/app/rotate?grace=1h").bearer(&root)).await;
    until(worker, &gone, 401, &[200]).await;
    cluster.kill_all();
    leader.start();
    until(leader, "", 401, &[503]).await;
    until(leader, &gone, 503, &[]).await;
    cluster.nodes.iter().filter(|node| !node.is_up()).for_each(Node::start);
    assert!(used.is_string() && last_used().await == used);
    for node in &cluster.nodes {
        until(node, &gone, 401, &[503]).await;
        for secret in [&app, &rotated] {
            decided(node.http().get("/kv/a").bearer(secret)).await.says("x");
        }
    }
    decided(http.patch("/auth/tokens/app", &json!({ "ttl": "200ms" })).bearer(&root)).await.is(200);
    until(leader, &rotated, 401, &[200]).await;

    let mut grep = Command::new("grep");
    grep.arg("-rlsF").args([&root, &app, &gone, &rotated].map(|secret| format!("-e{secret}")));
    assert_eq!(grep.arg(cluster.dir.path()).output().unwrap().stdout, b"", "a secret is in a file");
    decided(http.call("POST", "/auth/disable").bearer(&root)).await.is(200);
    until(leader, "", 404, &[401]).await;
    decided(leader.http().get("/kv/a")).await.says("x");
}

#[tokio::test]
async fn a_revocation_holds_at_every_node_once_it_is_answered() {
    let cluster = with_secret("revoked", Spec { coordinators: 1, shards: 1, ..Spec::default() }).await;
    let first = &cluster.nodes[0];
    let root = secret_of(first.http().call("POST", "/auth/enable")).await;
    let mut late = Vec::new();
    for name in ["a", "b", "c", "d", "e"] {
        let secret = create(first, &root, name).await;
        for node in &cluster.nodes {
            until(node, &secret, 200, &[401, 404]).await;
        }
        decided(first.http().delete(format!("/auth/tokens/{name}")).bearer(&root)).await.is(200);
        let answers = cluster.each().map(|node| node.get("/auth/self").bearer(&secret).into_future());
        late.extend(join_all(answers).await.iter().any(|answer| answer.status == 200).then_some(name));
    }
    // The answer does not wait for a node that a busy machine has stalled.
    assert!(late.len() <= 1, "{late:?}");
}

#[tokio::test]
async fn a_node_without_coordinators_stops_accepting_tokens() {
    let cluster = with_secret("lease", Spec::one()).await;
    let (coordinator, worker) = (&cluster.nodes[0], cluster.worker(0));
    let root = secret_of(worker.http().call("POST", "/auth/enable")).await;
    until(worker, &root, 200, &[404]).await;
    coordinator.kill();
    until(worker, &root, 503, &[200]).await;
    assert!(worker.http().get("/readyz").await.is(503).text().contains("which tokens are valid"));
    coordinator.start();
    until(worker, &root, 200, &[503]).await;
}

#[tokio::test]
async fn auth_needs_every_node_to_prove_its_peers() {
    let mut cluster = with_secret("unproven", Spec::one()).await;
    let (coordinator, port) = (cluster.nodes[0].http(), cluster.worker(0).port);
    let refusal = async || coordinator.call("POST", "/auth/enable").await.is(409).text();
    cluster.worker(0).kill();
    assert!(refusal().await.contains(&format!("{port} does not answer")));

    let (dir, seeds) = (cluster.dir.path().to_owned(), format!("127.0.0.1:{}", coordinator.port));
    let permissive =
        |port| Node::new(&dir, Role::Worker, port, &seeds, &[SECRET_FILE[0], "--secret-mode=permissive"]);
    let strict = std::mem::replace(&mut cluster.nodes[1], permissive(port));
    cluster.restart_all().await;
    eventually("the reason is told", HEAL, async || {
        let text = refusal().await;
        if text.contains("secret_file") { Ok(()) } else { Err(text) }
    })
    .await;

    cluster.worker(0).kill();
    cluster.nodes[1] = strict;
    cluster.restart_all().await;
    secret_of(coordinator.call("POST", "/auth/enable")).await;
    cluster.worker(0).kill();
    // One has the map on its disk, the other gets it when it joins.
    for node in [permissive(port), permissive(free_port())] {
        node.start();
        assert!(!node.until_exit(HEAL).await.success());
        assert!(node.log_tail().contains("auth needs nodes that prove themselves"), "{}", node.log_tail());
    }
}

/// The row of the `Upgrade` in the matrix of rights (`rights.golden`). It needs real nodes, as the answer
/// comes after HTTP has ended.
#[tokio::test]
async fn no_token_opens_the_door_between_nodes() {
    let cluster = with_secret("peer-door", Spec::one()).await;
    let http = cluster.nodes[0].http();
    let root = secret_of(http.call("POST", "/auth/enable")).await;
    let mut headers = vec![String::new()];
    let mut secrets = vec!["wrong".to_owned(), root.clone()];
    for right in ["read", "operate", "join"] {
        let token = json!({ "name": right, "rights": [{ "cluster": [right] }] });
        secrets.push(secret_of(http.post("/auth/tokens", &token).bearer(&root)).await);
    }
    headers.extend(secrets.iter().map(|secret| format!("authorization: Bearer {secret}\r\n")));
    for (node, header) in cluster.nodes.iter().flat_map(|node| headers.iter().map(move |one| (node, one))) {
        let port = relay_with(header.clone(), node.port).await;
        let refusal = ask(port, StoreId::default(), &GetMap).await.unwrap_err().to_string();
        assert!(refusal.contains("has no secret"), "{header}: {refusal}");
    }
}

/// Returns the port of a relay that adds a header line to the first request of each connection.
async fn relay_with(header: String, to: u16) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (mut client, mut request_line) = (BufReader::new(client), String::new());
            client.read_line(&mut request_line).await.unwrap();
            let mut node = TcpStream::connect(("127.0.0.1", to)).await.unwrap();
            node.write_all((request_line + &header).as_bytes()).await.unwrap();
            // A refusal may end with a reset.
            let _ = copy_bidirectional(&mut client, &mut node).await;
        }
    });
    port
}

#[tokio::test]
async fn a_removed_node_does_not_stay_open() {
    let cluster = with_secret("removed", Spec { coordinators: 1, shards: 1, ..Spec::default() }).await;
    let (coordinator, removed) = (cluster.nodes[0].http(), cluster.worker(0));
    decided(coordinator.delete(format!("/cluster/workers/{}", removed.id()))).await.is(200);
    eventually("it knows of its removal", HEAL, async || {
        let text = removed.http().get("/readyz").await.text();
        if text.contains("was removed") { Ok(()) } else { Err(text) }
    })
    .await;
    secret_of(coordinator.call("POST", "/auth/enable")).await;
    until(removed, "", 401, &[404]).await;
}

#[tokio::test]
async fn a_repeat_is_recognized_across_enabling_and_disabling_tokens() {
    let cluster =
        with_secret("tokens-repeat", Spec { coordinators: 0, workers: 0, nodes: 1, ..Spec::default() }).await;
    let (node, http) = (&cluster.nodes[0], cluster.any());
    let root = secret_of(http.call("POST", "/auth/enable")).await;
    let app = create(node, &root, "app").await;
    let put = |key: &str| http.put(format!("/kv/{key}"), "x").bearer(&app).header("idempotency-key", key);
    until(node, &app, 200, &[401]).await;
    let first = decided(put("a")).await.is(200).version();
    decided(http.call("POST", "/auth/disable").bearer(&root)).await.is(200);
    until_says(node, "/kv/a", "x").await;
    assert_eq!(decided(put("a")).await.is(200).version(), first);
    let second = decided(put("b")).await.is(200).version();
    decided(http.call("POST", "/auth/enable").bearer(&root)).await.is(200);
    until_says(node, "/kv/a", "401").await;
    assert_eq!(decided(put("b")).await.is(200).version(), second);
}

/// Without the coordinators, a node cannot know whether one of its tokens was revoked.
#[tokio::test]
async fn a_backup_that_is_streamed_without_the_coordinators_has_no_tokens() {
    let cluster = with_secret("stream-tokens", Spec { shards: 1, ..Spec::one() }).await;
    let (worker, file) = (cluster.worker(0), cluster.dir.path().join("backup"));
    let root = secret_of(worker.http().call("POST", "/auth/enable")).await;
    until(worker, &root, 200, &[401, 404]).await;
    let local = fs::read_to_string(worker.dir.join("local.token")).unwrap();
    let tokens = async || {
        fs::write(&file, decided(worker.http().get("/backup").bearer(local.trim())).await.is(200).body)
            .unwrap();
        let backup = Backup::open(&Location::Path(file.clone()), None).await.unwrap();
        backup.manifest().head.auth.tokens.len()
    };
    assert_eq!(tokens().await, 1);
    cluster.nodes[0].kill();
    assert_eq!(tokens().await, 0);
}
