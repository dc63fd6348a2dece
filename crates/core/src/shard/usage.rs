//! Stored bytes, as quotas count them: the names, content types and values of live cells.
//!
//! A shard keeps no counters, so writes without a quota pay nothing, and splits have nothing to divide.
//! [`quoring_api::command::Query::Usage`] adds up the cells, and [`Action::LimitGrowth`] limits a single
//! write.

use std::{collections::BTreeMap, ops::ControlFlow};

use quoring_api::{
    command::{Action, Names, RowOp, RowSet, Timestamp, Usage, Write},
    ids::{KeyRange, Position},
    lease::LEASE_TABLE,
    update::Change,
};

use super::{
    cell::{self, Header},
    keys,
    query::first_table,
    view::{Fatal, View},
};

/// Reading a cell takes about as long as reading this many more bytes of a value.
const CELL_COST: u64 = 1 << 10;

/// The [`Usage::cost`] at which a page ends.
const MAX_USAGE_PAGE_COST: u64 = 16 << 20;

pub(super) fn size(names: [&str; 3], content_type: Option<&str>, value: &[u8]) -> u64 {
    (names.into_iter().chain(content_type).map(str::len).sum::<usize>() + value.len()) as u64
}

/// Returns the stored bytes of the cell that an operation puts, or the most that an update can add; 0 for
/// other operations.
pub fn put_bytes(row: &str, op: &RowOp<impl AsRef<str>, impl AsRef<[u8]>>) -> u64 {
    const LONGEST_NUMBER: &[u8] = b"-9223372036854775808";
    let (column, content_type, value) = match &op.action {
        Action::Put { column, value } => (column, &value.content_type, value.bytes.as_ref()),
        Action::Update { column, update } => match &update.change {
            Change::Add { .. } => (column, &update.content_type, LONGEST_NUMBER),
            Change::Append(bytes) | Change::Merge(bytes) => (column, &update.content_type, bytes.as_ref()),
        },
        _ => return 0,
    };
    size([op.table.as_ref(), row, column.as_ref()], content_type.as_ref().map(AsRef::as_ref), value)
}

/// Returns whether a write would add more to a table than its [`Action::LimitGrowth`] allows.
pub(super) fn exceeds_limit(
    view: &(impl View + ?Sized),
    position: Position,
    write: &Write<impl AsRef<str>, impl AsRef<[u8]>>,
    now: Timestamp,
) -> Result<bool, Fatal> {
    if !write.ops.iter().any(|op| matches!(op.action, Action::LimitGrowth { .. })) {
        return Ok(false);
    }
    let row = write.row.as_ref();
    let (mut rooms, mut new_sizes) = (BTreeMap::new(), BTreeMap::new());
    for op in &write.ops {
        match &op.action {
            Action::LimitGrowth { bytes } => {
                rooms.insert(op.table.as_ref(), i128::from(*bytes));
            }
            Action::Put { column, .. } | Action::Delete { column } => {
                new_sizes.insert((op.table.as_ref(), column.as_ref()), put_bytes(row, op));
            }
            // A write with an update or a check is drafted, and its draft knows its growth.
            Action::Get { .. }
            | Action::Touch { .. }
            | Action::DeleteRow
            | Action::Update { .. }
            | Action::Check { .. }
            | Action::Lease(_) => {}
        }
    }
    for ((table, column), new_size) in new_sizes {
        let Some(room) = rooms.get_mut(table) else { continue };
        *room -= i128::from(new_size);
        if let Some(old) = view.get(&keys::cell(table, position, row, column))? {
            let (header, value) = cell::read(&old)?;
            if header.is_live(now) {
                *room += i128::from(size([table, row, column], header.content_type, value));
            }
        }
    }
    Ok(rooms.values().any(|room| *room < 0))
}

