//! How far a revision rises when history is lost or replaced.
//!
//! **It rises above all that a client can have seen.** Otherwise the client would keep a cache of what no
//! longer exists. For example, a backup has revision 900, an apiserver has watched up to 1,000, and the
//! keyspace is restored. At revision 900 the apiserver's watch would wait for 1,001, and would miss a hundred
//! new changes as well. After a rise, that watch ends as compacted, and the apiserver lists again.
//!
//! **It rises no further than needed**, because some programs keep a revision in 32 bits, or in 14 digits.
//! The keyspace's own revision bounds what the keyspace has given. What another *source* has given is bounded
//! thus:
//!
//! | event | what is known | the bound |
//! |---|---|---|
//! | an import | the file's revision | that revision and the operator's bump, as in etcd |
//! | a restore into the backup's own keyspace | everything | the keyspace's own revision |
//! | any other restore | the backup's revision and time | that revision and a *step* |
//! | a forced recovery, or a wholly lost keyspace | nothing | the clock's [epoch](version_epoch) |
//!
//! **The step exceeds the source's writes.** It is 2^21 for each second since the backup, and no shard
//! commits that many writes. For example, the backup above is restored after 10 s, at 900 + 10 · 2^21. The
//! same holds if the source is itself a restore: a second restore after 15 s begins 5 · 2^21 above the first,
//! which has had only 5 s to count. If the clock shows a time before the backup, the epoch is the bound.
//!
//! A backup cannot know of a later rise of its source that was faster than that: an import, an operator's
//! raise, a forced recovery, or the restore of an older backup. The lost history of a forced recovery may
//! have those too, and the epoch is above all of them, because no rise goes beyond the epoch of its own time.
//!
//! **Only a keyspace that was never written can fall.** In a shard that has jumped, such a keyspace stands at
//! the start of an epoch, because it may be a lost one. A copy from another source names its own bound, and
//! so gives that epoch up. The clients of the keyspace have seen no key, but one may watch from the epoch on.
//! No other client waits exactly there, so a watch from that point ends as compacted.

use bytes::Bytes;
use quoring_api::{
    command::{Timestamp, Version},
    lease::LEASE_TABLE,
};

use super::{
    answer::Revision,
    draft::Draft,
    layout::{self, Head, Kind, Row},
    request::Rise,
    survey,
};
use crate::{
    shard::{
        AnyShard,
        cell::{self, Header},
        cells::Cells,
        keys,
        meta::Meta,
        view::{Fatal, State},
    },
    version_epoch,
};

/// The least that a rise adds. A watch that has seen everything asks for the next revision, and that one must
/// be below the compacted one too.
pub(super) const LEAST_RISE: Revision = 2;

/// The revision of a keyspace in a backup, and the backup's time.
type BackedUp = (Revision, Timestamp);

fn starts_epoch(revision: Revision) -> bool {
    revision > 0 && version_epoch::floor(revision as Version) == revision as Version
}

/// Returns whether a watch begins at an epoch above its keyspace's revision. If the shard has reached that
/// epoch, the keyspace has given it up.
pub fn is_at_later_epoch(start: Revision, revision: Revision) -> bool {
    [start, start.saturating_sub(1)].into_iter().any(|seen| seen > revision && starts_epoch(seen))
}

impl Draft<'_> {
    /// Returns whether a copy may take the keyspace below its revision.
    pub(super) fn may_fall(&self, rise: Rise) -> bool {
        let is_of_shard = starts_epoch(self.head.revision) && self.head.revision as Version <= self.version;
        self.head.writes == 0 && is_of_shard && !matches!(rise, Rise::Since { is_own: true, .. })
    }

    /// Returns whether a watch begins at an epoch that the keyspace has given up.
    pub(super) fn has_given_up(&self, start: Revision) -> bool {
        is_at_later_epoch(start, self.head.revision) && start as Version <= self.version
    }
}

impl Head {
    /// Raises the revision to at least this, and ends all watches.
    pub(super) fn raise(&mut self, least: Revision, now: Timestamp) {
        self.revision = least.max(self.revision.saturating_add(LEAST_RISE));
        (self.compacted, self.whole_from, self.sweep_at) = (self.revision, self.revision, Some(now));
    }
}

