//! The rounds of one page or count: which shards are asked for how much, and how far their answers reach.

use std::{cmp::Reverse, collections::BTreeMap};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use quoring_api::{
    error::Error,
    ids::{GroupId, KeyRange},
    names::{Detail, NameItem, NamePage, NameRange, NameScan},
    partitioner::AnyPartitioner,
};
use tokio::time::Instant;

use super::{
    merged::Merged,
    ranges::{of_ordered_arc, within},
    selection::{NameCount, NameList, NameSelection},
};
use crate::runtime::deadline::{Deadline as _, HALF};
use crate::{
    cluster::{
        router::{
            Target,
            across::{
                scan::MAX_PAGE_BYTES,
                shards::{MAX_PARALLEL_SHARDS, Shards, initial_as_of, min_as_of},
            },
        },
        rpc::shard::QueryResponse,
    },
    runtime::clock::Moment,
};

/// The fewest items that a shard is asked for if its arc does not predict its share, unless the page is
/// smaller.
const MIN_SHARE: f64 = 32.0;

/// The part of a page's bytes that a shard may return beyond twice its share, unless that doubles it.
const BYTES_MARGIN: f64 = 1.0 / 16.0;

/// The most rows that all shards together count in one round.
const MAX_COUNT_ROUND_ROWS: usize = 1 << 18;

/// What a request asks for.
pub(super) struct Goal<'a> {
    pub(super) selection: &'a NameSelection,
    /// The names from the cursor on.
    pub(super) rest: NameRange,
    pub(super) detail: Detail,
    pub(super) limit: u32,
    /// Whether the result is of use only if it is less than a page, and comes from indexes.
    pub(super) only_small: bool,
    /// The moment after which a page ends early.
    pub(super) soft_deadline: Instant,
    pub(super) deadline: Instant,
}

impl<'a> Goal<'a> {
    pub(super) fn new(
        selection: &'a NameSelection,
        cursor: Option<&str>,
        detail: Detail,
        limit: u32,
        deadline: Instant,
    ) -> Self {
        let rest = cursor.map(|cursor| NameRange::beyond(cursor, selection.reverse)).unwrap_or_default();
        let soft_deadline = deadline.keeping(HALF);
        Self { selection, rest, detail, limit, only_small: false, soft_deadline, deadline }
    }
}

/// Some names at one shard.
#[derive(Clone)]
struct Source {
    group: GroupId,
    arc: KeyRange,
    names: NameRange,
    /// Whether the shard has answered without an index. Each of its answers then costs a walk over the table.
    is_slow: bool,
    /// Whether its last page has ended with room to spare, as it does before an intent that is stuck.
    may_wait: bool,
}

/// A query to a shard, with what the parts that are answered have said.
struct Asking {
    source: Source,
    scan: NameScan,
    count: u64,
    /// The names that all those parts cover.
    covered: NameRange,
}

pub(super) struct Rounds<'a, S> {
    shards: &'a S,
    goal: &'a Goal<'a>,
    partitioner: AnyPartitioner,
    /// The number of rounds so far.
    done: u32,
    /// The names that are not read yet, the nearest first.
    unread: Vec<Source>,
    merged: Merged,
    /// The names that were counted, if there were any.
    counted: Vec<(Source, u64)>,
    as_of: Option<Moment>,
}

impl<'a, S: Shards> Rounds<'a, S> {
    pub(super) fn new(shards: &'a S, goal: &'a Goal<'a>) -> Result<Self, Error> {
        let map = shards.require_map()?;
        let mut rounds = Self {
            shards,
            goal,
            partitioner: map.partitioner(),
            done: 0,
            unread: Vec::new(),
            merged: Merged::new(goal.selection.reverse, goal.limit),
            counted: Vec::new(),
            as_of: initial_as_of(shards, goal.selection.consistency),
        };
        let mut arcs: Vec<_> =
            goal.selection.ranges.iter().map(|names| rounds.partitioner.arc_of_names(names)).collect();
        arcs.dedup();
        let holders = arcs.into_iter().flat_map(|arc| map.arcs_in(arc));
        let holders: BTreeMap<_, _> = holders.map(|(arc, shard)| (arc.start, (shard.group, arc))).collect();
        for (group, arc) in holders.into_values() {
            let names = if rounds.is_ordered() { of_ordered_arc(arc) } else { Some(NameRange::default()) };
            if let Some(names) = names {
                rounds.note_unread(Source { group, arc, names, is_slow: false, may_wait: false }, &goal.rest);
            }
        }
        rounds.sort_unread();
        Ok(rounds)
    }

