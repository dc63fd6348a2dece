//! The *preview* of a transaction's ranges: an ordinary list of each, before anything is locked.
//!
//! A preview never lets a transaction commit. It has these uses:
//!
//! - A transaction that is too large, that has an outdated digest, or that needs a shard that is down, ends
//!   without having held anybody up.
//! - It reserves the memory for large ranges.
//! - It finds where a limit cuts a list, so that shards read and lock no names behind that.
//! - It finds the names for a shard that builds its name index, for example after a split. That takes a walk
//!   over the whole table, which a step must not do.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{
    StreamExt as _, TryStreamExt as _,
    future::{try_join, try_join_all},
    stream,
};
use quoring_api::{
    command::{Columns, Query, QueryResult, ScannedRow},
    error::Error,
    ids::{GroupId, KeyRange, Position},
    names::{NameItem, NameRange},
    transaction::MAX_TXN_BYTES,
};
use quoring_core::shard::ranges::{Amount, Found, MAX_RANGE_CELLS, Purpose, Range};
use tokio::time::Instant;

use super::participants::{Part, Rows};
use crate::{
    cluster::{
        router::{
            Target,
            across::{
                MAX_PARALLEL_SHARDS, Shards,
                metered::Metered,
                names::{self, NameSelection},
            },
        },
        rpc::shard::{Consistency, UNEXPECTED_REPLY},
    },
    runtime::memory::Reservation,
};

/// The most ranges of one transaction that are listed at once.
const MAX_PARALLEL_PREVIEWS: usize = 8;

/// The most previews of one transaction that do not help. Each may have cost every replica a long walk.
const MAX_MISSED_PREVIEWS: usize = 8;

/// What the previews of one transaction share.
#[derive(Default)]
pub(super) struct Previews {
    /// Whether a shard has asked for a preview.
    pub(super) is_needed: bool,
    pub(super) memory: Option<Reservation>,
    unindexed: BTreeSet<GroupId>,
    /// The rows that are listed beyond a limit. They stand in for rows that others delete meanwhile, so a
    /// busy queue starves no reader.
    spare_rows: usize,
    /// The previews after which a shard with an index still could not read its part.
    misses: usize,
}

impl Previews {
    pub(super) fn new(memory: Option<Reservation>) -> Self {
        Self { memory, ..Self::default() }
    }

    /// Returns whether an outcome asks for a further preview, and prepares that one.
    pub(super) fn is_asked_by(&mut self, found: &Found, rows: &Rows) -> bool {
        let Found::Unread(unindexed) = found else { return false };
        if rows.is_previewed && unindexed.is_empty() {
            self.misses += 1;
            self.spare_rows = (8 * self.spare_rows).clamp(8, MAX_RANGE_CELLS);
        }
        self.unindexed.extend(unindexed);
        self.is_needed = true;
        true
    }

    /// Lists the ranges, and makes sure that the shards of these parts answer. Unless it returns a
    /// rejection, it narrows the ranges and renews the hints.
    pub(super) async fn run(
        &mut self,
        shards: &impl Shards,
        rows: &mut Rows,
        parts: &[Part],
        deadline: Instant,
    ) -> Result<Found, Error> {
        if self.misses >= MAX_MISSED_PREVIEWS {
            return Err(unread());
        }
        // A list asks all its shards, unless its limit ends it before.
        let may_end_early = rows.ranges.iter().any(Range::may_be_cut);
        let is_needed = |part: &Part| !part.rows.is_empty() || part.key_range.contains(rows.home);
        let others = parts.iter().filter(|part| is_needed(part) && (part.arc.is_none() || may_end_early));
        let targets: Vec<_> = others.map(|part| (part.group, part.key_range)).collect();
        let probes = async {
            for targets in targets.chunks(MAX_PARALLEL_SHARDS) {
                try_join_all(targets.iter().map(|target| probe(shards, *target, deadline))).await?;
            }
            Ok(())
        };
        let lists = match try_join(self.list_all(shards, &rows.ranges, deadline), probes).await?.0 {
            Found::Rows(lists) => lists,
            rejection => return Ok(rejection),
        };
        let map = shards.require_map()?;
        rows.hints = BTreeMap::from_iter(self.unindexed.iter().map(|group| (*group, Vec::new())));
        for (range, list) in rows.ranges.iter_mut().zip(lists) {
            // The hints lack most columns of a range that has to exist. If it is narrowed, a shard that finds
            // nothing asks for a new preview.
            let is_full =
                list.len() >= wanted_rows(range, self.spare_rows) || range.purpose == Purpose::Exists(true);
            range.narrow(list.last().filter(|_| is_full).map(|last| last.row.as_str()));
            for ScannedRow { position, row, columns, .. } in list {
                if let Some((_, shard)) = map.shard_at(Position(position))
                    && let Some(hints) = rows.hints.get_mut(&shard.group)
                {
                    hints.extend(
                        columns.into_iter().map(|(column, _)| [range.table.clone(), row.clone(), column]),
                    );
                }
            }
        }
        rows.is_previewed = true;
        Ok(Found::default())
    }

    /// Returns the rows of all ranges, with as many spare rows as the limits allow, or a rejection.
    async fn list_all(
        &mut self,
        shards: &impl Shards,
        ranges: &[Range],
        deadline: Instant,
    ) -> Result<Found, Error> {
        'again: loop {
            let (shards, spare_rows) = (&Metered::new(shards, self.memory.as_mut()), self.spare_rows);
            let list = |index: usize| list(shards, &ranges[index], spare_rows, deadline);
            let mut lists = stream::iter(0..ranges.len()).map(list).buffered(MAX_PARALLEL_PREVIEWS);
            let (mut all, mut amount) = (Vec::new(), Amount::default());
            while let Some(rows) = lists.try_next().await? {
                let range = &ranges[all.len()];
                if range.is_exact() && !range.holds(&rows) {
                    return Ok(Found::Failed(all.len() as u32));
                }
                amount.add_rows(&rows);
                match amount.fits(true) {
                    true => all.push(rows),
                    false if spare_rows == 0 => return Ok(Found::TooLarge),
                    false => {
                        self.spare_rows /= 4;
                        continue 'again;
                    }
                }
            }
            return Ok(Found::Rows(all));
        }
    }
}