impl Rise {
    /// Returns a bound on what the source of a copy has given. The replaced keyspace has the revision `own`.
    pub(super) fn bound(self, copied: Revision, own: Revision, now: Timestamp) -> Revision {
        match self {
            Self::By(bump) => copied.saturating_add_unsigned(bump),
            // A keyspace that is below its own backup was removed and forgotten.
            Self::Since { is_own: true, .. } if own >= copied => own,
            Self::Since { at, .. } => after_step((copied, at), now),
        }
    }
}

fn after_step((revision, at): BackedUp, now: Timestamp) -> Revision {
    let step = now.0.checked_sub(at.0).map(version_epoch::most_in);
    step.map_or(Revision::MAX, |step| revision.saturating_add_unsigned(step))
}

/// Returns the cell that tells a restored shard about the backup of a keyspace, if this is the keyspace's
/// head. It needs cluster version 14.
pub fn backup_note(key: &[u8], encoded: &[u8], at: Timestamp) -> Result<Option<(Vec<u8>, Bytes)>, Fatal> {
    if keys::keyspace_cell(key).is_none_or(|(_, letter)| letter != Kind::Head as u8) {
        return Ok(None);
    }
    let name = keys::read_cell(key)?;
    let mut own_key = keys::cell(LEASE_TABLE, name.position, &name.row, "");
    own_key.push(Kind::Backup as u8);
    let backed_up: BackedUp = (layout::decode_cell::<Head>(encoded)?.revision, at);
    Ok(Some((own_key, cell::encode(&cell::read(encoded)?.0, &layout::encode(&backed_up)))))
}

/// Gives every keyspace of a standby's shard its [`backup_note`].
pub(in crate::shard) fn note_backups(
    cells: &mut Cells<'_, impl State>,
    shard: AnyShard,
    at: Timestamp,
) -> Result<(), Fatal> {
    for (name, version, head) in survey::heads(cells.state, shard, cells.meta)? {
        let row = Row::new(shard, &name);
        let header = Header { version, written_at: at, expires_at: None, content_type: None };
        let note: BackedUp = (head.revision, at);
        cells.store(row.position, row.cell(Kind::Backup).0, cell::encode(&header, &layout::encode(&note)))?;
    }
    Ok(())
}

/// Lets the version of a shard jump, unless it is that high already, and raises its keyspaces to it. The
/// caller writes the counters.
pub(in crate::shard) fn jump_to(
    state: &mut (impl State + ?Sized),
    shard: AnyShard,
    meta: &mut Meta,
    version: Version,
) -> Result<(), Fatal> {
    raise_all(state, shard, meta, version, false)
}

/// Works as [`jump_to`], at the end of a cluster's restore. A keyspace with a [`backup_note`] rises only by
/// its step. The note stays, because a seal may be repeated.
pub(in crate::shard) fn seal_at(
    state: &mut (impl State + ?Sized),
    shard: AnyShard,
    meta: &mut Meta,
    version: Version,
) -> Result<(), Fatal> {
    raise_all(state, shard, meta, version, true)
}

fn raise_all(
    state: &mut (impl State + ?Sized),
    shard: AnyShard,
    meta: &mut Meta,
    version: Version,
    heeds_notes: bool,
) -> Result<(), Fatal> {
    if version <= meta.version {
        return Ok(());
    }
    meta.version = version;
    let header = Header { version, written_at: meta.last_time, expires_at: None, content_type: None };
    for (name, _, mut head) in survey::heads(state, shard, meta)? {
        let row = Row::new(shard, &name);
        let version = match state.get(&row.cell(Kind::Backup).0)?.filter(|_| heeds_notes) {
            Some(note) => version.min(after_step(layout::decode_cell(&note)?, meta.last_time) as Version),
            None => version,
        };
        head.raise(version as Revision, meta.last_time);
        // A restore that is under way may have lost some keys, so it has to begin again.
        head.restore = None;
        let encoded = cell::encode(&header, &layout::encode(&head));
        Cells { state, meta, group: shard.group }.store(row.position, row.cell(Kind::Head).0, encoded)?;
    }
    Ok(())
}
