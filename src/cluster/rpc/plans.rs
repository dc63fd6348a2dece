//! Calls about plans and dry runs.

use quoring_api::{
    format::ClusterVersion,
    ids::{Epoch, GroupId},
};
use quoring_core::coordinator::{
    command::{Command, Operation},
    operations::{forecast::Newcomers, preview::Preview},
};
use serde::{Deserialize, Serialize};

use super::{
    calls,
    coordinator::{Effect, LeaderRpc, leader_calls},
};

calls! {
    120 MakePlan => (Preview, Vec<Operation>);
    121 ApplyPlan => Applied;
    122 DryRun => Preview;
}

leader_calls! {
    MakePlan: None,
    ApplyPlan: NotIdempotent,
    DryRun: None,
}

/// Returns what operations would do, and the operations as the leader has completed them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MakePlan {
    pub orders: Vec<Operation>,
    /// Workers that are assumed to join first.
    pub newcomers: Option<Newcomers>,
}

/// A plan as the operator has seen it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Approval {
    /// The epoch of the map that it was made on.
    pub epoch: Epoch,
    pub orders: Vec<Operation>,
    /// The fingerprints of its risks.
    pub risks: Vec<u32>,
}

/// Judges a plan again, and commits it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplyPlan {
    /// The plan.
    pub approval: Approval,
    /// Whether to stop before the commit.
    pub is_dry_run: bool,
}

/// The reply to [`ApplyPlan`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Applied {
    /// All operations are in the map.
    Done(Preview),
    /// Nothing has changed, as the map is at this other epoch.
    Outdated(Epoch),
    /// Nothing has changed, as the operator has not seen this risk.
    Riskier(String),
}

/// Returns what an operation would do that is no part of plans.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DryRun {
    /// A command that the gateway has made.
    Command(Box<Command>),
    /// A raise of the cluster version, by default to the newest.
    RaiseVersion(Option<ClusterVersion>),
    /// The invitation of the worker at this `host:port`.
    Join(String),
    /// Setting back the time of a shard.
    ResetTime(GroupId),
}

impl From<Command> for DryRun {
    fn from(command: Command) -> Self {
        Self::Command(command.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{cluster::rpc::tests::row, fixed_bytes::check_variants};
    use quoring_core::coordinator::operations::preview::{Move, Seconds, Stored, Verdict, WorkerChange};

    #[test]
    fn calls_have_fixed_bytes() {
        let (id, zone) = (|| "w".parse().unwrap(), || Some("z".to_owned()));
        let (before, after) = (Stored { holds: 1, bytes: 2 }, Stored { holds: 3, bytes: 4 });
        let preview = Preview {
            epoch: Epoch(3),
            verdict: Verdict::Risky,
            reason: "r".into(),
            risks: vec!["s".into()],
            moves: vec![Move { shard: GroupId(4), from: vec![id()], to: vec![], bytes: 5 }],
            moves_total: 6,
            bytes: 7,
            seconds: Seconds { min: 8, max: 9 },
            workers: vec![WorkerChange { id: id(), zone: zone(), before, after }],
        };
        let text =
            "03 01 01 'r' 01 01 's' | 01 04 01 01 'w' 00 05 | 06 07 08 09 | 01 01 'w' 01 01 'z' 01 02 03 04";
        let make = MakePlan { orders: vec![], newcomers: Some(Newcomers { zone: zone(), workers: 2 }) };
        let approval = Approval { epoch: Epoch(3), orders: vec![], risks: vec![4] };
        let rows = [
            row(make, "00 | 01 01 01 'z' 02", &(preview.clone(), vec![]), &format!("{text} | 00")),
            row(
                ApplyPlan { approval, is_dry_run: true },
                "03 00 01 04 | 01",
                &Applied::Outdated(Epoch(4)),
                "01 04",
            ),
            row(DryRun::RaiseVersion(None), "01 00", &preview, text),
        ];
        assert_eq!(rows, [120, 121, 122]);
        assert_eq!(rows, METHODS, "a call without a row");
        check_variants(&[(Verdict::Safe, "00"), (Verdict::Risky, "01"), (Verdict::Refused, "02")]);
        check_variants(&[
            (Applied::Done(preview), &format!("00 | {text}")),
            (Applied::Outdated(Epoch(4)), "01 | 04"),
            (Applied::Riskier("s".into()), "02 | 01 's'"),
        ]);
        check_variants(&[
            (Command::MarkInitialized { groups: vec![] }.into(), "00 | 04 00"),
            (DryRun::RaiseVersion(Some(ClusterVersion(3))), "01 | 01 03"),
            (DryRun::Join("w:2".into()), "02 | 03 'w:2'"),
            (DryRun::ResetTime(GroupId(4)), "03 | 04"),
        ]);
    }
}
