//! Makes, removes and restores keyspaces.
//!
//! **Lost history raises the revision.** Otherwise a client would keep a cache of what no longer exists. For
//! example, a backup has revision 900, an apiserver has watched up to 1,000, and the cluster is restored. At
//! revision 900 the apiserver's watch would wait for 1,001, and would miss a hundred new changes as well.
//!
//! A shard's version [jumps](crate::version_epoch) above every number that a lost history can have reached.
//! Each revision takes a version, or begins at a past epoch, so the jump exceeds all revisions too. The entry
//! of the jump raises each keyspace to the new version and compacts it. The watch then ends as compacted, and
//! the apiserver lists again. A keyspace that is lost altogether begins at the epoch of its shard.

use bytes::Bytes;
use quoring_api::command::{Timestamp, Version};

use super::{
    answer::{Entry, LeaseId, Limit, MAX_ETCD_KEY_BYTES, Phase, Record, Refusal, Revision, Stop, require},
    draft::Draft,
    layout::{self, Head, Kind, Row},
    survey,
};
use crate::{
    shard::{
        AnyShard,
        cell::{self, Header},
        cells::Cells,
        meta::Meta,
        view::{Fatal, State},
    },
    version_epoch,
};

impl Head {
    /// Raises the revision to at least this, and ends all watches. A watch that has seen everything asks for
    /// the next revision, and that one must be below the compacted one too.
    fn raise(&mut self, least: Revision, now: Timestamp) {
        self.revision = least.max(self.revision.saturating_add(2));
        (self.compacted, self.whole_from, self.sweep_at) = (self.revision, self.revision, Some(now));
    }
}

/// Lets the version of a shard jump, unless it is that high already, and raises its keyspaces with it. The
/// caller writes the counters.
pub(in crate::shard) fn jump_to(
    state: &mut (impl State + ?Sized),
    shard: AnyShard,
    meta: &mut Meta,
    version: Version,
) -> Result<(), Fatal> {
    if version <= meta.version {
        return Ok(());
    }
    meta.version = version;
    let header = Header { version, written_at: meta.last_time, expires_at: None, content_type: None };
    for (name, _, mut head) in survey::heads(state, shard, meta)? {
        head.raise(version as Revision, meta.last_time);
        // A restore that is under way may have lost some keys, so it has to begin again.
        head.restore = None;
        let (row, encoded) = (Row::new(shard, &name), cell::encode(&header, &layout::encode(&head)));
        Cells { state, meta, group: shard.group }.store(row.position, row.cell(Kind::Head).0, encoded)?;
    }
    Ok(())
}

impl Draft<'_> {
    /// Returns the highest revision that a later jump is sure to exceed.
    fn highest_revision(&self) -> Revision {
        version_epoch::jump(0, self.now).unwrap_or(0).max(self.version) as Revision
    }

    pub(super) fn configure(&mut self, quota_bytes: Option<u64>, min_revision: Revision) -> Result<(), Stop> {
        require(self.head.phase != Phase::Restoring, Refusal::Restoring)?;
        require(self.head.emptied_to.is_none(), Refusal::Sweeping)?;
        if min_revision > self.head.revision {
            require(min_revision <= self.highest_revision(), Refusal::Exceeds(Limit::Revision))?;
            self.head.raise(min_revision, self.now);
        }
        self.head.phase = Phase::Open;
        self.head.quota_bytes = quota_bytes.unwrap_or(self.head.quota_bytes);
        Ok(())
    }

    /// Forgets all keys and leases at once. Nobody reads their cells again, and the sweep removes those.
    pub(super) fn empty(&mut self, phase: Phase, min_revision: Revision) -> Result<(), Stop> {
        self.head.raise(min_revision, self.now);
        let Head { revision, sweep_at, writes, restore, .. } = self.head;
        self.head =
            Head { phase, sweep_at, writes, restore, emptied_to: Some(Bytes::new()), ..Head::new(revision) };
        self.sweep(Revision::MAX)
    }

    pub(super) fn begin_restore(
        &mut self,
        id: u64,
        revision: Revision,
        quota_bytes: u64,
    ) -> Result<(), Stop> {
        // A late repeat must not empty the keyspace again.
        if self.head.restore == Some(id) {
            return Ok(());
        }
        let highest = self.highest_revision();
        require(revision <= highest.max(self.head.revision), Refusal::Exceeds(Limit::Revision))?;
        let is_new = matches!(self.head.phase, Phase::Unused | Phase::Removed);
        let quota_bytes = if is_new { quota_bytes } else { self.head.quota_bytes };
        // The clients may come from another cluster, which has gone on after the backup.
        self.empty(Phase::Restoring, highest)?;
        (self.head.restore, self.head.quota_bytes) = (Some(id), quota_bytes);
        Ok(())
    }

    fn check_restore(&self, id: u64) -> Result<(), Refusal> {
        require(self.head.phase == Phase::Restoring && self.head.restore == Some(id), Refusal::Restoring)?;
        require(self.head.emptied_to.is_none(), Refusal::Sweeping)
    }

    /// Each key gets a new `mod_revision`, so no comparison with one from before the restore succeeds. It
    /// keeps its `create_revision`, by which the waiters of a lock are ordered. The quota refuses nothing.
    pub(super) fn load(&mut self, id: u64, leases: &[(LeaseId, i64)], entries: &[Entry]) -> Result<(), Stop> {
        self.check_restore(id)?;
        for (lease, ttl) in leases {
            if self.lease_record(*lease)?.is_none() {
                self.grant(*lease, *ttl)?;
            }
        }
        for Entry { key, record, value } in entries {
            require(!key.is_empty(), Refusal::KeyNotProvided)?;
            require(key.len() <= MAX_ETCD_KEY_BYTES, Refusal::Exceeds(Limit::KeyBytes))?;
            require(record.lease == 0 || self.lease_record(record.lease)?.is_some(), Refusal::LeaseNotFound)?;
            let value = value.as_ref().filter(|_| record.is_live()).ok_or(Refusal::KeyNotFound)?;
            let create_revision = record.create_revision.min(self.head.revision).max(1);
            if self.newest(key)?.is_none() {
                self.change(key, None, Record { create_revision, ..*record }, value)?;
            }
        }
        Ok(())
    }

    pub(super) fn finish_restore(&mut self, id: u64) -> Result<(), Stop> {
        if self.head.phase == Phase::Open && self.head.restore == Some(id) {
            return Ok(());
        }
        self.check_restore(id)?;
        // No client could renew its lease meanwhile.
        for lease in self.lease_records()? {
            self.start_timer(lease);
        }
        self.head.raise(0, self.now);
        (self.head.phase, self.head.admitted_bytes) = (Phase::Open, self.head.size_bytes);
        Ok(())
    }
}
