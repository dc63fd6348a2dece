//! The directories and the backups of the releases from cluster version 7 on keep what their clients
//! remember: the answers to transactions and slots, leases, locks, positions of watches, and large values.
//!
//! Most of that expires by the wall clock, so the nodes' clocks go on from the end of the recording. Each
//! check begins with an assertion that fails after an expiry.

use std::{
    fs,
    time::{SystemTime, UNIX_EPOCH},
};

use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    consul::Datacenter,
    keyspace::{self, Listing},
    recorded::{LARGE, check_cells, check_gains, extract, fixture, recorded_cells, rows_of, unpack},
    schedule,
};
use crate::{
    cli::down::Local,
    harness::{
        HEAL, Http, Spec, Stream, WallClock, by_row, decided, eventually, finish, spawn_with, token_of,
        until_gone,
    },
};

const WATCH: &str = "/watch/watched";

/// The file `rounds.json`. The first two rounds are in the nodes' files, and the others only in their logs.
#[derive(Deserialize)]
struct Record {
    /// Its directory in `tests/releases`.
    #[serde(skip)]
    release: String,
    /// Seconds since 1970.
    ended_at: i64,
    /// The lease that waits for every lock.
    waiter: String,
    rounds: [Round; 5],
    #[serde(default)]
    consul: Vec<Datacenter>,
    /// The answer of `/cluster/keyspaces`.
    #[serde(default)]
    keyspaces: Vec<Value>,
    /// The answer of `/backups/schedule`.
    schedule: Option<Value>,
}

#[derive(Deserialize)]
struct Round {
    transaction: Transaction,
    slot: Option<Slot>,
    keyspace: Option<Listing>,
    lease: String,
    /// The rows of the table `owned` whose cells the lease owns.
    owned: [String; 4],
    /// The lock that the lease holds.
    lock: Lock,
    /// The position of a watch before `events`.
    position: String,
    events: Vec<String>,
    /// A value for a blob file, and one that was also sent ahead of the log.
    large: [Large; 2],
}

#[derive(Deserialize)]
struct Transaction {
    key: String,
    body: String,
    answer: Value,
}

/// A slot whose two writes have each added 5 to a cell.
#[derive(Deserialize)]
struct Slot {
    name: String,
    path: String,
    /// The version that the second write got.
    etag: String,
}

#[derive(Deserialize)]
struct Lock {
    name: String,
    token: u64,
}

#[derive(Deserialize)]
struct Large {
    row: String,
    bytes: usize,
    crc32: u32,
}

#[tokio::test]
async fn the_directories_of_version_7_open_unchanged() {
    open_directories("c27f913").await;
}

#[tokio::test]
async fn the_backup_of_version_7_is_restored() {
    restore_backup("c27f913", "xxh3").await;
}

#[tokio::test]
async fn the_directories_of_version_10_open_unchanged() {
    open_directories("e94dada").await;
}

#[tokio::test]
async fn the_backup_of_version_10_is_restored() {
    restore_backup("e94dada", "xxh3").await;
}

#[tokio::test]
async fn the_directories_of_version_10_under_folders_open_unchanged() {
    open_directories("e94dada/folders").await;
}

#[tokio::test]
async fn the_backup_of_version_10_under_folders_is_restored() {
    restore_backup("e94dada/folders", "folders").await;
}

#[tokio::test]
async fn the_directories_of_version_12_open_unchanged() {
    open_directories("40ae372").await;
}

#[tokio::test]
async fn the_backup_of_version_12_is_restored() {
    restore_backup("40ae372", "xxh3").await;
}

#[tokio::test]
async fn the_chain_of_version_12_is_restored() {
    restore_chain("40ae372", "xxh3").await;
}

#[tokio::test]
async fn the_directories_of_version_12_under_folders_open_unchanged() {
    open_directories("40ae372/folders").await;
}

#[tokio::test]
async fn the_backup_of_version_12_under_folders_is_restored() {
    restore_backup("40ae372/folders", "folders").await;
}

#[tokio::test]
async fn the_chain_of_version_12_under_folders_is_restored() {
    restore_chain("40ae372/folders", "folders").await;
}

