//! The audit log: what changes something is in it, or does not happen.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::symlink,
    path::Path,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use futures_util::future::join_all;
use rustix::io::Errno;
use serde_json::{Value, json};

use super::tenant::{Tenant, until_status};
use crate::harness::{
    Call, Cluster, Disk, HEAL, Http, Raw, Spec, eventually, free_port, granted, new_lease, quoring,
};

async fn start(name: &str) -> Cluster {
    Cluster::start(name, Spec { nodes: 1, args: &["--audit", "audit.log"], ..Spec::both_roles() }).await
}

/// Returns the whole lines of a log.
fn lines(path: &Path) -> Vec<Value> {
    let text = fs::read_to_string(path).unwrap_or_default();
    let whole = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    whole.map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Waits until a log ends with these lines, without the members that differ between runs.
async fn ends_with(path: &Path, expected: &[&str]) {
    let show = |line: &Value| {
        let keys =
            ["token", "method", "route", "op", "table", "row", "column", "target", "status", "outcome"];
        let members = keys.iter().map(|key| &line[key]).filter(|member| !member.is_null());
        members.map(|member| member.to_string().replace('"', "")).collect::<Vec<_>>().join(" ")
    };
    eventually("the log has the lines", HEAL, async || {
        let mut shown = Vec::new();
        for line in lines(path) {
            shown.push(show(&line));
            shown.extend(line["ops"].as_array().into_iter().flatten().map(show));
        }
        (shown[shown.len().saturating_sub(expected.len())..] == *expected)
            .then_some(())
            .ok_or(shown.join("\n"))
    })
    .await;
}

#[tokio::test]
async fn changes_and_refusals_are_recorded_without_values_or_secrets() {
    let tenant = Tenant::start("audit", 1).await;
    let (node, path) = (tenant.cluster.any(), tenant.cluster.dir.path().join("audit.log"));
    let put = |key| json!({ "op": "put", "key": key, "value": "VALUE" });
    let get = json!({ "op": "get", "table": "shop", "row": "r", "column": "c" });
    let failing = json!({ "op": "delete", "key": "shop-2", "if_version": 9 });
    let message = json!({ "type": "SET", "key": "shop-3", "value": "VALUE" });
    let holds = json!({ "table": "shop", "row": "r", "column": "c", "value": "VALUE" });
    let append = json!({ "op": "append", "table": "shop", "row": "r", "column": "c", "value": "VALUE" });
    let txn = |body: Value| tenant.shop(node.post("/txn", &body));
    let lease = granted(tenant.root(new_lease(node))).await;
    for (call, status) in [
        (tenant.root(node.call("PATCH", format!("/leases/{lease}?ttl=2h"))), 200),
        (tenant.root(node.put(format!("/locks/a/b?lease={lease}"), "VALUE")), 200),
        (tenant.root(node.get("/locks/a/b")), 200),
        (tenant.root(node.get("/watch/bank")), 200),
        (tenant.shop(node.delete("/locks/a/b?token=1")), 403),
        (tenant.root(node.delete(format!("/locks/a/b?lease={lease}"))), 200),
        (tenant.shop(node.delete(format!("/leases/{lease}"))), 404),
        (tenant.root(node.post("/auth/tokens", &json!({ "name": "new", "rights": [] }))), 201),
        (tenant.shop(node.put("/data/shop/a%0Ab/c", "VALUE")), 200),
        (tenant.shop(node.get("/data/shop/a%0Ab/c")), 200),
        (tenant.shop(node.get("/data/shop/none")), 404),
        (tenant.shop(node.post("/batch", &json!([get]))), 200),
        (tenant.shop(node.get("/data/bank/r")), 403),
        (node.put(format!("/kv/{}", "k".repeat(65)), "VALUE"), 401),
        (node.delete("/kv/k").header("origin", "https://other.example"), 403),
        (tenant.shop(node.post("/batch", &json!([get, put("shop-1"), failing]))), 200),
        (tenant.shop(node.post("/batch", &json!([put("shop-1"), put("bank")]))), 403),
        (tenant.shop(node.post("/message", &message)), 200),
        (tenant.shop(node.call("PATCH", "/data/shop/r/c?op=append").body("VALUE")), 200),
        (tenant.shop(node.call("PATCH", "/data/shop/r/c?op=add").body("1")), 409),
        (txn(json!({ "then": [get] })), 200),
        (txn(json!({ "if": [holds], "then": [get, put("shop-4"), append] })), 200),
        (txn(json!({ "if": [holds], "then": [put("shop-4"), append] })), 412),
        (txn(json!({ "then": [put("shop-4"), put("bank")] })), 403),
        (tenant.shop(node.delete("/data/shop?prefix=r")), 200),
        (tenant.root(node.get("/ping?id=w&port=9")), 200),
        (tenant.root(node.get(format!("/auth/tokens/{}/rotate", tenant.secrets[1]))), 405),
        (tenant.root(node.call("POST", "/plan/none/apply")), 404),
        (tenant.root(node.post("/cluster/recover", &json!({ "give_up": [7, 8], "shards": [9] }))), 404),
    ] {
        call.await.is(status);
    }
    let renewed = format!("root PATCH /leases/{{id}} {lease} 200 applied");
    let expected = [
        renewed.as_str(),
        "root PUT /locks/{name} locks a/b 200 applied",
        "shop DELETE /locks/{name} locks a/b 403 none",
        "root DELETE /locks/{name} locks a/b 200 applied",
        &format!("shop DELETE /leases/{{id}} {lease} 404 none"),
        "root POST /auth/tokens new 201 applied",
        r"shop PUT /data/{table}/{row}/{column} shop a\nb c 200 applied",
        "shop GET /data/{table}/{row} bank r 403 none",
        &format!("PUT /kv/{{key}} kv {}… 401 none", "k".repeat(64)),
        "DELETE /kv/{key} kv k 403 none",
        "shop POST /batch 200 applied",
        "put kv shop-1 value 200 applied",
        "delete kv shop-2 value 412 none",
        "shop POST /batch put kv bank value 403 none",
        "shop POST /message put kv shop-3 200 applied",
        "shop PATCH /data/{table}/{row}/{column} append shop r c 200 applied",
        "shop PATCH /data/{table}/{row}/{column} add shop r c 409 none",
        "shop POST /txn 200 applied",
        "put kv shop-4 value 200 applied",
        "append shop r c 200 applied",
        "shop POST /txn 412 none",
        "put kv shop-4 value 412 none",
        "append shop r c 412 none",
        "shop POST /txn put kv bank value 403 none",
        r"shop DELETE /data/{table} shop prefix \r\ 200 applied",
        "root GET /ping w 200 applied",
        "root GET /auth/tokens/{name}/rotate 405 none",
        "root POST /plan/{id}/apply 404 none",
        "root POST /cluster/recover recover shards [9], give up nodes [7,8] 404 none",
    ];
    ends_with(&path, &expected).await;
    assert!(lines(&path).iter().any(|line| line["route"] == "/leases" && line["status"] == 201));
    let [.., result, other] = &lines(&path)[..] else { unreachable!() };
    assert!(result["id"] != other["id"]);
    assert!(result["peer"].as_str().unwrap().starts_with("127.0.0.1:"));
    humantime::parse_rfc3339(result["time"].as_str().unwrap()).unwrap();
    let text = fs::read_to_string(path).unwrap();
    assert!(!text.contains("VALUE") && !tenant.secrets.iter().any(|secret| text.contains(secret)));
}

/// Returns a well-formed request of each operation in the table of routes that changes something.
async fn every_change(node: Http, lease: &str) -> Vec<Call> {
    let plan = node.post("/plan", &json!({ "split": [1] })).await.is(200).json();
    let mut calls = vec![node.get("/ping?id=unlogged&port=9"), node.get("/backup")];
    calls.push(node.call("PATCH", "/kv/k?op=append").body("x"));
    for (template, item) in node.get("/openapi.json").await.json()["paths"].as_object().unwrap() {
        let path = template.replace("/plan/{id}/apply", plan["apply"].as_str().unwrap());
        let path = path.replace("/leases/{id}", &format!("/leases/{lease}"));
        let path = path.replace("{key}", "k").replace(['{', '}'], "");
        let is_range = matches!(template.as_str(), "/kv" | "/data/{table}");
        let path = if is_range { format!("{path}?all=true") } else { path };
        let body = match template.as_str() {
            "/plan" => continue,
            "/batch" => json!([{ "op": "delete", "key": "k" }]),
            "/txn" => json!({ "then": [{ "op": "delete", "key": "k" }] }),
            "/message" => json!({ "type": "DELETE", "key": "k" }),
            "/auth/tokens" => json!({ "name": "new", "rights": [] }),
            "/backups/schedule" => json!({ "to": "file:///dev/null/backup", "every": "1h", "keep": "1d" }),
            "/backups" => json!({ "to": "file:///dev/null/backup" }),
            "/cluster/recover" => json!({ "give_up": [] }),
            _ => json!({}),
        };
        let methods = ["PUT", "POST", "PATCH", "DELETE"].into_iter();
        let methods = methods.filter(|method| item.get(method.to_lowercase()).is_some());
        calls.extend(methods.map(|method| {
            let call = match template.as_str() {
                "/leases" | "/leases/{id}" if method != "DELETE" => node.call(method, &path).query("ttl=1h"),
                "/locks/{name}" => node.call(method, &path).query(&format!("lease={lease}")),
                "/cluster/settings" => node.call(method, &path).header("if-match", "*"),
                _ if template.starts_with("/plan") => node.call(method, &path).header("if-match", "*"),
                _ => node.call(method, &path),
            };
            let is_touch =
                method == "PATCH" && (template.ends_with("{column}") || template.ends_with("{key}"));
            if is_touch || template.starts_with("/leases") { call } else { call.json(&body) }
        }));
    }
    assert!(calls.len() > 30);
    calls
}

#[tokio::test]
async fn nothing_changes_while_the_log_cannot_be_written() {
    let cluster = start("audit-full").await;
    let (node, dir) = (cluster.any(), cluster.dir.path());
    let path = dir.join("audit.log");
    node.put("/kv/k", "old").await.is(200);
    let lease = granted(new_lease(node)).await;
    fs::rename(&path, dir.join("audit.1")).unwrap();
    symlink("/dev/full", &path).unwrap();
    cluster.nodes[0].hang_up();
    until_status(node.put("/kv/probe", ""), 503).await;
    for call in every_change(node, &lease).await {
        assert!(call.await.problem(503)["detail"].as_str().unwrap().contains("audit log"));
    }
    assert_eq!(node.post("/batch", &json!([{ "op": "get", "key": "k" }])).await.json()[0]["value"], "old");
    let snapshot = node.post("/txn", &json!({ "then": [{ "op": "get", "key": "k" }] })).await.is(200);
    assert_eq!(snapshot.json()["results"][0]["value"], "old");
    assert_eq!(node.post("/message", &json!({ "type": "GET", "key": "k" })).await.json()["value"], "old");
    assert!(!node.get("/workers").await.is(200).text().contains("unlogged"));
    node.get("/watch/kv").await.is(200);
    node.get(format!("/leases/{lease}")).await.is(200);
    node.get("/locks/name").await.problem(404);
    let only_planned = node.post("/cluster/recover", &json!({})).await;
    assert!(!only_planned.text().contains("audit log"), "{only_planned:?}");

    fs::remove_file(&path).unwrap();
    until_status(node.put("/kv/k", "new"), 200).await;
    ends_with(&path, &["PUT /kv/{key} kv k 200 applied"]).await;

    let args = ["serve", &free_port().to_string(), "other", "--audit", "missing/audit.log"];
    quoring(dir, &args).await.fails(1, &["missing/audit.log"]);
}

#[tokio::test]
async fn a_node_starts_with_a_torn_log_on_a_full_disk() {
    let mut cluster = start("torn-line").await;
    let (node, disk) = (cluster.any(), Disk::new(cluster.dir.path()));
    node.put("/kv/k", "old").await.is(200);
    cluster.kill_all();
    fs::write(cluster.dir.path().join("audit.log"), "torn").unwrap();
    disk.fail(Errno::NOSPC, "w", "audit.log");
    cluster.nodes[0].set_command_prefix(disk.command_prefix());
    cluster.restart_all().await;
    node.put("/kv/k", "new").await.problem(503);
    assert_eq!(until_status(node.get("/kv/k"), 200).await.text(), "old");
    disk.mend();
    until_status(node.put("/kv/k", "new"), 200).await;
}

#[tokio::test]
async fn neither_hanging_up_nor_a_kill_hides_a_change() {
    let cluster = start("audit-kill").await;
    let (node, path) = (cluster.any(), cluster.dir.path().join("audit.log"));
    let request = "PUT /kv/gone HTTP/1.1\r\nhost: localhost\r\ncontent-length: 1\r\n\r\nx";
    Raw::connect(cluster.nodes[0].port).await.send(request).await;
    ends_with(&path, &["PUT /kv/{key} kv gone 200 applied"]).await;

    let next = AtomicUsize::new(0);
    let write = async |_| {
        while node.put(format!("/kv/{}", next.fetch_add(1, Relaxed)), "x").attempt().await.is_ok() {
            if next.load(Relaxed) > 300 {
                cluster.kill_all();
            }
        }
    };
    join_all((0..32).map(write)).await;
    cluster.restart_all().await;
    let puts: Vec<_> = lines(&path).into_iter().filter(|line| line["method"] == "PUT").collect();
    let logged: BTreeSet<_> = puts.iter().map(|line| line["row"].to_string()).collect();
    assert_eq!(logged.len(), puts.len());
    let stored = until_status(node.get("/kv"), 200).await.json();
    let stored: BTreeSet<_> =
        stored["keys"].as_array().unwrap().iter().map(|key| key["key"].to_string()).collect();
    assert!(stored.len() > 200 && stored.is_subset(&logged), "{:?}", &stored - &logged);
}
