//! Calls by which the replicas of groups are examined and compared.

use bytes::Bytes;
use quoring_api::ids::{GroupId, NodeId, PinId};
use quoring_core::{coordinator::verification::report::Report, shard::digest::Step};
use serde::{Deserialize, Serialize};

use super::{
    calls,
    coordinator::{Effect, LeaderRpc, leader_calls},
};
use crate::cluster::consensus::copies::CopyReport;

calls! {
    140 StartVerification => Report;
    141 GetVerification => Report;
    142 PinReplicas => PinnedReplicas;
    143 HashReplica => Option<Step>;
    144 FenceReplica => ();
    145 DescribeCopy => CopyReport;
    146 ReadCopy => Option<Bytes>;
}

leader_calls! {
    // A repeat only replaces the run with one that does the same.
    StartVerification: Idempotent,
    GetVerification: None,
}

/// Begins a run over all shards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartVerification;

/// Returns the report on the latest run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetVerification;

/// Tells a shard's leader to commit an entry at which every replica pins its state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinReplicas {
    /// The shard.
    pub group: GroupId,
}

/// The reply to [`PinReplicas`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinnedReplicas {
    /// The pin. The leader chooses it, so that a repeated call cannot put one id at two indexes.
    pub pin: PinId,
    /// The entry's index.
    pub index: u64,
    /// The shard's voters.
    pub voters: Vec<NodeId>,
}

/// Hashes the next part of a pinned state, and releases the pin after the last. A node whose store is corrupt
/// returns `None`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HashReplica {
    /// The shard.
    pub group: GroupId,
    pub pin: PinId,
    /// The key to begin at.
    pub from: Vec<u8>,
}

/// Tells a node that its replica differs from a majority. It is durably out of service on return.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceReplica {
    /// The shard.
    pub group: GroupId,
    /// The log index at which it differs.
    pub index: u64,
}

/// Asks a node for its copy of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribeCopy {
    pub group: GroupId,
    /// If the copy reaches this index, it must survive a crash up to there.
    pub durable: u64,
}

/// Has a node read the next part of its copy of a group. Returns the last key of that part, or `None` if the
/// copy has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadCopy {
    pub group: GroupId,
    /// The last key that was read.
    pub after: Option<Bytes>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        cluster::{
            consensus::copies::{HeldCopy, KnownVoters, VoterSets},
            rpc::tests::row,
        },
        fixed_bytes::check_variants,
    };
    use quoring_core::{
        coordinator::verification::{report::Finding, runs::Outcome},
        shard::digest::Digest,
    };

    #[test]
    fn calls_have_fixed_bytes() {
        let (group, pin, index) = (GroupId(3), PinId(4), 5);
        let (damaged, missing) = (vec!["d".into()], vec!["m".into()]);
        let findings = vec![Finding { shard: group, index, result: Outcome::Damaged, damaged, missing }];
        let report = Report {
            run: 2,
            done: true,
            ok: false,
            started_at: Some("s".into()),
            finished_at: None,
            shards: 7,
            checked: 6,
            bytes: 8,
            findings,
        };
        let text = "02 01 00 | 01 01 's' 00 | 07 06 08 | 01 | 03 05 02 | 01 01 'd' | 01 01 'm'";
        let pinned = PinnedReplicas { pin, index, voters: vec![NodeId(6)] };
        let step = Some(Step { digest: Digest { sum: 300, bytes: 6 }, next: Some(vec![8]) });
        let voters = KnownVoters {
            committed: VoterSets { index: 2, sets: vec![[NodeId(6)].into()] },
            latest: VoterSets::default(),
        };
        let held = HeldCopy { applied: 5, key_range: None, is_corrupt: true, voters };
        check_variants(&[
            (CopyReport::Held(held), "00 | 05 00 01 | 02 01 01 06 | 00 00"),
            (CopyReport::Leaving, "01"),
            (CopyReport::Absent, "02"),
        ]);
        let key = Some(Bytes::from_static(b"k"));
        let rows = [
            row(StartVerification, "", &report, text),
            row(GetVerification, "", &report, text),
            row(PinReplicas { group }, "03", &pinned, "04 05 | 01 06"),
            row(HashReplica { group, pin, from: vec![7] }, "03 04 | 01 07", &step, "01 | ac02 06 | 01 01 08"),
            row(FenceReplica { group, index }, "03 05", &(), ""),
            row(DescribeCopy { group, durable: 5 }, "03 05", &CopyReport::Absent, "02"),
            row(ReadCopy { group, after: key.clone() }, "03 | 01 01 'k'", &key, "01 01 'k'"),
        ];
        assert_eq!(rows, [140, 141, 142, 143, 144, 145, 146]);
        assert_eq!(rows, METHODS, "a call without a row");
    }
}
