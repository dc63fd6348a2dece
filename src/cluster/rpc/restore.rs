//! The messages of a restore: from `quoring restore` to a gateway, and on to the coordinators' leader.

use bytes::Bytes;
use quoring_api::ids::KeyRange;
pub use quoring_api::restore::{Progress, UPLOAD_FORMAT};
use quoring_core::ring::restore::{Restore, Step};
use serde::{Deserialize, Serialize};

use super::{
    calls,
    coordinator::{Effect, LeaderRpc, leader_calls},
};

calls! {
    96 AdvanceRestore => Restore;
    97 AdoptSettings => ();
}

leader_calls! {
    AdvanceRestore: Idempotent,
    AdoptSettings: Idempotent,
}

/// Commits a step of the restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceRestore {
    /// The fingerprint of the backup.
    pub backup: u128,
    pub step: Step,
}

/// The format of an upload that is an [`AdoptSettings`].
pub(crate) const SETTINGS_FORMAT: u8 = 2;

/// Offers the JSON of a backup's settings to a cluster whose restore has not begun.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AdoptSettings(pub(crate) String);

/// What `quoring restore` sends. It need not know the shards, which may split meanwhile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Upload {
    /// A step.
    Step(Step),
    /// A chunk of cells.
    Cells(Bytes),
    /// A chunk of the idempotency records of the old shard with this arc.
    Answers(KeyRange, Bytes),
}

impl quoring_client::Uploads<Upload> for quoring_client::Client {
    fn encode(backup: u128, part: &Upload) -> Bytes {
        quoring_api::format::encode::<UPLOAD_FORMAT>(&(backup, part)).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::{check_message, check_variants};
    use quoring_api::command::Import;

    #[test]
    fn messages_have_fixed_bytes() {
        let chunk = || Bytes::from_static(b"c");
        assert_eq!(METHODS, [96, 97]);
        check_message(&AdoptSettings("{}".into()), "02 7b 7d");
        check_message(&AdvanceRestore { backup: 300, step: Step::Open }, "ac02 | 02");
        check_variants(&[
            (Upload::Step(Step::Open), "00 | 02"),
            (Upload::Cells(chunk()), "01 | 01 'c'"),
            (Upload::Answers(KeyRange::FULL, chunk()), "02 | 00 00 | 01 'c'"),
        ]);
        check_variants(&[
            (Import::Cells(chunk()), "00 | 01 'c'"),
            (Import::Answers(chunk()), "01 | 01 'c'"),
            (Import::Seal(300), "02 | ac02"),
            (Import::Transactions(chunk()), "03 | 01 'c'"),
            (Import::History(chunk()), "04 | 01 'c'"),
        ]);
    }
}
