//! The calls of a recovery from a lost majority ([`quoring_core::coordinator::recovery`]).

use std::collections::BTreeSet;

use quoring_api::ids::{GroupId, NodeId, StoreId};
use quoring_core::coordinator::{
    command::RepairMap,
    recovery::{steps::Force, survey::Report},
};
use serde::{Deserialize, Serialize};

use super::{
    calls,
    coordinator::{Effect, LeaderRpc, leader_calls},
};

calls! {
    200 Inspect => Report;
    201 Reach => Option<NodeId>;
    202 GiveUp => ();
    203 DiscardLog => ();
    204 Force => ();
    205 RepairMap => ();
}

leader_calls! {
    RepairMap: Idempotent,
}

/// Returns what the called node has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inspect;

/// Returns one of these nodes that answers the called node, if any does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reach(pub Vec<NodeId>);

/// Makes the called node refuse these stores for good. Durable on return.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GiveUp(pub BTreeSet<StoreId>);

/// Removes the log of a replica, if that has no state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiscardLog(pub GroupId);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{cluster::rpc::tests::row, fixed_bytes::check_variants};
    use quoring_api::{
        command::Timestamp,
        ids::{Epoch, KeyRange, Position},
    };
    use quoring_core::{
        coordinator::recovery::survey::{Applied, EntryId, Log, Replica, ReplicaState},
        ring::map::sample::{self, SHARD, store},
    };

    #[test]
    fn calls_have_fixed_bytes() {
        let (node, group) = (NodeId(2), GroupId(3));
        let (id, stores) = (EntryId { term: 1, leader: node, index: 4 }, || BTreeSet::from([store(1)]));
        let members = [(node, ("w:2".into(), store(2)))].into();
        let log = Log { committed: None, tail: vec![id], voters: vec![[node].into()], members, leads: true };
        check_variants(&[
            (ReplicaState::Running(log), "00 | 00 | 01 010204 | 01 01 02 | 01 02 03 'w:2' 10 52*16 | 01"),
            (ReplicaState::Stopped, "01"),
            (ReplicaState::Stateless(5), "02 | 05"),
            (ReplicaState::Wiped, "03"),
        ]);
        let applied = Applied { key_range: Some(KeyRange::FULL), version: 6, time: Timestamp(7) };
        let replicas =
            [(group, Replica { term: 5, floor: Some(id), state: ReplicaState::Wiped, applied })].into();
        let report =
            Report { store: store(2), map: sample::map(), given_up: stores(), replicas, diverged: true };
        let text = format!(
            "10 52*16 | {} | 01 10 51*16 | 01 03 | 05 01 010204 03 010000 06 07 | 01",
            sample::map_text()
        );
        let force = Force { group, last: Some(id), term: 5, commands: vec!["x".into()] };
        let shards = vec![(Position(6), sample::shard())];
        let repair_map = RepairMap { epoch: Epoch(5), given_up: stores(), shards, remove: [node].into() };
        let rows = [
            row(Inspect, "", &report, &text),
            row(Reach(vec![node]), "01 02", &Some(node), "01 02"),
            row(GiveUp(stores()), "01 10 51*16", &(), ""),
            row(DiscardLog(group), "03", &(), ""),
            row(force, "03 | 01 010204 | 05 | 01 01 'x'", &(), ""),
            row(repair_map, &format!("05 | 01 10 51*16 | 01 06 {SHARD} | 01 02"), &(), ""),
        ];
        assert_eq!(rows, [200, 201, 202, 203, 204, 205]);
        assert_eq!(rows, METHODS, "a call without a row");
    }
}
