//! Disks that fill up: the nodes keep running, and deletes make room again.

use std::{fs, path::PathBuf, time::Duration};

use rand::{Rng, SeedableRng, rngs::SmallRng};
use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
use serde_json::json;

use crate::harness::{Cluster, HEAL, Http, Node, Response, Spec, can_mount, decided, eventually};

/// Size of each worker's disk, MiB.
const DISK_MIB: usize = 384;

const VALUE_BYTES: usize = 1 << 20;

/// Starts a cluster in which each worker keeps its directory on a small disk of its own, which only its
/// process sees. The test reaches it through a link.
async fn cluster_on_small_disks() -> Cluster {
    cluster_with_reserve("1GiB").await
}

/// The reserve in effect is at most half of a disk.
async fn cluster_with_reserve(reserve: &str) -> Cluster {
    let spec = Spec {
        coordinators: 1,
        shards: 1,
        args: &["--memtables=12MiB", "--cache=8MiB", "--queues=8MiB"],
        ..Spec::default()
    };
    let mut cluster = Cluster::unstarted("room", spec).await;
    for worker in cluster.nodes.iter_mut().skip(1) {
        fs::create_dir_all(&worker.dir).unwrap();
        worker.add_args(&[&format!("--disk-reserve={reserve}")]);
        use_small_disk(worker, "ln -s \"/proc/$$/root$0\" \"$0.inside\"");
    }
    cluster.restart_all().await;
    for worker in cluster.workers() {
        fs::copy(on_disk(worker, "id"), worker.dir.join("id")).unwrap();
    }
    cluster
}

/// Lets a node start on a small disk. The shell command `prepare` runs first, and gets the directory as `$0`.
fn use_small_disk(node: &mut Node, prepare: &str) {
    let mount = format!("mount -t tmpfs -o size={DISK_MIB}m tmpfs \"$0\" && {prepare} && exec \"$@\"");
    let before = ["unshare", "--map-root-user", "--mount", "sh", "-c", &mount];
    node.set_command_prefix(before.iter().map(Into::into).chain([node.dir.clone().into()]).collect());
}

/// Writes an incompressible value.
async fn write(node: Http, key: usize, bytes: usize) -> Response {
    let mut value = vec![0; bytes];
    SmallRng::seed_from_u64(key as u64).fill_bytes(&mut value);
    let call = node.put(format!("/kv/room-{key}"), value);
    call.timeout(Duration::from_secs(30)).await
}

/// Writes an incompressible value, and returns the status.
async fn put(node: Http, key: usize, bytes: usize) -> u16 {
    write(node, key, bytes).await.status
}

/// Waits for a number of workers that have pins.
async fn until_pinned(cluster: &Cluster, wanted: fn(usize) -> bool) {
    eventually("workers with pins", HEAL, async || {
        let mut count = 0;
        for worker in cluster.workers() {
            count += usize::from(!worker.http().get("/metrics").await.text().contains("\nquoring_pins 0\n"));
        }
        if wanted(count) { Ok(()) } else { Err(count.to_string()) }
    })
    .await;
}

/// Returns the path of a file on a worker's small disk.
fn on_disk(worker: &Node, name: &str) -> PathBuf {
    worker.dir.with_extension("inside").join(name)
}

/// Acts as another program that takes all but the reserve of a worker's disk, and 16 MiB of that.
async fn fill(worker: &Node) {
    let file = fs::File::create(on_disk(worker, "filler")).unwrap();
    let disk = fstatvfs(&file).unwrap();
    // The node can free most of its WAL, and has to stay full then.
    let wal = fs::read_dir(on_disk(worker, "wal")).unwrap();
    let wal_bytes: u64 = wal.filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum();
    let left = (DISK_MIB as u64 / 2 - 16) << 20;
    fallocate(&file, FallocateFlags::empty(), 0, disk.f_bavail * disk.f_frsize + wal_bytes - left).unwrap();
    until_full(worker, true).await;
}

async fn until_full(worker: &Node, wanted: bool) {
    eventually("the disk's room changes", 2 * HEAL, async || {
        let is_full = worker.http().get("/metrics").await.text().contains("\nquoring_store_room_bytes 0\n");
        if is_full == wanted { Ok(()) } else { Err(format!("{} is full: {is_full}", worker.port)) }
    })
    .await;
}

