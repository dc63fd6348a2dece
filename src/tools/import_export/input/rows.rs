//! Turns records into rows: which fields name the row, which one is its TTL, and which become cells. CSV and
//! JSON differ only in how they write a record.

use std::{collections::BTreeSet, mem};

use quoring_api::command::{KV_COLUMN, KV_TABLE};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    record::{Field, Options, Sink, Value, Warn},
    ttl_column::TtlColumn,
};
use crate::{
    runtime::clock::Clock,
    tools::import_export::{
        cell::{Cell, Place},
        error::Error,
    },
};

pub(super) const JSON_TYPE: &str = "application/json";

/// The most rows whose names are kept. Every later name is compared with those.
const MAX_COMPARED_ROWS: usize = 100_000;

/// Columns whose names promise an expiry.
const EXPIRY_NAMES: [&str; 4] = ["ttl", "expires_at", "expiration", "expiration_ttl"];

pub(super) struct Rows {
    /// The columns that name a row; none if the index does.
    pub(super) row_columns: Vec<String>,
    /// The column `value`, if the rows are flat keys or have no other. An empty field there is a value, too.
    value_column: Option<String>,
    ttl_column: TtlColumn,
    /// Whether the rows are flat keys.
    pub(super) is_flat: bool,
    has_table: bool,
    /// Hashes of the names so far, if their column is a guess. A wrong guess would merge different rows.
    seen: Option<BTreeSet<u64>>,
    now_ms: u64,
    has_warned_of_ttl: bool,
    has_warned_of_index: bool,
    /// The first record that gave no cell, and the number of those.
    empty_records: Option<(Place, u64)>,
}

impl Rows {
    /// Chooses the roles of the columns of a header, or of the fields of a first record.
    pub(super) fn new(names: &[&str], has_index: bool, options: &Options) -> Result<Self, String> {
        let (table, ttl_column) = (options.table.as_deref(), options.ttl_column.as_deref());
        let mut row_columns = options.row_columns_among(names);
        if let Some(unknown) = row_columns.iter().find(|wanted| !names.contains(wanted)) {
            return Err(format!(
                "'{unknown:.200}' is missing; --row-column must be one of: {:.200}",
                names.join(", ")
            ));
        }
        let is_guess = row_columns.is_empty();
        let names: Vec<_> = names.iter().copied().filter(|name| Some(*name) != ttl_column).collect();
        // In the table of flat keys, further columns may stand beside the pair.
        let is_pair = names.len() == row_columns.len().max(1) + 1 || table == Some(KV_TABLE);
        let of_pair = |wanted: &str| {
            let exact = names.iter().find(|name| **name == wanted);
            exact
                .or_else(|| names.iter().find(|name| name.eq_ignore_ascii_case(wanted)))
                .copied()
                .filter(|_| is_pair)
        };
        if is_guess {
            let first = names.first().copied().filter(|_| !has_index);
            row_columns.extend(of_pair(KV_COLUMN).and(of_pair("key")).or(first));
            if row_columns.is_empty() && !has_index {
                return Err("the first record has no field that could name its row".into());
            }
        }
        // Beside an index, a pair such as `name,value` is two values.
        let value =
            of_pair(KV_COLUMN).filter(|value| !row_columns.is_empty() && !row_columns.contains(value));
        let is_flat = value.is_some() && table.is_none_or(|table| table == KV_TABLE);
        if table.is_none() && !is_flat {
            let ttl = names.iter().find(|name| is_expiry(name));
            let hint = ttl.map(|name| format!(", with an expiry by --ttl-column {name}")).unwrap_or_default();
            return Err(format!(
                "name the table with --table; only the columns key,value make flat keys{hint}"
            ));
        }
        if table == Some(KV_TABLE) && !is_flat && is_guess {
            return Err(
                "flat keys need the columns key,value; add that header, or choose another table".into()
            );
        }
        Ok(Self {
            row_columns: row_columns.into_iter().map(Into::into).collect(),
            value_column: value.filter(|value| is_flat || *value == KV_COLUMN).map(Into::into),
            ttl_column: TtlColumn::new(options),
            is_flat,
            has_table: table.is_some(),
            seen: (is_guess && (!is_flat || names.len() > 2)).then(BTreeSet::new),
            now_ms: Clock::system().wall().0,
            has_warned_of_ttl: false,
            has_warned_of_index: false,
            empty_records: None,
        })
    }

