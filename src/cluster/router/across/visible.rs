//! Lists for a caller that may see only some rows. A page and its cursor depend on the visible rows alone.
//! The exception is a page whose time ends among hidden rows: its cursor has to be sealed.

use quoring_api::error::Error;
use quoring_core::auth::{Caller, Pattern};
use tokio::time::Instant;

use super::{
    scan::{self, MAX_PAGE_BYTES, Place, RowPage, Selection},
    shards::{Shards, initial_as_of, min_as_of},
    tables::{self, TablePage},
};
use crate::cluster::rpc::shard::Consistency;
use crate::runtime::deadline::{Deadline as _, HALF};

/// The fewest rows that are read at once after hidden rows have left a page short.
const REFILL_ROWS: u32 = 1_000;

/// The number of tables that are read at once, to search each for a visible row.
const SEARCHED_TABLES: u32 = 10_000;

/// Returns the rows of a table that a caller's lists are limited to; `None` if it may see all.
pub fn restriction<'a>(caller: &'a Caller, table: &'a str) -> Option<Vec<&'a Pattern>> {
    Some(caller.token()?.rights.visible_rows(table))
        .filter(|visible| !visible.iter().any(|rows| rows.is_all()))
}

/// Like [`scan::page`], for the rows that match one of the patterns.
pub async fn row_page(
    shards: &impl Shards,
    selection: &Selection,
    visible: &[&Pattern],
    mut after: Option<Place>,
    limit: u32,
    deadline: Instant,
) -> Result<RowPage, Error> {
    let as_of = initial_as_of(shards, selection.consistency);
    let mut page = RowPage { rows: Vec::new(), next: None, as_of };
    let Some(prefix) = narrowed(&selection.prefix, visible) else { return Ok(page) };
    let selection = Selection { prefix: prefix.to_owned(), ..selection.clone() };
    let (soft_deadline, mut wanted, mut bytes) = (deadline.keeping(HALF), limit, 0_u32);
    loop {
        let read = scan::page(shards, &selection, after, wanted, deadline).await?;
        page.as_of = min_as_of(page.as_of, read.as_of);
        for row in read.rows.into_iter().filter(|row| visible.iter().any(|rows| rows.matches(&row.row))) {
            bytes = bytes.saturating_add(scan::size_of_row(&row));
            if bytes <= MAX_PAGE_BYTES || page.rows.is_empty() {
                page.rows.push(row);
            }
            if bytes > MAX_PAGE_BYTES || page.rows.len() == limit as usize {
                // Also at the end of the table: a missing cursor would say that no hidden row follows.
                page.next = page.rows.last().map(|row| (row.position, row.row.clone()));
                return Ok(page);
            }
        }
        if read.next.is_none() || Instant::now() >= soft_deadline {
            return Ok(RowPage { next: read.next, ..page });
        }
        (after, wanted) = (read.next, limit.max(REFILL_ROWS));
    }
}

/// Like [`tables::page`], for the tables in which the caller may see a row.
pub async fn table_page(
    shards: &impl Shards,
    caller: &Caller,
    consistency: Consistency,
    mut after: Option<String>,
    limit: u32,
    deadline: Instant,
) -> Result<TablePage, Error> {
    if caller.may(|rights| rights.sees_all()) {
        return tables::page(shards, consistency, after, limit, deadline).await;
    }
    let soft_deadline = deadline.keeping(HALF);
    // The searches for rows may reach other replicas, so the age of the page is not known.
    let mut page = TablePage { names: Vec::new(), next: None, as_of: None };
    loop {
        let read = tables::page(shards, consistency, after, SEARCHED_TABLES, deadline).await?;
        for name in read.names {
            if has_row(shards, caller, &name, consistency, deadline).await? {
                page.names.push(name.clone());
            }
            if page.names.len() == limit as usize || Instant::now() >= soft_deadline {
                return Ok(TablePage { next: Some(name), ..page });
            }
        }
        after = read.next;
        if after.is_none() {
            return Ok(page);
        }
    }
}

/// Returns whether a table that exists has a row that the caller may see. Fails if the table is too large
/// to be searched in time: a guess would name a hidden table, or leave out a visible one.
async fn has_row(
    shards: &impl Shards,
    caller: &Caller,
    table: &str,
    consistency: Consistency,
    deadline: Instant,
) -> Result<bool, Error> {
    let Some(visible) = restriction(caller, table) else { return Ok(true) };
    let names = Selection { values: false, ..Selection::all(table, consistency) };
    let RowPage { rows, next, .. } = row_page(shards, &names, &visible, None, 1, deadline).await?;
    if rows.is_empty() && next.is_some() {
        let why = "the tables of this token cannot be found in time; try again, or list a table by its name";
        return Err(Error::Unavailable(why.into()));
    }
    Ok(!rows.is_empty())
}

/// Returns the longest prefix of all visible rows that begin with `wanted`; `None` if there can be no such
/// row. With it, the shards leave out most hidden rows themselves.
fn narrowed<'a>(wanted: &'a str, visible: &[&'a Pattern]) -> Option<&'a str> {
    let prefixes = visible.iter().filter_map(|rows| match rows.prefix() {
        prefix if prefix.starts_with(wanted) => Some(prefix),
        _ => rows.matches(wanted).then_some(wanted),
    });
    prefixes.reduce(|one, other| {
        let shared = one.chars().zip(other.chars()).take_while(|(a, b)| a == b);
        &one[..shared.map(|(a, _)| a.len_utf8()).sum()]
    })
}
