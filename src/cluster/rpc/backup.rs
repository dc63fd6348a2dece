//! Calls of a node that makes a backup: to the shards, and to the coordinators' leader.

use bytes::Bytes;
use quoring_api::{
    bodies::backups::ScheduleStatus,
    ids::{GroupId, KeyRange, NodeId, PinId},
};
use quoring_core::{
    config::BackupPolicy,
    coordinator::backups::{Change, Job},
};
use serde::{Deserialize, Serialize};

use super::{
    calls,
    coordinator::{Effect, LeaderRpc, leader_calls},
};
use crate::runtime::backup::inventories::SectionId;

calls! {
    224 Mark => Vec<Marked>;
    225 EndHolds => u64;
    226 RenewPins => ();
    227 ReleasePins => ();
    228 ReadPin => Bytes;
    229 ChangeBackup => Job;
    230 GetBackups => Vec<Job>;
    231 ForgetBackup => Job;
    240 GetSchedule => ScheduleStatus;
    241 SetSchedule => ScheduleStatus;
    242 TryDestination => Option<String>;
    243 GetScheduleDetails => DetailedStatus;
    244 ChangeSchedule => DetailedStatus;
    245 PreviewSchedule => Vec<String>;
    246 TryWithoutPruning => Option<String>;
    247 ReadPinPart => Bytes;
    248 ComparePin => Compared;
}

leader_calls! {
    ChangeBackup: Idempotent,
    GetBackups: None,
    ForgetBackup: NotIdempotent,
    GetSchedule: None,
    // A repeat would start another backup.
    SetSchedule: NotIdempotent,
    ChangeSchedule: NotIdempotent,
    GetScheduleDetails: None,
    PreviewSchedule: None,
}

/// Tells the leader of some shards to commit a mark in each, and to hold back their answers from there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// The cut.
    pub pin: PinId,
    /// The shards, each with the arc that it must have at its mark.
    pub shards: Vec<(GroupId, KeyRange)>,
}

/// A shard's mark.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marked {
    /// The shard.
    pub group: GroupId,
    /// Its arc.
    pub key_range: KeyRange,
    /// The log index of the mark.
    pub index: u64,
    /// The members that pin their state there, the leader last.
    pub members: Vec<NodeId>,
}

/// Lets the answers of marked shards go. Succeeds only if all of them have held until now, and returns the
/// longest hold in milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndHolds {
    /// The cut.
    pub pin: PinId,
    /// The shards.
    pub groups: Vec<GroupId>,
}

/// Renews the TTLs of a node's pins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewPins(pub PinId);

/// Ends a node's pins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleasePins(pub PinId);

/// Asks a node for a chunk of a pinned state, encoded as that of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadPin {
    /// The cut.
    pub pin: PinId,
    /// The shard.
    pub group: GroupId,
    /// See [`Marked::index`].
    pub index: u64,
    /// The last key that the caller has.
    pub after: Option<Bytes>,
}

/// Works as [`ReadPin`], with bounds. It needs cluster version 13.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReadPinPart {
    pub(crate) read: ReadPin,
    /// The key before which the last chunk ends.
    pub(crate) end: Option<Bytes>,
    pub(crate) chunk_bytes: u64,
    /// Whether it has only the cells that [`ComparePin`] has found. Those that are gone have empty values.
    pub(crate) only_changes: bool,
}

/// Has a node take the next step of a pinned state's inventory. It needs cluster version 13.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ComparePin {
    pub(crate) pin: PinId,
    pub(crate) group: GroupId,
    /// See [`Marked::index`].
    pub(crate) index: u64,
    pub(crate) section: SectionId,
    pub(crate) base: Option<SectionId>,
    pub(crate) is_scheduled: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Compared {
    Partly,
    /// The node cannot tell what has changed.
    Unknown,
    /// The node has the changes, and leaves out this many cells.
    Unchanged(u64),
}

/// Changes a job, and returns it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeBackup(pub Change);

/// Asks for all recorded jobs, the oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetBackups;

/// Removes the job with this id, which has ended, from the list. Returns the job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ForgetBackup(pub String);

/// Asks for the schedule and the last good backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GetSchedule;

/// Tries a destination and sets the schedule, or ends the schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SetSchedule(pub(crate) Option<BackupPolicy>);

/// Asks a coordinator why it could not run a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TryDestination {
    pub(crate) policy: BackupPolicy,
    /// A file that the leader has just written to the destination.
    pub(crate) probe: String,
    /// The check value of the leader's key.
    pub(crate) key: Option<[u8; 32]>,
}

/// Works as [`TryDestination`], for a schedule that never prunes. It needs cluster version 13.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TryWithoutPruning(pub(crate) TryDestination);

/// Works as [`GetSchedule`]. It needs cluster version 13.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GetScheduleDetails;

