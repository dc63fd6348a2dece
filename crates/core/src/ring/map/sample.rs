//! Maps for tests: a builder, and a map with a value in every field. The tests of records and messages that
//! contain a map use the latter and its encoding.

use quoring_api::format::ClusterVersion;
use uuid::Uuid;

use super::*;
use crate::{
    auth::sample::{TOKEN, auth},
    config::Partitioner,
};

pub const CLUSTER_ID: ClusterId = ClusterId(Uuid::from_bytes([0xc1; 16]));
pub const CLUSTER: &str = "10 c1*16";
pub const SETTINGS: &str = "01 'q' | 03 04 01 | 05 06 07 08 09 0a 0b | 01 01 'h' | 01 01 'o' | 00 01 | 0c 02";
pub const COORDINATORS: &str = "01 | 01 03 'c:1' 10 51*16";
pub const RESTORE: &str = "01 02 | 03 05 04 01";
pub const WORKER: &str = "02 'w2' | 03 'w:2' | 10 52*16 | 01 01 'z' | 01";
pub const SHARD: &str = "03 | 01 02 | 00 | 01 01 | 00";

/// Builds a map, beginning with that of a cluster right after its bootstrap.
pub struct MapBuilder(ClusterMap);

impl MapBuilder {
    pub fn new(settings: Settings) -> Self {
        Self(ClusterMap::initial(ClusterId(Uuid::nil()), settings, BTreeMap::new()))
    }

    /// Adds a [`worker`] for each node.
    pub fn workers(mut self, prefix: &str, nodes: impl IntoIterator<Item = u64>) -> Self {
        self.0.workers.extend(nodes.into_iter().map(|node| (NodeId(node), worker(prefix, node))));
        self
    }

    /// Adds initialized shards, each given by its start and its replicas. Groups are numbered from 1.
    pub fn shards<'a>(mut self, shards: impl IntoIterator<Item = (u64, &'a [u64])>) -> Self {
        for (start, replicas) in shards {
            let group = GroupId(self.0.shards.len() as u64 + 1);
            let shard = Shard::unassigned(replicas.iter().copied().map(NodeId).collect());
            self.0.shards.insert(Position(start), Shard { group, initialized: true, ..shard });
        }
        self
    }

    /// Returns the map without checking it, so that tests can build invalid ones.
    pub fn build(self) -> ClusterMap {
        self.0
    }
}

/// Returns a worker without a zone. Its id is the prefix and the node's number, and its store is that number.
pub fn worker(prefix: &str, node: u64) -> Worker {
    Worker {
        id: format!("{prefix}{node}").parse().expect("a valid id"),
        addr: format!("node-{node}:{}", 8000 + node),
        store: StoreId(Uuid::from_u128(node.into())),
        zone: None,
        draining: false,
    }
}

/// Returns the store of a node.
pub fn store(node: u8) -> StoreId {
    StoreId(Uuid::from_bytes([0x50 + node; 16]))
}

pub fn settings() -> Settings {
    Settings {
        name: "q".into(),
        replication: 3,
        shards: 4,
        auto_shards: false,
        partitioner: Partitioner::Md5,
        ping_interval_ms: 5,
        inactive_after_ms: 6,
        replace_after_ms: 7,
        request_timeout_ms: 8,
        max_value_bytes: 9,
        split_size_bytes: 10,
        idle_timeout_ms: 11,
        allowed_hosts: vec!["h".into()],
        allowed_origins: vec!["o".into()],
        auth: false,
        metrics_auth: true,
        verify_interval_ms: 12,
        version: ClusterVersion(2),
    }
}

pub fn coordinators() -> BTreeMap<NodeId, Coordinator> {
    BTreeMap::from([(NodeId(1), Coordinator { addr: "c:1".into(), store: store(1) })])
}

pub fn shard() -> Shard {
    let (replicas, outgoing) = (vec![NodeId(2)], Vec::new());
    Shard { group: GroupId(3), replicas, outgoing, initialized: false, parent: Some(GroupId(1)) }
}

pub fn map() -> ClusterMap {
    let id = WorkerId::try_from("w2".to_owned()).expect("a valid id");
    let worker = Worker { id, addr: "w:2".into(), store: store(2), zone: Some("z".into()), draining: true };
    ClusterMap {
        epoch: Epoch(12),
        cluster: CLUSTER_ID,
        settings: settings(),
        restore: Some(Restore { backup: Some(2), version: 3, items: 5, loaded: 4, is_done: true }),
        settings_revision: 13,
        coordinators: coordinators(),
        workers: BTreeMap::from([(NodeId(2), worker)]),
        shards: BTreeMap::from([(Position(0), shard())]),
        auth: auth(),
        given_up: [store(9)].into(),
    }
}

/// Returns the encoding of [`map`].
pub fn map_text() -> String {
    format!(
        "0c | {CLUSTER} | {SETTINGS} | 01 {RESTORE} | 0d | {COORDINATORS} | 01 | 02 {WORKER} | 01 | 00 {SHARD} \
         | 01 02 01 {TOKEN} | 01 10 59*16"
    )
}

#[test]
fn a_map_has_fixed_bytes() {
    crate::fixed_bytes::check_message(&map(), &map_text());
    assert!(map().check().is_ok());
}