    /// Returns whether rows keep their order on the ring, so that each shard has one range of names.
    fn is_ordered(&self) -> bool {
        self.partitioner == AnyPartitioner::Ordered
    }

    /// Returns a page.
    pub(super) async fn list(mut self) -> Result<NameList, Error> {
        let reverse = self.goal.selection.reverse;
        loop {
            // A shard is needed unless the page is full before its unread names begin.
            let last = self.merged.items.last().filter(|_| self.merged.is_full());
            let is_needed =
                |source: &Source| !last.is_some_and(|last| self.merged.precedes(last, &source.names));
            let needed = self.unread.partition_point(is_needed);
            if needed == 0 || self.is_late() || (self.goal.only_small && self.merged.is_full()) {
                break;
            }
            // The nearer names may yet fill the page.
            let behind = self.unread[1..needed].iter().take_while(|source| !source.may_wait);
            self.round(1 + behind.count()).await?;
        }
        let (merged, nearest) = (&self.merged, self.unread.first().map(|source| &source.names));
        let known =
            merged.items.partition_point(|item| nearest.is_none_or(|names| merged.precedes(item, names)));
        let is_whole = known == merged.items.len();
        let reached = nearest.and_then(|names| names.clone().into_end(!reverse));
        let next = match merged.items[..known].last().map(|last| last.range().into_end(reverse)) {
            None => reached,
            Some(None) => None,
            Some(Some(end)) => {
                let behind = NameRange::beyond(&end, reverse);
                let is_unread = |source: &Source| self.selected(&source.names, &behind).is_some();
                let goes_on = !is_whole || merged.has_more() || self.unread.iter().any(is_unread);
                // A full page ends at its last item, so that the next one shows what is written after that.
                let further = reached.filter(|at| behind.contains(at) && !(is_whole && merged.is_full()));
                goes_on.then(|| further.unwrap_or(end))
            }
        };
        self.merged.items.truncate(known);
        Ok(NameList { items: self.merged.items, next, as_of: self.as_of })
    }

    /// Returns a count. Each shard counts at its own pace. If time runs out, those that are ahead count their
    /// last stretch again, up to where the slowest one is.
    pub(super) async fn count(mut self) -> Result<NameCount, Error> {
        let reverse = self.goal.selection.reverse;
        while !self.unread.is_empty() && !self.is_late() {
            self.round(self.unread.len()).await?;
        }
        let next = self.unread.first().and_then(|source| source.names.clone().into_end(!reverse));
        if let Some(next) = &next {
            let before = NameRange::beyond(next, !reverse);
            self.unread.clear();
            for (source, count) in std::mem::take(&mut self.counted) {
                if source.names.intersect(&before).as_ref() == Some(&source.names) {
                    self.counted.push((source, count));
                } else {
                    self.note_unread(source, &before);
                }
            }
            while !self.unread.is_empty() {
                self.round(self.unread.len()).await?;
            }
        }
        Ok(NameCount { count: self.counted.iter().map(|(_, count)| count).sum(), next, as_of: self.as_of })
    }

    /// Returns whether it is time to answer. Every round passes the nearest unread name, so the cursor
    /// advances.
    fn is_late(&self) -> bool {
        self.done > 0 && Instant::now() >= self.goal.soft_deadline
    }

    /// Returns the smallest range that has all selected names that are in both of these.
    fn selected(&self, names: &NameRange, other: &NameRange) -> Option<NameRange> {
        let both = names.intersect(other)?;
        let ranges = within(&self.goal.selection.ranges, &both);
        ranges.reduce(|first, last| NameRange { from: first.from, to: last.to })
    }

    fn note_unread(&mut self, source: Source, rest: &NameRange) {
        if let Some(names) = self.selected(&source.names, rest) {
            self.unread.push(Source { names, ..source });
        }
    }

    fn sort_unread(&mut self) {
        if self.goal.selection.reverse {
            self.unread
                .sort_by_cached_key(|Source { names, .. }| (names.to.is_some(), Reverse(names.to.clone())));
        } else {
            self.unread.sort_by(|a, b| a.names.from.cmp(&b.names.from));
        }
    }

    /// Asks the nearest `needed` shards; of an ordered ring, only the first few.
    async fn round(&mut self, needed: usize) -> Result<(), Error> {
        let most =
            if self.is_ordered() { (2 << self.done.min(8)).min(MAX_PARALLEL_SHARDS) } else { usize::MAX };
        let width = needed.min(most);
        let mut waiting = self.unread.drain(..width).collect::<Vec<_>>().into_iter();
        let mut in_flight = FuturesUnordered::new();
        loop {
            while in_flight.len() < MAX_PARALLEL_SHARDS
                && let Some(source) = waiting.next()
            {
                if let Some(asking) = self.begin(source, width) {
                    in_flight.push(ask(self.shards, self.goal, asking));
                }
            }
            let Some((asking, response)) = in_flight.next().await else { break };
            if let Some(asking) = self.take(asking, response?)? {
                in_flight.push(ask(self.shards, self.goal, asking));
            }
        }
        self.merged.settle();
        self.done += 1;
        self.sort_unread();
        Ok(())
    }

