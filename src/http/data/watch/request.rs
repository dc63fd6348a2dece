//! What a request for changes asks for, and what its caller may see of that.

use std::time::Duration;

use quoring_api::command::{KV_COLUMN, KV_TABLE};
use quoring_core::auth::{Caller, DataRight};

use crate::{
    cluster::router::{
        across::{names, visible},
        watch::{Resume, Rows, Selection, Start},
    },
    http::{
        error::Problem,
        input::{names::check_name, params::Params, position::Binding},
        routing::{access, event_stream::LAST_EVENT_ID, request::Call},
    },
};

/// A request for changes.
pub(super) struct WatchRequest {
    pub(super) selection: Selection,
    pub(super) binding: Binding,
    pub(super) values: bool,
    pub(super) start: Start,
    pub(super) after: Option<Resume>,
    pub(super) progress: Option<Duration>,
}

impl WatchRequest {
    pub(super) fn parse(call: &mut Call) -> Result<Self, Problem> {
        let ([table], params) = (call.take_names()?, call.params()?);
        let (row, column) = match (name(&params, "key")?, name(&params, "row")?, name(&params, "column")?) {
            (None, row, column) => (row, column),
            (key, None, None) if table == KV_TABLE => (key, Some(KV_COLUMN)),
            _ => {
                return Err(Problem::invalid(
                    "'key' selects a flat key of /watch/kv, without 'row' and 'column'; a table takes those two",
                ));
            }
        };
        let rows = match (params.bound("prefix")?, row) {
            (Some(_), Some(_)) => {
                return Err(Problem::invalid("specify only one of 'prefix', 'key' and 'row'"));
            }
            (None, Some(row)) => Rows::One(row.to_owned()),
            (prefix, None) => Rows::Prefix(prefix.unwrap_or_default().to_owned()),
        };
        let values = params.values()?;
        let start = match params.get("start")? {
            None | Some("now") => Start::Now,
            Some("snapshot") => Start::Snapshot { values },
            Some(_) => return Err(Problem::invalid("'start' must be 'now' (the default) or 'snapshot'")),
        };
        params.wait()?;
        let selection = as_seen_by(&Selection::new(&table, rows, column), &call.caller)?;
        let binding = Binding::new(&selection, call.backend().cluster()?);
        let mut ids = call.parts.headers.get_all(LAST_EVENT_ID).iter().filter(|id| !id.is_empty());
        let after = match (ids.next(), ids.next()) {
            (_, Some(_)) => return Err(Problem::invalid("send one position as Last-Event-ID")),
            (Some(id), None) => Some(id.as_bytes()),
            // An empty one is malformed: to begin now instead would hide a gap.
            (None, None) => params.get("after")?.map(str::as_bytes),
        };
        let after = after.map(|text| binding.decode(text)).transpose()?;
        Ok(Self { selection, binding, values, start, after, progress: params.progress()? })
    }
}

fn name<'p>(params: &'p Params<'_>, key: &str) -> Result<Option<&'p str>, Problem> {
    let name = params.get(key)?;
    name.map(check_name).transpose().map_err(|problem| problem.about(format_args!("'{key}'")))?;
    Ok(name)
}

/// Returns a selection with the rows that a caller may see, if the caller may watch it at all.
pub(super) fn as_seen_by(asked: &Selection, caller: &Caller) -> Result<Selection, Problem> {
    let mut selection = Selection::new(&asked.table, asked.rows.clone(), asked.column.as_deref());
    let table = Some(&*asked.table);
    if let Rows::One(row) = &asked.rows {
        access::check_data(caller, DataRight::Read, table, Some(row))?;
        return Ok(selection);
    }
    access::check_data(caller, DataRight::List, table, None)?;
    access::check_data(caller, DataRight::Read, table, None)?;
    if let Some(patterns) = visible::restriction(caller, &asked.table) {
        selection.visible = names::allowed(&selection.visible, &patterns);
    }
    Ok(selection)
}
