//! Calls about the name indexes of shards. They are made from cluster version 5 on.

use quoring_api::ids::GroupId;
use quoring_core::shard::names::Progress;
use serde::{Deserialize, Serialize};

use super::{
    calls,
    coordinator::{Effect, LeaderRpc, leader_calls},
};

calls! {
    186 ReadIndexes => Vec<(GroupId, Progress)>;
    187 GetIndexes => Vec<(GroupId, Progress)>;
}

leader_calls! {
    GetIndexes: None,
}

/// Returns the progress of the shards that a worker leads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadIndexes;

/// Returns the progress of all shards whose leaders answer in time, in ring order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetIndexes;

#[cfg(test)]
mod tests {
    use quoring_api::bodies::status::IndexState::{Building, Complete, Off, Sweeping};

    use super::*;
    use crate::cluster::rpc::tests::row;

    #[test]
    fn calls_have_fixed_bytes() {
        let states = [Off, Building, Sweeping, Complete];
        let reply = states.map(|state| (GroupId(3), Progress { state, cells_done: 4 })).to_vec();
        let text = "04 | 03 00 04 | 03 01 04 | 03 02 04 | 03 03 04";
        let rows = [row(ReadIndexes, "", &reply, text), row(GetIndexes, "", &reply, text)];
        assert_eq!(rows, [186, 187]);
        assert_eq!(rows, METHODS, "a call without a row");
    }
}
