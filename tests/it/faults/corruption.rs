//! Flipped bits in a replica's files: the other replicas serve, and the damaged one is rebuilt.

use std::{fs, time::Duration};

use futures_util::{StreamExt as _, stream};
use serde_json::json;

use crate::harness::{Cluster, HEAL, Node, Spec, decided, earlier_binary, eventually, until_named};

const ROWS: usize = 500;

/// Too small for a blob file.
const VALUE_BYTES: usize = 12_000;

/// Rows per batch.
const BATCH: usize = 100;

/// Log size below which a log counts as compacted, bytes: half of all that is written.
const SHORT_BYTES: f64 = (ROWS * VALUE_BYTES / 2) as f64;

/// The smallest memtables allowed, so that logs are short.
pub(super) const MEMTABLES: &[&str] = &["--memtables", "12MiB"];

/// Ids registered with the coordinators: enough for several blocks of their state's file.
const IDS: usize = 1_000;

const PINGS_AT_ONCE: usize = 32;

/// Timeout of a stop that flushes everything.
const STOP: Duration = Duration::from_secs(20);

pub(super) fn value(row: usize) -> String {
    // Hardly compressible, so that the files have many blocks.
    let mut state = row as u64 + 1;
    let next = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        format!("{:016x}", state ^ (state >> 29))
    };
    (0..VALUE_BYTES / 16).map(next).collect()
}

async fn write_rows(cluster: &Cluster) {
    for from in (0..ROWS).step_by(BATCH) {
        let op = |row: usize| json!({"op": "put", "table": "t", "row": format!("r{row}"), "column": "v", "value": value(row)});
        let batch = json!((from..from + BATCH).map(op).collect::<Vec<_>>());
        eventually("a batch is written", HEAL, async || {
            let results = cluster.any().post("/batch", &batch).await.is(200).json();
            let is_written = results.as_array().unwrap().iter().all(|result| result["status"] == 200);
            if is_written { Ok(()) } else { Err(results.to_string()) }
        })
        .await;
    }
}

/// Reads every row from one node. Retries while the node cannot be reached: it is away for a moment while it
/// starts again to rebuild its state.
async fn read_rows(node: &Node, query: &str) {
    for row in 0..ROWS {
        let get = node.http().get(format!("/data/t/r{row}/v{query}"));
        let response = eventually("a node is there", HEAL, async || {
            node.check_alive();
            get.attempt().await.map_err(|why| format!("{why:?}"))
        })
        .await;
        assert_eq!(response.status, 200, "row {row} at {}: {}", node.port, response.text());
        assert_eq!(response.text(), value(row), "row {row} at {}", node.port);
    }
}

/// Flips bits in the largest table of a stopped node, and returns the file's name.
pub(super) fn flip_bits(node: &Node) -> String {
    let files = fs::read_dir(node.dir.join("data")).unwrap().map(|entry| entry.unwrap().path());
    let tables = files.filter(|path| path.extension().is_some_and(|end| end == "sst"));
    let path = tables.max_by_key(|path| fs::metadata(path).unwrap().len()).unwrap();
    let mut bytes = fs::read(&path).unwrap();
    for at in (bytes.len() / 4..bytes.len() / 2).step_by(bytes.len() / 40) {
        bytes[at] ^= 1;
    }
    fs::write(&path, bytes).unwrap();
    path.file_name().unwrap().to_str().unwrap().to_owned()
}

/// Waits until the node's log no longer reaches back to its beginning: the state cannot be rebuilt from the
/// log alone then.
async fn until_short(node: &Node) {
    eventually("a log is shortened", HEAL, async || {
        let text = node.http().get("/metrics").await.is(200).text();
        let held = text.lines().find_map(|line| line.strip_prefix("quoring_store_log_held_bytes "));
        let held = held.unwrap().parse::<f64>().unwrap();
        if held < SHORT_BYTES { Ok(()) } else { Err(format!("{held} bytes are held")) }
    })
    .await;
}

