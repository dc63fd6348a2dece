//! A shard's part in a merge: a source freezes and gives its contents, and the target takes those of both
//! (docs/internals/decisions/0030-merge-by-copying.md).

use std::ops::ControlFlow;

use bytes::Bytes;
use quoring_api::{
    command::{EntryTime, Import, MergeStep, Proposal, Timestamp, Version},
    format,
    ids::{Epoch, KeyRange},
};
use serde::{Deserialize, Serialize};

use super::{
    AnyShard, changed_keys,
    changes::{self, History},
    dedup, etcd,
    import::{Export, Kept, put_pair, take_pair},
    keys::{self, Kind},
    leases,
    meta::Meta,
    time::{GRACE_MS, JUMP_MS},
    view::{Fatal, State, View},
};

/// The largest size of two shards that are merged, bytes. Requests wait while that much is copied.
pub const MAX_MERGE_BYTES: u64 = 32 << 20;

/// What a key adds to that size beyond itself and its value, bytes: small cells take longer than their bytes.
const MERGE_KEY_BYTES: u64 = 192;

/// The size at which a chunk ends, bytes.
const MERGE_CHUNK_BYTES: usize = 1 << 20;

/// The least hold of a target, milliseconds: longer than a copy takes. Without a hold, a target that has no
/// TTL yet would [resume](super::time::resume) over a jump of the clocks.
const COPY_HOLD_MS: u64 = 15_000;

/// The key of a source's history among its chunks. No key of a cell begins with this byte.
const HISTORY_KEY: &[u8] = &[u8::MAX];

// The target has room for all idempotency records, each of which has two keys. It may store one twice.
const _: () = assert!(MAX_MERGE_BYTES / (2 * MERGE_KEY_BYTES) <= dedup::MAX_RECORDS);
const _: () = assert!(2 * MAX_MERGE_BYTES <= dedup::MAX_RECORDS_BYTES);

/// All that the target needs of a source.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents {
    /// The size that counts towards [`MAX_MERGE_BYTES`].
    pub bytes: u64,
    pub version: Version,
    pub time_ms: u64,
    pub reclaim_held_ms: u64,
    /// Chunks of cells. Expired ones are among them, as an operator may still set the time back.
    ///
    /// Chunks of [`Import::Transactions`] come before them, and begin with the empty key. The last chunk of
    /// a watched shard is its history, under a key of its own. Neither has a field, because nodes of older
    /// cluster versions exchange this type.
    pub cells: Vec<Bytes>,
    /// See [`Kept::Answer`].
    pub answers: Vec<(Vec<u8>, Bytes)>,
}

impl Contents {
    /// Reads the shard with this arc; `None` if it exceeds [`MAX_MERGE_BYTES`].
    pub fn read(
        view: &impl View,
        shard: impl Into<AnyShard>,
        key_range: KeyRange,
    ) -> Result<Option<Self>, Fatal> {
        let shard = shard.into();
        let meta = Meta::read(view, shard)?;
        let (mut export, mut cells, mut answers) = (Export::new(key_range), Chunks::default(), Vec::new());
        let (mut open, mut marks) = (Chunks::default(), Vec::new());
        let mut keep = |key: &[u8], value: &[u8]| {
            let kind = keys::kind(key)?;
            if let Kind::Cell(_) = kind {
                cells.push(key, value);
            } else if let Kind::Intent | Kind::CommitRecord = kind {
                open.push(key, value);
            } else if let Kind::Expiry = kind {
                marks.extend(meta.is_announced(value).then(|| key.to_vec()));
            } else if let Some(Kept::Answer(key, record)) =
                export.next(&Bytes::copy_from_slice(key), &Bytes::copy_from_slice(value))?
            {
                answers.push((key, record));
            }
            Ok::<_, Fatal>(())
        };
        let (mut bytes, mut next) = (0, Some(Vec::new()));
        while let Some(from) = next.take() {
            let (mut owned_until, mut outcome) = (Vec::new(), Ok(()));
            view.scan(&from, &[u8::MAX], &mut |key, value| {
                if *key >= *owned_until {
                    let (is_owned, end) = keys::ownership(key, shard.group, key_range);
                    // The target builds its own name index, and the history has a bound of its own.
                    if !is_owned || matches!(keys::kind(key), Ok(Kind::Index | Kind::History)) {
                        next = end;
                        return ControlFlow::Break(());
                    }
                    owned_until = end.unwrap_or_default();
                }
                bytes += (key.len() + value.len()) as u64 + MERGE_KEY_BYTES;
                outcome = keep(key, value);
                match outcome.is_ok() && bytes <= MAX_MERGE_BYTES {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                }
            })?;
            outcome?;
        }
        if let Some(history) = History::read(view, shard.group, &meta, key_range, marks)? {
            cells.0.push(Vec::new());
            cells.push(HISTORY_KEY, &format::encode_plain(&history, &[]));
        }
        if open.0.is_empty() && meta.txn_and_index.refusal_mark > 0 {
            open.0.push(Vec::new());
        }
        let mut mark = Vec::new();
        put_pair(&mut mark, &[], &meta.txn_and_index.refusal_mark.to_be_bytes());
        let open = open.0.into_iter().map(|chunk| Bytes::from([&mark[..], &chunk].concat()));
        Ok((bytes <= MAX_MERGE_BYTES).then(|| Self {
            bytes,
            version: meta.version,
            time_ms: meta.last_time.0,
            reclaim_held_ms: meta.reclaim_held_until_ms.saturating_sub(meta.elapsed_ms),
            cells: open.chain(cells.finish()).collect(),
            answers,
        }))
    }
}

