//! Printed remedies work. On clusters with TLS and tokens, each test causes failures of the table in
//! `harness/findings.rs`, pastes the commands that `quoring status` prints into a shell, and sees the
//! findings go.

use std::{fs, path::PathBuf};

use rustix::{
    fs::{FallocateFlags, fallocate, fstatvfs},
    io::Errno,
};
use serde_json::{Value, json};

use super::verify::restart_with_value;
use crate::harness::{
    Cluster, Disk, HEAL, Node, Output, Role, Spec, WallClock, can_mount, decided, eventually,
    findings::{commands_in, find_in, kind_of, paste},
    free_port, quoring, set_authority,
};

const SETTINGS: &str = "ping_interval = \"200ms\"\ninactive_after = \"2s\"\nreplace_after = \"1h\"";

/// A cluster, and an operator who asks its first node.
struct Site {
    cluster: Cluster,
    /// The operator's directory. It has no `cluster.toml`, and the names of its files need quotes.
    desk: PathBuf,
    options: String,
}

impl Site {
    async fn start(name: &str, spec: Spec, prepare: impl FnOnce(&mut Cluster)) -> Self {
        let mut cluster =
            Cluster::unstarted(name, Spec { shards: spec.shards.min(2), settings: SETTINGS, ..spec }).await;
        let root = cluster.dir.path().to_owned();
        for args in [&["cert", "ca"][..], &["cert", "node", "127.0.0.1", "localhost"]] {
            quoring(&root, args).await.exits(0);
        }
        cluster.nodes.iter_mut().for_each(secure);
        prepare(&mut cluster);
        cluster.restart_all().await;
        let desk = root.join("desk");
        fs::create_dir(&desk).unwrap();
        fs::copy(root.join("tls/ca.pem"), desk.join("our ca.pem")).unwrap();
        let options = format!("--server https://localhost:{} --ca 'our ca.pem'", cluster.nodes[0].port);
        let mut site = Self { cluster, desk, options };
        fs::write(site.desk.join("root's token"), site.run("auth enable").await.exits(0).stdout).unwrap();
        site.options += " --token-file \"root's token\"";
        site.until_passes("put key kept").await;
        site
    }

    fn token(&self) -> String {
        fs::read_to_string(self.desk.join("root's token")).unwrap().trim().to_owned()
    }

    async fn run(&self, arguments: &str) -> Output {
        paste(&self.desk, &format!("quoring {arguments} {}", self.options)).await
    }

    async fn until_passes(&self, arguments: &str) -> String {
        eventually(arguments, HEAL, async || match self.run(arguments).await {
            Output { code: Some(0), stdout, .. } => Ok(stdout),
            output => Err(format!("{output:?}")),
        })
        .await
    }

    /// Starts a new node, and waits until it is ready.
    async fn join(&mut self, role: Role) {
        self.join_on(role, None).await;
    }

    async fn join_on(&mut self, role: Role, disk: Option<&Disk>) {
        let seed = format!("127.0.0.1:{}", self.cluster.nodes[0].port);
        let mut node = Node::new(self.cluster.dir.path(), role, free_port(), &seed, &[]);
        node.change_role(role, &seed);
        secure(&mut node);
        node.set_command_prefix(disk.map(Disk::command_prefix).unwrap_or_default());
        node.start();
        let wait =
            format!("quoring health --wait 1m --server https://127.0.0.1:{} --ca 'our ca.pem'", node.port);
        self.cluster.nodes.push(node);
        paste(&self.desk, &wait).await.exits(0);
    }

    /// Waits until the status names a failure, and returns the commands of its remedy. It must show this
    /// number of problems in all.
    async fn remedy(&self, failure: &str, failed: usize, problems: usize) -> Vec<String> {
        self.commands(failure, failed, Some(problems)).await
    }

    async fn commands(&self, failure: &str, failed: usize, problems: Option<usize>) -> Vec<String> {
        eventually(failure, HEAL, async || {
            let status = self.run("status").await.stdout;
            assert!(!status.contains(&self.token()));
            let shown = status.matches("\nwarning: ").count() + status.matches("\ncritical: ").count();
            let finding = find_in(&status, failure, &self.cluster.nodes[failed])
                .filter(|_| problems.is_none_or(|it| it == shown));
            finding.map(commands_in).ok_or(status)
        })
        .await
    }

