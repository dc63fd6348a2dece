//! The released forms of a shard's functions, as adapters, which live code does not call.

use bytes::Bytes;
use quoring_api::{
    command::{EntryTime, Import, Proposal, Query, QueryResult, Reply, Timestamp},
    ids::{GroupId, KeyRange},
};

use super::{
    AnyShard, Effect, RawKeyRange, cell_ranges_of,
    consul::{Renewal, timers},
    import::apply_import,
    machine::CommandRun,
    query::{Evaluation, Reading, Times},
    request::{self, Answer, Answered, Request, Response},
    view::{Fatal, State, View, Visit},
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

/// The outcome of a proposal.
#[derive(Debug)]
#[must_use]
pub struct Applied {
    pub reply: Reply,
    /// The caller carries these out in order, before it applies the next proposal. A command has none.
    pub effects: Vec<Effect>,
}

/// Applies the next proposal of an entry. Call [`CommandRun::finish`] after the last one. [`Reply`] cannot
/// say that an answer is forgotten, so that is `KeyReused` here.
pub fn apply(
    run: &mut CommandRun,
    state: &mut impl State,
    proposal: Proposal<impl AsRef<str>, impl AsRef<[u8]>>,
    stamp: EntryTime,
) -> Result<Applied, Fatal> {
    let (response, effects) = Request::from(proposal).apply(run, state, stamp)?;
    let reply = if let Response::Plain(reply) = response { reply } else { Reply::KeyReused };
    Ok(Applied { reply, effects })
}

/// Evaluates a query as of the shard's latest entry, and says whether a TTL that it met has ended by `now`.
/// A query without a row applies to `key_range`. Returns `None` if the shard lacks a part of the requested
/// data.
pub fn read<V: View + ?Sized>(
    view: &V,
    shard: impl Into<AnyShard>,
    key_range: KeyRange,
    query: &Query,
    now: Timestamp,
) -> Result<Option<Reading>, Fatal> {
    read_at(view, shard.into(), key_range, query, Times { now, at_least: Timestamp(0) })
}

fn read_at<V: View + ?Sized>(
    view: &V,
    shard: AnyShard,
    key_range: KeyRange,
    query: &Query,
    times: Times,
) -> Result<Option<Reading>, Fatal> {
    let answered =
        request::Query::from(query.clone()).answer_at(&SizedView(view), shard, key_range, times)?;
    Ok(answered.and_then(|Answered { answer, needs_time_commit, version, is_settled }| {
        let Answer::Plain(result) = answer else { return None };
        Some(Reading { evaluation: Evaluation { result, needs_time_commit }, version, is_settled })
    }))
}

struct SizedView<'v, V: ?Sized>(&'v V);

impl<V: View + ?Sized> View for SizedView<'_, V> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Fatal> {
        self.0.scan(from, to, visit)
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Fatal> {
        self.0.scan_back(from, to, visit)
    }

    fn probe(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<bool, Fatal> {
        self.0.probe(from, to, visit)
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
    let reading = read_at(view, shard.into(), key_range, query, Times { now, at_least: now })?;
    Ok(reading.map(|reading| reading.evaluation.result))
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
