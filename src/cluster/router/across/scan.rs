//! Pages of a table over all shards, in ring order. A page queries one shard after the other, more of
//! them at once the fewer rows they have. Its place is defined by position and row alone, so that a list
//! stays complete and without repeats while shards move, change leader or split.

use std::time::Duration;

use futures_util::{StreamExt as _, stream::FuturesOrdered};
use quoring_api::{
    command::{Scan, ScannedRow},
    error::Error,
    ids::{GroupId, KeyRange, Position},
    names::NameRange,
};
use quoring_core::{ring::map::ClusterMap, ring::partitioner::AnyPartitioner};
use tokio::time::{Instant, timeout};

use super::shards::{MAX_MAP_RETRIES, MAX_PARALLEL_SHARDS, Shards, initial_as_of, min_as_of};
use crate::runtime::deadline::{Deadline as _, HALF};
use crate::{
    cluster::{router::Target, rpc::shard::Consistency},
    runtime::clock::Moment,
};

/// Bytes of names and values after which a page ends early; it always has at least one row.
pub const MAX_PAGE_BYTES: u32 = 4 << 20;

/// A place in ring order: the position and the name of a row.
pub type Place = (u64, String);

/// The rows of a table that a request selects.
#[derive(Debug, Clone)]
pub struct Selection {
    pub table: String,
    pub prefix: String,
    pub from: Option<String>,
    pub to: Option<String>,
    pub column: Option<String>,
    pub values: bool,
    pub consistency: Consistency,
}

impl Selection {
    /// Selects every row of a table, with its values.
    pub fn all(table: &str, consistency: Consistency) -> Self {
        let (table, prefix) = (table.to_owned(), String::new());
        Self { table, prefix, from: None, to: None, column: None, values: true, consistency }
    }

    /// Returns whether it selects every row of the table.
    pub fn is_all(&self) -> bool {
        self.prefix.is_empty() && self.from.is_none() && self.to.is_none() && self.column.is_none()
    }

    fn scan(&self, after: Option<Place>, limit: u32, max_bytes: u32) -> Scan {
        let Self { table, prefix, from, to, column, values, consistency: _ } = self.clone();
        Scan { table, prefix, from, to, after, column, values, limit, max_bytes }
    }
}

/// A page of a table's rows.
#[derive(Debug)]
pub struct RowPage {
    /// In ring order.
    pub rows: Vec<ScannedRow>,
    /// The place after which to continue; `None` at the end.
    pub next: Option<Place>,
    /// For stale reads, if it is known for everything on the page: see
    /// [`crate::cluster::router::QueryResponse::as_of`].
    pub as_of: Option<Moment>,
}

/// How long a page waits for a shard that was asked for more rows than it still lacks. That shard may be
/// waiting for an intent among the further rows.
const SURPLUS_PATIENCE: Duration = Duration::from_millis(250);

