//! The calls of continuous backups and of a standby. They need cluster version 14, and are not for programs.

use bytes::Bytes;
use quoring_api::ids::{GroupId, KeyRange, PinId};
use quoring_core::{
    coordinator::standby::{Order, Standby},
    shard::changed_keys::{Inheritance, Marking, Summary},
};
use serde::{Deserialize, Serialize};

use super::{
    backup::{Mark, Marked},
    calls,
    coordinator::{Effect, LeaderRpc, leader_calls},
};

calls! {
    98 OrderStandby => Option<Standby>;
    99 GetStandby => Option<Standby>;
    156 ReadInheritance => Inheritance;
    249 MarkChanges => Vec<Marked>;
    250 SummarizePin => Summary;
    251 GetPinned => Vec<Bytes>;
}

leader_calls! {
    OrderStandby: Idempotent,
    GetStandby: None,
}

/// Commits an order, and returns the state of the standby.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OrderStandby(pub(crate) Order);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GetStandby;

/// Asks the leader of a frozen shard for its log of changed keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReadInheritance(pub(crate) GroupId);

/// Works as [`Mark`], and also marks the logs of changed keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MarkChanges(pub(crate) Mark, pub(crate) Marking);

/// A shard's state at a cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pinned {
    pub(crate) pin: PinId,
    pub(crate) group: GroupId,
    /// See [`Marked::index`].
    pub(crate) index: u64,
}

/// Asks for the summary of the shard with this arc.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SummarizePin(pub(crate) Pinned, pub(crate) KeyRange);

/// Asks for the values of at least the first of some keys. The value of an absent key is empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GetPinned(pub(crate) Pinned, pub(crate) Vec<Bytes>);

/// The format of a request to `POST /cluster/restore` that is a [`StandbyUpload`].
pub(crate) const STANDBY_FORMAT: u8 = 3;

/// What a follower sends. It need not know the shards, which may split meanwhile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandbyUpload {
    /// Only asks for the state.
    Look,
    Order(Order),
    /// A chunk of the cells of a round. An empty value removes its cell.
    Cells(u64, Bytes),
    /// A chunk of the idempotency records of the source's shard with this arc.
    Answers(u64, KeyRange, Bytes),
    /// Clears a part of each shard, and ends the round once all are empty.
    Clear(u64),
    /// Seals and opens a standby that is promoted.
    Open,
}

#[cfg(test)]
mod tests {
    use quoring_api::ids::{ClusterId, Epoch};
    use quoring_core::coordinator::standby::Step;

    use super::*;
    use crate::{cluster::rpc::tests::row, fixed_bytes::check_variants};

    #[test]
    fn calls_have_fixed_bytes() {
        let pinned = Pinned { pin: PinId(2), group: GroupId(3), index: 4 };
        let key = || Bytes::from_static(b"k");
        let marking = Marking { since: Some(PinId(5)), epoch: Epoch(6) };
        let rows = [
            row(OrderStandby(Order::In(7, Step::Reached)), "02 07 03", &None, "00"),
            row(GetStandby, "", &Some(Standby::of(ClusterId(uuid::Uuid::nil()))), "01 | 10 00*16 | 00*10"),
            row(ReadInheritance(GroupId(3)), "03", &Inheritance::default(), "00*3"),
            row(
                MarkChanges(Mark { pin: PinId(2), shards: Vec::new() }, marking),
                "02 00 | 01 05 06",
                &vec![],
                "00",
            ),
            row(SummarizePin(pinned, KeyRange::FULL), "02 03 04 | 00 00", &Summary::default(), "00*7"),
            row(GetPinned(pinned, vec![key()]), "02 03 04 | 01 01 'k'", &vec![key()], "01 01 'k'"),
        ];
        assert_eq!(rows, METHODS, "a call without a row");
        check_variants(&[
            (StandbyUpload::Look, "00"),
            (StandbyUpload::Order(Order::In(7, Step::Cleared)), "01 | 02 07 01"),
            (StandbyUpload::Cells(7, key()), "02 | 07 | 01 'k'"),
            (StandbyUpload::Answers(7, KeyRange::FULL, key()), "03 | 07 | 00 00 | 01 'k'"),
            (StandbyUpload::Clear(7), "04 | 07"),
            (StandbyUpload::Open, "05"),
        ]);
    }
}