/// Starts a cluster of one shard with all rows on disk, and returns it with the id of the shard's primary.
async fn filled(name: &str, workers: usize) -> (Cluster, String) {
    let spec = Spec { coordinators: 1, workers, shards: 1, args: MEMTABLES, ..Spec::default() };
    let cluster = Cluster::start(name, spec).await;
    cluster.until_at_rest().await;
    write_rows(&cluster).await;
    let status = cluster.status().await.unwrap();
    let primary = status["shards"][0]["replicas"][0].as_str().unwrap().to_owned();
    (cluster, primary)
}

/// Stops a node, flips bits in one of its files, starts it again, and returns the file's name.
async fn damage(node: &Node) -> String {
    until_short(node).await;
    assert!(node.stop(STOP).await.success());
    let file = flip_bits(node);
    node.start();
    file
}

async fn until_it_leads(cluster: &Cluster, id: &str) {
    eventually("it leads again", HEAL, async || {
        let status = cluster.status().await?;
        if status["shards"][0]["leader"] == id { Ok(()) } else { Err(status["shards"].to_string()) }
    })
    .await;
}

async fn until_caught_up(node: &Node) {
    // A stale read is answered by the node's own replica, once that has caught up.
    eventually("the last row is there", HEAL, async || {
        let get = node.http().get(format!("/data/t/r{}/v?consistency=stale", ROWS - 1));
        let response = get.attempt().await.map_err(|why| format!("{why:?}"))?;
        if response.status == 200 { Ok(()) } else { Err(response.text()) }
    })
    .await;
}

async fn until_rebuilt(cluster: &Cluster, node: &Node, file: &str) {
    eventually("its state is made anew", HEAL, async || {
        node.check_alive();
        let log = fs::read_to_string(&node.log).unwrap();
        if log.contains("state rebuilt") { Ok(()) } else { Err(node.log_tail()) }
    })
    .await;
    let log = fs::read_to_string(&node.log).unwrap();
    assert!(log.lines().any(|line| line.contains("ERROR") && line.contains(file)), "{file} is told of");
    cluster.until_healthy().await;
    until_caught_up(node).await;
    read_rows(node, "?consistency=stale").await;
    let metrics = node.http().get("/metrics").await.is(200).text();
    assert!(metrics.contains("quoring_store_rotten 0"), "{metrics}");
    eventually("the replaced state is deleted", HEAL, async || {
        let log = fs::read_to_string(&node.log).unwrap();
        let is_deleted =
            log.contains("delete the damaged state") && !node.dir.join("data.damaged-1").exists();
        if is_deleted { Ok(()) } else { Err(node.log_tail()) }
    })
    .await;
}

/// One corrupt block must not cause a lasting 503, a crash at every start, or a move that never ends.
#[tokio::test]
async fn corrupt_leader_is_rebuilt_while_every_row_is_served() {
    let (cluster, id) = filled("rot-leader", 3).await;
    let victim = cluster.named(&id);
    let file = damage(victim).await;
    until_it_leads(&cluster, &id).await;
    for node in cluster.workers() {
        read_rows(node, "").await;
    }
    until_rebuilt(&cluster, victim, &file).await;
    cluster.any().put("/kv/after", "it").await.is(200);
    until_it_leads(&cluster, &id).await;
    read_rows(victim, "").await;
}

#[tokio::test]
async fn corrupt_follower_is_rebuilt() {
    let (cluster, id) = filled("rot-follower", 3).await;
    let victim = cluster.workers().find(|node| node.id() != id).unwrap();
    let file = damage(victim).await;
    // The node asks other replicas for what it cannot read itself.
    read_rows(victim, "?consistency=stale").await;
    until_rebuilt(&cluster, victim, &file).await;
}

/// The release `dc6ca39` cannot be asked to read its copy, so the node reads that copy itself.
#[tokio::test]
#[ignore = "needs an old binary: .ci/test release"]
async fn a_replica_is_rebuilt_from_nodes_of_the_older_release() {
    let Some(earlier) = earlier_binary("dc6ca39") else { return };
    let settings = "ping_interval = \"500ms\"\nversion = 3";
    let spec = Spec { coordinators: 1, shards: 1, args: MEMTABLES, settings, ..Spec::default() };
    let mut cluster = Cluster::unstarted("rot-upgrade", spec).await;
    cluster.nodes[..3].iter_mut().for_each(|node| node.program.clone_from(&earlier));
    cluster.restart_all().await;
    write_rows(&cluster).await;
    let file = damage(&cluster.nodes[3]).await;
    until_rebuilt(&cluster, &cluster.nodes[3], &file).await;
}

