//! `POST /message`: reads and writes of flat keys as messages, for programs that communicate in messages.

use hyper::StatusCode;
use quoring_api::command::{Action, Condition, KV_TABLE, OpResult, RowOp, Value, Write};
use quoring_core::auth::DataRight;
use serde::{Deserialize, Serialize};

use super::{
    cells::{has_deleted, write_row},
    not_found::NO_SUCH_KEY,
};
use crate::{
    cluster::{
        router::{Consistency, Target, across::Shards as _},
        rpc::shard::GetCell,
    },
    http::{
        audit::record::Subject,
        error::Problem,
        input::{
            body,
            json::{self, Object, StringEnum},
            names::check_name,
        },
        routing::{
            access,
            request::{Call, CellName},
            response::{self, Response},
            text::Text,
        },
    },
    runtime::json_size,
};

/// A message to the cluster.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Message {
    #[serde(rename = "type")]
    kind: StringEnum<MessageType>,
    key: String,
    value: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum MessageType {
    Get,
    Set,
    Delete,
}

/// The reply to a message.
#[derive(Debug, Serialize)]
struct ReplyMessage {
    #[serde(rename = "type")]
    kind: &'static str,
    key: String,
    value: Option<String>,
    timestamp: String,
    status: &'static str,
    error: Option<&'static str>,
}

/// `POST /message`.
pub(crate) async fn post(call: Call) -> Result<Response, Problem> {
    let Object::<Message>(message) = json::parse(&call.body, "a message")?;
    check_name(&message.key)?;
    let (op, right) = match message.kind.0 {
        MessageType::Get => ("get", DataRight::Read),
        MessageType::Set => ("put", DataRight::Write),
        MessageType::Delete => ("delete", DataRight::Write),
    };
    call.audit.set_subjects(std::iter::once_with(|| {
        let (table, row) = (Some(KV_TABLE.into()), Some(message.key.clone()));
        Subject { op: Some(op), table, row, ..Subject::default() }
    }));
    access::check_data(&call.caller, right, Some(KV_TABLE), Some(&message.key))?;
    // The reply to a SET repeats the value.
    let mut memory = call.gateway.response_memory.nothing();
    memory.grow_to(call.body.len())?;
    let key = message.key.clone();
    let result = match (message.kind.0, message.value) {
        (MessageType::Get, _) => get(&call, message.key).await?,
        (MessageType::Delete, _) => delete(&call, message.key).await?,
        (MessageType::Set, Some(value)) => set(&call, message.key, value).await?,
        (MessageType::Set, None) => {
            return Err(Problem::invalid("a SET needs a 'value', which must be a string"));
        }
    };
    let (value, error) = match result {
        Ok(value) => (value, None),
        Err(error) => (None, Some(error)),
    };
    if right == DataRight::Read {
        memory.grow_to(value.as_deref().map_or(0, json_size::of_text))?;
    }
    Text::new(&mut memory, right == DataRight::Read).into_json(&ReplyMessage {
        kind: "RESPONSE",
        key,
        value,
        timestamp: response::rfc3339(call.backend().clock().wall()),
        status: if error.is_none() { "SUCCESS" } else { "ERROR" },
        error,
    })
}

/// The result of a message: the value, if it asked for one, or why there is none.
type MessageResult = Result<Option<String>, &'static str>;

async fn get(call: &Call, key: String) -> Result<MessageResult, Problem> {
    let CellName { table, row, column } = CellName::of_flat_key(key);
    let query = GetCell { table, row: row.clone(), column };
    let reply =
        call.backend().ask(Target::Row(&row), query, Consistency::Linearizable, call.deadline).await?;
    let Ok(cell) = reply.result else { return Ok(Err(NO_SUCH_KEY)) };
    let text = String::from_utf8(cell.bytes.to_vec());
    Ok(text.map(Some).map_err(|_| "the value is not UTF-8; GET /kv/{key} returns its bytes"))
}

async fn set(call: &Call, key: String, text: String) -> Result<MessageResult, Problem> {
    if text.len() as u64 > call.max_value_bytes {
        return Err(body::too_large(call.max_value_bytes));
    }
    let content_type = Some("text/plain; charset=utf-8".to_owned());
    let value = Value { bytes: text.clone().into(), content_type, ttl_ms: None };
    write(call, key, |column| Action::Put { column, value }).await?;
    Ok(Ok(Some(text)))
}

async fn delete(call: &Call, key: String) -> Result<MessageResult, Problem> {
    if has_deleted(write(call, key, |column| Action::Delete { column }).await?)? {
        return Ok(Ok(None));
    }
    call.audit.set_statuses([StatusCode::NOT_FOUND]);
    Ok(Err(NO_SUCH_KEY))
}

async fn write(call: &Call, key: String, action: impl FnOnce(String) -> Action) -> Result<OpResult, Problem> {
    let CellName { table, row, column } = CellName::of_flat_key(key);
    let op = RowOp { table, action: action(column), condition: Condition::Always };
    call.audit.announce(call.deadline).await?;
    Ok(write_row(call, Write { row, ops: vec![op] }, None).await?.1)
}
