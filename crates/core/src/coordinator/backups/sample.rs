//! A job with a value in every field, and its encoding, for the tests of records and messages.

use std::num::NonZeroU64;

use super::*;

/// The bytes of [`job`].
pub const JOB: &str = "01 'i' | 02 | 01 't' | 01 01 'o' | 01 01 'b' | 01 01 'k' | 01 03 | 01 'n' | 04 \
    | 01 's' | 01 'u' | 01 01 'm' | 01 05 | 06 07 08 09 | 01 01 'e'";

pub fn job() -> Job {
    Job {
        id: "i".into(),
        state: JobState::Failed,
        to: "t".into(),
        incremental_of: Some("o".into()),
        base: Some("b".into()),
        key_file: Some("k".into()),
        bytes_per_second: NonZeroU64::new(3),
        node: "n".into(),
        attempt: 4,
        started: "s".into(),
        updated: "u".into(),
        moment: Some("m".into()),
        held_ms: Some(5),
        progress: Progress { shards: 6, shards_done: 7, bytes_read: 8, bytes: 9 },
        error: Some("e".into()),
    }
}
