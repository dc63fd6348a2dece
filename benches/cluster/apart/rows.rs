//! The rows of `--apart`: a load, and the network that it runs on.

use std::time::Duration;

use super::network::Network;

/// Where the clients send their requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Clients {
    /// Those of both systems are spread over the members.
    Spread,
    /// Quoring's go straight to the leaders, through the Rust client. Those of etcd are spread.
    QuoringAtLeaders,
    /// Those of etcd go to its leader, too.
    BothAtLeaders,
}

pub(super) struct Row {
    /// No name is a part of another one, so that `--only` can select each row alone.
    pub(super) name: &'static str,
    pub(super) network: Network,
    pub(super) workload: &'static str,
    pub(super) connections: u32,
    pub(super) clients: Clients,
    /// Whether the keys lie in folders of ten, and Quoring has the partitioner `folders`.
    pub(super) in_folders: bool,
    /// The shards of Quoring.
    pub(super) shards: usize,
    /// Further flags of the load.
    pub(super) flags: &'static [&'static str],
    /// Whether as many connections make puts meanwhile, which are not counted.
    pub(super) is_beside_puts: bool,
}

const LOOPBACK: Network = Network { round_trip: Duration::ZERO, sync: Duration::ZERO };
const NEAR: Network = Network { round_trip: Duration::from_millis(2), ..LOOPBACK };
const FAR: Network = Network { round_trip: Duration::from_millis(20), ..LOOPBACK };
const SLOW_SYNCS: Network = Network { sync: Duration::from_millis(2), ..LOOPBACK };

const fn row(name: &'static str, network: Network, workload: &'static str, connections: u32) -> Row {
    Row {
        name,
        network,
        workload,
        connections,
        clients: Clients::Spread,
        in_folders: false,
        shards: 3,
        flags: &[],
        is_beside_puts: false,
    }
}

impl Row {
    /// Returns the flag that names the keys. The flat names need none, which older builds would refuse.
    pub(super) fn layout(&self) -> Option<&'static str> {
        self.in_folders.then_some("--layout=folders")
    }
}

const FAR_TXN: Row = row("20ms-txn-64", FAR, "txn", 64);
const FOLDER_TXN: Row = Row { name: "20ms-folder-txn-64", in_folders: true, ..FAR_TXN };

/// With this many connections, the round trips are the limit, and not two cores.
const FEW: u32 = 24;
const FEW_TXN: Row = row("20ms-txn-24", FAR, "txn", FEW);
const ONE_SHARD_TXN: Row = Row { name: "20ms-one-shard-txn-24", shards: 1, ..FEW_TXN };

/// All rows, in the order in which they run. Neighbours with the same network and keys share their clusters.
/// Gets come first there: after writes, a system that wrote more has more to read.
pub(super) const ROWS: [Row; 29] = [
    row("loopback-put-16", LOOPBACK, "put", 16),
    row("loopback-put-64", LOOPBACK, "put", 64),
    row("loopback-put-256", LOOPBACK, "put", 256),
    row("2ms-put-16", NEAR, "put", 16),
    row("2ms-put-64", NEAR, "put", 64),
    row("2ms-txn-64", NEAR, "txn", 64),
    row("20ms-get-64", FAR, "get", 64),
    Row { is_beside_puts: true, ..row("20ms-beside-puts-get-24", FAR, "get", FEW) },
    row("20ms-put-24", FAR, "put", FEW),
    row("20ms-put-64", FAR, "put", 64),
    row("20ms-put-256", FAR, "put", 256),
    Row { clients: Clients::QuoringAtLeaders, ..row("20ms-leaders-put-64", FAR, "put", 64) },
    Row { clients: Clients::BothAtLeaders, ..row("20ms-both-leaders-put-64", FAR, "put", 64) },
    FAR_TXN,
    FEW_TXN,
    Row { name: "20ms-ten-keys-txn-24", flags: &["--txn-keys=10"], ..FEW_TXN },
    Row { name: "20ms-own-key-txn-24", flags: &["--own-keys"], ..FEW_TXN },
    row("20ms-function-24", FAR, "transfer-function", FEW),
    Row { name: "20ms-leaders-txn-64", clients: Clients::QuoringAtLeaders, ..FAR_TXN },
    Row { name: "20ms-both-leaders-txn-64", clients: Clients::BothAtLeaders, ..FAR_TXN },
    Row { name: "20ms-one-shard-put-24", workload: "put", ..ONE_SHARD_TXN },
    ONE_SHARD_TXN,
    Row { name: "20ms-one-shard-ten-keys-txn-24", flags: &["--txn-keys=10"], ..ONE_SHARD_TXN },
    Row { name: "20ms-one-shard-own-key-txn-24", flags: &["--own-keys"], ..ONE_SHARD_TXN },
    Row { name: "20ms-one-shard-function-24", workload: "transfer-function", ..ONE_SHARD_TXN },
    FOLDER_TXN,
    Row { name: "20ms-leaders-folder-txn-64", clients: Clients::QuoringAtLeaders, ..FOLDER_TXN },
    Row { name: "20ms-both-leaders-folder-txn-64", clients: Clients::BothAtLeaders, ..FOLDER_TXN },
    row("slow-sync-put-64", SLOW_SYNCS, "put", 64),
];

/// Explains the names below the table.
pub(super) const LEGEND: &str = "\
A name gives the round trip between members, the load and the connections. With leaders, Quoring's clients go
straight to the leaders; with both-leaders, etcd's do so too. With slow-sync, each sync takes 2 ms longer.
A txn writes two random keys, and a folder-txn two of one folder, under that partitioner. Quoring gets them
with a random idempotency key; with own-key, it is not told that the key is random. A function transfers
between two of 1,000 accounts. Gets are linearizable. Quoring has three shards, unless a name says one.";
