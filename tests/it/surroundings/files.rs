//! Scripts, settings and tokens as editors save them, and files that are none of these.

use std::fs;

use super::one_node;
use crate::harness::{Cluster, HEAL, Spec, decided, eventually, quoring, quoring_with_stdin};

/// Returns a text in UTF-16 with a mark, and with lines that end with CR.
fn saved(text: &str) -> Vec<u8> {
    format!("\u{feff}{}", text.replace('\n', "\r")).encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[tokio::test]
async fn every_file_may_be_utf_16_with_any_line_end() {
    let spec = Spec { args: &["--secret-file=secret", "--audit=audit"], ..one_node() };
    let cluster = Cluster::unstarted("saved-files", spec).await;
    let (dir, node) = (cluster.dir.path(), cluster.nodes[0].http());
    fs::write(dir.join("cluster.toml"), saved(&fs::read_to_string(dir.join("cluster.toml")).unwrap()))
        .unwrap();
    fs::write(dir.join("secret"), saved("0123456789abcdef\n")).unwrap();
    cluster.restart_all().await;
    let root = decided(node.call("POST", "/auth/enable")).await.is(200).json()["secret"].take();
    let root = root.as_str().unwrap();
    fs::write(dir.join("token"), saved(&format!("{root}\n"))).unwrap();
    let shell = ["shell", "--token-file=token", &format!("--server=127.0.0.1:{}", node.port)];
    quoring_with_stdin(dir, &shell, &saved("PUT a Zoë\nPUT b 2\n")).await.exits(0);
    node.get("/kv/a").bearer(root).await.says("Zoë");
    node.get("/kv/b").bearer(root).await.says("2");

    // C1 and bidirectional controls in a name do not reach the terminal of the audit log's reader.
    node.call("PATCH", "/data/t/%C2%9B%E2%80%AE")
        .body(saved("{\n\"c\": \"Zoë\"}"))
        .bearer(root)
        .await
        .is(200);
    node.get("/data/t/%C2%9B%E2%80%AE/c").bearer(root).await.says("Zoë");
    eventually("the name is escaped", HEAL, async || {
        let log = fs::read_to_string(dir.join("audit")).unwrap();
        if log.contains(r#""row":"\u009b\u202e""#) { Ok(()) } else { Err(log) }
    })
    .await;

    quoring(dir, &["status", "--config=/dev/zero"]).await.fails(2, &["more than 256 KiB"]);
    quoring(dir, &["get", "a", "--token-file=/dev/zero", shell[2]]).await.fails(2, &["more than 4 KiB"]);
}
