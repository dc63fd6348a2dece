//! Keyspaces as their operator sees them: routes, commands, gauges and placement. `faults/remedies` has their
//! findings.

use std::{
    collections::BTreeSet,
    fs,
    time::{Duration, Instant},
};

use quoring_api::{format, restore::UPLOAD_FORMAT};
use quoring_core::shard::etcd::Change;
use serde_json::{Value, json};

use super::client::{Etcd, PERMISSION_DENIED, until_error, until_ok};
use crate::{
    cli::down::Local,
    harness::{Call, Cluster, HEAL, Http, Output, Spec, decided, eventually, quoring, set_authority},
};

fn path(name: &str) -> String {
    format!("/cluster/keyspaces/{name}")
}

pub(crate) fn set_quota(node: Http, name: &str, quota: &str) -> Call {
    node.call("PUT", path(name)).json(&json!({ "quota": quota }))
}

pub(crate) fn begin_restore(node: Http, name: &str) -> Call {
    let step = Change::BeginRestore { id: 1, revision: 1, quota_bytes: 1 << 20 };
    node.call("POST", path(name) + "/restore").body(format::encode::<UPLOAD_FORMAT>(&step))
}

async fn run(cluster: &Cluster, line: &str) -> Output {
    quoring(cluster.dir.path(), &line.split(' ').collect::<Vec<_>>()).await
}

/// Waits until the running nodes together have these series, and no other, for the revision of `default`.
async fn until_revision_gauges(cluster: &Cluster, expected: &[&str]) {
    eventually("only the leader has the gauge", HEAL, async || {
        let mut text = String::new();
        for node in cluster.nodes.iter().filter(|node| node.is_up()) {
            text += &node.http().get("/metrics").await.is(200).text();
        }
        let series = "quoring_keyspace_revision{keyspace=\"default\"} ";
        let values: Vec<_> = text.lines().filter_map(|line| line.strip_prefix(series)).collect();
        if values == expected { Ok(()) } else { Err(format!("{values:?}")) }
    })
    .await;
}

#[tokio::test]
async fn bad_names_and_settings_create_nothing() {
    let node = Cluster::shared().await.any();
    for name in ["-a", "a%2Fb", "a%22", "%C3%A9", &"x".repeat(65)] {
        node.put(path(name), "").await.problem(400);
    }
    for body in [r#"{"quota":0}"#, r#"{"quota":"2G"}"#, r#"{"size":1}"#, r#"{"min_revision":-1}"#, "[]"] {
        node.put(path("unmade"), body).await.problem(400);
    }
    let too_high = node.call("PUT", path("unmade")).json(&json!({ "min_revision": u64::MAX }));
    assert_eq!(too_high.clone().query("dry_run=true").await.is(200).json()["verdict"], "refused");
    too_high.await.problem(409);
    assert_eq!(node.put(path("unmade"), "").query("dry_run=true").await.is(200).json()["verdict"], "safe");
    for method in ["GET", "DELETE"] {
        node.call(method, path("unmade")).await.problem(404);
    }
}

