//! The recipes of docs/guide/recipes.md, behind a proxy that fails the first attempt of every write.
//!
//! Each `sh test` block runs after all `sh recipe` blocks, and must print the `text expect` block below it.

use std::{collections::HashSet, process::Stdio};

use futures_util::future::join_all;
use tokio::process::Command;

use crate::{
    examples::{Example, examples},
    harness::{Cluster, Fate, Proxy, Spec, free_port, plain_curl},
};

const DOCUMENT: &str = include_str!("../../docs/guide/recipes.md");

fn blocks(kind: &str) -> String {
    DOCUMENT.split("```").filter_map(|block| block.strip_prefix(kind)).collect()
}

fn faults() -> impl FnMut(&str) -> Fate {
    let (mut seen, mut requests) = (HashSet::new(), 0);
    move |head| {
        requests += 1;
        if seen.insert(head.to_owned()) && (!head.starts_with("GET") || requests % 2 == 0) {
            // A delayed request that waits would hold up the request that overtakes it.
            let kinds = if head.contains("wait=") { 2 } else { 3 };
            [Fate::LoseAnswer, Fate::Cut, Fate::Delay][seen.len() % kinds]
        } else if requests % 5 == 0 {
            Fate::Overtake
        } else {
            Fate::Pass
        }
    }
}

#[tokio::test]
async fn the_recipes_hold_under_contention_and_lost_answers() {
    let cluster = Cluster::start("recipes", Spec::one()).await;
    let proxy = Proxy::start(cluster.any().port, faults()).await;
    let examples = examples(DOCUMENT);
    assert_eq!(examples.len(), 8);
    let run = async |Example { line, script, expected }: Example| {
        // A service names several nodes, of which the first is down.
        let down = format!("http://127.0.0.1:{} ", free_port());
        let nodes = if script.contains("register") { down } else { String::new() } + &proxy.url;
        let script = blocks("sh recipe") + &script;
        let ran = Command::new("timeout")
            .env("NODE", nodes)
            .envs(plain_curl())
            .current_dir(cluster.dir.path())
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .args(["120", "sh", "-eu", "-c", &script])
            .output()
            .await
            .unwrap();
        assert_eq!(
            String::from_utf8_lossy(&ran.stdout).trim_end(),
            expected,
            "docs/guide/recipes.md:{line}: {ran:?}"
        );
        assert!(ran.status.success(), "docs/guide/recipes.md:{line}: {ran:?}");
    };
    join_all(examples.into_iter().map(|example| Box::pin(run(example)))).await;
    proxy.release().await;
    cluster.any().get("/data/counters/invoices/value").await.says("9");
    cluster.any().get("/kv/accounts/bob").await.says("90");
    // The delayed requests have revived no leader.
    cluster.any().get("/kv/author").await.says("Bob");
    let lock = cluster.any().get("/locks/report").await;
    assert!(lock.status == 404 || lock.json()["value"] == "Bob", "only Bob's lease may still be alive");
}
