//! `LIST` at a terminal: a table for each page.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use indicatif::HumanBytes;
use quoring_api::text::printable;
use quoring_client::{Client, Column, KeyEntry, Row, ScanOptions};

use crate::cli::{
    exit::{Failure, print_line},
    show::or_dash,
    table,
};

/// The most of a value that is shown, in columns of the terminal. Names are whole, so they can be typed.
const VALUE_WIDTH: usize = 32;

/// Prints the cells of a table, or the keys.
pub(super) async fn list(client: &Client, name: Option<&str>) -> Result<(), Failure> {
    let (mut options, mut count) = (ScanOptions::default(), 0);
    loop {
        let (head, mut lines, next): (&[&str], Vec<_>, _) = match name {
            None => {
                let page = client.keys(&options).await?;
                count += page.keys.len();
                let line =
                    |entry: &KeyEntry| vec![printable::name(&entry.key).into(), entry.version.to_string()];
                (&["KEY", "VERSION"], page.keys.iter().map(line).collect(), page.next)
            }
            Some(name) => {
                let page = client.rows(name, &options).await?;
                count += page.rows.len();
                let lines = page.rows.iter().flat_map(cells).collect();
                (&["ROW", "COLUMN", "VALUE", "VERSION", "EXPIRES"], lines, page.next)
            }
        };
        if !lines.is_empty() {
            lines.sort();
            table::print(head, &lines)?;
        }
        if next.is_none() {
            let noun = if name.is_some() { "row" } else { "key" };
            return print_line(&format!("({count} {noun}{})", if count == 1 { "" } else { "s" }));
        }
        options.cursor = next;
    }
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