    /// Hands over the cells of a record.
    pub(super) fn take(
        &mut self,
        place: Place,
        fields: Vec<Field<'_>>,
        sink: Sink<'_>,
        warn: Warn<'_>,
    ) -> Result<(), Error> {
        let (row, expiry) = (self.row_name(place, &fields)?, self.ttl_column.expiry(&fields)?);
        if self.is_flat {
            self.check_flat(place, &fields)?;
        }
        // The parts of a joined name stay columns: a table of pairs has no others.
        let keeps_parts = self.row_columns.len() > 1 && !self.is_flat;
        let mut has_cells = false;
        // One cell at a time: each has a copy of the row's name.
        for Field { name, value, place } in fields {
            if name.is_empty()
                && !self.row_columns.is_empty()
                && !mem::replace(&mut self.has_warned_of_index, true)
            {
                warn(
                    "the column without a name, such as pandas' index, is left out; name it to keep it"
                        .into(),
                );
            }
            let is_part = self.row_columns.iter().any(|column| column == name);
            if name.is_empty() || (is_part && !keeps_parts) || self.ttl_column.is(name) {
                continue;
            }
            if is_expiry(name)
                && self.ttl_column.name.is_none()
                && !mem::replace(&mut self.has_warned_of_ttl, true)
            {
                warn(format!(
                    "'{name}' is imported as an ordinary column, and nothing expires; to let it set the expiry, \
                     use --ttl-column {name}"
                ));
            }
            let is_value = self.value_column.as_deref() == Some(name);
            let (value, content_type) = match value {
                Value::Text(text) => (text, None),
                Value::Json(json) => (json, Some(JSON_TYPE.into())),
                Value::Blank if is_value => (String::new(), None),
                Value::Null if is_value && self.is_flat => ("null".into(), Some(JSON_TYPE.into())),
                Value::Blank | Value::Null => continue,
            };
            let column = if is_value { KV_COLUMN } else { name }.to_owned();
            sink(place, Cell { column, content_type, expiry, ..Cell::flat(row.clone(), value) })?;
            has_cells = true;
        }
        if !has_cells {
            self.empty_records.get_or_insert((place, 0)).1 += 1;
        }
        Ok(())
    }

    /// Warns of what only the whole input shows.
    pub(super) fn finish(self, warn: Warn<'_>) {
        if let Some((first, count)) = self.empty_records {
            warn(format!("{first}: a record with nothing but its name makes no row ({count} in all)"));
        }
        self.ttl_column.finish(warn);
    }

    fn row_name(&mut self, place: Place, fields: &[Field<'_>]) -> Result<String, Error> {
        let mut parts: Vec<_> =
            fields.iter().filter(|it| it.name.is_empty() && self.row_columns.is_empty()).collect();
        for column in &self.row_columns {
            parts.push(fields.iter().find(|field| field.name == column).ok_or_else(|| {
                Error::Invalid(
                    place,
                    format!("'{column:.200}' names the row, and is missing; see --row-column"),
                )
            })?);
        }
        let label =
            |names: &str| if names.is_empty() { "the index".into() } else { format!("'{names:.200}'") };
        let mut row = String::new();
        for (at, Field { name, value, place }) in parts.iter().enumerate() {
            let part = value.as_name().map_err(|why| {
                Error::Invalid(*place, format!("{} names the row, and {why}; see --row-column", label(name)))
            })?;
            if at + 1 == parts.len() {
                row += part;
            } else {
                // Without the escapes, `a/b` and `c` would name the row of `a` and `b/c`.
                row += &part.replace('%', "%25").replace('/', "%2F");
                row.push('/');
            }
        }
        let source = || label(&self.row_columns.join(","));
        let place = parts.first().map_or(place, |part| part.place);
        let checked = Cell::flat(row.clone(), "").check(self.now_ms);
        checked.map_err(|why| Error::Invalid(place, format!("{why}; it comes from {}", source())))?;
        let is_repeated = |seen: &mut BTreeSet<u64>| {
            let hash = xxh3_64(row.as_bytes());
            if seen.len() < MAX_COMPARED_ROWS { !seen.insert(hash) } else { seen.contains(&hash) }
        };
        if self.seen.as_mut().is_some_and(is_repeated) {
            let why = format!(
                "'{row:.200}' is repeated in {}, which names the rows; choose a unique column or several with \
                 --row-column, or this one to let later lines win",
                source()
            );
            return Err(Error::Invalid(place, why));
        }
        Ok(row)
    }

    /// Refuses a record that lacks the value of its flat key, or has more than the first one promised.
    fn check_flat(&self, place: Place, fields: &[Field<'_>]) -> Result<(), Error> {
        let value = self.value_column.as_deref().unwrap_or_default();
        if !fields.iter().any(|field| field.name == value) {
            return Err(Error::Invalid(place, format!("'{value}' is missing, and a flat key needs it")));
        }
        let known = || self.row_columns.iter().chain(&self.value_column).chain(&self.ttl_column.name);
        let is_further =
            |field: &&Field<'_>| !field.name.is_empty() && known().all(|name| name != field.name);
        match fields.iter().find(is_further).filter(|_| !self.has_table) {
            Some(Field { name, place, .. }) => {
                let why =
                    format!("'{name:.200}' is neither the key nor its value; name the table with --table");
                Err(Error::Invalid(*place, why))
            }
            None => Ok(()),
        }
    }
}

fn is_expiry(name: &str) -> bool {
    EXPIRY_NAMES.iter().any(|known| name.eq_ignore_ascii_case(known))
}
