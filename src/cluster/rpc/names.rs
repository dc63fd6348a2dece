//! Calls about the name indexes of shards. They are made from cluster version 5 on.

use quoring_api::ids::{GroupId, Position};
use quoring_core::shard::names::Progress;
use serde::{Deserialize, Serialize};

use super::{
    calls,
    coordinator::{Effect, LeaderRpc, leader_calls},
};

calls! {
    186 ReadIndexes => Vec<(GroupId, Progress)>;
    187 GetIndexes => Vec<(GroupId, Progress)>;
    237 PrepareIndex => Option<u64>;
    238 PrepareSplit => (Position, Option<u64>);
}

leader_calls! {
    GetIndexes: None,
    // A preparation changes nothing that a caller could observe.
    PrepareSplit: None,
}

/// Returns the progress of the shards that a worker leads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadIndexes;

/// Returns the progress of all shards whose leaders answer in time, in ring order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetIndexes;

/// Has a shard's leader go on with the name index for a split. Returns the entries that it has passed, or
/// `None` if the split need not wait. It needs cluster version 13.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PrepareIndex {
    pub(crate) group: GroupId,
    pub(crate) at: Position,
}

/// Does the same through the coordinators' leader, which chooses the position if there is none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PrepareSplit {
    pub(crate) group: GroupId,
    pub(crate) at: Option<Position>,
}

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
        let (group, at) = (GroupId(3), Position(5));
        let rows = [
            row(ReadIndexes, "", &reply, text),
            row(GetIndexes, "", &reply, text),
            row(PrepareIndex { group, at }, "03 05", &Some(7), "01 07"),
            row(PrepareSplit { group, at: Some(at) }, "03 | 01 05", &(at, None), "05 00"),
        ];
        assert_eq!(rows, [186, 187, 237, 238]);
        assert_eq!(rows, METHODS, "a call without a row");
    }
}
