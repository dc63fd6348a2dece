//! `LIST` at a terminal: a table for each page.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use indicatif::HumanBytes;
use quoring_api::text::printable;
use quoring_client::{Client, Column, Entry, ListedKey, Named, Row};

use crate::cli::{
    data::{list::Pages, slips},
    exit::{Failure, print_line},
    show::{counted, or_dash},
    table,
};

/// The most of a value that is shown, in columns of the terminal. Names are whole, so they can be typed.
const VALUE_WIDTH: usize = 32;

/// Prints the cells of a table, or the keys.
pub(super) async fn list(client: &Client, name: Option<&str>) -> Result<(), Failure> {
    let (mut pages, mut count) = (Pages::all(None), 0);
    if let Some(name) = name {
        let failure = |error| slips::of_table(error, name);
        while let Some(rows) =
            pages.next(async |options| client.page_of_rows(name, options).await).await.map_err(failure)?
        {
            count += print(&["ROW", "COLUMN", "VALUE", "VERSION", "EXPIRES"], &rows, cells)?;
        }
    } else {
        let line =
            |key: &ListedKey| vec![vec![printable::name(&key.key).into(), key.cell.version.to_string()]];
        while let Some(keys) = pages.next(async |options| client.page_of_keys(options).await).await? {
            count += print(&["KEY", "VERSION"], &keys, line)?;
        }
    }
    print_line(&format!("({})", counted(count, if name.is_some() { "row" } else { "key" })))
}

/// Prints a page, and returns the number of its entries.
fn print<T: Named>(
    head: &[&str],
    page: &[Entry<T>],
    lines: impl Fn(&T) -> Vec<Vec<String>>,
) -> Result<u64, Failure> {
    let mut page: Vec<_> = page.iter().collect();
    // A cluster below version 5 sends its pages in the order of the ring.
    page.sort_by_key(|entry| entry.name());
    let lines = page.iter().flat_map(|entry| match entry {
        Entry::Item(item) => lines(item),
        Entry::Prefix(prefix) => vec![vec![printable::name(prefix).into()]],
    });
    let lines: Vec<_> = lines.collect();
    if !lines.is_empty() {
        table::print(head, &lines)?;
    }
    Ok(page.len() as u64)
}

fn cells(row: &Row) -> Vec<Vec<String>> {
    let name = printable::name(&row.row).into_owned();
    if row.too_large {
        return vec![vec![name, "-".to_owned(), "(too large to list)".to_owned()]];
    }
    let line = |(column, cell): (&String, &Column)| {
        let (version, expires) = (cell.version.to_string(), or_dash(cell.expires_at.as_ref()));
        vec![name.clone(), printable::name(column).into(), value(cell), version, expires]
    };
    row.columns.iter().map(line).collect()
}

fn value(cell: &Column) -> String {
    let Some(encoded) = &cell.base64 else {
        return table::clip(cell.value.as_deref().unwrap_or_default(), VALUE_WIDTH);
    };
    let size = HumanBytes(STANDARD.decode(encoded).unwrap_or_default().len() as u64);
    table::clip(&format!("({size}, {})", cell.content_type.as_deref().unwrap_or("binary")), VALUE_WIDTH)
}