async fn probe(
    shards: &impl Shards,
    (group, arc): (GroupId, KeyRange),
    deadline: Instant,
) -> Result<(), Error> {
    let (target, nothing) = (Target::Shard(group, arc), Query::Snapshot(Vec::new()));
    shards.query_covered(target, nothing, Consistency::Linearizable, deadline).await.map(drop)
}

fn wanted_rows(range: &Range, spare_rows: usize) -> usize {
    range.limit.map_or(usize::MAX, |limit| limit as usize + spare_rows).min(MAX_RANGE_CELLS + 1)
}

/// Lists a range. It ends early only if the rows exceed the limits.
async fn list(
    shards: &impl Shards,
    range: &Range,
    spare_rows: usize,
    deadline: Instant,
) -> Result<Vec<ScannedRow>, Error> {
    if let Some(row) = range.row() {
        return list_row(shards, range, row, deadline).await;
    }
    let select = |names: &NameRange, consistency| NameSelection {
        ranges: names.intersect(&range.names).into_iter().collect(),
        column: range.column.clone(),
        reverse: range.reverse,
        values: range.purpose == Purpose::Values && consistency == Consistency::Linearizable,
        ..NameSelection::all(&range.table, consistency)
    };
    let (wanted, mut margin) = (wanted_rows(range, spare_rows), 0);
    let (mut rows, mut amount, mut cursor) = (Vec::new(), Amount::default(), None::<String>);
    loop {
        let (known, missing) = (rows.len(), wanted - rows.len());
        // A linearizable page waits for all intents in its bounds. A stale one first tells where the cut is
        // likely to be. It looks further each time that rows have vanished in between.
        let mut likely_end = None;
        if range.may_be_cut() {
            let (stale, guessed) = (select(&range.names, Consistency::Stale), missing + margin);
            let items = names::page(shards, &stale, cursor.as_deref(), guessed as u32, deadline).await?.items;
            likely_end = items
                .last()
                .filter(|_| items.len() >= missing)
                .and_then(|last| last.range().into_end(range.reverse));
            margin = (2 * margin + 1).min(MAX_RANGE_CELLS);
        }
        let names =
            likely_end.as_deref().map(|end| NameRange::beyond(end, !range.reverse)).unwrap_or_default();
        let selection = select(&names, Consistency::Linearizable);
        let page = names::page(shards, &selection, cursor.as_deref(), missing as u32, deadline).await?;
        for item in page.items {
            let NameItem::Row(mut row) = item else { continue };
            // One cell proves that the range is not empty.
            if matches!(range.purpose, Purpose::Exists(_)) {
                row.columns.truncate(1);
                row.too_large = false;
            }
            rows.push(row);
        }
        amount.add_rows(&rows[known..]);
        cursor = page.next.or(likely_end);
        if cursor.is_none() || rows.len() >= wanted || !amount.fits(true) {
            return Ok(rows);
        }
        if Instant::now() >= deadline {
            return Err(unread());
        }
    }
}

/// Lists a range of one name, from the shard of that row alone.
async fn list_row(
    shards: &impl Shards,
    range: &Range,
    row: &str,
    deadline: Instant,
) -> Result<Vec<ScannedRow>, Error> {
    let position = shards.require_map()?.partitioner().position(row).0;
    let mut found = [ScannedRow { position, row: row.into(), columns: Vec::new(), too_large: false }];
    // One cell proves that the row exists.
    let needs_one = range.column.is_some() || matches!(range.purpose, Purpose::Exists(_));
    let (values, mut after) = (range.purpose == Purpose::Values, None);
    loop {
        let (table, limit) = (range.table.clone(), if needs_one { 1 } else { MAX_RANGE_CELLS as u32 + 1 });
        let query = match range.column.clone() {
            Some(column) => Query::Cell { table, row: row.into(), column },
            None => Query::Columns(Columns {
                table,
                row: row.into(),
                after,
                values,
                limit,
                max_bytes: MAX_TXN_BYTES as u32,
            }),
        };
        let (reply, _) =
            shards.query_covered(Target::Row(row), query, Consistency::Linearizable, deadline).await?;
        let (columns, next) = match (reply.result, &range.column) {
            (QueryResult::Columns { columns, next }, _) => (columns, next),
            (QueryResult::Cell(mut cell), Some(column)) => {
                if !values {
                    cell.bytes.clear();
                }
                (vec![(column.clone(), cell)], None)
            }
            (QueryResult::Missing(_), _) => (Vec::new(), None),
            _ => return Err(Error::Unavailable(UNEXPECTED_REPLY.into())),
        };
        found[0].columns.extend(columns);
        let (mut amount, exists) = (Amount::default(), !found[0].columns.is_empty());
        amount.add_rows(&found);
        if next.is_none() || (needs_one && exists) || !amount.fits(true) {
            return Ok(if exists { found.into() } else { Vec::new() });
        }
        if Instant::now() >= deadline {
            return Err(unread());
        }
        after = next;
    }
}

/// Returns the error of a transaction whose ranges were not read by its deadline.
pub(super) fn unread() -> Error {
    Error::Unavailable(
        "a range was not read in time; it may have many expired cells, so narrow it or try again".into(),
    )
}
