//! One row of a table: `/data/{table}/{row}`. Every write of it is atomic over its columns.

use std::{borrow::Cow, collections::BTreeSet, fmt, pin::pin};

use bytes::Bytes;
use quoring_api::{
    command::{
        Action, Columns, Condition, MAX_BATCH_OPS, MAX_READ_BYTES, MAX_READ_CELLS, Missing, Query, RowOp,
        Value, Write,
    },
    text::printable::shortened,
};
use serde::{Deserialize, Deserializer, de};

use super::{
    cell_json::{self, RowJson},
    cells::{has_deleted, write_row},
    leased, not_found,
};
use crate::{
    cluster::{
        router::{
            Consistency, Target,
            across::{Shards as _, min_as_of, scan::MAX_PAGE_BYTES},
        },
        rpc::shard::{GetRow, ShardPage, TypedQuery},
    },
    http::{
        error::{Kind, Problem},
        input::{
            body,
            conditions::Preconditions,
            cursor::{Cursor, Listed},
            idempotency::idempotency_key,
            json,
            names::check_name,
        },
        limits::DEFAULT_PAGE_ROWS,
        routing::{
            request::Call,
            response::{self, Response},
            text::Text,
        },
        row_reads::NoColumns,
    },
    runtime::{clock::Moment, read_cell::ReadCell},
};

/// `GET` and `HEAD`: the whole row as of one moment or, if a page or no values are requested, a page of
/// its columns.
pub(crate) async fn get(mut call: Call) -> Result<Response, Problem> {
    Preconditions::refuse(&call.parts.headers)?;
    let [table, row] = call.take_names()?;
    let params = call.params()?;
    let consistency = params.consistency()?;
    let (values, limit, cursor) = (params.values()?, params.limit()?, params.get("cursor")?);
    let after = params.ascending_after()?.map(str::to_owned);
    if !values || limit.is_some() || cursor.is_some() || after.is_some() {
        let listed =
            Listed::new(&format!("columns\n{}\n{table}{row}", table.len()), call.backend().cluster()?);
        let cursor = cursor.map(|text| Cursor::decode(text, listed)).transpose()?;
        let (is_first, after) = (cursor.is_none(), cursor.map(|cursor| cursor.name).max(after));
        let limit = limit.unwrap_or(DEFAULT_PAGE_ROWS);
        let page = Columns { table, row, after, values, limit, max_bytes: MAX_PAGE_BYTES };
        return get_page(&call, (page, is_first), consistency, listed).await;
    }
    let query = GetRow { table: table.clone(), row: row.clone() };
    let scan = pin!(call.backend().ask(Target::Row(&row), query, consistency, call.deadline));
    let (shared_as, budget) =
        (call.own_backend.is_none().then_some(consistency), &call.gateway.response_memory);
    let whole = call.gateway.row_reads.read([&table, &row], shared_as, scan, (budget, call.deadline)).await?;
    let response = match &whole.columns {
        Ok(columns) => {
            let (mut columns, mut memory) = (Cow::from(columns), budget.nothing());
            memory.grow_to(whole.json_bytes)?;
            // What a response says about a lease depends on its caller.
            if columns.iter().any(|(_, cell)| cell.lease.is_some()) {
                reveal_leases(&call, columns.to_mut(), consistency).await;
            }
            Text::of_read(&mut memory).into_json(&RowJson {
                row: &row,
                columns: &columns,
                values: true,
                next: None,
            })?
        }
        Err(NoColumns::TooLarge) => return Err(row_too_large()),
        Err(NoColumns::Missing(missing)) => not_found::problem(&call, &table, *missing).await.into_response(),
    };
    Ok(response::with_staleness(response, whole.as_of, call.backend().clock()))
}

/// `is_first` says that no cursor has led to the page, so nothing has shown yet that the row exists.
async fn get_page(
    call: &Call,
    (mut page, is_first): (Columns, bool),
    consistency: Consistency,
    listed: Listed,
) -> Result<Response, Problem> {
    let has_after = page.after.is_some();
    let (mut found, as_of) = read_page(call, &mut page, consistency).await?;
    if is_first && found.as_ref().is_ok_and(|found| found.items.is_empty()) {
        // Behind its last column, a row looks like one that does not exist.
        let mut start = Columns { after: None, values: false, limit: 1, ..page.clone() };
        found = match has_after {
            true => match read_page(call, &mut start, consistency).await?.0 {
                Ok(start) if start.items.is_empty() => Err(Missing::Row),
                start => start.and(found),
            },
            false => Err(Missing::Row),
        };
    }
    let ShardPage { items: columns, next } = match found {
        Ok(found) => found,
        Err(missing) => {
            let problem = not_found::problem(call, &page.table, missing).await;
            return Ok(response::with_staleness(problem.into_response(), as_of, call.backend().clock()));
        }
    };
    let mut columns = ReadCell::decode_columns(columns);
    reveal_leases(call, &mut columns, consistency).await;
    let next = next.map(|name| Cursor::of_name(name).encode(listed));
    let json = RowJson { row: &page.row, columns: &columns, values: page.values, next: Some(next) };
    Ok(response::with_staleness(call.json_of_read(&json, &columns)?, as_of, call.backend().clock()))
}

