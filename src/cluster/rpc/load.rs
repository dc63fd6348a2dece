//! Calls about the load of shards. They need no cluster version: a binary that lacks them answers with an
//! error, and the load is then unknown.

use quoring_api::ids::GroupId;
use quoring_core::coordinator::{
    load::{Load, Reading},
    scaling::Span,
};
use serde::{Deserialize, Serialize};

use super::{
    calls,
    coordinator::{Effect, LeaderRpc, leader_calls},
};

calls! {
    184 ReadCounters => Vec<(GroupId, Reading)>;
    185 GetLoad => Load;
    236 SampleRequests => Vec<Span>;
    239 ReadBusyTime => u64;
}

leader_calls! {
    GetLoad: None,
}

/// Returns the counters of a worker's replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadCounters;

/// Returns where the next requests to a shard's replica lie.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SampleRequests {
    pub(crate) group: GroupId,
}

/// Returns for how long a node's threads for requests have been busy since their start, on average, ms.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReadBusyTime;

/// Returns the newest samples of the hottest shards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetLoad {
    /// Maximum number of shards.
    pub shards: usize,
    /// Maximum number of samples of each.
    pub samples: usize,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::rpc::tests::row;
    use quoring_api::{command::Timestamp, ids::Position};
    use quoring_core::coordinator::load::{Sample, ShardLoad};

    #[test]
    fn calls_have_fixed_bytes() {
        let (id, sent_bytes) = (GroupId(3), Some(9));
        let reading = Reading { age_ms: 4, reads: 5, writes: 6, written_bytes: 7, lag: Some(8), sent_bytes };
        let samples = [None, Some(Sample { reads: 1.0, writes: 2.0, written_bytes: 4.0, lag: 8 })].into();
        let load = Load { at: Some(Timestamp(2)), shards: vec![ShardLoad { id, samples, sent_bytes }] };
        let text = "01 02 | 01 | 03 | 02 | 00 | 01 0000803f 00000040 00008040 08 | 01 09";
        let rows = [
            row(ReadCounters, "", &vec![(id, reading)], "01 | 03 | 04 05 06 07 | 01 08 | 01 09"),
            row(GetLoad { shards: 1, samples: 2 }, "01 02", &load, text),
            row(SampleRequests { group: id }, "03", &vec![(Position(1), Position(2))], "01 | 01 02"),
            row(ReadBusyTime, "", &300, "ac02"),
        ];
        assert_eq!(rows, [184, 185, 236, 239]);
        assert_eq!(rows, METHODS, "a call without a row");
    }
}
