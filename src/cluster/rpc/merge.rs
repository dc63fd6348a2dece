//! The calls of a merge. The first goes to the coordinators' leader, and the others to workers.

pub use quoring_api::bodies::cluster::Merged;
use quoring_api::{
    command::Timestamp,
    ids::{Epoch, GroupId, NodeId},
};
use quoring_core::{coordinator::merges::Source, shard::merge::Contents};
use serde::{Deserialize, Serialize};

use super::{
    calls,
    coordinator::{Effect, LeaderRpc, leader_calls},
};

/// The round trips for which a merge gets time beyond `request_timeout`. It checks and compares its sources,
/// elects a leader of the target, and commits step after step. Most of that precedes the freeze.
pub(crate) const MERGE_ROUND_TRIPS: u32 = 20;

calls! {
    150 MergeShards => Merged;
    151 WeighSource => u64;
    152 StartTarget => ();
    153 FillTarget => Filled;
    154 FreezeSource => Contents;
    155 FreezeWithFloor => (Contents, Option<Timestamp>);
}

leader_calls! {
    MergeShards: NotIdempotent,
}

/// Merges a shard with the next one on the ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeShards {
    /// The lower shard.
    pub group: GroupId,
    /// If given, the merge is refused at any other epoch.
    pub epoch: Option<Epoch>,
}

/// Asks a shard's leader for [`Contents::bytes`], without any effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WeighSource(pub Source);

/// Starts an empty replica of the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartTarget {
    /// The epoch of the merge.
    pub epoch: Epoch,
    /// The target.
    pub group: GroupId,
}

/// Has the target's primary elect itself, freeze the sources, and copy them to all of its replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FillTarget {
    /// The epoch of the merge.
    pub epoch: Epoch,
    /// The target.
    pub group: GroupId,
    /// Its workers.
    pub replicas: Vec<NodeId>,
    /// The sources, in ring order.
    pub sources: [Source; 2],
}

/// The reply to [`FillTarget`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filled {
    /// The sum of both [`Contents::bytes`].
    pub bytes: u64,
    /// The time since the freeze, milliseconds.
    pub frozen_ms: u64,
}

/// Has a shard's leader freeze it for the merge of this epoch, and read it then.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FreezeSource(pub Epoch, pub Source);

/// Works as [`FreezeSource`], and also returns the floor of the shard's births. It needs cluster version 13.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FreezeWithFloor(pub(crate) FreezeSource);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::{check_message, check_variants};
    use quoring_api::{command::MergeStep, ids::KeyRange};
    use quoring_core::coordinator::command::MergeEvent;

    #[test]
    fn messages_have_fixed_bytes() {
        let (epoch, group, key_range) = (Epoch(9), GroupId(1), KeyRange::FULL);
        let source = Source { group, key_range, leader: NodeId(4) };
        assert_eq!(METHODS, [150, 151, 152, 153, 154, 155]);
        check_message(&MergeShards { group, epoch: Some(epoch) }, "01 | 01 09");
        let merged = Merged { id: group, with: GroupId(2), into: GroupId(3), bytes: 4, frozen_ms: 5 };
        check_message(&merged, "01 02 03 04 05");
        check_message(&WeighSource(source), "01 00 00 04");
        check_message(&StartTarget { epoch, group }, "09 01");
        let fill = FillTarget { epoch, group, replicas: vec![NodeId(5)], sources: [source; 2] };
        check_message(&fill, "09 01 | 01 05 | 01 00 00 04 | 01 00 00 04");
        check_message(&Filled { bytes: 4, frozen_ms: 5 }, "04 05");
        check_message(&FreezeWithFloor(FreezeSource(epoch, source)), "09 | 01 00 00 04");
        check_message(&FreezeSource(epoch, source), "09 | 01 00 00 04");
        let (cells, answers) = (vec!["c".into()], vec![("k".into(), "r".into())]);
        let contents = Contents { bytes: 1, version: 2, time_ms: 3, reclaim_held_ms: 4, cells, answers };
        check_message(&contents, "01 02 03 04 | 01 01 'c' | 01 01 'k' 01 'r'");
        check_variants(&[
            (MergeStep::Freeze(epoch), "00 | 09"),
            (MergeStep::Thaw { epoch, version: 2 }, "01 | 09 02"),
            (MergeStep::Inherit { time_ms: 3, reclaim_held_ms: 4 }, "02 | 03 04"),
            (MergeStep::Open { key_range, version: 2 }, "03 | 00 00 02"),
        ]);
        check_variants(&[
            (MergeEvent::Begin { epoch, group }, "00 | 09 01"),
            (MergeEvent::Commit(epoch), "01 | 09"),
            (MergeEvent::Abort(epoch), "02 | 09"),
        ]);
    }
}