async fn open_directories(release: &str) {
    let (record, local) = (Record::read(release), unpack(release).await);
    for port in &local.ports[3..] {
        let mut files = fs::read_dir(local.dir.path().join(format!("data/worker-{port}/data"))).unwrap();
        assert!(files.any(|file| file.unwrap().path().extension().is_some_and(|end| end == "blob")));
    }
    assert!(local.run(&["migrate"]).await.exits(0).stdout.starts_with("nothing to migrate"));
    record.run_at_its_end(&local, &["up", "--detach", "--wait"]).await;
    let node = Http::at(local.ports[3]);
    assert_eq!(decided(node.get("/cluster")).await.json()["shards"].as_array().unwrap().len(), 4);
    record.check_watches(node).await;
    let listings: Vec<_> = record.rounds.iter().filter_map(|round| round.keyspace.as_ref()).collect();
    if !record.keyspaces.is_empty() {
        keyspace::check_history(node, &listings).await;
    }
    record.check_data(node).await;
    if let Some(recorded) = &record.schedule {
        schedule::check_continued(&local, recorded).await;
    }
    local.down().await;
}

async fn restore_backup(release: &str, partitioner: &'static str) {
    let local = Local::new("remembered-backup", 1, 1).await;
    restore(release, partitioner, &local, &[fixture(release, "backup").to_str().unwrap()]).await;
}

/// Restores the last of a schedule's encrypted backups: a full one, and two incremental ones.
async fn restore_chain(release: &str, partitioner: &'static str) {
    let local = Local::new("remembered-chain", 1, 1).await;
    extract(release, local.dir.path(), &["backups", "backup.key"]);
    restore(release, partitioner, &local, &["backups", "--at", "now", "--key-file", "backup.key"]).await;
}

async fn restore(release: &str, partitioner: &'static str, local: &Local, source: &[&str]) {
    let record = Record::read(release);
    let spec = Spec { partitioner, settings: "consul_datacenters = ['dc1', 'east']", ..Spec::one() };
    fs::write(local.dir.path().join("cluster.toml"), spec.toml(&local.ports[..1], &local.ports[1..], &[]))
        .unwrap();
    record.run_at_its_end(local, &[&["restore"], source].concat()).await;
    let node = Http::at(local.ports[1]);
    if let Some(recorded) = &record.schedule {
        schedule::check_restored(node, recorded).await;
    }
    // A backup has no change log, and a watcher must learn that.
    for round in &record.rounds {
        assert_eq!(by_row(&Stream::since(node, WATCH, &round.position).await), ["reset"]);
    }
    record.check_data(node).await;
    local.down().await;
}

impl Record {
    fn read(release: &str) -> Self {
        let record = serde_json::from_slice(&fs::read(fixture(release, "rounds.json")).unwrap()).unwrap();
        Self { release: release.into(), ..record }
    }

    /// Runs a command whose clock shows the end of the recording. The nodes that it starts inherit the clock.
    async fn run_at_its_end(&self, local: &Local, args: &[&str]) {
        let clock = WallClock::new(&local.dir.path().join("clock"));
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        clock.is_ahead(self.ended_at - i64::try_from(now).unwrap());
        finish(spawn_with(local.dir.path(), args, &clock.variables()), b"").await.exits(0);
    }

    /// Asserts all that the directories and the backup have in common.
    async fn check_data(&self, node: Http) {
        check_cells(&self.release, node).await;
        decided(node.get("/auth/tokens/reader")).await.is(200);
        check_gains(&self.release, node).await;
        self.check_transactions(node).await;
        for slot in self.rounds.iter().filter_map(|round| round.slot.as_ref()) {
            slot.check_retries(node).await;
        }
        for datacenter in &self.consul {
            datacenter.check(node).await;
        }
        for recorded in &self.keyspaces {
            keyspace::check_status(node, recorded).await;
        }
        if let Some(listing) = &self.rounds.last().unwrap().keyspace {
            listing.check_present(node).await;
        }
        self.check_folder(node).await;
        for Large { row, bytes, crc32 } in self.rounds.iter().flat_map(|round| &round.large) {
            let value = decided(node.get(format!("/data/{LARGE}/{row}/c"))).await.is(200).body;
            assert_eq!((value.len(), crc32fast::hash(&value)), (*bytes, *crc32), "{row}");
        }
        let mut left = recorded_cells(&self.release)["owned"].as_array().unwrap().clone();
        for round in &self.rounds {
            round.check_revocation(node, &self.waiter).await;
            left.retain(|row| !round.owned.iter().any(|owned| row["row"] == **owned));
            assert_eq!(
                rows_of(&self.release, node, "owned").await.as_array(),
                Some(&left),
                "only its own cells go"
            );
        }
        assert_eq!(left.len(), self.rounds.len(), "each round has taken one cell back from its lease");
    }