#[tokio::test]
async fn move_from_a_corrupt_replica_completes() {
    let (cluster, id) = filled("rot-move", 4).await;
    let victim = cluster.named(&id);
    damage(victim).await;
    until_it_leads(&cluster, &id).await;
    let path = format!("/cluster/workers/{id}/drain");
    cluster.coordinators().next().unwrap().http().call("POST", path).await.is(202);
    eventually("the shard has left it", HEAL, async || {
        victim.check_alive();
        let status = cluster.status().await?;
        let replicas = status["shards"][0]["replicas"].as_array().unwrap();
        let is_away = replicas.len() == 3 && replicas.iter().all(|replica| *replica != *id);
        let rests = status["moves"].as_array().unwrap().is_empty();
        if is_away && rests { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
    for node in cluster.workers() {
        read_rows(node, "").await;
    }
}

/// Returns the coordinator group's leader, as `/cluster` reports it.
async fn leading_coordinator(cluster: &Cluster) -> &Node {
    let port = eventually("the coordinators have a leader", HEAL, async || {
        let coordinators = cluster.status().await?["coordinators"].clone();
        let leader = coordinators["leader"].as_u64().ok_or_else(|| coordinators.to_string())?;
        let addr =
            coordinators["members"][leader.to_string()].as_str().ok_or_else(|| coordinators.to_string())?;
        Ok(addr.rsplit(':').next().unwrap().parse::<u16>().unwrap())
    })
    .await;
    cluster.coordinators().find(|node| node.port == port).unwrap()
}

/// A coordinator reads all of its state when it starts, and fails on the damaged file.
#[tokio::test]
async fn corrupt_coordinator_is_rebuilt_while_the_others_serve() {
    let spec = Spec { workers: 1, replication: 1, shards: 1, ..Spec::default() };
    let cluster = Cluster::start("rot-coordinator", spec).await;
    // Pings alone fill the state: each is a record of the coordinators.
    let ping = |n: usize| {
        let call = cluster.any().get(format!("/ping?id=id-{n:0>60}&port={}", 1_000 + n));
        async move { call.await.is(200) }
    };
    stream::iter(0..IDS).map(ping).buffer_unordered(PINGS_AT_ONCE).for_each(|_| async {}).await;
    let victim = leading_coordinator(&cluster).await;
    assert!(victim.stop(STOP).await.success());
    let file = flip_bits(victim);
    victim.start();
    assert_ne!(leading_coordinator(&cluster).await.port, victim.port);
    eventually("it is ready again", HEAL, async || {
        victim.check_alive();
        // The other coordinators serve without it.
        let workers = cluster.worker(0).http().get("/workers").attempt().await;
        assert_eq!(workers.map_err(|why| format!("{why:?}"))?.status, 200);
        let log = fs::read_to_string(&victim.log).unwrap();
        if !log.lines().any(|line| line.contains("ERROR") && line.contains(&file)) {
            return Err(format!("{file} is not told of"));
        }
        let ready = victim.http().get("/readyz").attempt().await.map_err(|why| format!("{why:?}"))?;
        let metrics = victim.http().get("/metrics").attempt().await.map_err(|why| format!("{why:?}"))?;
        match ready.status == 200 && metrics.text().contains("quoring_store_rotten 0") {
            true => Ok(()),
            false => Err(ready.text()),
        }
    })
    .await;
    // It has the whole state again: with another coordinator dead, the group needs its vote and its log.
    let other = cluster.coordinators().find(|node| node.port != victim.port).unwrap();
    other.kill();
    decided(cluster.worker(0).http().get("/ping?id=after&port=1")).await.is(200);
    other.start();
    cluster.until_healthy().await;
}

/// Without another replica, the readable part is served, and the node reports what is lost.
#[tokio::test]
async fn corrupt_only_copy_is_served_where_it_is_readable() {
    let spec =
        Spec { coordinators: 1, workers: 1, replication: 1, shards: 1, args: MEMTABLES, ..Spec::default() };
    let cluster = Cluster::start("rot-only", spec).await;
    write_rows(&cluster).await;
    let node = cluster.worker(0);
    let file = damage(node).await;
    eventually("it serves", HEAL, async || {
        let response =
            node.http().put("/kv/serves", "it").attempt().await.map_err(|why| format!("{why:?}"))?;
        if response.status == 200 { Ok(()) } else { Err(response.text()) }
    })
    .await;
    let (mut read, mut lost) = (0, 0);
    for round in 0..2 {
        (read, lost) = (0, 0);
        for row in 0..ROWS {
            let call = node.http().get(format!("/data/t/r{row}/v"));
            match call.attempt().await.unwrap() {
                response if response.status == 200 => {
                    assert_eq!(response.text(), value(row));
                    read += 1;
                }
                response => {
                    response.problem(503);
                    assert!(response.text().contains(&file), "{}", response.text());
                    until_named(&cluster.nodes[0], "a damaged store", Some(node)).await;
                    lost += 1;
                }
            }
            if read > 0 && lost > 0 {
                break;
            }
        }
        node.http().put(format!("/kv/after-{round}"), "it").await.is(200);
    }
    assert!(read > 0 && lost > 0, "{read} and {lost}");
    eventually("it says what is lost", HEAL, async || {
        node.check_alive();
        let response = node.http().get("/readyz").attempt().await.map_err(|why| format!("{why:?}"))?;
        let text = response.text();
        let is_reported =
            response.status == 503 && text.contains(&file) && text.contains("no other node has");
        if is_reported { Ok(()) } else { Err(text) }
    })
    .await;
}

/// Only the second copy has the cell that the first has lost, and nobody has read the second one's bad block.
#[tokio::test]
async fn two_damaged_copies_are_both_kept() {
    let spec =
        Spec { coordinators: 1, workers: 2, replication: 2, shards: 1, args: MEMTABLES, ..Spec::default() };
    let cluster = Cluster::start("rot-both", spec).await;
    cluster.until_at_rest().await;
    write_rows(&cluster).await;
    // Without the other worker, neither would learn what is committed, and shorten its log.
    for node in cluster.workers() {
        until_caught_up(node).await;
        until_short(node).await;
    }
    cluster.shorten_timeout("2s").await;
    for (node, row) in cluster.workers().zip([1, 240]) {
        assert!(node.stop(STOP).await.success());
        damage_row(node, row);
    }
    cluster.workers().for_each(Node::start);
    let first = cluster.worker(0);
    eventually("it keeps its state, and says why", HEAL, async || {
        let _ = first.http().get("/data/t/r1/v?consistency=stale").attempt().await;
        let text = first.http().get("/readyz").attempt().await.map_err(|why| format!("{why:?}"))?.text();
        if text.contains("no other node has read a whole copy") { Ok(()) } else { Err(text) }
    })
    .await;
    for row in [1, 240, ROWS - 1] {
        decided(first.http().get(format!("/data/t/r{row}/v?consistency=stale"))).await.says(&value(row));
    }
    decided(first.http().get("/data/t/r400/v")).await.says(&value(400));
    assert!(cluster.workers().all(|node| !node.dir.join("data.damaged-1").exists()));
}

/// Damages the block of one row in a stopped node. The tables are rewritten without compression, to find it.
fn damage_row(node: &Node, row: usize) {
    let (mut options, mut compaction) = (rocksdb::Options::default(), rocksdb::CompactOptions::default());
    options.set_compression_type(rocksdb::DBCompressionType::None);
    compaction.set_bottommost_level_compaction(rocksdb::BottommostLevelCompaction::Force);
    let db = rocksdb::DB::open(&options, node.dir.join("data")).unwrap();
    db.compact_range_opt(None::<&[u8]>, None::<&[u8]>, &compaction);
    drop(db);
    let (wanted, mut flipped) = (value(row).into_bytes(), 0);
    for path in fs::read_dir(node.dir.join("data")).unwrap().map(|entry| entry.unwrap().path()) {
        let mut bytes = fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(64).position(|part| part == &wanted[..64]) {
            bytes[at + 1_000] ^= 1;
            fs::write(path, bytes).unwrap();
            flipped += 1;
        }
    }
    assert_eq!(flipped, 1);
}