/// Adds up a page of the cells of `rows` in a key range, beginning at the key `from`.
pub(super) fn count(
    view: &(impl View + ?Sized),
    key_range: KeyRange,
    rows: &[RowSet],
    from: &[u8],
    is_live: impl Fn(&Header<'_>) -> bool,
) -> Result<Usage, Fatal> {
    let mut usage = Usage::default();
    let mut from = from.to_vec();
    while let Some(table) = next_table(view, rows, &from)? {
        if usage.cost >= MAX_USAGE_PAGE_COST {
            return Ok(Usage { next: Some(from), ..usage });
        }
        usage.cost += CELL_COST * rows.len() as u64;
        let mut add = |key: &[u8], bytes: &[u8]| {
            if usage.cost >= MAX_USAGE_PAGE_COST {
                return Ok(Some(key.to_vec()));
            }
            usage.cost += CELL_COST + bytes.len() as u64;
            let (name, (header, value)) = (keys::read_cell(key)?, cell::read(bytes)?);
            if rows.iter().any(|set| set.tables.contains(&table) && set.rows.contains(&name.row))
                && is_live(&header)
            {
                usage.bytes += size([&table, &name.row, name.column], header.content_type, value);
            }
            Ok::<_, Fatal>(None)
        };
        let (first, end) = keys::table_in(&table, key_range);
        let mut stopped_at = Ok(None);
        view.scan(&first.max(from), &end, &mut |key, bytes| {
            stopped_at = add(key, bytes);
            if stopped_at == Ok(None) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        if let Some(key) = stopped_at? {
            return Ok(Usage { next: Some(key), ..usage });
        }
        from = keys::after_table(&table);
    }
    Ok(usage)
}

/// Returns the first table of `rows` that may have cells at or after the key `from`.
fn next_table(view: &(impl View + ?Sized), rows: &[RowSet], from: &[u8]) -> Result<Option<String>, Fatal> {
    let mut tables = Vec::new();
    for set in rows {
        match &set.tables {
            Names::One(table) => tables.extend((from < &keys::after_table(table)[..]).then(|| table.clone())),
            Names::Prefix(prefix) => {
                let first = keys::table(prefix).0.max(keys::after_table(LEASE_TABLE));
                let found = first_table(view, from.max(&first[..]), &keys::cells().1)?;
                tables.extend(found.filter(|table| table.starts_with(prefix)));
            }
        }
    }
    Ok(tables.into_iter().min())
}

#[cfg(test)]
mod tests {
    //! Pages of a count. `tests/scripts/shard/quotas.script` shows what is counted.

    use super::*;

    #[test]
    fn pages_and_key_ranges_count_every_cell_once() {
        let header = Header { version: 1, written_at: Timestamp(0), expires_at: None, content_type: None };
        let cell = cell::encode(&header, &vec![0; (1 << 20) - 3]);
        let places =
            ["t", "u", "v"].into_iter().flat_map(|table| (0..40).map(move |at| (table, Position(at))));
        let view: BTreeMap<_, _> =
            places.map(|(table, at)| (keys::cell(table, at, "r", "c"), cell.clone())).collect();
        let mebibytes_and_pages = |tables: &[Names], start, end| {
            let rows: Vec<_> = tables.iter().cloned().map(RowSet::all).collect();
            let key_range = KeyRange { start: Position(start), end: Position(end) };
            let (mut next, mut bytes, mut pages) = (Some(Vec::new()), 0, 0);
            while let Some(from) = next {
                let usage = count(&view, key_range, &rows, &from, |_| true).unwrap();
                (next, bytes, pages) = (usage.next, bytes + usage.bytes, pages + 1);
            }
            (bytes >> 20, pages)
        };
        let (one, prefix) = (|name: &str| Names::One(name.into()), |name: &str| Names::Prefix(name.into()));
        assert_eq!(mebibytes_and_pages(&[prefix(""), one("t")], 0, 0), (120, 8));
        assert_eq!(mebibytes_and_pages(&[prefix("")], 0, 16), (48, 3));
        assert_eq!(mebibytes_and_pages(&[one("v"), one("a"), prefix("t")], 16, 0), (48, 3));
        assert_eq!(mebibytes_and_pages(&[], 0, 0), (0, 1));
    }
}
