//! The directories and the backup of the release with cluster version 3 open as they are.

use super::recorded::{check_cells, check_gains, fixture, unpack};
use crate::{
    cli::down::Local,
    harness::{Http, decided},
    settings::gains,
};

const RELEASE: &str = "dc6ca39";

#[tokio::test]
async fn its_directories_open_unchanged() {
    let local = unpack(RELEASE).await;
    assert!(local.run(&["migrate"]).await.exits(0).stdout.starts_with("nothing to migrate"));
    local.run(&["up", "--detach", "--wait"]).await.exits(0);
    let node = Http::at(local.ports[3]);
    check_cells(RELEASE, node).await;
    decided(node.get("/auth/tokens/reader")).await.is(200);
    assert_eq!(decided(node.get("/cluster")).await.json()["shards"].as_array().unwrap().len(), 4);
    gains::check_refused(node).await;
    decided(node.call("POST", "/cluster/version")).await.is(200);
    check_gains(RELEASE, node).await;
    local.down().await;
}

#[tokio::test]
async fn its_backup_is_restored() {
    let local = Local::new("release-backup", 1, 1).await;
    local.run(&["restore", fixture(RELEASE, "backup").to_str().unwrap()]).await.exits(0);
    let node = Http::at(local.ports[1]);
    check_cells(RELEASE, node).await;
    decided(node.get("/auth/tokens/reader")).await.is(200);
    check_gains(RELEASE, node).await;
    local.down().await;
}
