//! Lists for a caller that may see only some rows. A page and its cursor depend on the visible rows alone.
//! The exception is a page whose time ends among hidden rows: its cursor has to be sealed.

use quoring_core::auth::{Caller, Pattern};
use tokio::time::Instant;

use super::scan::{self, Page, Selection};
use crate::{
    cluster::router::Consistency,
    http::{
        backend::Backend,
        error::{Kind, Problem},
        input::cursor::Cursor,
        limits::{DEFAULT_PAGE_ROWS, MAX_PAGE_BYTES},
    },
};

/// Returns the rows of a table that a caller's lists are limited to; `None` if it may see all.
pub(super) fn restriction<'a>(caller: &'a Caller, table: &'a str) -> Option<Vec<&'a Pattern>> {
    Some(caller.token()?.rights.visible_rows(table))
        .filter(|visible| !visible.iter().any(|rows| rows.is_all()))
}

/// Like [`scan::page`], for the rows that match one of the patterns.
pub(super) async fn page(
    backend: &Backend,
    selection: &Selection,
    visible: &[&Pattern],
    mut after: Option<Cursor>,
    limit: u32,
    deadline: Instant,
) -> Result<Page, Problem> {
    let as_of = (selection.consistency == Consistency::Stale).then(|| backend.clock().moment());
    let mut page = Page { rows: Vec::new(), next: None, as_of };
    let Some(prefix) = narrowed(&selection.prefix, visible) else { return Ok(page) };
    let selection = Selection { prefix: prefix.to_owned(), ..selection.clone() };
    let (soft_deadline, mut wanted, mut bytes) = (halfway_to(deadline), limit, 0_u32);
    loop {
        let read = scan::page(backend, &selection, after, wanted, deadline).await?;
        page.as_of = scan::min_as_of(page.as_of, read.as_of);
        for row in read.rows.into_iter().filter(|row| visible.iter().any(|rows| rows.matches(&row.row))) {
            bytes = bytes.saturating_add(scan::size_of_row(&row));
            if bytes <= MAX_PAGE_BYTES || page.rows.is_empty() {
                page.rows.push(row);
            }
            if bytes > MAX_PAGE_BYTES || page.rows.len() == limit as usize {
                // Also at the end of the table: a missing cursor would say that no hidden row follows.
                page.next =
                    page.rows.last().map(|row| Cursor { position: row.position, name: row.row.clone() });
                return Ok(page);
            }
        }
        if read.next.is_none() || Instant::now() >= soft_deadline {
            return Ok(Page { next: read.next, ..page });
        }
        (after, wanted) = (read.next, limit.max(DEFAULT_PAGE_ROWS));
    }
}

/// Returns whether a table that exists has a row that the caller may see. Fails if the table is too large
/// to be searched in time: a guess would name a hidden table, or leave out a visible one.
pub(super) async fn has_row(
    backend: &Backend,
    caller: &Caller,
    table: &str,
    consistency: Consistency,
    deadline: Instant,
) -> Result<bool, Problem> {
    let Some(visible) = restriction(caller, table) else { return Ok(true) };
    let names = Selection { values: false, ..Selection::all(table, consistency) };
    let Page { rows, next, .. } = page(backend, &names, &visible, None, 1, deadline).await?;
    if rows.is_empty() && next.is_some() {
        let why = "the tables of this token cannot be found in time; try again, or list a table by its name";
        return Err(Problem::new(Kind::Unavailable, why));
    }
    Ok(!rows.is_empty())
}

/// Returns the moment after which a page ends early.
pub(super) fn halfway_to(deadline: Instant) -> Instant {
    deadline - deadline.saturating_duration_since(Instant::now()) / 2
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