    /// Pastes the commands of a remedy, which must all pass.
    async fn paste_all(&self, failure: &str, commands: &[String]) {
        assert!(!commands.is_empty(), "{failure} has no command");
        for command in commands {
            // A person would be slower than the coordinators, which may not have noticed the failure yet.
            eventually(command, HEAL, async || {
                let mut output = paste(&self.desk, command).await;
                // At a terminal, the command would ask.
                if output.code == Some(2) && output.stderr.contains("--yes") {
                    output = paste(&self.desk, &format!("{command} --yes")).await;
                }
                if output.code == Some(0) { Ok(()) } else { Err(format!("{output:?}")) }
            })
            .await;
        }
    }

    /// Pastes the commands of a remedy, and waits until the finding has gone.
    async fn follow(&self, failure: &str, commands: &[String]) {
        self.paste_all(failure, commands).await;
        eventually(&format!("{failure} has gone"), HEAL, async || {
            let status: Value = serde_json::from_str(&self.until_passes("status --json").await).unwrap();
            let stays =
                status["findings"].as_array().unwrap().iter().any(|it| it["kind"] == kind_of(failure));
            if stays { Err(status["findings"].to_string()) } else { Ok(()) }
        })
        .await;
    }

    /// Gives one replica a wrong value of the key.
    async fn falsify(&self, node: usize, wrong: &str) {
        let node = &self.cluster.nodes[node];
        let read = node.http().get("/kv/key?consistency=stale").bearer(&self.token());
        let until_it_has = async |value: &str| {
            eventually(value, HEAL, async || {
                let text = read.attempt().await.map_err(|why| format!("{why:?}"))?.text();
                if text == value { Ok(()) } else { Err(text) }
            })
            .await;
        };
        until_it_has("kept").await;
        restart_with_value(node, "kept", wrong).await;
        until_it_has(wrong).await;
    }

    /// Starts a comparison of the replicas, and returns the remedy for its result.
    async fn verify(&self, failure: &str) -> Vec<String> {
        decided(self.cluster.nodes[0].http().call("POST", "/cluster/verify").bearer(&self.token())).await;
        self.commands(failure, 0, None).await
    }

    /// Follows a remedy that needs nothing but its commands.
    async fn mend(&self, failure: &str, failed: usize, problems: usize) {
        self.follow(failure, &self.remedy(failure, failed, problems).await).await;
    }
}

fn secure(node: &mut Node) {
    let files = node.log.with_file_name("tls");
    node.set_tls(&files, Some("required"));
    set_authority(node.port, Some(&files.join("ca.pem")));
}

#[tokio::test]
async fn lost_machines_are_replaced_as_printed() {
    let mut site = Site::start("remedy-machines", Spec::both_roles(), |_| {}).await;
    site.cluster.nodes[2].kill();
    let commands = site.remedy("a dead machine", 2, 1).await;
    site.join(Role::Both).await;
    site.follow("a dead machine", &commands).await;

    // A node that starts without the coordinators refuses tokens at once.
    site.cluster.kill_all();
    site.cluster.nodes[0].start();
    let commands = site.remedy("a lost majority with tokens", 1, 1).await;
    site.follow("NoCoordinatorLeader", &commands[..1]).await;
    site.remedy("an unfinished recovery", 1, 2).await;
    site.follow("ShardsUnavailable", &commands[1..]).await;

    site.remedy("too few nodes", 0, 1).await;
    for _ in 0..2 {
        site.join(Role::Both).await;
    }
    site.mend("too few coordinators", 0, 1).await;
    assert_eq!(site.until_passes("get key").await, "kept");
}

/// The only node of this cluster is a further problem throughout.
#[tokio::test]
async fn files_backups_and_times_are_mended_as_printed() {
    let mut clock = None;
    let site = Site::start("remedy-files", Spec { nodes: 1, ..Spec::both_roles() }, |cluster| {
        let clock = clock.insert(WallClock::new(&cluster.dir.path().join("clock")));
        clock.is_ahead(3_600);
        cluster.nodes[0].set_command_prefix(clock.command_prefix());
    })
    .await;
    let (root, node) = (site.cluster.dir.path(), &site.cluster.nodes[0]);
    for key in 0..8 {
        site.until_passes(&format!("put {key} x --ttl 1h")).await;
    }
    node.kill();
    clock.unwrap().is_ahead(0);
    node.start();
    site.until_passes("list").await;
    site.mend("clocks that were ahead", 0, 2).await;

    quoring(root, &["cert", "node", "127.0.0.1", "localhost", "--renew", "--days=1"]).await.exits(0);
    node.hang_up();
    site.mend("CertificateAboutToExpire", 0, 2).await;

    let (key, aside) = (root.join("tls/node.key"), root.join("aside"));
    fs::rename(&key, &aside).unwrap();
    let commands = site.remedy("CannotRestart", 0, 2).await;
    fs::rename(&aside, &key).unwrap();
    site.follow("CannotRestart", &commands).await;

    let backups = site.desk.join("backups");
    fs::create_dir(&backups).unwrap();
    site.until_passes("backup schedule backups --every 2s --keep 1h --now").await;
    assert!(site.until_passes("status").await.contains(" ago, to "));
    fs::rename(&backups, &aside).unwrap();
    fs::write(&backups, "").unwrap();
    let commands = site.remedy("BackupFailed", 0, 2).await;
    fs::remove_file(&backups).unwrap();
    fs::rename(&aside, &backups).unwrap();
    site.follow("BackupFailed", &commands).await;
}