/// Works as [`SetSchedule`]. It needs cluster version 13.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChangeSchedule {
    pub(crate) policy: Option<BackupPolicy>,
    /// `None` leaves the pruning on or off.
    pub(crate) prune: Option<bool>,
    /// The name of a finding that the operator confirms.
    pub(crate) confirm: Option<String>,
}

/// Asks for the backups that would be deleted because of a change, the oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PreviewSchedule(pub(crate) ChangeSchedule);

/// A status as its JSON, which has the members that the released layout lacks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct DetailedStatus(pub(crate) ScheduleStatus);

impl TryFrom<String> for DetailedStatus {
    type Error = serde_json::Error;

    fn try_from(json: String) -> Result<Self, Self::Error> {
        serde_json::from_str(&json).map(Self)
    }
}

impl From<DetailedStatus> for String {
    fn from(status: DetailedStatus) -> Self {
        serde_json::json!(status.0).to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::rpc::tests::row;
    use quoring_api::{bodies::backups::BackupSchedule, ids::Position};
    use quoring_core::coordinator::backups::sample::{JOB, job};

    #[test]
    fn calls_have_fixed_bytes() {
        let (pin, group, key) = (PinId(2), GroupId(3), Bytes::from_static(b"k"));
        let key_range = KeyRange { start: Position(4), end: Position(5) };
        let marked = Marked { group, key_range, index: 6, members: vec![NodeId(7)] };
        let policy = BackupPolicy::parse(&BackupSchedule::new("t")).unwrap();
        let policy_text = "01 't' | 80dddb01 | 8090e4c004 | 00 00";
        let mut status = ScheduleStatus::default();
        (status.schedule, status.overdue, status.last_good_age_seconds) =
            (Some(policy.document()), true, Some(7));
        let trial = TryDestination { policy: policy.clone(), probe: "p".into(), key: Some([9; 32]) };
        let trial_text = format!("{policy_text} | 01 'p' | 01 09*32");
        let change =
            ChangeSchedule { policy: Some(policy.clone()), prune: Some(false), confirm: Some("key".into()) };
        let change_text = format!("01 {policy_text} | 01 00 | 01 03 'key'");
        let mut details = DetailedStatus(status.clone());
        details.0.unrestorable = 2;
        let json = crate::cluster::rpc::encode(&serde_json::json!(details.0).to_string());
        let details_text = format!("{json:x}");
        let rows = [
            row(
                Mark { pin, shards: vec![(group, key_range)] },
                "02 | 01 03 04 05",
                &vec![marked],
                "01 | 03 04 05 06 01 07",
            ),
            row(EndHolds { pin, groups: vec![group] }, "02 | 01 03", &300, "ac02"),
            row(RenewPins(pin), "02", &(), ""),
            row(ReleasePins(pin), "02", &(), ""),
            row(
                ReadPin { pin, group, index: 6, after: Some(key.clone()) },
                "02 03 06 | 01 01 'k'",
                &key,
                "01 'k'",
            ),
            row(ChangeBackup(Change::Cancel("i".into())), "03 01 'i'", &job(), JOB),
            row(GetBackups, "", &vec![job()], &format!("01 {JOB}")),
            row(ForgetBackup("i".into()), "01 'i'", &job(), JOB),
            row(GetSchedule, "", &status, "01 01 't' 02 '1h' 03 '14d' 00 00 | 00 01 | 00*4 | 01 07 | 00*3"),
            row(
                SetSchedule(Some(policy.clone())),
                &format!("01 {policy_text}"),
                &Default::default(),
                "00*11",
            ),
            row(trial.clone(), &trial_text, &Some("e".into()), "01 01 'e'"),
            row(GetScheduleDetails, "", &details, &details_text),
            row(change.clone(), &change_text, &details, &details_text),
            row(PreviewSchedule(change), &change_text, &vec!["n".into()], "01 01 'n'"),
            row(TryWithoutPruning(trial), &trial_text, &None, "00"),
            row(
                ReadPinPart {
                    read: ReadPin { pin, group, index: 6, after: None },
                    end: Some(key.clone()),
                    chunk_bytes: 7,
                    only_changes: true,
                },
                "02 03 06 00 | 01 01 'k' | 07 01",
                &key,
                "01 'k'",
            ),
            row(
                ComparePin {
                    pin,
                    group,
                    index: 6,
                    section: SectionId { salt: 7, arc: key_range },
                    base: None,
                    is_scheduled: true,
                },
                "02 03 06 | 07 04 05 | 00 01",
                &Compared::Unchanged(8),
                "02 08",
            ),
        ];
        assert_eq!(
            rows,
            [224, 225, 226, 227, 228, 229, 230, 231, 240, 241, 242, 243, 244, 245, 246, 247, 248]
        );
        assert_eq!(rows, METHODS, "a call without a row");
    }
}
