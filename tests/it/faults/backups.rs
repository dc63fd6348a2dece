//! Backups while nodes are killed, and to places that fail.

use std::{
    collections::BTreeSet,
    fs,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use futures_util::future::join_all;
use quoring::runtime::backup::{Backup, Head, Location, Sink, Writer};
use quoring_api::ids::KeyRange;
use quoring_core::shard::keys;
use rand::Rng as _;
use rustix::io::Errno;
use serde_json::{Value, json};

use crate::harness::{Cluster, Disk, HEAL, Http, Load, START, Spec, decided, eventually, quoring};

/// Values that make an export last: several chunks in each of two shards.
const BALLAST_VALUES: usize = 32;
const BALLAST_BYTES: usize = 256 << 10;

/// A rate at which that takes four seconds.
const SLOW: usize = BALLAST_VALUES * BALLAST_BYTES / 4;

async fn fill(node: Http) {
    for key in 0..BALLAST_VALUES {
        let mut value = vec![0; BALLAST_BYTES];
        rand::rng().fill_bytes(&mut value);
        decided(node.put(format!("/data/ballast/{key}/c"), value)).await.is(200);
    }
}

fn url(dir: &Path, name: &str) -> String {
    format!("file://{}/{name}", dir.display())
}

/// Requests a backup, and returns the path of its job.
async fn begin(node: Http, to: String, rate: Option<usize>) -> String {
    let response = node.post("/backups", &json!({ "to": to, "bytes_per_second": rate })).await.is(202);
    response.header("location").unwrap().to_owned()
}

async fn until(node: Http, job: &str, holds: impl Fn(&Value) -> bool) -> Value {
    eventually(job, START, async || {
        let job = decided(node.get(job)).await.is(200).json();
        assert!(holds(&job) || job["state"] == "running", "{job}");
        if holds(&job) { Ok(job) } else { Err(job.to_string()) }
    })
    .await
}

async fn until_exporting(node: Http, job: &str) -> Value {
    until(node, job, |job| job["progress"]["bytes_read"] != 0).await
}

pub(super) async fn until_done(node: Http, job: &str) -> Value {
    until(node, job, |job| job["state"] == "done").await
}

/// Waits until a worker has applied all that is committed now. These rows cover all shards.
async fn until_caught_up(worker: Http) {
    let rows = (0..8).map(|row| async move {
        let path = format!("/data/markers/{row}/c");
        decided(worker.put(&path, "")).await.is(200);
        eventually("the worker has caught up", HEAL, async || {
            let response = worker.get(format!("{path}?consistency=stale")).await;
            if response.status == 200 { Ok(()) } else { Err(response.text()) }
        })
        .await;
    });
    join_all(rows).await;
}

/// Verifies a backup, and returns the rows of a table, whose names are numbers.
async fn rows(url: &str, table: &str) -> BTreeSet<usize> {
    let (mut backup, mut rows) = (Backup::open(&url.parse().unwrap(), None).await.unwrap(), BTreeSet::new());
    let visit = |key: &[u8]| {
        let name = keys::read_cell(key).unwrap();
        assert!(name.table != table || rows.insert(name.row.parse().unwrap()), "{name:?} twice");
    };
    backup.verify(visit).await.unwrap();
    rows
}

/// Writes the rows 0, 1, 2… of all shards, each after the answer to the last. Any moment has no gap in them.
struct Chain(Arc<AtomicUsize>);

impl Chain {
    fn start(node: Http) -> Self {
        let chain = Self(Arc::default());
        let length = Arc::downgrade(&chain.0);
        tokio::spawn(async move {
            let mut pace = tokio::time::interval(std::time::Duration::from_millis(10));
            while let Some(length) = length.upgrade() {
                pace.tick().await;
                pace.reset();
                let response = node.put(format!("/data/chain/{}/c", length.load(SeqCst)), "").attempt().await;
                length.fetch_add(response.is_ok_and(|response| response.status == 200).into(), SeqCst);
            }
        });
        chain
    }

    fn length(&self) -> usize {
        self.0.load(SeqCst)
    }

    /// Checks that a backup has all ballast, and an unbroken chain of at least this length.
    async fn check(url: &str, least: usize) {
        assert_eq!(rows(url, "ballast").await.len(), BALLAST_VALUES, "{url}");
        let chain = rows(url, "chain").await;
        assert!(
            chain.len() >= least && chain.iter().copied().eq(0..chain.len()),
            "{url}, {least}: {chain:?}"
        );
    }
}

#[tokio::test]
async fn backups_show_one_moment_whichever_node_is_killed() {
    let cluster = Cluster::start("backup-kills", Spec { shards: 2, ..Spec::default() }).await;
    let (dir, node) = (cluster.dir.path(), cluster.nodes[0].http());
    fill(node).await;
    let (chain, load) = (Chain::start(node), Load::start("backup", 1, &[node.port]));
    load.until_more(20).await;

    // A shard's leader is silent during the cut, and then dies.
    let (least, (leader, _)) = (chain.length(), cluster.leader_and_followers("a").await);
    leader.pause();
    let job = begin(node, url(dir, "cut"), None).await;
    leader.kill();
    until_done(node, &job).await;
    Chain::check(&url(dir, "cut"), least).await;
    cluster.restart_all().await;

    // During the export the last shard splits, and two of its three replicas die.
    let (least, last) = (chain.length(), cluster.shards().await[1]);
    let job = begin(node, url(dir, "export"), Some(SLOW)).await;
    let moment = until_exporting(node, &job).await["moment"].take();
    until_caught_up(leader.http()).await;
    cluster.split(last, "").await;
    cluster.workers().filter(|worker| worker.port != leader.port).for_each(|worker| worker.kill());
    assert_eq!(until_done(node, &job).await["moment"], moment);
    Chain::check(&url(dir, "export"), least).await;
    cluster.restart_all().await;

    // One runner dies, and another one returns when its job was taken over.
    let (least, dead, zombie) = (chain.length(), &cluster.nodes[1], cluster.worker(0));
    let completed = begin(dead.http(), url(dir, "completed"), Some(1)).await;
    let unshared = begin(dead.http(), url(dir, "unshared"), Some(1)).await;
    let of_dead = begin(dead.http(), url(dir, "dead"), Some(SLOW)).await;
    let of_zombie = begin(zombie.http(), url(dir, "zombie"), Some(SLOW)).await;
    until_exporting(node, &of_dead).await;
    dead.kill();
    zombie.pause();
    fs::rename(dir.join("unshared"), dir.join("another-machine")).unwrap();
    complete_unreported(dir, &completed).await;
    until(node, &of_zombie, |job| job["attempt"] != 1).await;
    zombie.resume();
    until_done(node, &completed).await;
    until(node, &unshared, |job| job["state"] == "failed").await;
    assert!(!dir.join("unshared").exists());
    for (job, name) in [(of_dead, "dead"), (of_zombie, "zombie")] {
        assert_ne!(until_done(node, &job).await["attempt"], 1);
        Chain::check(&url(dir, name), least).await;
    }
    cluster.restart_all().await;

    for node in [dead, zombie] {
        let least = chain.length();
        fs::write(dir.join("stream"), decided(node.http().get("/backup")).await.is(200).body).unwrap();
        Chain::check(&url(dir, "stream"), least).await;
    }
    drop(chain);
    load.verify(&cluster).await;
}

/// Leaves what a runner leaves that dies between the end of its backup and its last report.
async fn complete_unreported(dir: &Path, job: &str) {
    let other = Backup::open(&Location::Path(dir.join("cut")), None).await.unwrap();
    let head = Head { id: job.replace("/backups/", ""), ..other.manifest().head.clone() };
    let sink = Sink::create(&Location::Path(dir.join("completed"))).await.unwrap();
    let mut writer = Writer::new(sink, head, None, None).unwrap();
    writer.begin_shard(KeyRange::FULL).await.unwrap();
    writer.finish().await.unwrap();
}

#[tokio::test]
async fn backups_that_fail_say_why_and_leave_nothing() {
    let mut cluster =
        Cluster::unstarted("backup-sinks", Spec { nodes: 1, shards: 2, ..Spec::both_roles() }).await;
    let disk = Disk::new(cluster.dir.path());
    cluster.nodes[0].set_command_prefix(disk.command_prefix());
    cluster.restart_all().await;
    let (dir, node) = (cluster.dir.path(), cluster.any());
    let server = format!("--server=http://127.0.0.1:{}", node.port);
    let cli = async |args: &[&str]| quoring(dir, &[&["backup", &server], args].concat()).await;
    fill(node).await;

    disk.fail(Errno::NOSPC, "w", "1.part");
    cli(&["create", "first"]).await.fails(1, &["No space left", "its disk"]);
    assert_eq!(fs::read_dir(dir.join("first")).unwrap().count(), 0);
    disk.mend();
    let first: Value =
        serde_json::from_str(&cli(&["create", "first", "--json"]).await.exits(0).stdout).unwrap();
    let first = first["id"].as_str().unwrap();
    cli(&["cancel", first]).await.fails(1, &["has ended already"]);

    let job = begin(node, url(dir, "vanishes"), Some(SLOW)).await;
    until_exporting(node, &job).await;
    fs::rename(dir.join("vanishes"), dir.join("elsewhere")).unwrap();
    let failed = until(node, &job, |job| job["state"] == "failed").await;
    assert!(failed["error"].as_str().unwrap().contains("check the path"), "{failed}");

    let (endless, new) = (url(dir, "endless"), url(dir, "new"));
    let job = begin(node, endless.clone(), Some(1)).await;
    until(node, &job, |job| job["held_ms"].is_u64()).await;
    assert!(node.get("/").await.text().contains(&endless));
    assert!(quoring(dir, &["status"]).await.stdout.contains(&endless));
    for (request, status) in [
        (json!({}), 400),
        (json!({ "to": "relative" }), 400),
        (json!({ "to": "ftp://host/a" }), 400),
        (json!({ "to": url(dir, "cluster.toml/a") }), 400),
        (json!({ "to": new, "keyfile": "misspelt" }), 400),
        (json!({ "to": new, "key_file": "/none" }), 400),
        (json!({ "to": new, "key_file": "/dev/ptmx" }), 400),
        (json!({ "to": new, "incremental_of": "none" }), 400),
        (json!({ "to": new, "incremental_of": url(dir, "elsewhere") }), 400),
        (json!({ "to": new, "incremental_of": failed["id"] }), 409),
        (json!({ "to": endless }), 409),
        (json!({ "to": url(dir, "first") }), 409),
    ] {
        node.post("/backups", &request).await.problem(status);
    }
    let pins = async |count: usize| {
        let metrics = node.get("/metrics").await.text();
        if metrics.contains(&format!("\nquoring_pins {count}\n")) { Ok(()) } else { Err(metrics) }
    };
    eventually("only the running job has pins", HEAL, async || pins(2).await).await;
    node.delete(&job).query("forget=true").await.problem(409);
    assert_eq!(node.delete(&job).await.is(200).json()["state"], "cancelled");
    eventually("the pins are released", HEAL, async || pins(0).await).await;

    cluster.kill_all();
    cluster.restart_all().await;
    node.delete("/data/ballast/0").await.is(200);
    cli(&["create", "new", "--incremental-of", first]).await.exits(0);
    assert_eq!(rows(&new, "ballast").await, (1..BALLAST_VALUES).collect());
    let list = cli(&["list"]).await.exits(0).stdout;
    let states: Vec<_> = list.lines().filter_map(|line| line.split_whitespace().nth(1)).collect();
    assert_eq!(states, ["STATE", "failed", "done", "failed", "cancelled", "done"]);

    cli(&["forget", first, "--dry-run"]).await.exits(0);
    node.delete(format!("/backups/{first}")).await.problem(409);
    cli(&["forget", first]).await.exits(0);
    node.delete(format!("/backups/{first}?forget=true")).await.problem(404);
    assert!(!cli(&["list"]).await.exits(0).stdout.contains(first));
    assert!(!rows(&new, "ballast").await.is_empty(), "the files of the base stay");
}