#[tokio::test]
async fn a_local_cluster_gains_and_loses_tenants() {
    let local = Local::new("tenants", 1, 1).await;
    let (tls, node) = (local.dir.path().join("data/tls"), Http::at(local.ports[1]));
    local.run(&["up", "--tls", "--wait"]).await.exits(0);
    set_authority(node.port, Some(&tls.join("ca.pem")));
    let flags = local
        .run(&["keyspace", "create", "blue", "--quota=8MiB", "--min-revision=100"])
        .await
        .exits(0)
        .stdout;
    let expected = format!(
        "--etcd-servers=https://127.0.0.1:{},https://127.0.0.1:{}\n--etcd-cafile={dir}/ca.pem\n\
         --etcd-certfile={dir}/blue.pem\n--etcd-keyfile={dir}/blue.key\n",
        node.port,
        local.ports[0],
        dir = tls.canonicalize().unwrap().display()
    );
    assert_eq!(flags, expected);
    let (blue, key) =
        (Etcd::tls(node.port, &tls, Some("blue")).await, fs::read(tls.join("blue.key")).unwrap());
    assert_eq!(until_ok(async || blue.put("k", "v").await).await, 101);

    // A repeat adds the missing token, and keeps all else.
    let root = local.run(&["auth", "enable"]).await.exits(0).stdout;
    let with = async |secret: &str, line: &str| {
        local.run(&line.split(' ').chain(["--token", secret.trim()]).collect::<Vec<_>>()).await
    };
    let run = async |line: &str| with(&root, line).await;
    until_error(PERMISSION_DENIED, "permission denied", async || blue.get("k").await).await;
    assert_eq!(run("keyspace create blue").await.exits(0).stdout, flags);
    assert_eq!(fs::read(tls.join("blue.key")).unwrap(), key);
    assert!(until_ok(async || blue.get("k").await).await.is_some());

    let operator = run("auth token create ops --cluster read,operate").await.exits(0).stdout;
    local.run(&["cert", "ca", "--dir=foreign"]).await.exits(0);
    for (line, code, words) in [
        ("create ops", 1, "other permissions"),
        ("create root", 2, "reserved"),
        ("create ", 2, "needs a name"),
        ("create a@b", 2, "no token can"),
        ("create node", 1, "not valid for the client"),
        ("create node --renew", 1, "belongs to a node"),
        ("create red --dir=none", 1, "check --dir"),
        ("create red --dir=foreign", 1, "no node passes"),
        ("update red --quota=1MiB", 4, "no keyspace red"),
        ("remove red --yes", 4, "no keyspace red"),
    ] {
        run(&format!("keyspace {line}")).await.fails(code, &[words]);
    }
    with(&operator, "keyspace create red").await.fails(1, &["root"]);
    run("keyspace create red --dry-run").await.exits(0);
    assert!(!tls.join("red.pem").exists() && !tls.join("ops.pem").exists());

    run("auth token create late --allow read,write,list:etcd/late --ttl 1s").await.exits(0);
    eventually("an expired token gives no flags", HEAL, async || {
        let output = run("keyspace create late --dry-run").await;
        if output.stderr.contains("expired at") { Ok(output.exits(1)) } else { Err(output.stderr) }
    })
    .await;
    let warning = run("auth token limits blue --table=other=1GiB --dry-run").await.exits(0).stderr;
    assert!(warning.contains("also pass --stored-bytes 0B"), "{warning}");

    // A tenant has no say, and an operator cannot delete what it may not write.
    let tenant = run("auth token rotate blue").await.exits(0).stdout;
    for call in [node.get("/cluster/keyspaces"), set_quota(node, "blue", "1GiB"), node.delete(path("blue"))] {
        decided(call.bearer(tenant.trim())).await.problem(403);
    }
    decided(node.put("/data/etcd%2Fblue/r/c", "beside the quota").bearer(tenant.trim())).await.problem(507);
    with(&operator, "keyspace remove blue --yes").await.exits(1).names("etcd/blue");
    with(&operator, "keyspace update blue --quota=16MiB").await.exits(0);
    run("keyspace remove blue").await.exits(2).names("--yes");
    let list = run("keyspace list").await.exits(0).stdout;
    let words = list.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(list.lines().count() == 2 && words.contains("blue open 131 B 16.00 MiB 1 101 0 "), "{list}");

    run("keyspace remove blue --yes").await.exits(0);
    run("auth token show blue").await.exits(4);
    until_error(PERMISSION_DENIED, "permission denied", async || blue.get("k").await).await;
    assert!(run("keyspace create blue").await.exits(0).stderr.contains("its old certificates open this one"));
    assert_eq!(until_ok(async || blue.get("k").await).await, None);

    // A removal that has ended halfway can be repeated, and none revokes a namesake.
    decided(node.delete(path("blue")).bearer(root.trim())).await.is(200);
    decided(node.put(path("ops"), "").bearer(root.trim())).await.is(200);
    for (name, code) in [("blue", 4), ("ops", 0)] {
        run(&format!("keyspace remove {name} --yes")).await.exits(0);
        run(&format!("auth token show {name}")).await.exits(code);
    }
    set_authority(node.port, None);
    local.down().await;
}

#[tokio::test]
async fn no_flags_lead_a_tenant_to_the_default_keyspace() {
    let mut cluster = Cluster::unstarted("tenants-unasked", Spec::one()).await;
    run(&cluster, "cert ca").await.exits(0);
    run(&cluster, "cert node 127.0.0.1").await.exits(0);
    let tls = cluster.dir.path().join("tls");
    cluster.nodes.iter_mut().for_each(|node| node.set_tls(&tls, Some("permissive")));
    cluster.nodes[0].add_args(&["--tls-client-auth=optional"]);
    cluster.restart_all().await;
    let [asking, other] = [0, 1].map(|index| format!("127.0.0.1:{}", cluster.nodes[index].port));
    let secure = format!("keyspace create blue --ca=tls/ca.pem --server=https://{asking}");
    run(&cluster, &secure).await.fails(1, &[&other, "asks for no client certificate"]);
    run(&cluster, "keyspace create blue").await.fails(1, &["needs TLS"]);
    decided(cluster.any().get(path("blue"))).await.problem(404);
    let flags = run(&cluster, "keyspace create default").await.exits(0).stdout;
    assert_eq!(flags, format!("--etcd-servers=http://{other},http://{asking}\n"));
}

