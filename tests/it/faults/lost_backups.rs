//! No scheduled backup is deleted, lost or passed over without a word.

use std::{
    fs,
    path::{Path, PathBuf},
};

use serde_json::Value;

use super::schedules::{back_up, folder, run, stored, until};
use crate::harness::{
    Cluster, HEAL, Spec, decided, eventually, find_tool,
    findings::{until_event, until_gone, until_named},
    free_port, start_tool,
};

async fn start(name: &str) -> Cluster {
    Cluster::start(name, Spec { nodes: 1, shards: 1, ..Spec::both_roles() }).await
}

async fn json(cluster: &Cluster, line: &str) -> Value {
    run(cluster, &format!("{line} --json")).await.exits(0).stdout.parse().unwrap()
}

/// Copies a backup to a name that has its cluster's id, and that the cluster has never used.
pub(super) fn forge(backup: &Path) -> PathBuf {
    let (_, rest) = backup.file_name().unwrap().to_str().unwrap().split_once('-').unwrap();
    let now = humantime::format_rfc3339_millis(std::time::SystemTime::now()).to_string();
    let copy = backup.with_file_name(format!("{}-{rest}", now.replace(['-', ':'], "")));
    fs::create_dir(&copy).unwrap();
    for file in fs::read_dir(backup).unwrap().flatten() {
        fs::copy(file.path(), copy.join(file.file_name())).unwrap();
    }
    copy
}

#[tokio::test]
async fn only_the_operator_has_backups_deleted() {
    let cluster = start("lost-chosen").await;
    let (node, to, key) = (&cluster.nodes[0], cluster.dir.path().join("to"), cluster.dir.path().join("key"));
    fs::write(&key, "1".repeat(64)).unwrap();
    let first = json(&cluster, "backup schedule to --keep 13w --key-file key --now").await;
    run(&cluster, "backup schedule --off").await.exits(0);
    assert_eq!(json(&cluster, "backup schedule to --now").await["schedule"], first["schedule"]);
    // A foreign backup keeps the chain that it may build on, so the next backup begins another one.
    let foreign = forge(&folder(&first["last_good"]["to"]));
    let (under_old_key, old) = (folder(&back_up(&cluster).await["to"]), stored(&to));

    fs::write(&key, "2".repeat(64)).unwrap();
    let under_new_key = folder(&back_up(&cluster).await["to"]);
    run(&cluster, "backup schedule --every 1s --keep 1s --no-prune").await.exits(0);
    let name = under_new_key.file_name().unwrap().to_str().unwrap();
    eventually("a dry run lists the backup", HEAL, async || {
        let printed = run(&cluster, "backup schedule --prune --dry-run").await.exits(0).stdout;
        if printed.contains(name) { Ok(()) } else { Err(printed) }
    })
    .await;
    assert!(under_new_key.exists());
    assert!(run(&cluster, "backup schedule --prune").await.exits(0).stderr.contains("this change deletes"));
    until(&cluster, "it prunes", |_| !under_new_key.exists()).await;
    until_event(node, "", "backup", "pruned").await;
    assert!(stored(&to).is_superset(&old));

    for (failure, finding) in [("BackupsForeign", "foreign"), ("BackupKeyChanged", "key")] {
        until_named(node, failure, None).await;
        run(&cluster, &format!("backup schedule --confirm {finding}")).await.exits(0);
        until_gone(node, failure).await;
    }
    until(&cluster, "it prunes under the old key", |_| !under_old_key.exists()).await;
    assert!(foreign.join("complete").exists());
}

