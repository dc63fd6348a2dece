//! Reads the selected cells of a table, or the selected keys of a datacenter, from a backup.

use bytes::Bytes;
use quoring_api::{
    command::{Cell, KV_COLUMN},
    ids::Position,
    lease::LEASE_TABLE,
};
use quoring_core::shard::{
    cell,
    consul::{self, CopiedDatacenter},
    keys,
    leases::layout,
    view::Fatal,
};

use super::{
    item::{Content, Item, Namespace},
    spans::{self, Selection, Span},
};
use crate::runtime::backup::{Backup, Error};

fn damaged(fatal: Fatal) -> Error {
    Error::Damaged(fatal.0)
}

/// Returns the next cell whose key is in `[from, to)`.
async fn next_within(backup: &mut Backup, from: &[u8], to: &[u8]) -> Result<Option<(Bytes, Cell)>, Error> {
    while let Some((key, value)) = backup.next().await?.filter(|(key, _)| key[..] < *to) {
        if key[..] >= *from {
            return Ok(Some((key, cell::decode(&value).map_err(damaged)?)));
        }
    }
    Ok(None)
}

/// Returns the cell with this key, if it exists. The keys of successive calls must ascend.
async fn look_up(backup: &mut Backup, key: &[u8]) -> Result<Option<Cell>, Error> {
    while let Some((found, value)) = backup.next_up_to(Some(key)).await? {
        if found == key {
            return cell::decode(&value).map(Some).map_err(damaged);
        }
    }
    Ok(None)
}

/// A cursor over the selected items, shard by shard.
pub(crate) struct Items<'a> {
    backup: &'a mut Backup,
    /// A second cursor, for the part of each item that lies earlier in its shard: a cell's lease marker, or a
    /// Consul key's value. These parts have the order of their items, so none has to stay in memory.
    parts: Backup,
    selection: &'a Selection,
    of: Origin<'a>,
    /// The table and the rows that may have items.
    table: &'a str,
    pub(super) spans: Vec<Span>,
}

enum Origin<'a> {
    Table(Table<'a>),
    Datacenter(Datacenter),
}

struct Table<'a> {
    name: &'a str,
    range: (Vec<u8>, Vec<u8>),
}

struct Datacenter {
    row: String,
    position: Position,
    range: (Vec<u8>, Vec<u8>),
    copy: CopiedDatacenter,
}

impl<'a> Items<'a> {
    pub(crate) fn new(backup: &'a mut Backup, of: &'a Namespace, selection: &'a Selection) -> Self {
        let (table, spans) = spans::of(backup, of, selection);
        let of = match of {
            Namespace::Table(name) => Origin::Table(Table { name, range: keys::table(name) }),
            Namespace::Datacenter(name) => {
                let row = consul::row(name);
                let position = backup.partitioner().position(&row);
                let range = keys::row(LEASE_TABLE, position, &row);
                Origin::Datacenter(Datacenter { row, position, range, copy: CopiedDatacenter::default() })
            }
        };
        Self { parts: backup.fork(), backup, selection, of, table, spans }
    }

    /// Puts the cursor before the items of one of the spans.
    pub(super) async fn seek(&mut self, span: usize) -> Result<(), Error> {
        let span = &self.spans[span];
        self.backup.seek_keys(span.arc, Some(span.keys(self.table))).await?;
        self.parts = self.backup.fork();
        self.parts.seek_keys(span.arc, Some(span.keys(LEASE_TABLE))).await?;
        if let Origin::Datacenter(Datacenter { range, copy, .. }) = &mut self.of {
            let mut first_pass = self.backup.fork();
            while let Some((key, cell)) = next_within(&mut first_pass, &range.0, &range.1).await? {
                copy.note(keys::read_cell(&key).map_err(damaged)?.column, &cell.bytes).map_err(damaged)?;
            }
        }
        Ok(())
    }

    pub(super) async fn next(&mut self) -> Result<Option<Item>, Error> {
        match &self.of {
            Origin::Table(table) => table.next(self.backup, &mut self.parts, self.selection).await,
            Origin::Datacenter(datacenter) => {
                datacenter.next(self.backup, &mut self.parts, self.selection).await
            }
        }
    }
}

impl Table<'_> {
    async fn next(
        &self,
        backup: &mut Backup,
        markers: &mut Backup,
        selection: &Selection,
    ) -> Result<Option<Item>, Error> {
        while let Some((key, cell)) = next_within(backup, &self.range.0, &self.range.1).await? {
            let name = keys::read_cell(&key).map_err(damaged)?;
            if selection.has_row(&name.row) && !keys::is_of_leases(&key) {
                let marker = keys::cell(
                    LEASE_TABLE,
                    name.position,
                    &name.row,
                    &layout::marker(self.name, name.column),
                );
                let is_ephemeral =
                    look_up(markers, &marker).await?.is_some_and(|it| it.version == cell.version);
                let (row, column) = (name.row.into_owned(), name.column.to_owned());
                return Ok(Some(Item { row, column, content: content(cell, 0), is_ephemeral }));
            }
        }
        Ok(None)
    }
}

impl Datacenter {
    async fn next(
        &self,
        backup: &mut Backup,
        values: &mut Backup,
        selection: &Selection,
    ) -> Result<Option<Item>, Error> {
        while let Some((record_key, record)) = next_within(backup, &self.range.0, &self.range.1).await? {
            let column = keys::read_cell(&record_key).map_err(damaged)?.column;
            let key = self.copy.key(column, &record.bytes).map_err(damaged)?;
            let Some(key) = key.filter(|key| selection.has_consul_key(key.name)) else { continue };
            let wanted = keys::cell(LEASE_TABLE, self.position, &self.row, &key.value_column);
            let Some(value) = look_up(values, &wanted).await? else {
                return Err(Error::Damaged("a Consul key has no value".into()));
            };
            return Ok(Some(Item {
                row: key.name.to_owned(),
                column: KV_COLUMN.to_owned(),
                content: content(value, key.flags),
                is_ephemeral: key.is_ephemeral,
            }));
        }
        Ok(None)
    }
}

/// Copies the value. It is a slice of a chunk, so 500 scattered small values would keep 500 MiB alive.
fn content(Cell { bytes, content_type, expires_at, .. }: Cell, flags: u64) -> Content {
    Content { value: Bytes::copy_from_slice(&bytes), content_type, expires_at, flags }
}
