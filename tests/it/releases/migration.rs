//! `quoring migrate`, on the killed cluster of the release before cluster version 1.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    net::TcpListener,
    path::{Path, PathBuf},
};

use raft_store::{Options, Store};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use xxhash_rust::xxh3::xxh3_64;

use super::recorded::{check_cells, unpack};
use crate::{
    cli::down::Local,
    harness::{Http, decided, free_port, spawn_quoring},
};

const RELEASE: &str = "6a42cda";

fn worker_dir(local: &Local, index: usize) -> PathBuf {
    local.dir.path().join(format!("data/worker-{}", local.ports[3 + index]))
}

/// Returns the hash of every file of a store.
fn contents(dir: &Path) -> BTreeMap<String, u64> {
    let files = ["wal", "log", "data"].into_iter().flat_map(|part| fs::read_dir(dir.join(part)).unwrap());
    let paths = files.map(|entry| entry.unwrap().path());
    paths.map(|path| (format!("{:?}", path.strip_prefix(dir)), xxh3_64(&fs::read(&path).unwrap()))).collect()
}

async fn start_and_check(local: &Local) {
    local.run(&["up", "--detach", "--wait"]).await.exits(0);
    check_cells(RELEASE, Http::at(local.ports[3])).await;
}

#[tokio::test]
async fn a_refused_cluster_is_migrated_whole_and_its_files_are_kept() {
    let local = unpack(RELEASE).await;
    let (dir, file) = (worker_dir(&local, 1), local.dir.path().join("cluster.toml"));
    let (before, id) = (contents(&dir), fs::read_to_string(dir.join("id")).unwrap());
    local.run(&["up", "--detach"]).await.fails(1, &["quoring migrate"]);
    let port = free_port().to_string();
    local.run(&["worker", &port, dir.to_str().unwrap()]).await.fails(1, &["quoring migrate"]);
    assert_eq!(contents(&dir), before, "the old binary must still open it");

    let running = File::open(dir.join("LOCK")).unwrap();
    running.lock().unwrap();
    local.run(&["migrate"]).await.fails(1, &["a node runs in", "quoring down"]);
    drop(running);
    let taken = TcpListener::bind(("127.0.0.1", local.ports[0])).unwrap();
    local.run(&["migrate"]).await.fails(1, &["another process uses a required port"]);
    drop(taken);
    let elsewhere = local.dir.path().join("elsewhere");
    fs::rename(&dir, &elsewhere).unwrap();
    std::os::unix::fs::symlink(&elsewhere, &dir).unwrap();
    local.run(&["migrate"]).await.fails(1, &["is a link or a mount point", "--to"]);
    fs::remove_file(&dir).unwrap();
    fs::rename(&elsewhere, &dir).unwrap();

    // The old cluster has ignored such changes of its file.
    let text = fs::read_to_string(&file).unwrap().replace("1MiB", "2MiB");
    fs::write(&file, text.replace("[cluster]\n", "[cluster]\npartitioner = \"md5\"\n")).unwrap();
    let said = local.run(&["migrate"]).await.exits(0).stdout;
    for part in ["opening", "reading shard 4", "restoring", "migrated", "before-migration"] {
        assert!(said.contains(part), "{said}");
    }
    local.check_stopped().await;
    assert_eq!(contents(&dir.with_file_name("before-migration").join(dir.file_name().unwrap())), before);
    assert!(!dir.with_file_name("migrating").exists());
    assert!(local.run(&["migrate"]).await.exits(0).stdout.starts_with("nothing to migrate"));

    start_and_check(&local).await;
    let node = Http::at(local.ports[4]);
    let settings = decided(node.get("/cluster/settings")).await.json();
    assert_eq!(
        [&settings["name"], &settings["max_value"], &settings["partitioner"]],
        ["fixture", "1MiB", "xxh3"]
    );
    assert!(decided(node.get("/workers")).await.text().contains(id.trim()));
    // The key is remembered, and was used for another request.
    decided(node.put("/kv/4-0", "other").header("idempotency-key", "swap-4")).await.problem(422);
    local.down().await;
}

#[tokio::test]
async fn a_migration_goes_on_wherever_it_was_killed() {
    let local = unpack(RELEASE).await;
    let dir = worker_dir(&local, 2);
    // The release after it raises the format of a store, and then refuses its records.
    Store::open(Options::at(&dir)).unwrap().shutdown().unwrap();
    let before = contents(&dir);
    for last_line in
        ["opening", "reading shard", "starting the new cluster", "restoring", "the new cluster has"]
    {
        let mut migrate = spawn_quoring(local.dir.path(), &["migrate"]);
        let mut lines = BufReader::new(migrate.stdout.take().unwrap()).lines();
        while let Some(line) = lines.next_line().await.unwrap()
            && !line.starts_with(last_line)
        {}
        migrate.kill().await.unwrap();
        // On a busy machine, the signal may come after the end.
        if last_line == "opening" && !dir.with_file_name("before-migration").exists() {
            assert_eq!(contents(&dir), before);
        }
    }
    local.run(&["migrate"]).await.exits(0);
    local.check_stopped().await;

    // A crash in the middle of the swap leaves this.
    let (data, name) = (dir.parent().unwrap(), dir.file_name().unwrap());
    fs::create_dir_all(data.join("migrating/new")).unwrap();
    fs::rename(&dir, data.join("migrating/new").join(name)).unwrap();
    fs::rename(data.join("before-migration"), data.join("migrating/old")).unwrap();
    fs::write(data.join("migrating/complete"), "").unwrap();
    local.run(&["up", "--detach"]).await.fails(1, &["interrupted", "quoring migrate"]);
    local.run(&["migrate"]).await.exits(0);
    assert_eq!(contents(&data.join("before-migration").join(name)), before);
    start_and_check(&local).await;
    local.down().await;
}

#[tokio::test]
async fn a_backup_is_made_from_a_majority_of_the_workers_and_no_fewer() {
    let local = unpack(RELEASE).await;
    // The first worker has missed the last writes, and the last split.
    let [behind, _, newest] = [0, 1, 2].map(|index| worker_dir(&local, index).to_str().unwrap().to_owned());
    local
        .run(&["migrate", "--to", "backup", "data"])
        .await
        .fails(2, &["data is not the directory of a node"]);
    let refused = local.run(&["migrate", "--to", "backup", &behind]).await.exits(1);
    refused.names("lack a majority");
    let accepted = local.run(&["migrate", "--to", "lossy", "--accept-loss", &behind]).await.exits(0).stdout;
    assert!(accepted.contains("may have lost writes"), "{accepted}");

    let inside = local.dir.path().join("backup/copies");
    fs::create_dir_all(local.dir.path().join("backup")).unwrap();
    fs::rename(&newest, &inside).unwrap();
    let before = contents(&inside);
    local.run(&["migrate", "--to", "backup", &behind, "backup/copies"]).await.exits(0);
    assert_eq!(contents(&inside), before, "a directory inside the place of the backup is left alone");
    fs::remove_dir_all(local.dir.path().join("data")).unwrap();
    local.run(&["restore", "backup"]).await.exits(0);
    check_cells(RELEASE, Http::at(local.ports[3])).await;
    local.down().await;
}