#[tokio::test]
async fn the_operator_sees_what_can_be_restored() {
    let cluster = start("lost-seen").await;
    decided(cluster.any().put("/kv/k", "v")).await.is(200);
    let base = folder(&json(&cluster, "backup schedule to --now").await["last_good"]["to"]);
    assert_eq!(folder(&back_up(&cluster).await["base"]), base);
    fs::remove_dir_all(&base).unwrap();
    run(&cluster, "backup verify to --at now").await.exits(1).names("its base");
    let whole = back_up(&cluster).await;
    let listed = json(&cluster, "backup list to").await;
    let chains: Vec<_> = listed["backups"].as_array().unwrap().iter().map(|it| &it["chain"]).collect();
    assert_eq!(chains, ["missing", "broken", "whole"]);
    until_named(&cluster.nodes[0], "BackupsLost", None).await;
    until(&cluster, "the reach has shrunk", |it| {
        it["restorable_since"].as_str() > listed["backups"][1]["time"].as_str()
    })
    .await;
    run(&cluster, "backup schedule --confirm gap --now").await.exits(0);
    until_gone(&cluster.nodes[0], "BackupsLost").await;

    // A cluster that has lost its disks backs up its empty state.
    let (empty, own) = (start("lost-seen-empty").await, listed["backups"][2]["cluster"].as_str().unwrap());
    run(&empty, &format!("backup schedule {} --now", base.parent().unwrap().display())).await.exits(0);
    run(&cluster, "backup show to --at now").await.exits(1).names(own);
    let into = format!("restore {} --at now --into kv", base.parent().unwrap().display());
    run(&empty, &into).await.exits(1).names(own);
    let chosen = json(&cluster, &format!("backup show to --at now --of-cluster {own}")).await;
    assert!(
        chosen["place"].as_str().unwrap().contains(own)
            && chosen["moment"].as_str() > whole["moment"].as_str()
    );
}

#[tokio::test]
async fn a_destination_may_move_and_lose_its_mark_but_not_its_newest_backup() {
    let cluster = start("lost-moved").await;
    let moved = cluster.dir.path().join("moved");
    decided(cluster.any().put("/kv/k", "v")).await.is(200);
    run(&cluster, "backup schedule to --now").await.exits(0);
    run(&cluster, "backup schedule --off").await.exits(0);
    fs::rename(cluster.dir.path().join("to"), &moved).unwrap();
    run(&cluster, "backup schedule moved --now").await.exits(0);
    run(&cluster, "backup verify moved --at now").await.exits(0);

    fs::remove_file(moved.join(format!(".quoring-{:08x}", stored(&moved).first().unwrap().cluster))).unwrap();
    let newest = folder(&back_up(&cluster).await["to"]);
    let unlabelled = forge(&newest);
    fs::remove_file(unlabelled.join("verified")).unwrap();
    run(&cluster, "backup show moved --at now").await.exits(1).names("several clusters");
    [unlabelled, newest].iter().for_each(|folder| fs::remove_dir_all(folder).unwrap());
    std::os::unix::fs::symlink(&moved, cluster.dir.path().join("link")).unwrap();
    run(&cluster, "restore link --at now --into kv").await.exits(1).names("was deleted");
}

#[tokio::test]
#[ignore = "needs an outside program: .ci/test release"]
async fn a_foreign_backup_on_s3_is_answered_long_before_the_next_backup_is_due() {
    let Some(rclone) = find_tool("rclone") else { return };
    let mut cluster = Cluster::unstarted("lost-s3", Spec { nodes: 1, shards: 1, ..Spec::both_roles() }).await;
    let to = cluster.dir.path().join("s3/bucket/hourly");
    fs::create_dir_all(&to).unwrap();
    let port = free_port();
    let line = format!("serve s3 s3 --auth-key test,test --dir-cache-time 0s --addr 127.0.0.1:{port}");
    let _server = start_tool(&rclone, &line.split(' ').collect::<Vec<_>>(), cluster.dir.path(), port).await;
    let prefix = format!(
        "env AWS_ENDPOINT_URL=http://127.0.0.1:{port} AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test"
    );
    cluster.nodes[0].set_command_prefix(prefix.split(' ').map(Into::into).collect());
    cluster.restart_all().await;
    decided(cluster.any().put("/kv/k", "v")).await.is(200);
    let first = json(&cluster, "backup schedule s3://bucket/hourly --now").await;
    forge(&to.join(stored(&to).first().unwrap().to_string()));
    until_named(&cluster.nodes[0], "BackupsForeign", None).await;
    until(&cluster, "it has backed up again", |it| it["last_good"]["to"] != first["last_good"]["to"]).await;
}