/// A page of a row's columns, or the part of the row's name that does not exist.
type Found = <Columns as TypedQuery>::Reply;

/// Reads until there is something to show, because a query passes only a limited number of expired cells.
async fn read_page(
    call: &Call,
    page: &mut Columns,
    consistency: Consistency,
) -> Result<(Found, Option<Moment>), Problem> {
    let mut passed = None;
    loop {
        let reply =
            call.backend().ask(Target::Row(&page.row), page.clone(), consistency, call.deadline).await?;
        // The replies may come from different replicas: the oldest one determines the age.
        let as_of = passed.map_or(reply.as_of, |passed| min_as_of(passed, reply.as_of));
        match reply.result {
            Ok(ShardPage { items, next: Some(next) }) if items.is_empty() => {
                (page.after, passed) = (Some(next), Some(as_of));
            }
            found => return Ok((found, as_of)),
        }
    }
}

async fn reveal_leases(call: &Call, columns: &mut [(String, ReadCell)], consistency: Consistency) {
    let cells = columns.iter_mut().map(|(_, cell)| cell).collect();
    leased::reveal(call.backend(), &call.caller, cells, Some(consistency)).await;
}

fn row_too_large() -> Problem {
    Problem::new(
        Kind::TooLarge,
        format!(
            "the row has more than {} MiB or {MAX_READ_CELLS} columns, the limit of a single read; use \
             ?limit= to read it in pages, or ?values=false to list its columns",
            MAX_READ_BYTES >> 20
        ),
    )
}

/// `PATCH`.
pub(crate) async fn patch(mut call: Call) -> Result<Response, Problem> {
    let ttl_ms = call.params()?.ttl_ms()?;
    let [table, row] = call.take_names()?;
    let Changes(changes) = json::parse(&call.body, "a JSON object of columns")?;
    if changes.is_empty() {
        return Err(Problem::invalid("the body has no columns: there is nothing to change"));
    }
    let headers = &call.parts.headers;
    let idempotency_key = idempotency_key(
        call.caller.key_owner(),
        headers,
        &call.parts.method,
        &[&table, &row],
        |fingerprint| fingerprint.conditions(headers, ttl_ms).part(&call.body),
    )?;
    let mut ops = Vec::with_capacity(changes.len());
    for (column, change) in changes {
        let action = match change {
            None => Action::Delete { column },
            Some((bytes, _)) if bytes.len() as u64 > call.max_value_bytes => {
                return Err(body::too_large(call.max_value_bytes));
            }
            Some((bytes, content_type)) => {
                Action::Put { column, value: Value { bytes, content_type, ttl_ms } }
            }
        };
        ops.push(RowOp { table: table.clone(), action, condition: Condition::Always });
    }
    let (version, _) = write_row(&call, Write { row: row.clone(), ops }, idempotency_key).await?;
    call.gateway.row_reads.forget(&table, &row);
    response::json(&serde_json::json!({ "version": version }))
}

/// `DELETE`.
pub(crate) async fn delete(mut call: Call) -> Result<Response, Problem> {
    let [table, row] = call.take_names()?;
    let idempotency_key = idempotency_key(
        call.caller.key_owner(),
        &call.parts.headers,
        &call.parts.method,
        &[&table, &row],
        |fingerprint| fingerprint,
    )?;
    let op = RowOp { table: table.clone(), action: Action::DeleteRow, condition: Condition::Always };
    let (version, result) =
        write_row(&call, Write { row: row.clone(), ops: vec![op] }, idempotency_key).await?;
    call.gateway.row_reads.forget(&table, &row);
    if has_deleted(result)? {
        return Ok(response::text("OK"));
    }
    let query = Query::Row { table: table.clone(), row: row.clone() };
    let missing = not_found::missing_part(&call, (&table, &row, version), query, Missing::Row).await;
    Err(not_found::problem(&call, &table, missing).await)
}

/// The columns of a `PATCH` with their new values; `None` removes a column.
#[derive(Debug)]
pub(crate) struct Changes(pub(crate) Vec<(String, Option<NewValue>)>);

