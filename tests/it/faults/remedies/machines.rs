//! Clocks, certificates, disks and descriptors.

use std::fs;

use rustix::{
    fs::{FallocateFlags, fallocate, fstatvfs},
    io::Errno,
};

use super::site::Site;
use crate::harness::{Disk, HEAL, Raw, Role, Spec, WallClock, can_mount, decided, eventually, quoring};

/// Limit on the descriptors of one worker.
const DESCRIPTORS: usize = 320;

/// The only node of this cluster is a further problem throughout.
#[tokio::test]
async fn times_files_and_backups_are_fixed() {
    let site = Site::unstarted("remedy-files", Spec { nodes: 1, ..Spec::both_roles() }).await;
    site.clock.is_ahead(3_600);
    site.open().await;
    let (root, node) = (site.cluster.dir.path(), site.node(0));
    for key in 0..8 {
        site.until_passes(&format!("put {key} x --ttl 1h")).await;
    }
    node.kill();
    site.clock.is_ahead(0);
    node.start();
    site.until_passes("list").await;
    site.follow(&site.see_among(2, "clocks that were ahead", 0).await).await;

    quoring(root, &["cert", "node", "127.0.0.1", "localhost", "--renew", "--days=1"]).await.exits(0);
    node.hang_up();
    site.see("CertificateExpiring", 0).await;
    site.follow(&site.see_among(2, "CertificateAboutToExpire", 0).await).await;

    let (key, aside) = (root.join("tls/node.key"), root.join("aside"));
    fs::rename(&key, &aside).unwrap();
    let commands = site.see_among(2, "CannotRestart", 0).await;
    fs::rename(&aside, &key).unwrap();
    site.follow(&commands).await;

    let backups = site.desk.join("backups");
    fs::create_dir(&backups).unwrap();
    site.until_passes("backup schedule backups --every 2s --keep 1h --now").await;
    assert!(site.until_passes("status").await.contains(" ago, to "));
    fs::rename(&backups, &aside).unwrap();
    fs::write(&backups, "").unwrap();
    site.see("BackupFailed", 0).await;
    let commands = site.see_among(2, "BackupOverdue", 0).await;
    fs::remove_file(&backups).unwrap();
    fs::rename(&aside, &backups).unwrap();
    site.follow(&commands).await;
}

#[tokio::test]
#[ignore = "goes through many failures: .ci/test release"]
async fn neglected_machines_are_repaired() {
    let mut site = Site::unstarted("remedy-neglect", Spec { shards: 1, ..Spec::three_workers() }).await;
    let root = site.cluster.dir.path().to_owned();
    let (disks, clock) =
        (["first", "second"].map(|name| Disk::new(&root.join(name))), WallClock::new(&root.join("wrong")));
    site.cluster.nodes[1].add_command_prefix(disks[0].command_prefix());
    site.cluster.nodes[1].add_args(&["--audit=worker-audit.log"]);
    site.cluster.nodes[2].add_command_prefix(disks[1].command_prefix());
    site.cluster.nodes[3]
        .add_command_prefix(vec!["prlimit".into(), format!("--nofile={DESCRIPTORS}").into()]);
    site.open().await;
    let (gateway, token) = (site.node(0).http(), site.token());

    clock.is_ahead(3_600);
    site.add(Role::Worker).set_command_prefix(clock.command_prefix());
    site.node(4).start();
    site.see_outsider("a worker with another time", 4).await;
    clock.is_ahead(0);
    site.until_all_gone().await;
    site.asked = 0;
    clock.is_ahead(3_600);
    site.see("ClockWrong", 4).await;
    site.see("NodeNotReady", 4).await;
    clock.is_ahead(0);
    site.until_all_gone().await;
    for command in ["drain --wait", "remove"] {
        site.until_passes(&format!("{command} {} --yes", site.node(4).id())).await;
    }
    site.node(4).kill();

    disks[0].hang();
    for _ in 0..260 {
        decided(gateway.put("/kv/missed", "").bearer(&token)).await.is(200);
    }
    site.see("ReplicaLagging", 1).await;
    disks[0].heal();
    site.until_all_gone().await;

    // The log and the audit log, which lie beside the directory of data.
    disks[0].fail(Errno::NOSPC, "w", "-neglect/worker-");
    site.node(1).http().put("/kv/unaudited", "").bearer(&token).await;
    let commands = [site.see("AuditLogFailing", 1).await, site.see("LogLinesDropped", 1).await].concat();
    site.paste_all(&commands).await;
    disks[0].mend();

    let mut idle = Vec::new();
    for _ in 0..DESCRIPTORS {
        idle.push(Raw::connect(site.node(3).port).await);
    }
    site.see("ConnectionsRefused", 3).await;
    drop(idle);

    for disk in &disks {
        disk.set_slow(true);
    }
    for _ in 0..8 {
        let timed = decided(gateway.put("/kv/slow", "").bearer(&token).header("prefer", "timing")).await;
        assert!(timed.header("server-timing").is_some());
    }
    site.see("SlowSyncs", 2).await;
    site.see("SlowCommits", 2).await;
    for disk in &disks {
        disk.set_slow(false);
    }
    site.until_passes("put slow x").await;
    site.skip_an_hour();
    site.until_all_gone().await;
}