#[tokio::test]
#[ignore = "goes through many failures: .ci/test release"]
async fn lost_backups_and_restored_schedules_are_settled_as_printed() {
    let mut site = Site::start("remedy-backups", Spec { nodes: 1, ..Spec::both_roles() }, |_| {}).await;
    let (node, token) = (&site.cluster.nodes[0], site.token());
    for key in 0..20 {
        decided(node.http().put(format!("/kv/{key}"), vec![b'x'; 200_000]).bearer(&token)).await.is(200);
    }
    site.until_passes("backup create mount/night --detach --bytes-per-second 512KiB").await;
    fs::rename(site.desk.join("mount"), site.desk.join("gone")).unwrap();
    fs::write(site.desk.join("mount"), "").unwrap();
    site.mend("a failed manual backup", 0, 2).await;

    site.until_passes("backup schedule backups --every 1h --keep 1d --now").await;
    site.until_passes("backup create last").await;
    let node = &mut site.cluster.nodes[0];
    node.kill();
    fs::remove_dir_all(&node.dir).unwrap();
    node.add_args(&["--restore"]);
    node.start();
    site.until_passes("restore last").await;
    let choices = site.remedy("a restored schedule", 0, 2).await;
    site.follow("a restored schedule", &choices[..1]).await;
    site.follow("a restored schedule", &choices[1..]).await;
}

#[tokio::test]
#[ignore = "goes through many failures: .ci/test release"]
async fn replicas_are_compared_as_printed() {
    let site = Site::start("remedy-replicas", Spec { coordinators: 1, ..Spec::default() }, |_| {}).await;
    site.falsify(1, "one lie").await;
    site.falsify(2, "another lie").await;
    let commands = site.verify("ReplicasInConflict").await;
    site.until_passes("put key kept").await;
    site.follow("ReplicasInConflict", &commands).await;

    // These two findings tell of the last hour, so they outlast their remedies.
    site.falsify(1, "one lie").await;
    site.paste_all("ReplicaDiverged", &site.verify("ReplicaDiverged").await).await;
    let node = &site.cluster.nodes[3];
    let wait = format!("quoring health --wait 1m --server https://127.0.0.1:{} --ca 'our ca.pem'", node.port);
    let commands = eventually("NodeRestarting", HEAL, async || {
        node.kill();
        node.start();
        paste(&site.desk, &wait).await.exits(0);
        let status = site.run("status").await.stdout;
        find_in(&status, "NodeRestarting", node).map(commands_in).ok_or(status)
    })
    .await;
    site.paste_all("NodeRestarting", &commands).await;
}