/// A value and its content type.
type NewValue = (Bytes, Option<String>);

/// A column's new value.
enum Change {
    Text(String),
    Bytes(ChangeObject),
}

/// A derived, untagged deserializer would first copy any value into a tree, of forty times its size.
impl<'de> Deserialize<'de> for Change {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct TextOrObject;

        impl<'de> de::Visitor<'de> for TextOrObject {
            type Value = Change;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string in quotes, as values are text, or {\"base64\": …} or null")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Change, E> {
                Ok(Change::Text(text.to_owned()))
            }

            fn visit_map<A: de::MapAccess<'de>>(self, members: A) -> Result<Change, A::Error> {
                ChangeObject::deserialize(de::value::MapAccessDeserializer::new(members)).map(Change::Bytes)
            }
        }

        deserializer.deserialize_any(TextOrObject)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ChangeObject {
    #[serde(default, deserialize_with = "json::non_null")]
    value: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    base64: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    content_type: Option<String>,
}

impl<'de> Deserialize<'de> for Changes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Columns;

        impl<'de> de::Visitor<'de> for Columns {
            type Value = Changes;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object of columns, each \"text\", {\"base64\": …} or null")
            }

            fn visit_str<E: de::Error>(self, _: &str) -> Result<Changes, E> {
                Err(json::unexpected_string(&self))
            }

            fn visit_map<A: de::MapAccess<'de>>(self, mut columns: A) -> Result<Changes, A::Error> {
                let mut seen = BTreeSet::new();
                let mut changes = Vec::new();
                while let Some(column) = columns.next_key::<String>()? {
                    check_name(&column).map_err(|problem| de::Error::custom(problem.detail))?;
                    if changes.len() == MAX_BATCH_OPS {
                        return Err(de::Error::custom(format_args!("more than {MAX_BATCH_OPS} columns")));
                    }
                    if !seen.insert(column.clone()) {
                        return Err(de::Error::custom(format_args!(
                            "the column {column:?} is specified twice"
                        )));
                    }
                    let wrong = |why: &dyn fmt::Display| {
                        de::Error::custom(format_args!("column {column:?}: {}", shortened(&why)))
                    };
                    let change = match columns.next_value::<Option<Change>>() {
                        Err(error) => return Err(wrong(&error)),
                        Ok(None) => None,
                        Ok(Some(Change::Text(text))) => Some((Bytes::from(text), None)),
                        Ok(Some(Change::Bytes(ChangeObject { value, base64, content_type }))) => {
                            let bytes = cell_json::bytes(value, base64).map_err(|why| wrong(&why))?;
                            let checked = content_type.as_deref().map(cell_json::check_content_type);
                            checked.transpose().map_err(|why| wrong(&why))?;
                            Some((bytes, content_type))
                        }
                    };
                    changes.push((column, change));
                }
                Ok(Changes(changes))
            }
        }

        deserializer.deserialize_any(Columns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Vec<(String, Option<NewValue>)>, String> {
        serde_json::from_str::<Changes>(text).map(|changes| changes.0).map_err(|error| error.to_string())
    }

    #[test]
    fn text_bytes_and_removals_are_read() {
        let changes = parse(
            r#"{"a": "text\n", "b": {"base64": "/wA="}, "c": null, "": {"value": "x", "content_type": "t/x"}}"#
                .replace("\"\":", "\"d\":")
                .as_str(),
        )
        .unwrap();
        assert_eq!(
            changes,
            [
                ("a".into(), Some(("text\n".into(), None))),
                ("b".into(), Some((Bytes::from_static(b"\xff\x00"), None))),
                ("c".into(), None),
                ("d".into(), Some(("x".into(), Some("t/x".into())))),
            ]
        );
        assert!(parse("{}").unwrap().is_empty());
    }

    #[test]
    fn malformed_members_are_named() {
        for (text, word) in [
            ("[]", "object of columns"),
            ("{\"a\": 42}", "column \"a\": invalid type: integer `42`, expected a string in quotes"),
            // The array is refused before its end is read.
            ("{\"a\": [[0], [0", "expected a string in quotes"),
            ("{\"a\": {\"base65\": \"\"}}", "column \"a\""),
            ("{\"a\": {\"base64\": \"!\"}}", "base64"),
            ("{\"a\": {}}", "required"),
            ("{\"a\": {\"value\": \"x\", \"content_type\": \"a\\nb\"}}", "content type"),
            ("{\"a\": \"1\", \"a\": \"2\"}", "twice"),
            ("{\"\": \"1\"}", "1 to 1024"),
            ("{\"a\": \"1\"", "EOF"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(word), "{text}: {error}");
        }
    }
}