#[tokio::test]
#[ignore = "waits for a job to keep failing: .ci/test release"]
async fn jobs_recover_with_their_shard() {
    let mut site = Site::unstarted("remedy-jobs", Spec { shards: 1, ..Spec::three_workers() }).await;
    let disk = Disk::new(&site.cluster.dir.path().join("disk"));
    site.cluster.nodes[1..].iter_mut().for_each(|worker| worker.add_command_prefix(disk.command_prefix()));
    site.open().await;
    decided(site.node(0).http().call("POST", "/leases?ttl=100s").bearer(&site.token())).await.is(201);
    disk.hang();
    eventually("jobs fail", 2 * HEAL, async || site.check("JobsFailing", 1, None).await).await;
    disk.heal();
    site.until_all_gone().await;
}

#[tokio::test]
#[ignore = "goes through many failures: .ci/test release"]
async fn bad_disks_are_given_up() {
    if !can_mount() {
        return;
    }
    let spec = Spec { coordinators: 2, nodes: 1, workers: 2, ..Spec::default() };
    let mut site = Site::unstarted("remedy-disks", spec).await;
    let disk = Disk::new(&site.cluster.dir.path().join("disk"));
    site.cluster.nodes[3].add_command_prefix(disk.command_prefix());
    // Only that worker sees its disk; the link leads there from outside.
    let mount = r#"mkdir -p "$0" && mount -t tmpfs -o size=256m tmpfs "$0" &&
        ln -s "/proc/$$/root$0" small-disk && exec "$@""#;
    let prefix = ["unshare", "--map-root-user", "--mount", "sh", "-c", mount].map(Into::into);
    let prefix = prefix.into_iter().chain([site.node(2).dir.clone().into()]).collect();
    site.cluster.nodes[2].add_command_prefix(prefix);
    site.open().await;

    let commands = site.see("DiskLow", 2).await;
    let filler = fs::File::create(site.cluster.dir.path().join("small-disk/filler")).unwrap();
    let space = fstatvfs(&filler).unwrap();
    fallocate(&filler, FallocateFlags::empty(), 0, space.f_bavail * space.f_frsize * 2 / 3).unwrap();
    assert_eq!(site.see_among(1, "DiskFull", 2).await, commands);
    site.join(Role::Both).await;
    site.paste(&format!("{} --yes", commands[0])).await.exits(0);
    site.node(2).kill();
    site.follow(&commands[1..]).await;
    site.until_gone("NodeDown").await;

    disk.hang();
    for key in 0..8 {
        site.until_passes(&format!("put {key} x")).await;
    }
    let commands = site.see_among(1, "DiskStalled", 3).await;
    site.join(Role::Worker).await;
    site.follow(&commands).await;
}