    /// Returns the query to one of `width` shards; `None` if all its unread names lie behind the page.
    fn begin(&self, source: Source, width: usize) -> Option<Asking> {
        let Goal { selection, detail, only_small, .. } = *self.goal;
        let names = self.selected(&source.names, &self.merged.wanted)?;
        let (limit, max_bytes) = match detail {
            Detail::Count => ((MAX_COUNT_ROUND_ROWS / width).max(1) as u32, 0),
            Detail::Headers | Detail::Values => self.share(&source, width),
        };
        let scan = NameScan {
            table: selection.table.clone(),
            ranges: within(&selection.ranges, &names).collect(),
            column: selection.column.clone(),
            reverse: selection.reverse,
            fold: selection.fold.clone(),
            detail,
            limit,
            max_bytes,
            only_indexed: only_small,
            part: None,
        };
        Some(Asking { source, scan, count: 0, covered: NameRange::default() })
    }

    /// Returns the items and bytes to ask of a shard. Hashed rows are spread by the size of the arcs, and the
    /// margin of three standard deviations makes a second round rare. The size of an arc says nothing about
    /// folders, so there the `width` shards of the round get equal shares.
    fn share(&self, source: &Source, width: usize) -> (u32, u32) {
        let limit = self.goal.limit;
        if self.is_ordered() || source.is_slow {
            return (limit, MAX_PAGE_BYTES);
        }
        let fraction = match self.partitioner.spreads_evenly() {
            true => (source.arc.last().0 - source.arc.start.0) as f64 / u64::MAX as f64,
            false => 1.0 / width as f64,
        };
        let (expected, growth) = (f64::from(limit) * fraction, f64::from(self.done).exp2());
        // Every shard may have the same folded prefixes.
        let is_predicted = self.partitioner.spreads_evenly() && self.goal.selection.fold.is_none();
        let fewest = if is_predicted { 0.0 } else { MIN_SHARE };
        let items = (expected + 3.0 * expected.sqrt() + 4.0).max(fewest) * growth;
        let bytes = f64::from(MAX_PAGE_BYTES) * (2.0 * fraction + BYTES_MARGIN.min(2.0 * fraction)) * growth;
        ((items as u32).min(limit), (bytes as u32).min(MAX_PAGE_BYTES))
    }

    /// Takes an answer. Returns the query for the shard's next part, if there is one.
    fn take(
        &mut self,
        mut asking: Asking,
        response: QueryResponse<NamePage>,
    ) -> Result<Option<Asking>, Error> {
        let (page, reverse) = (response.result, asking.scan.reverse);
        if self.goal.only_small && !page.is_indexed {
            return Err(Error::Unavailable("a shard has no index of names yet".into()));
        }
        self.as_of = min_as_of(self.as_of, response.as_of);
        asking.source.may_wait = page.boundary.is_some()
            && page.items.len() < asking.scan.limit as usize
            && page.items.iter().map(NameItem::size_bytes).sum::<usize>()
                < asking.scan.max_bytes as usize / 2;
        self.merged.add(page.items);
        asking.count += page.count;
        asking.source.is_slow = !page.is_indexed;
        if let Some(boundary) = page.boundary.filter(|boundary| asking.covered.contains(boundary)) {
            asking.covered = NameRange::beyond(&boundary, !reverse);
        }
        if page.next_part.is_some() {
            asking.scan.part = page.next_part;
            return Ok(Some(asking));
        }
        let Asking { source, count, covered, .. } = asking;
        if let Some(names) = source.names.intersect(&covered).filter(|_| count > 0) {
            self.counted.push((Source { names, ..source.clone() }, count));
        }
        if covered != NameRange::default()
            && let Some(boundary) = covered.into_end(reverse)
        {
            self.note_unread(source, &NameRange::beyond(&boundary, reverse));
        }
        Ok(None)
    }
}

async fn ask(
    shards: &impl Shards,
    goal: &Goal<'_>,
    asking: Asking,
) -> (Asking, Result<QueryResponse<NamePage>, Error>) {
    let target = Target::Shard(asking.source.group, asking.source.arc);
    let response = shards.ask(target, asking.scan.clone(), goal.selection.consistency, goal.deadline).await;
    (asking, response)
}
