//! Reads JSON objects as cells, as records, or as Consul's keys. The first object tells which, so a slip in a
//! later one is an error.

use std::{collections::BTreeSet, io::BufRead};

use super::{
    dump,
    json_objects::{Member, Object, compact, objects},
    record::{Field, JsonError, Options, Sink, Value, Warn},
    rows::{JSON_TYPE, Rows},
    ttl_column::TtlColumn,
    wrapper,
};
use crate::tools::import_export::{
    cell::{Cell, Line, Place},
    error::Error,
};

const CELL_FIELDS: [&str; 9] =
    ["key", "table", "row", "column", "value", "base64", "content_type", "expires_at", "ttl"];

/// Which of the kinds of objects an input may have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Allowed {
    Any,
    Consul,
    NotConsul,
}

enum Kind {
    Cells(TtlColumn),
    Consul,
    Records(Rows),
}

pub(super) fn read(
    source: &mut dyn BufRead,
    allowed: Allowed,
    options: &Options,
    sink: Sink<'_>,
    warn: Warn<'_>,
) -> Result<(), Error> {
    // The advice for a wrapper holds only as long as no second object follows.
    let (mut known, mut advice) = (None, None);
    objects(source, |object| {
        advice = known.is_none().then(|| wrapper::advice(&object)).flatten();
        match (take(&object, &mut known, allowed, options, sink, warn), &advice) {
            (Err(Error::Invalid(place, why)), Some(advice)) => {
                Err(Error::Invalid(place, format!("{why}; {advice}")))
            }
            (taken, _) => taken,
        }
    })?;
    match known {
        Some(Kind::Records(rows)) => {
            if let Some(advice) = advice.filter(|_| !rows.is_flat) {
                warn(format!("the input is one object, and becomes one row; {advice}"));
            }
            rows.finish(warn);
        }
        Some(Kind::Cells(ttl_column)) => ttl_column.finish(warn),
        Some(Kind::Consul) | None => {}
    }
    Ok(())
}

/// Hands over the cells of an object. The first one sets the kind that is `known`.
fn take(
    object: &Object<'_>,
    known: &mut Option<Kind>,
    allowed: Allowed,
    options: &Options,
    sink: Sink<'_>,
    warn: Warn<'_>,
) -> Result<(), Error> {
    let mut names = BTreeSet::new();
    if let Some(Member { name, place, .. }) = object.members.iter().find(|it| !names.insert(&it.name)) {
        return Err(Error::Invalid(*place, format!("two fields are named '{name:.200}'; rename one")));
    }
    let place = object.place;
    let invalid = |why| Error::Invalid(place, why);
    // The first records may have only the fields that a cell has, too.
    if matches!(known, Some(Kind::Cells(_))) && !options.row_columns.is_empty() && options.table.is_some() {
        known.take_if(|_| names.iter().any(|name| !is_of_cell(name, options)));
    }
    let kind = match known {
        Some(kind) => kind,
        None => known.insert(kind_of(object, allowed, options, warn).map_err(invalid)?),
    };
    let fields = || object.members.iter().map(field).collect::<Result<Vec<_>, _>>();
    match kind {
        Kind::Cells(ttl_column) => sink(place, cell(place, fields()?, ttl_column)?),
        Kind::Consul => {
            dump::consul(object.text).map_err(invalid)?.into_iter().try_for_each(|cell| sink(place, cell))
        }
        Kind::Records(rows) => rows.take(place, fields()?, sink, warn),
    }
}

/// Returns whether a cell may have a field with this name.
fn is_of_cell(name: &str, options: &Options) -> bool {
    CELL_FIELDS.contains(&name) || options.ttl_column.as_deref() == Some(name)
}