#[tokio::test]
async fn keyspaces_spread_over_the_workers_and_are_reported_where_they_are() {
    const NAMES: usize = 30;
    let spec = Spec { shards: 6, replication: 1, partitioner: "folders", ..Spec::three_workers() };
    let cluster = Cluster::start("tenants-spread", spec).await;
    let node = cluster.nodes[0].http();
    for name in (1..NAMES).map(|number| format!("team-{number}")).chain(["default".into()]) {
        decided(node.put(path(&name), r#"{"min_revision":7}"#)).await.is(200);
    }
    let until_led_by = async |workers: usize| {
        eventually("all workers lead keyspaces", HEAL, async || {
            let all =
                node.get("/cluster/keyspaces").await.is(200).json()["keyspaces"].as_array().unwrap().clone();
            let leaders: Vec<_> = all.iter().filter_map(|it| it["leader"].as_str()).collect();
            let is_spread = leaders.len() == NAMES && BTreeSet::from_iter(leaders).len() == workers;
            if is_spread { Ok(all) } else { Err(format!("{all:?}")) }
        })
        .await
    };
    let leader = |keyspace: &Value| keyspace["leader"].as_str().unwrap().to_owned();
    let first = leader(&until_led_by(3).await[0]);
    until_revision_gauges(&cluster, &["7"]).await;
    decided(node.call("POST", format!("/cluster/workers/{first}/drain"))).await.is(202);
    cluster.until_at_rest().await;
    let all = until_led_by(2).await;
    until_revision_gauges(&cluster, &["7"]).await;
    decided(node.delete(path("default"))).await.is(200);
    until_revision_gauges(&cluster, &[]).await;

    let lost = leader(&all[0]);
    cluster.named(&lost).kill();
    let left: Vec<_> = all.iter().filter(|it| leader(it) != lost).collect();
    eventually("the other keyspaces are listed", HEAL, async || {
        let output = run(&cluster, "keyspace list --json").await.exits(1);
        output.names("did not answer");
        let list: Value = output.stdout.parse().unwrap();
        assert!(list["unavailable_shards"].as_array().unwrap().contains(&all[0]["shard"]), "{list}");
        if list["keyspaces"] == json!(left) { Ok(()) } else { Err(output.stdout) }
    })
    .await;
}

/// No split can divide a keyspace, so its shard stays too large.
#[tokio::test]
async fn the_planner_comes_to_rest_with_a_keyspace_above_the_split_size() {
    /// The coordinator gets many reports, and plans several times, within this time.
    const REST: Duration = Duration::from_secs(4);
    let (settings, args) = ("ping_interval = \"200ms\"\nsplit_size = \"8MiB\"", &["--memtables", "12MiB"]);
    let spec = Spec { shards: 1, auto_shards: true, settings, args, ..Spec::one() };
    let cluster = Cluster::start("tenants-large", spec).await;
    let (node, etcd) = (cluster.any(), Etcd::plain(cluster.any().port).await);
    let value: Vec<u8> = (0..1 << 16).flat_map(|_| rand::random::<u128>().to_le_bytes()).collect();
    for number in 0..24 {
        decided(node.put(path(&format!("small-{number}")), "")).await.is(200);
        until_ok(async || etcd.put(&number.to_string(), &value).await).await;
    }
    let mut seen = (Value::Null, Instant::now());
    eventually("the map stands still", 2 * HEAL, async || {
        let status = cluster.status().await?;
        let shards = status["shards"].as_array().unwrap();
        assert!(shards.len() <= 8, "{status}");
        let has_tried = fs::read_to_string(&cluster.nodes[0].log).unwrap().contains("split a large shard");
        if !has_tried
            || shards.iter().all(|it| it["bytes"].as_u64() < Some(8 << 20))
            || seen.0 != status["epoch"]
        {
            seen = (status["epoch"].clone(), Instant::now());
        }
        if seen.1.elapsed() >= REST { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
    assert_eq!(decided(node.get(path("default"))).await.is(200).json()["keys"], 24);
    assert!(until_ok(async || etcd.get("0").await).await.unwrap().value == value);
}