#[tokio::test]
#[ignore = "goes through many failures: .ci/test release"]
async fn shards_are_split_and_moved_as_printed() {
    // With small memtables the log is soon compacted, and a new replica needs a snapshot.
    let spec = Spec {
        coordinators: 1,
        workers: 1,
        replication: 1,
        shards: 1,
        args: &["--memtables=12MiB"],
        ..Spec::default()
    };
    let mut site = Site::start("remedy-shards", spec, |_| {}).await;
    let (gateway, token) = (site.cluster.nodes[0].http(), site.token());
    // Each idempotency record has the large value of its row in it.
    for row in (0..58).map(|row: u32| row.to_string()) {
        decided(gateway.put(format!("/kv/{row}"), vec![b'x'; 1 << 20]).bearer(&token)).await.is(200);
        let put = json!({ "op": "put", "table": "other", "row": row, "column": "c", "value": "" });
        let batch = gateway.post("/batch", &json!([{ "op": "get", "key": row }, put]));
        decided(batch.header("idempotency-key", row).bearer(&token)).await.is(200);
    }

    let disk = Disk::new(&site.cluster.dir.path().join("disk"));
    disk.fail(Errno::IO, "ws", "/snapshot/");
    site.join_on(Role::Worker, Some(&disk)).await;
    site.until_passes(&format!("drain {} --yes", site.cluster.nodes[1].id())).await;
    site.paste_all("SnapshotsFailing", &site.commands("SnapshotsFailing", 1, None).await).await;
    assert!(site.desk.join("report.tar.gz").exists());
    let commands = site.commands("MovesStuck", 2, None).await;
    site.join(Role::Worker).await;
    site.follow("MovesStuck", &commands).await;

    // Both halves keep the old records for their ten minutes, so this finding outlasts its remedy.
    site.paste_all("IdempotencyRecordsFull", &site.commands("IdempotencyRecordsFull", 1, None).await).await;
    eventually("the shard is split", HEAL, async || {
        let shards = decided(gateway.get("/cluster").bearer(&token)).await.json()["shards"].take();
        if shards[1].is_object() { Ok(()) } else { Err(shards.to_string()) }
    })
    .await;
}

#[tokio::test]
#[ignore = "goes through many failures: .ci/test release"]
async fn workers_and_coordinators_are_given_up_as_printed() {
    let spec = Spec { coordinators: 4, workers: 1, replication: 1, ..Spec::default() };
    let mut site = Site::start("remedy-roles", spec, |_| {}).await;
    site.cluster.nodes[3].kill();
    site.remedy("NodeDown", 3, 2).await;
    // With the cluster's file, the operator needs no token.
    let file = site.cluster.dir.path().join("cluster.toml");
    let tls = "[tls]\ncert = 'tls/node.pem'\nkey = 'tls/node.key'\nca = 'tls/ca.pem'\n";
    fs::write(&file, fs::read_to_string(&file).unwrap() + tls).unwrap();
    let status = paste(&site.desk, "quoring status --config ../cluster.toml").await.stdout;
    let finding = find_in(&status, "NodeDown", &site.cluster.nodes[3]).expect(&status);
    site.follow("NodeDown", &commands_in(finding)).await;

    site.cluster.nodes[4].kill();
    site.join(Role::Worker).await;
    site.mend("a lost only copy", 4, 1).await;
    for _ in 0..2 {
        site.join(Role::Worker).await;
    }
    site.mend("too few replicas", 0, 1).await;

    site.cluster.nodes[5].kill();
    site.join(Role::Worker).await;
    site.mend("NodeDown", 5, 1).await;
}

#[tokio::test]
#[ignore = "goes through many failures: .ci/test release"]
async fn bad_disks_are_given_up_as_printed() {
    if !can_mount() {
        return;
    }
    let mut disk = None;
    let spec = Spec { coordinators: 2, nodes: 1, workers: 2, ..Spec::default() };
    let mut site = Site::start("remedy-disks", spec, |cluster| {
        let disk = disk.insert(Disk::new(&cluster.dir.path().join("disk")));
        cluster.nodes[3].set_command_prefix(disk.command_prefix());
        // Only that worker sees its disk; the link leads there from outside.
        let mount = r#"mkdir -p "$0" && mount -t tmpfs -o size=256m tmpfs "$0" &&
            ln -s "/proc/$$/root$0" small-disk && exec "$@""#;
        let prefix = ["unshare", "--map-root-user", "--mount", "sh", "-c", mount].map(Into::into);
        let prefix = prefix.into_iter().chain([cluster.nodes[2].dir.clone().into()]).collect();
        cluster.nodes[2].set_command_prefix(prefix);
    })
    .await;
    let filler = fs::File::create(site.cluster.dir.path().join("small-disk/filler")).unwrap();
    let space = fstatvfs(&filler).unwrap();
    fallocate(&filler, FallocateFlags::empty(), 0, space.f_bavail * space.f_frsize * 2 / 3).unwrap();
    let commands = site.remedy("DiskFull", 2, 1).await;
    site.join(Role::Both).await;
    paste(&site.desk, &format!("{} --yes", commands[0])).await.exits(0);
    site.cluster.nodes[2].kill();
    site.follow("NodeDown", &commands[1..]).await;

    disk.unwrap().hang();
    for key in 0..8 {
        site.until_passes(&format!("put {key} x")).await;
    }
    let commands = site.remedy("DiskStalled", 3, 1).await;
    site.join(Role::Worker).await;
    site.follow("DiskStalled", &commands).await;
}
