//! Reads JSON objects as cells, as records, or as Consul's keys. The first object tells which, so a slip in a
//! later one is an error.

use std::{collections::BTreeSet, io::BufRead};

use super::{
    dump,
    json_objects::{Member, Object, compact, objects},
    record::{JsonError, Options, Sink, Warn},
    rows::{Field, JSON_TYPE, Rows, Value},
};
use crate::tools::import_export::{
    cell::{Cell, Line},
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
    Cells,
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
    let mut known = None;
    objects(source, |object| {
        let mut names = BTreeSet::new();
        if let Some(Member { name, place, .. }) = object.members.iter().find(|it| !names.insert(&it.name)) {
            return Err(Error::Invalid(*place, format!("two fields are named '{name:.200}'; rename one")));
        }
        let place = object.place;
        let invalid = |why| Error::Invalid(place, why);
        // The first records may have only the fields that a cell has, too.
        if matches!(known, Some(Kind::Cells)) && !options.row_columns.is_empty() && options.table.is_some() {
            known.take_if(|_| names.iter().any(|name| !CELL_FIELDS.contains(&name.as_str())));
        }
        let kind = match &mut known {
            Some(kind) => kind,
            None => known.insert(kind_of(&object, allowed, options, warn).map_err(invalid)?),
        };
        match kind {
            Kind::Cells => sink(place, cell(&object)?),
            Kind::Consul => {
                dump::consul(object.text).map_err(invalid)?.into_iter().try_for_each(|cell| sink(place, cell))
            }
            Kind::Records(rows) => {
                rows.take(place, object.members.iter().map(field).collect::<Result<_, _>>()?, sink, warn)
            }
        }
    })?;
    if let Some(Kind::Records(rows)) = known {
        rows.finish(warn);
    }
    Ok(())
}

fn kind_of(first: &Object<'_>, allowed: Allowed, options: &Options, warn: Warn<'_>) -> Result<Kind, String> {
    let names: Vec<_> = first.members.iter().map(|member| &*member.name).collect();
    let has = |wanted: &[&str]| wanted.iter().all(|name| names.contains(name));
    // Only records have these options. A single --row-column may well be `key`.
    let wants_records = options.ttl_column.is_some() || options.row_columns_among(&names).len() > 1;
    let is_plain =
        |known: &[&str]| options.row_columns.is_empty() || names.iter().all(|it| known.contains(it));
    let of_consul = ["key", "value", "flags"];
    let is_consul = first.place.entry.is_some() && has(&of_consul) && is_plain(&of_consul) && !wants_records;
    if allowed == Allowed::Consul || (allowed == Allowed::Any && is_consul) {
        return Ok(Kind::Consul);
    }
    let has_value = has(&["value"]) || has(&["base64"]);
    let is_named = has(&["key"]) || has(&["table", "row", "column"]);
    let is_cell = match options.table {
        Some(_) => is_named && has_value,
        None => is_named || has(&["row", "column"]),
    };
    if wants_records || !is_cell || !is_plain(&CELL_FIELDS) {
        return Rows::new(&names, false, options).map(Kind::Records);
    }
    if options.row_columns.iter().any(|name| name != "key" && name != "row") {
        warn("--row-column is not used, because each object is a cell that names its own row".into());
    }
    Ok(Kind::Cells)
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

fn cell(object: &Object<'_>) -> Result<Cell, Error> {
    let (mut line, mut is_json, mut is_null) = (Line::default(), false, false);
    for member in &object.members {
        let Field { name, value, place } = field(member)?;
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
    Cell::try_from(line).map_err(|why| Error::Invalid(object.place, why))
}