/// Reads up to `limit` rows after `after`. A page ends early when half of its time is over, even without
/// a row: otherwise filters that match little, dead cells and rows too large to be read would make every
/// attempt time out.
pub async fn page(
    shards: &impl Shards,
    selection: &Selection,
    mut after: Option<Place>,
    limit: u32,
    deadline: Instant,
) -> Result<RowPage, Error> {
    let consistency = selection.consistency;
    let mut page = RowPage { rows: Vec::new(), next: None, as_of: initial_as_of(shards, consistency) };
    let bounds = ScanBounds::of(shards.require_map()?.partitioner(), selection);
    // Everything before this position is on the page already, or was not wanted.
    let mut reached =
        after.as_ref().map_or(bounds.start, |(position, _)| bounds.start.max(Position(*position)));
    let first = after.clone();
    let soft_deadline = deadline.keeping(HALF);
    let mut parallelism = 1;
    let mut map_retries = 0;
    let mut bytes = 0;
    loop {
        let map = shards.require_map()?;
        let targets = shards_from(map.as_ref(), reached, bounds.last, parallelism);
        if targets.is_empty() {
            return Ok(page);
        }
        let wanted = limit - page.rows.len() as u32;
        // A page that the first shards fill does not wait for the others.
        let mut shard_pages = FuturesOrdered::from_iter(targets.iter().map(|(key_range, group)| {
            let scan = selection.scan(after.clone(), wanted, MAX_PAGE_BYTES - bytes);
            shards.ask(Target::Shard(*group, *key_range), scan, consistency, deadline)
        }));
        let mut all_done = true;
        for (key_range, _) in &targets {
            let shard_page = match limit - page.rows.len() as u32 == wanted {
                true => shard_pages.next().await,
                false => timeout(SURPLUS_PATIENCE, shard_pages.next()).await.unwrap_or_default(),
            };
            let Some(shard_page) = shard_page else {
                all_done = false;
                break;
            };
            let shard_page = match shard_page {
                // The map is old, or ahead of the shard: read it again.
                Err(Error::WrongShard { .. }) if map_retries < MAX_MAP_RETRIES => {
                    map_retries += 1;
                    all_done = false;
                    break;
                }
                other => other?,
            };
            page.as_of = min_as_of(page.as_of, shard_page.as_of);
            for row in shard_page.result.items {
                let row_bytes = size_of_row(&row);
                let fits = page.rows.is_empty() || bytes.saturating_add(row_bytes) <= MAX_PAGE_BYTES;
                if page.rows.len() == limit as usize || !fits {
                    page.next = after;
                    return Ok(page);
                }
                bytes = bytes.saturating_add(row_bytes).min(MAX_PAGE_BYTES);
                after = Some((row.position, row.row.clone()));
                page.rows.push(row);
            }
            if let Some((position, name)) = shard_page.result.next {
                reached = Position(position);
                after = Some((position, name));
                all_done = false;
                break;
            }
            match key_range.end {
                Position(0) => return Ok(page),
                end => reached = end,
            }
        }
        let is_full = page.rows.len() == limit as usize || bytes >= MAX_PAGE_BYTES;
        if is_full || (after != first && Instant::now() >= soft_deadline) {
            let more = !shards_from(&map, reached, bounds.last, 1).is_empty();
            page.next = after.filter(|_| more);
            return Ok(page);
        }
        parallelism = if all_done { (parallelism * 2).min(MAX_PARALLEL_SHARDS) } else { 1 };
    }
}

/// The positions that can hold the selected rows. Names limit the positions only if rows keep their order
/// on the ring, or lie in one folder.
struct ScanBounds {
    start: Position,
    last: Position,
}

impl ScanBounds {
    fn of(partitioner: AnyPartitioner, selection: &Selection) -> Self {
        /// The greatest text after a prefix, as far as the ring looks (8 bytes).
        const GREATEST: &str = "\u{10ffff}\u{10ffff}";
        let between =
            NameRange { from: selection.from.clone().unwrap_or_default(), to: selection.to.clone() };
        let arc = match &NameRange::of_prefix(&selection.prefix).intersect(&between) {
            Some(names) => partitioner.arc_of_names(names),
            None => partitioner.arc_of_prefix(&selection.prefix),
        };
        let mut bounds = Self { start: arc.start, last: arc.last() };
        if partitioner != AnyPartitioner::Ordered {
            return bounds;
        }
        let position = |name: &str| partitioner.position(name);
        for name in selection.from.iter().chain((!selection.prefix.is_empty()).then_some(&selection.prefix)) {
            bounds.start = bounds.start.max(position(name));
        }
        if let Some(to) = &selection.to {
            bounds.last = bounds.last.min(position(to));
        }
        if !selection.prefix.is_empty() {
            bounds.last = bounds.last.min(position(&format!("{}{GREATEST}", selection.prefix)));
        }
        bounds
    }
}

/// Returns up to `count` shards from a position on, in ring order: their key ranges and groups.
fn shards_from(map: &ClusterMap, from: Position, last: Position, count: usize) -> Vec<(KeyRange, GroupId)> {
    if from > last {
        return Vec::new();
    }
    let first = map.shards.range(..=from).next_back().map_or(Position(0), |(start, _)| *start);
    let mut ends = map.shards.range(first..).skip(1).map(|(end, _)| *end);
    let wanted = map.shards.range(first..=last.max(first)).take(count);
    let key_range = |start: &Position, end| KeyRange { start: *start, end };
    wanted.map(|(start, shard)| (key_range(start, ends.next().unwrap_or_default()), shard.group)).collect()
}

/// Returns the bytes that a row counts for in a page.
pub(super) fn size_of_row(row: &ScannedRow) -> u32 {
    let columns: usize = row.columns.iter().map(|(name, cell)| name.len() + cell.bytes.len()).sum();
    u32::try_from(row.row.len() + columns).unwrap_or(u32::MAX)
}
