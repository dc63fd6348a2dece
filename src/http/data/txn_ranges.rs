//! The ranges of `POST /txn` as a client sees them: their members in JSON, their permissions, and the result
//! of a list.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use hyper::StatusCode;
use quoring_api::{
    command::{KV_COLUMN, KV_TABLE, ScannedRow},
    format,
    names::{NameRange, after_name},
    partitioner::folders,
    transaction::MAX_TXN_BYTES,
};
use quoring_core::{
    auth::Rights,
    shard::ranges::{MAX_RANGE_CELLS, Purpose, Range},
};
use serde::{Serialize, Serializer, ser::SerializeMap as _};

use super::lists::ListItem;
use crate::{
    cluster::router::across::names,
    http::{
        audit::record::Subject,
        error::{Kind, Problem},
        input::names::check_name,
        routing::{access, request::Call},
    },
    runtime::read_cell::ReadCell,
};

/// The first byte of a digest.
const DIGEST_FORMAT: u8 = 0x12;

/// The members that a list shares with a condition on a range. The errors of its methods are sentences.
#[derive(Default, PartialEq)]
pub(super) struct RangeJson {
    pub(super) prefix: Option<String>,
    pub(super) from: Option<String>,
    pub(super) to: Option<String>,
    pub(super) after: Option<String>,
    pub(super) order: Option<String>,
    pub(super) reverse: Option<bool>,
    pub(super) values: Option<bool>,
    pub(super) limit: Option<u64>,
}

impl RangeJson {
    /// Returns a list of a table's rows, or of flat keys.
    pub(super) fn into_list(self, table: Option<String>) -> Result<Range, String> {
        let bounds @ [prefix, from, to, after] = [&self.prefix, &self.from, &self.to, &self.after]
            .map(|bound| bound.as_deref().filter(|it| !it.is_empty()));
        // A list goes on from its last name and a zero byte, even if that name has the greatest length.
        let names = bounds.into_iter().flatten().map(|bound| bound.strip_suffix('\0').unwrap_or(bound));
        let mut names = names.filter(|name| !name.is_empty()).chain(table.as_deref());
        names.try_for_each(check_name).map_err(|problem| problem.detail.into_owned())?;
        if self.order.as_deref().is_some_and(|order| order != "name") {
            return Err("a transaction lists only in the 'order' \"name\"".into());
        }
        if self.limit.is_some_and(|limit| !(1..=MAX_RANGE_CELLS as u64).contains(&limit)) {
            return Err(format!("a 'limit' must be 1 to {MAX_RANGE_CELLS}"));
        }
        let reverse = self.reverse.unwrap_or(false);
        let rest = match after {
            Some(after) if reverse => NameRange::beyond(after, true),
            Some(after) => NameRange::beyond(&after_name(after), false),
            None => NameRange::default(),
        };
        let names = names::bounded(prefix.unwrap_or_default(), from, to).pop();
        let names = names.and_then(|names| names.intersect(&rest));
        let (column, table) =
            (table.is_none().then(|| KV_COLUMN.into()), table.unwrap_or_else(|| KV_TABLE.into()));
        let purpose = if self.values == Some(false) { Purpose::Headers } else { Purpose::Values };
        let mut list =
            Range::new(table, column, names.unwrap_or_else(|| NameRange::beyond("", true)), purpose);
        (list.reverse, list.limit) = (reverse, self.limit.map(|limit| limit as u32));
        Ok(list)
    }

    /// Returns a condition. One with a digest may repeat all members of its list.
    pub(super) fn into_condition(
        self,
        table: Option<String>,
        digest: Option<String>,
        exists: Option<bool>,
    ) -> Result<Range, String> {
        match (digest, exists) {
            (Some(digest), None) => expecting(self.into_list(table)?, &digest),
            (None, Some(_))
                if self.order.is_some()
                    || self.values.is_some()
                    || self.limit.is_some()
                    || (self.reverse.is_some() && self.after.is_none()) =>
            {
                Err("'exists' takes no 'order', 'limit' or 'values', and 'reverse' only with 'after'".into())
            }
            (None, Some(is_wanted)) => {
                let Range { table, column, names, .. } = self.into_list(table)?;
                Ok(Range::new(table, column, names, Purpose::Exists(is_wanted)))
            }
            _ => Err("a condition on a range needs exactly one of 'digest' and 'exists'".into()),
        }
    }
}

