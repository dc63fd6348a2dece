//! `add`, `append`, `patch` and `txn`, lists by name, and `delete --prefix`.

use serde_json::{Value, json};

use super::terminal::Terminal;
use crate::harness::{Cluster, HEAL, Output, eventually, quoring_with_stdin};

async fn feed(cluster: &Cluster, line: &str, stdin: &[u8]) -> Output {
    let server = format!("http://127.0.0.1:{}", cluster.any().port);
    let args: Vec<_> = line.split(' ').chain(["--server", &server]).collect();
    quoring_with_stdin(cluster.dir.path(), &args, stdin).await
}

#[tokio::test]
async fn updates_and_transactions_change_all_or_nothing() {
    let cluster = Cluster::shared().await;
    let run = async |line: &str| feed(cluster, line, b"").await;
    let says = async |line: &str, text: &str| assert_eq!(run(line).await.exits(0).stdout, text, "{line}");
    says("add cli-ann -5 --min -5", "-5\n").await;
    run("add cli-ann -1 --min -5").await.exits(1);
    run("add cli-ann 1.5").await.fails(2, &["integer"]);
    for _ in 0..2 {
        says("add cli-ann 55 --idempotency-key cli-once", "50\n").await;
    }
    says("append cli-txn r log a", "OK\n").await;
    feed(cluster, "append cli-txn r log -", b"\r\n").await.exits(0);
    says("get cli-txn r log", "a\r\n").await;
    says(r#"patch cli-json {"z":1.10,"a":2}"#, "OK\n").await;
    feed(cluster, "patch cli-json -", b"\xef\xbb\xbf{\"a\":\r\nnull}").await.exits(0);
    says("get cli-json", r#"{"z":1.10}"#).await;

    let transfer = json!({ "if": [{ "key": "cli-frozen", "exists": false }], "then": [
        { "op": "add", "key": "cli-bob", "by": 30 }, { "op": "add", "key": "cli-ann", "by": -30, "min": 0 },
    ] });
    let saved = format!("\u{feff}{transfer:#}").replace('\n', "\r\n");
    let utf16: Vec<_> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(cluster.dir.path().join("cli-transfer.json"), &utf16).unwrap();
    let done: Value = serde_json::from_str(&run("txn cli-transfer.json").await.exits(0).stdout).unwrap();
    assert_eq!([&done["results"][0]["value"], &done["results"][1]["value"]], ["30", "20"]);
    feed(cluster, "txn -", &utf16).await.fails(1, &["nothing was changed", "operation 1 of 'then'"]);
    says("put cli-frozen x", "OK\n").await;
    run("txn cli-transfer.json").await.fails(1, &["nothing was changed", "condition 0 of 'if'"]);
    feed(cluster, "txn -", b"{\n\"then\": [,]}").await.fails(2, &["not JSON", "line 2"]);

    let script = b"ADD cli-bob -1\nAPPEND cli-bob 0\nCOUNT cli-txn\nTXN {\"then\": [{\"op\": \"get\", \"key\": \"cli-bob\"}]}";
    let shown = feed(cluster, "shell", script).await.exits(0).stdout;
    assert!(shown.starts_with("29\nOK\n1\n") && shown.contains(r#""value":"290""#), "{shown}");
}

#[tokio::test]
async fn names_are_listed_folded_counted_and_deleted() {
    let cluster = Cluster::shared().await;
    let run = async |line: &str| feed(cluster, line, b"").await;
    let says = async |line: &str, text: &str| assert_eq!(run(line).await.exits(0).stdout, text, "{line}");
    for name in ["1", "b%2F2", "b%2F3", "c"] {
        cluster.any().put(format!("/kv/cli:{name}"), name).await.is(200);
        cluster.any().put(format!("/data/cli-tree/{name}/c"), name).await.is(200);
    }
    // A new session has written nothing, so a replica that is behind may answer.
    eventually("the list has all names", HEAL, async || {
        let line = "list --prefix cli: --order name --consistency session --session new";
        let names = run(line).await.exits(0).stdout;
        (names == "cli:1\ncli:b/2\ncli:b/3\ncli:c\n").then_some(()).ok_or(names)
    })
    .await;
    says("list --prefix cli: --delimiter / --reverse --limit 2 --max-stale 1ms", "cli:c\ncli:b/\n").await;
    says("list cli-tree --prefix b --delimiter /", "{\"prefix\":\"b/\"}\n").await;
    let key: Value =
        serde_json::from_str(&run("list --prefix cli:c --values").await.exits(0).stdout).unwrap();
    assert_eq!([&key["key"], &key["value"]], ["cli:c", "c"]);
    run("list --order ring --reverse").await.fails(2, &["--order ring"]);
    run("get cli:c --consistency bounded").await.fails(2, &["--max-stale"]);

    let server = format!("127.0.0.1:{}", cluster.any().port);
    let shown = Terminal::start(&server, "list --prefix cli:").ends().await.1;
    assert_eq!(shown, "cli:1\r\ncli:b/2\r\ncli:b/3\r\ncli:c\r\n");
    run("delete --prefix cli:").await.fails(2, &["nothing was deleted", "--yes"]);
    run("delete --prefix= --table cli-tree --yes").await.fails(2, &["empty --prefix"]);
    for (answer, code, left) in [("\r", 1, "4\n"), ("y\r", 0, "2\n")] {
        let mut terminal = Terminal::start(&server, "delete --prefix cli:b/");
        terminal.until("Delete 2 keys with the prefix \"cli:b/\"? [y/N]").await;
        terminal.press(answer).await;
        assert_eq!(terminal.ends().await.0, Some(code));
        says("list --prefix cli: --count", left).await;
    }
    says("delete --prefix 1 --table cli-tree --yes", "deleted 1 row\n").await;
    says("list cli-tree --count", "3\n").await;
}