    /// Asserts that a list of one folder, which may ask only the folder's shards, finds its recorded rows.
    async fn check_folder(&self, node: Http) {
        if recorded_cells(&self.release).get("orders").is_some() {
            let rows: Vec<_> = (0..self.rounds.len()).map(|round| format!("shop/ann/{round}")).collect();
            let list = decided(node.get("/data/orders?prefix=shop/ann/&order=name")).await.is(200).json();
            let listed = list["rows"].as_array().unwrap().iter().map(|row| row["row"].as_str().unwrap());
            assert_eq!(listed.collect::<Vec<_>>(), rows);
        }
    }

    /// Asserts that each transaction's repeat has the first answer, and changes nothing.
    async fn check_transactions(&self, node: Http) {
        for Transaction { key, body, answer } in self.rounds.iter().map(|round| &round.transaction) {
            let repeat = node.call("POST", "/txn").header("content-type", "application/json");
            let repeat = repeat.header("idempotency-key", key).body(body.clone());
            assert_eq!(decided(repeat).await.is(200).json(), *answer, "{key}");
        }
        assert_eq!(rows_of(&self.release, node, "accounts").await, recorded_cells(&self.release)["accounts"]);
    }

    /// Asserts that each position gives exactly the changes after it, and that a resumed watch goes on.
    async fn check_watches(&self, node: Http) {
        for (index, round) in self.rounds.iter().enumerate() {
            let mut expected: Vec<_> = self.rounds[index..].iter().flat_map(|round| &round.events).collect();
            expected.sort_by_key(|event| event.split(' ').nth(1));
            let events = by_row(&Stream::since(node, WATCH, &round.position).await);
            assert_eq!(events.iter().collect::<Vec<_>>(), expected, "from round {index}");
        }
        let (stream, _) = Stream::open(node, WATCH, &[("last-event-id", &self.rounds[0].position)]).await;
        // The cell is deleted again, because the table must equal its record afterwards.
        for call in [node.put("/data/watched/later/c", "x"), node.delete("/data/watched/later/c")] {
            decided(call.header("idempotency-key", "later")).await.is(200);
        }
        let events = Stream::since(node, WATCH, &stream.position).await;
        assert_eq!(by_row(&events), ["put later c x", "delete later c"]);
    }
}

impl Slot {
    /// Asserts that the last write's retry gets the first answer, and that the write before it is refused.
    async fn check_retries(&self, node: Http) {
        let write = |number: u32| {
            let call =
                node.call("PATCH", &self.path).body("5").header("idempotency-key", format!("slot-{number}"));
            decided(
                call.header("content-type", "text/plain")
                    .header("quoring-slot", format!("{}:{number}", self.name)),
            )
        };
        assert_eq!(write(2).await.says("10").header("etag"), Some(&*self.etag));
        write(1).await.problem(422);
        write(3).await.says("15");
    }
}

impl Round {
    /// Asserts that the lease has its cells and its lock until it is revoked, and that the waiter follows it.
    async fn check_revocation(&self, node: Http, waiter: &str) {
        let Lock { name, token } = &self.lock;
        let (lease, lock) = (format!("/leases/{}", self.lease), format!("/locks/{name}"));
        let fenced = |lease: &str, token: u64| {
            let put = json!({"op": "put", "key": "fenced", "value": "x"});
            node.post("/txn", &json!({"if": [{"lock": name, "lease": lease, "token": token}], "then": [put]}))
        };
        decided(node.get(&lease)).await.is(200);
        let shown = decided(node.get(&lock)).await.is(200).json();
        assert!(shown["token"] == *token && shown["value"] == "holder" && shown["waiting"] == 1, "{shown}");
        decided(fenced(&self.lease, *token)).await.is(200);
        decided(fenced(&self.lease, token + 1)).await.problem(412);
        decided(fenced(waiter, *token)).await.problem(412);
        let cells = self.owned.iter().map(|row| node.get(format!("/data/owned/{row}/c")));
        for cell in cells.clone() {
            decided(cell).await.says("owned");
        }

        let revoked = decided(node.delete(&lease).header("idempotency-key", "revoke")).await;
        assert!(matches!(revoked.status, 200 | 202), "{revoked:?}");
        for cell in cells {
            until_gone(cell).await;
        }
        let next = eventually("the waiter has the lock", HEAL, async || {
            let taken = decided(node.put(format!("{lock}?lease={waiter}&wait=1s"), "other")).await;
            if taken.status == 202 { Err(taken.text()) } else { Ok(token_of(taken)) }
        })
        .await;
        assert!(next > *token, "{next} follows {token}");
        assert_eq!(decided(node.get(&lock)).await.is(200).json()["value"], "waiter");
        decided(fenced(&self.lease, *token)).await.problem(412);
        decided(fenced(waiter, next)).await.is(200);
    }
}