/// Tries new keys until one gets this status.
async fn until_new_keys_get(node: Http, wanted: u16) {
    eventually("the status of new keys changes", 2 * HEAL, async || {
        let status = put(node, rand::random::<u32>() as usize + DISK_MIB, 1).await;
        if status == wanted { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
}

/// The first disk's replica falls behind the purged log. No filler is ever removed, so only deletes make
/// room, and they have to reach that replica, too.
#[tokio::test]
async fn a_majority_with_room_goes_on_and_deletes_free_every_disk() {
    if !can_mount() {
        return;
    }
    let cluster = cluster_on_small_disks().await;
    for key in 0..64 {
        assert_eq!(put(cluster.any(), key, VALUE_BYTES).await, 200);
    }
    let (first, others) = cluster.leader_and_followers("room-0").await;
    fill(first).await;
    let node = first.http();
    for key in 64..104 {
        assert_eq!(put(node, key, VALUE_BYTES).await, 200, "beside one full disk");
    }
    node.get("/kv/room-100?consistency=stale").await.is(200);

    fill(others[0]).await;
    until_new_keys_get(node, 507).await;
    for key in 1..104 {
        node.delete(format!("/kv/room-{key}")).await.is(200);
    }
    until_new_keys_get(node, 200).await;
    until_full(first, false).await;
    until_full(others[0], false).await;

    others[1].kill();
    until_new_keys_get(node, 200).await;
    assert_eq!(decided(node.get("/kv/room-0")).await.is(200).body.len(), VALUE_BYTES);
    decided(node.get("/kv/room-1")).await.is(404);
}

/// Neither a second copy of the remaining data nor a compaction of all of it fits on the first disk.
#[tokio::test]
#[ignore = "waits for compactions: .ci/test release"]
async fn a_replica_that_has_filled_its_disk_heals_while_writes_go_on() {
    if !can_mount() {
        return;
    }
    let cluster = cluster_with_reserve("32MiB").await;
    let (small, node) = (cluster.worker(0), cluster.nodes[0].http());
    let filler = fs::File::create(on_disk(small, "filler")).unwrap();
    fallocate(&filler, FallocateFlags::empty(), 0, (DISK_MIB as u64 / 2) << 20).unwrap();
    let store = async |key, bytes| {
        eventually("a put", HEAL, async || {
            (put(node, key, bytes).await == 200).then_some(()).ok_or(String::new())
        })
        .await;
    };
    for key in 0..760 {
        store(key, VALUE_BYTES / 4).await;
        // A replica that fell behind the log early would keep a small copy, beside which the snapshot fits.
        if key <= 440 && key % 20 == 0 {
            eventually("the replica keeps up", HEAL, async || {
                let status = small.http().get(format!("/kv/room-{key}?consistency=stale")).await.status;
                (status == 200).then_some(()).ok_or(status.to_string())
            })
            .await;
        }
    }
    until_full(small, true).await;
    for key in 0..400 {
        decided(node.delete(format!("/kv/room-{key}"))).await;
    }
    eventually("the replica is rebuilt", 2 * HEAL, async || {
        store(rand::random_range(0..50), 8_000).await;
        fs::read_to_string(&small.log).unwrap().contains("state rebuilt").then_some(()).ok_or(String::new())
    })
    .await;
    until_full(small, false).await;
    cluster.worker(1).kill();
    for round in 0..10_000 {
        store(round % 50, 8_000).await;
    }
    assert_eq!(decided(small.http().get("/kv/room-759")).await.is(200).body.len(), VALUE_BYTES / 4);
}

/// The shard never needs the full replica, so only its smaller size ends the pause.
#[tokio::test]
#[ignore = "waits for compactions: .ci/test release"]
async fn deletes_free_the_disk_of_a_paused_replica() {
    if !can_mount() {
        return;
    }
    let cluster = cluster_on_small_disks().await;
    for key in 0..80 {
        if key == 64 {
            fill(cluster.worker(0)).await;
        }
        assert_eq!(put(cluster.any(), key, VALUE_BYTES).await, 200);
    }
    for key in 1..80 {
        cluster.any().delete(format!("/kv/room-{key}")).await.is(200);
    }
    until_full(cluster.worker(0), false).await;
}

/// A full disk must not end the node at every start.
#[tokio::test]
async fn full_disk_accepts_writes_that_free_space() {
    if !can_mount() {
        return;
    }
    let cluster = cluster_on_small_disks().await;
    let node = cluster.any();
    // A backup that would keep its pins for days.
    assert_eq!(put(node, 0, VALUE_BYTES).await, 200);
    let request =
        json!({ "to": format!("file://{}/backup", cluster.dir.path().display()), "bytes_per_second": 1 });
    node.post("/backups", &request).await.is(202);
    until_pinned(&cluster, |workers| workers == 3).await;
    let mut keys = 1;
    let refused = loop {
        let status = put(node, keys, VALUE_BYTES).await;
        if status != 200 {
            break status;
        }
        keys += 1;
        assert!(keys < DISK_MIB, "more fits than there is room for");
    };
    assert_eq!(refused, 507, "behind {keys} values");
    assert!(keys > DISK_MIB / 8, "{keys} values");
    cluster.nodes.iter().for_each(|node| node.check_alive());
    // Compaction or the end of a pin may make room, and a busy machine may make the diagnosis late. So each
    // attempt has a new key: a full disk would still let a value be replaced.
    let refusal = eventually("a refusal names a worker", HEAL, async || {
        let mut answer = write(node, keys, VALUE_BYTES).await;
        while answer.status == 200 && keys < DISK_MIB {
            keys += 1;
            answer = write(node, keys, VALUE_BYTES).await;
        }
        let text = answer.text();
        let names = |worker: &Node| text.contains(&format!(" at 127.0.0.1:{} is full", worker.port));
        if cluster.workers().any(names) { Ok(answer) } else { Err(text) }
    })
    .await;
    assert_eq!(refusal.problem(507)["outcome"], "none");

    until_pinned(&cluster, |workers| workers < 3).await;

    // All values are there. They can be replaced, by smaller ones or others of the same size, and deleted, at
    // once and without retries.
    for key in 0..keys {
        let value = node.get(format!("/kv/room-{key}")).await.is(200);
        assert_eq!(value.body.len(), VALUE_BYTES);
    }
    assert_eq!(put(node, 0, VALUE_BYTES).await, 200);
    assert_eq!(put(node, 1, 10).await, 200);
    for key in 2..keys {
        node.delete(format!("/kv/room-{key}")).await.is(200);
    }
    // Compaction runs while more data arrives: a write may be refused once more, and has room soon.
    for key in keys..keys + keys / 2 {
        eventually("there is room again", HEAL, async || match put(node, key, VALUE_BYTES).await {
            200 => Ok(()),
            status => Err(format!("{status} for {key} of {keys}")),
        })
        .await;
    }
    cluster.nodes.iter().for_each(|node| node.check_alive());
}

/// The node is killed with purged entries in its WAL, and another program then takes the last byte.
#[tokio::test]
async fn a_node_starts_on_a_full_disk_and_frees_its_dead_files() {
    if !can_mount() {
        return;
    }
    let spec = Spec { nodes: 1, shards: 1, args: &["--disk-reserve=0B"], ..Spec::both_roles() };
    let mut cluster = Cluster::start("brim", spec).await;
    for _ in 0..40 {
        assert_eq!(put(cluster.any(), 0, VALUE_BYTES).await, 200);
    }
    let value = cluster.any().get("/kv/room-0").await.is(200).body;
    let node = &mut cluster.nodes[0];
    node.kill();
    fs::rename(&node.dir, node.dir.with_extension("before")).unwrap();
    fs::create_dir(&node.dir).unwrap();
    use_small_disk(node, "cp -a \"$0.before/.\" \"$0\" && ! cat /dev/zero >\"$0/filler\"");
    node.start();
    cluster.until_healthy().await;
    assert_eq!(decided(cluster.any().get("/kv/room-0")).await.is(200).body, value);
    eventually("a new key has room", HEAL, async || match put(cluster.any(), 1, VALUE_BYTES).await {
        200 => Ok(()),
        status => Err(status.to_string()),
    })
    .await;
}
