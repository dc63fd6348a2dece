//! The messages of a restore: from `quoring restore` to a gateway, and on to the coordinators' leader.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    calls,
    coordinator::{Effect, LeaderRpc, leader_calls},
};
use crate::{
    ids::KeyRange,
    ring::restore::{Restore, Step},
};

calls! {
    96 AdvanceRestore => Restore;
}

leader_calls! {
    AdvanceRestore: Idempotent,
}

/// Commits a step of the restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceRestore {
    /// The fingerprint of the backup.
    pub backup: u128,
    /// The step.
    pub step: Step,
}

/// The format of the body of `POST /cluster/restore`: a record of a backup's fingerprint and an [`Upload`].
pub const UPLOAD_FORMAT: u8 = 1;

/// What `quoring restore` sends. It need not know the shards, which may split meanwhile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Upload {
    /// A step.
    Step(Step),
    /// A chunk of cells.
    Cells(Bytes),
    /// A chunk of the remembered answers of the old shard with this arc.
    Answers(KeyRange, Bytes),
}

/// The reply to an [`Upload`], in JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// See [`Restore::loaded`].
    pub loaded: u64,
    /// See [`Restore::is_done`].
    pub done: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::Import,
        fixed_bytes::{check_message, check_variants},
    };

    #[test]
    fn messages_have_fixed_bytes() {
        let chunk = || Bytes::from_static(b"c");
        assert_eq!(METHODS, [96]);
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
        ]);
    }
}