fn kind_of(first: &Object<'_>, allowed: Allowed, options: &Options, warn: Warn<'_>) -> Result<Kind, String> {
    let names: Vec<_> = first.members.iter().map(|member| &*member.name).collect();
    let has = |wanted: &[&str]| wanted.iter().all(|name| names.contains(name));
    // A single --row-column may well be `key`.
    let wants_records = options.row_columns_among(&names).len() > 1;
    // Beside these options, a further field is a column, and no slip.
    let has_options = !options.row_columns.is_empty() || options.ttl_column.is_some();
    let of_consul = ["key", "value", "flags"];
    let is_consul = first.place.entry.is_some()
        && has(&of_consul)
        && (!has_options || names.len() == of_consul.len())
        && options.ttl_column.is_none()
        && !wants_records;
    if allowed == Allowed::Consul || (allowed == Allowed::Any && is_consul) {
        return Ok(Kind::Consul);
    }
    let has_value = has(&["value"]) || has(&["base64"]);
    let is_named = has(&["key"]) || has(&["table", "row", "column"]);
    let is_cell = match options.table {
        Some(_) => is_named && has_value,
        None => is_named || has(&["row", "column"]),
    };
    if wants_records || !is_cell || (has_options && !names.iter().all(|name| is_of_cell(name, options))) {
        return Rows::new(&names, false, options).map(Kind::Records);
    }
    if options.row_columns.iter().any(|name| name != "key" && name != "row") {
        warn("--row-column is not used, because each object is a cell that names its own row".into());
    }
    Ok(Kind::Cells(TtlColumn::new(options)))
}

fn field<'a>(member: &'a Member<'_>) -> Result<Field<'a>, Error> {
    let Member { name, json, place } = member;
    if name.is_empty() {
        return Err(Error::Invalid(*place, "a field has an empty name; name it, or remove it".into()));
    }
    let value = match *json {
        "null" => Value::Null,
        _ if json.starts_with('"') => Value::Text(serde_json::from_str(json).map_err(|error| {
            let why = JsonError::from(error);
            Error::Invalid(
                *place,
                format!("'{name:.200}' has half of a surrogate pair, which is no text ({why})"),
            )
        })?),
        _ => Value::Json(String::from_utf8(compact(json)).expect("only ASCII was removed")),
    };
    Ok(Field { name, value, place: *place })
}

fn cell(place: Place, fields: Vec<Field<'_>>, ttl_column: &mut TtlColumn) -> Result<Cell, Error> {
    let expiry = ttl_column.expiry(&fields)?;
    let (mut line, mut is_json, mut is_null) = (Line::default(), false, false);
    for Field { name, value, place } in fields.into_iter().filter(|field| !ttl_column.is(field.name)) {
        let invalid = |why| Error::Invalid(place, why);
        let slot = match name {
            "key" => &mut line.key,
            "table" => &mut line.table,
            "row" => &mut line.row,
            "column" => &mut line.column,
            "value" => &mut line.value,
            "base64" => &mut line.base64,
            "content_type" => &mut line.content_type,
            "expires_at" => &mut line.expires_at,
            "ttl" => &mut line.ttl,
            // It might be a misspelt TTL.
            _ => {
                return Err(invalid(format!(
                    "unknown field `{name:.200}`; a cell has only {}; to import records, use --table and \
                     --row-column",
                    CELL_FIELDS.join(", ")
                )));
            }
        };
        *slot = match (name, value) {
            (_, Value::Text(text)) => Some(text),
            (_, Value::Null | Value::Blank) => {
                is_null |= name == "value";
                None
            }
            ("value", Value::Json(json)) => {
                is_json = true;
                Some(json)
            }
            ("key" | "table" | "row" | "column", value) => {
                Some(value.as_name().map_err(|why| invalid(format!("'{name}' {why}")))?.to_owned())
            }
            ("ttl" | "expires_at", _) => {
                let example = if name == "ttl" { "60s" } else { "2030-01-31T12:00:00Z" };
                return Err(invalid(format!(
                    "'{name}' must be a string such as \"{example}\"; for numbers, use --ttl-column {name}"
                )));
            }
            _ => return Err(invalid(format!("'{name}' must be a string"))),
        };
    }
    if is_null && line.base64.is_none() {
        (line.value, is_json) = (Some("null".into()), true);
    }
    if is_json {
        line.content_type.get_or_insert_with(|| JSON_TYPE.into());
    }
    let cell = Cell::try_from(line).map_err(|why| Error::Invalid(place, why))?;
    if expiry.is_some() && cell.expiry.is_some() {
        return Err(Error::Invalid(place, "the cell has a second expiry beside that of --ttl-column".into()));
    }
    Ok(Cell { expiry: expiry.or(cell.expiry), ..cell })
}
