//! The released forms of a shard's functions, as adapters. They are deprecated, so the lint keeps live code
//! from calling them.

use quoring_api::{
    command::{EntryTime, Import, Query, QueryResult, Reply, Timestamp},
    ids::{GroupId, KeyRange},
};

use super::{
    AnyShard, RawKeyRange, cell_ranges_of,
    consul::{Renewal, timers},
    import::apply_import,
    machine::CommandRun,
    meta::Meta,
    query::{Evaluation, evaluate_as_of, read},
    view::{Fatal, State, View},
};
use crate::config::Partitioner;

/// A shard under one of the two partitioners that the released enum can name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shard {
    pub group: GroupId,
    pub partitioner: Partitioner,
}

impl From<Shard> for AnyShard {
    fn from(Shard { group, partitioner }: Shard) -> Self {
        Self { group, partitioner: partitioner.into() }
    }
}

impl AnyShard {
    /// Returns what stands for it in a released type. See `AnyPartitioner::stand_in`.
    pub fn stand_in(self) -> Shard {
        Shard { group: self.group, partitioner: self.partitioner.stand_in() }
    }
}

impl CommandRun {
    #[deprecated(since = "0.3.0", note = "use `CommandRun::of`")]
    pub fn new(shard: Shard) -> Self {
        Self::of(shard.into())
    }
}

/// Evaluates a query as if the time `now` were committed.
#[deprecated(since = "0.3.0", note = "use `query::read`")]
pub fn evaluate<V: View + ?Sized>(
    view: &V,
    shard: impl Into<AnyShard>,
    key_range: KeyRange,
    query: &Query,
    now: Timestamp,
) -> Result<Option<QueryResult>, Fatal> {
    let shard = shard.into();
    let meta = Meta::read(view, shard)?;
    let evaluation = evaluate_as_of(view, shard, key_range, query, &meta, now.max(meta.last_time), now)?;
    Ok(evaluation.map(|evaluation| evaluation.result))
}

#[deprecated(since = "0.3.0", note = "use `query::read`")]
pub fn evaluate_committed<V: View + ?Sized>(
    view: &V,
    shard: impl Into<AnyShard>,
    key_range: KeyRange,
    query: &Query,
    now: Timestamp,
) -> Result<Option<Evaluation>, Fatal> {
    Ok(read(view, shard, key_range, query, now)?.map(|reading| reading.evaluation))
}

#[deprecated(since = "0.3.0", note = "use `cell_ranges_of`")]
pub fn cell_ranges(view: &(impl View + ?Sized), key_range: KeyRange) -> Result<Vec<RawKeyRange>, Fatal> {
    Ok(cell_ranges_of(view)?(key_range))
}

#[deprecated(since = "0.3.0", note = "use `shard::apply`")]
pub fn import(
    state: &mut (impl State + ?Sized),
    shard: impl Into<AnyShard>,
    key_range: KeyRange,
    import: &Import,
    stamp: EntryTime,
) -> Result<Reply, Fatal> {
    let shard = shard.into();
    apply_import(state, shard, key_range, import, stamp, &mut Vec::new())
}

#[deprecated(since = "0.3.0", note = "use `consul::timers`")]
pub fn renewals(
    view: &impl View,
    shard: impl Into<AnyShard>,
    datacenter: &str,
) -> Result<Vec<Renewal>, Fatal> {
    Ok(timers(view, shard.into(), datacenter)?.into_iter().map(|(renewal, _)| renewal).collect())
}