#[derive(Default)]
struct Chunks(Vec<Vec<u8>>);

impl Chunks {
    fn push(&mut self, key: &[u8], value: &[u8]) {
        let mut chunk = self.0.pop_if(|last| last.len() < MERGE_CHUNK_BYTES).unwrap_or_default();
        put_pair(&mut chunk, key, value);
        self.0.push(chunk);
    }

    fn finish(self) -> impl Iterator<Item = Bytes> {
        self.0.into_iter().map(Bytes::from)
    }
}

/// Returns what the target has to commit before the sources are frozen: a jump of the clocks from then on
/// holds back the removal of the cells that it gets.
pub fn first_proposal() -> Proposal {
    Proposal::Merge(MergeStep::Inherit { time_ms: 0, reclaim_held_ms: COPY_HOLD_MS })
}

/// Returns what the target has to commit, in this order, to take the place of two frozen shards.
pub fn proposals([lower, upper]: [Contents; 2], key_range: KeyRange) -> Vec<Proposal> {
    // The cells of the shard that is behind may expire by the other's time.
    let is_jump = lower.time_ms.abs_diff(upper.time_ms) > JUMP_MS;
    let least_ms = if is_jump { GRACE_MS } else { COPY_HOLD_MS };
    let inherit = MergeStep::Inherit {
        time_ms: lower.time_ms.max(upper.time_ms),
        reclaim_held_ms: lower.reclaim_held_ms.max(upper.reclaim_held_ms).max(least_ms),
    };
    // The oldest come first: of two answers under one key, the later one stays.
    let (mut sorted, mut answers) = (lower.answers, Chunks::default());
    sorted.extend(upper.answers);
    sorted.sort_unstable();
    sorted.iter().for_each(|(key, record)| answers.push(key, record));
    let (mut cells, mut histories) = (Vec::new(), Vec::new());
    for chunk in lower.cells.into_iter().chain(upper.cells) {
        match take_pair(&mut chunk.clone()) {
            Some((key, _)) if key.is_empty() => cells.push(Import::Transactions(chunk)),
            Some((key, history)) if key == HISTORY_KEY => histories.push(history),
            _ => cells.push(Import::Cells(chunk)),
        }
    }
    // A subscription that only one source has begins anew in the other arc, and so takes a version.
    let version = lower.version.max(upper.version) + u64::from(!histories.is_empty());
    // Without the histories the target has no subscriptions, and every watcher learns that it is lost.
    let histories = histories.iter().map(|history| format::decode_plain(history).ok()).collect::<Option<_>>();
    let history = histories.and_then(|histories| changes::merged(histories, key_range, version).ok());
    let [first, last] = history.unwrap_or_default().map(|parts| parts.into_iter().map(Import::History));
    let imports = first.chain(cells).chain(last).chain(answers.finish().map(Import::Answers));
    let imports = imports.map(|import| Proposal::Import(key_range, import));
    let open = MergeStep::Open { key_range, version };
    [Proposal::Merge(inherit)].into_iter().chain(imports).chain([Proposal::Merge(open)]).collect()
}

/// Applies a step of a merge.
pub fn apply(
    state: &mut impl State,
    shard: impl Into<AnyShard>,
    step: MergeStep,
    stamp: EntryTime,
) -> Result<(), Fatal> {
    let shard = shard.into();
    let mut meta = Meta::read(state, shard)?;
    meta.advance(stamp);
    match step {
        MergeStep::Freeze(epoch) => meta.frozen = meta.frozen.max(Some(epoch)),
        MergeStep::Thaw { epoch, version } if meta.frozen == Some(epoch) => {
            // A jump means that the target may have served, and watchers may have seen its changes.
            if version > meta.version {
                changes::end_all(state, shard.group, &mut meta)?;
                changed_keys::end(state, shard.group)?;
                meta.note_lost_history(stamp.at);
            }
            etcd::jump_to(state, shard, &mut meta, version)?;
            meta.frozen = None;
        }
        MergeStep::Inherit { time_ms, reclaim_held_ms } if meta.is_blank() => {
            meta.last_time = meta.last_time.max(Timestamp(time_ms));
            meta.revised.stopped_at = Some(Timestamp(time_ms)).filter(|at| meta.revised.is_on && at.0 > 0);
            let held_until_ms = meta.elapsed_ms.saturating_add(reclaim_held_ms);
            meta.reclaim_held_until_ms = meta.reclaim_held_until_ms.max(held_until_ms);
        }
        // Only a version above 0 ends the imports.
        MergeStep::Open { key_range, version } if meta.is_blank() => {
            (meta.key_range, meta.version) = (Some(key_range), version.max(1));
            leases::resume_after_merge(state, shard, &mut meta)?;
        }
        MergeStep::Thaw { .. } | MergeStep::Inherit { .. } | MergeStep::Open { .. } => {}
    }
    meta.write(state, shard);
    Ok(())
}

/// Returns the epoch of the merge that a shard is frozen for.
pub fn frozen(view: &impl View, shard: impl Into<AnyShard>) -> Result<Option<Epoch>, Fatal> {
    let shard = shard.into();
    Ok(Meta::read(view, shard)?.frozen)
}

/// Returns whether a shard has neither a version nor an arc, like a target before [`MergeStep::Open`].
pub fn is_blank(view: &impl View, shard: impl Into<AnyShard>) -> Result<bool, Fatal> {
    let shard = shard.into();
    Ok(Meta::read(view, shard)?.is_blank())
}

impl Meta {
    fn is_blank(&self) -> bool {
        self.version == 0 && self.key_range.is_none()
    }
}