/// Returns the digest of a list that has found these rows, as a client gets it.
pub(super) fn digest(list: &Range, rows: &[ScannedRow]) -> String {
    URL_SAFE_NO_PAD.encode(format::encode::<DIGEST_FORMAT>(&list.digest(rows)))
}

/// Turns a list into the condition that it has a digest; the error is a sentence.
pub(super) fn expecting(list: Range, digest: &str) -> Result<Range, String> {
    let bytes = URL_SAFE_NO_PAD.decode(digest).unwrap_or_default();
    let digest = format::decode::<DIGEST_FORMAT, _>(&bytes)
        .map_err(|_| "the 'digest' is none that a list or the get of a row has returned")?;
    Ok(list.expecting(&digest))
}

/// Checks that the caller may list and read every name of a range. A range that left out the other names
/// would look complete, and would lock the rows of others.
pub(super) fn check_rights(call: &Call, range: &Range) -> Result<(), Problem> {
    let Range { table, names, .. } = range;
    let sees_all = |rights: &Rights| {
        let mut reached = Some(names.from.clone());
        for allowed in names::allowed(std::slice::from_ref(names), &rights.visible_rows(table)) {
            if reached.as_ref() == Some(&allowed.from) {
                reached = allowed.to;
            }
        }
        rights.sees_all() || reached == names.to
    };
    let describe = || match range.row() {
        Some(row) => format!("'list' or 'read' on row {row:?} of table {table:?}"),
        None => format!("'list' or 'read' on a part of this range of table {table:?}; narrow the range"),
    };
    access::check(&call.caller, sees_all, describe).inspect_err(|_| {
        let op = Some(if range.is_list() { "list" } else { "check" });
        call.audit.set_subjects([Subject {
            op,
            table: Some(table.clone()),
            row: Some(names.from.clone()),
            ..Subject::default()
        }]);
    })
}

/// Returns the deepest folder that has a whole range and decides its arc; else the empty text.
pub(super) fn folder(Range { names, .. }: &Range) -> &str {
    let has_all = |folder: &&str| NameRange::of_prefix(folder).intersect(names).as_ref() == Some(names);
    folders(&names.from).take_while(has_all).last().unwrap_or_default()
}

/// Returns what it means that a condition has failed.
pub(super) fn failure(condition: &Range) -> &'static str {
    let is_row = condition.row().is_some() && condition.column.is_none();
    match condition.purpose {
        Purpose::Exists(true) if is_row => "the row does not exist",
        Purpose::Exists(false) if is_row => "the row exists",
        _ if is_row => "the row has changed since it was read, or the digest is that of another row",
        Purpose::Exists(true) => "the range is empty",
        Purpose::Exists(false) => "the range is not empty",
        _ => "the range has changed since it was listed, or the digest is that of another range",
    }
}

/// Returns the problem of ranges that exceed their limits.
pub(super) fn too_large() -> Problem {
    let detail = format!(
        "the ranges and whole rows of a transaction may have {MAX_RANGE_CELLS} cells and {} MiB together; narrow \
         them, give a list a 'limit', or read with \"values\": false; GET /data/TABLE/ROW?limit=1000 reads a \
         larger row in pages",
        MAX_TXN_BYTES >> 20
    );
    Problem::new(Kind::TooLarge, detail)
}

/// The result of a list.
pub(super) struct Listed {
    items: Vec<ListItem>,
    has_keys: bool,
    digest: String,
    is_cut: bool,
}

impl Listed {
    pub(super) fn new(list: &Range, rows: Vec<ScannedRow>) -> Self {
        let digest = digest(list, &rows);
        let (has_keys, is_cut) = (list.column.is_some(), list.is_cut(&rows));
        let items = rows.into_iter().map(|row| ListItem::new(row, has_keys, list.purpose == Purpose::Values));
        Self { items: items.collect(), has_keys, digest, is_cut }
    }

    /// Returns the cells whose leases it shows.
    pub(super) fn cells(&mut self) -> impl Iterator<Item = &mut ReadCell> {
        let items = self.items.iter_mut().filter(|item| !matches!(item, ListItem::Key { values: false, .. }));
        items.flat_map(ListItem::columns).map(|(_, cell)| cell)
    }
}

impl Serialize for Listed {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut members = serializer.serialize_map(None)?;
        members.serialize_entry("status", &StatusCode::OK.as_u16())?;
        members.serialize_entry(if self.has_keys { "keys" } else { "rows" }, &self.items)?;
        members.serialize_entry("digest", &self.digest)?;
        members.serialize_entry("more", &self.is_cut)?;
        members.end()
    }
}
