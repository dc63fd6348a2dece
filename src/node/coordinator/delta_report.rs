//! What the leader remembers of the deltas that it writes.

use std::sync::Arc;

use parking_lot::Mutex;
use quoring_api::command::Timestamp;

use crate::{node::backup::delta::Written, runtime::backup::deltas::DeltaName};

#[derive(Default)]
pub(in crate::node) struct Continuity {
    /// `None` unless this node runs a continuous schedule.
    known: Mutex<Option<Known>>,
    /// See [`Logging::turn`](crate::node::backup::cut::Logging::turn).
    pub(super) turn: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug, Clone, Default)]
pub(in crate::node) struct Known {
    /// When this leader began.
    pub(super) since: Timestamp,
    pub(super) newest: Option<Written>,
    /// The number of the last delta that does not follow the one before it.
    last_break: u64,
    /// The URL of an ordinary backup from which the deltas are known to lead to the newest one.
    pub(super) anchor: Option<String>,
    /// The newest delta that a restore can reach, and the URL of its ordinary backup.
    pub(super) restorable: Option<(Written, Option<String>)>,
    pub(in crate::node) gap: Option<Gap>,
    /// The id of the last ordinary job that had ended when the gap was found.
    pub(super) gap_follows: Option<String>,
    /// Why the last attempt has failed.
    pub(super) failure: Option<String>,
}

#[derive(Debug, Clone)]
pub(in crate::node) struct Gap {
    /// The last delta before it.
    pub(super) after: Option<DeltaName>,
    pub(in crate::node) why: String,
}

/// Whether the deltas lead from the last good ordinary backup to a delta.
pub(super) enum Verdict {
    /// They do, from the backup with this URL.
    Whole(String),
    Gap(Gap),
    /// No delta is newer than a good backup.
    Unknown,
}

impl Continuity {
    pub(in crate::node) fn known(&self) -> Option<Known> {
        self.known.lock().clone()
    }

    pub(super) fn begin(&self, now: Timestamp) {
        *self.known.lock() = Some(Known { since: now, ..Known::default() });
    }

    pub(super) fn end(&self) {
        *self.known.lock() = None;
    }

    /// A delta under a new key cannot be restored together with the backups before it.
    pub(super) fn note(&self, written: Written, has_new_key: bool) {
        let Some(known) = &mut *self.known.lock() else { return };
        if written.name.base.is_none() || has_new_key {
            known.last_break = written.name.number;
            known.anchor = None;
        }
        if known.anchor.is_some() {
            known.restorable = Some((written, known.anchor.clone()));
        }
        known.newest = Some(written);
        known.failure = None;
    }

    pub(super) fn note_failure(&self, why: String) {
        let Some(known) = &mut *self.known.lock() else { return };
        if known.failure.as_ref() != Some(&why) {
            tracing::info!(why, "write a continuous backup");
        }
        known.failure = Some(why);
    }

    /// Enters the verdict on a delta. Later ones may have been written meanwhile.
    pub(super) fn judge(&self, verdict: Verdict, judged: DeltaName, last_job: Option<String>) {
        let Some(known) = &mut *self.known.lock() else { return };
        match verdict {
            Verdict::Whole(_) if known.last_break > judged.number => {}
            Verdict::Whole(anchor) => {
                known.anchor = Some(anchor);
                known.restorable = known.newest.map(|newest| (newest, known.anchor.clone()));
                known.gap = None;
            }
            Verdict::Gap(gap) => {
                if known.gap.is_none() {
                    tracing::warn!(gap.why, "the continuous backups have a gap");
                }
                let earlier = known.restorable.take().and_then(|restorable| restorable.1);
                known.restorable = gap.after.map(|name| (Written { name, bytes: 0 }, earlier));
                known.anchor = None;
                known.gap = Some(gap);
                known.gap_follows = last_job;
            }
            Verdict::Unknown => known.gap = None,
        }
    }
}
