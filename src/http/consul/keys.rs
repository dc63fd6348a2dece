//! `/v1/kv/`: reads, writes and deletes of a key or a prefix.

use hyper::StatusCode;
use quoring_core::{
    auth::DataRight,
    shard::consul::{Access, Answer, Content, Failure, Op, Question, Verb},
};

use super::{
    answers, paths,
    reading::{self, Form, number},
    txn,
};
use crate::http::{
    error::{Kind, Problem},
    input::{names::check_name, params::Params},
    routing::{request::Call, response::Response},
};

/// Returns a key, which unlike a prefix cannot be empty.
fn named(key: String) -> Result<String, Problem> {
    if key.is_empty() {
        return Err(Problem::invalid("the key is missing: use /v1/kv/KEY, or ?recurse for all keys"));
    }
    Ok(key)
}

/// Returns the parameter that says what kind of write a request is. A second one, or one of another method,
/// is refused, because the write would be carried out without it.
fn one_of<'n>(params: &Params<'_>, allowed: &[&'n str]) -> Result<Option<&'n str>, Problem> {
    let mut found = None;
    for name in ["cas", "acquire", "release", "recurse"] {
        if params.get(name)?.is_some() {
            let own = allowed.iter().find(|own| **own == name).filter(|_| found.is_none());
            let why =
                || format!("this method takes at most one of {}, and nothing was done", allowed.join(", "));
            found = Some(*own.ok_or_else(|| Problem::invalid(why()))?);
        }
    }
    Ok(found)
}

/// `GET /v1/kv/{key}`
pub(super) async fn get(mut call: Call) -> Result<Response, Problem> {
    let name = call.names.pop().unwrap_or_default();
    let params = call.params()?;
    let has = |name| params.get(name).map(|value| value.is_some());
    if let Some(redirect) = paths::redirect(&call, &name, has("keys")? || has("recurse")?).await? {
        return Ok(redirect);
    }
    let asked = if has("keys")? {
        let form = if name.is_empty() { Form::All } else { Form::Found };
        // Consul still takes the spelling of its first versions.
        let separator = params.get("separator")?.or(params.get("seperator")?).unwrap_or("").to_owned();
        (Question::Names { prefix: name, separator }, form)
    } else if has("recurse")? {
        (Question::Tree(name), Form::Found)
    } else {
        (Question::Key(named(name)?), if has("raw")? { Form::Raw } else { Form::Found })
    };
    let key = if let Question::Key(key) = &asked.0 { Some(key.clone()) } else { None };
    reading::respond(call, asked, |datacenter, caller| match &key {
        Some(key) => datacenter.check(caller, DataRight::Read, Some(key)).map(|()| Access::default()),
        None => Ok(Access::new(None, datacenter.visible(caller)?)),
    })
    .await
}

/// `PUT /v1/kv/{key}`
pub(super) async fn put(mut call: Call) -> Result<Response, Problem> {
    let key = named(call.names.pop().unwrap_or_default())?;
    let params = call.params()?;
    let content = Content::new(call.body.clone(), number(&params, "flags")?.unwrap_or(0));
    let session = |name| {
        let id = params.required(name)?;
        check_name(id).map_err(|_| Problem::invalid(format!("'{name}' must be the id of a session")))?;
        Ok::<_, Problem>(id.to_ascii_lowercase())
    };
    let verb = match (one_of(&params, &["cas", "acquire", "release"])?, number(&params, "cas")?) {
        (_, Some(index)) => Verb::Cas(content, index),
        (Some("acquire"), _) => Verb::Lock(content, session("acquire")?),
        (Some(_), _) => Verb::Unlock(content, session("release")?),
        (None, _) => Verb::Set(content),
    };
    write(&call, Op::new(key, verb)).await
}

/// `DELETE /v1/kv/{key}`
pub(super) async fn delete(mut call: Call) -> Result<Response, Problem> {
    let key = call.names.pop().unwrap_or_default();
    let params = call.params()?;
    let op = match (one_of(&params, &["cas", "recurse"])?, number(&params, "cas")?) {
        (_, Some(index)) => Op::new(named(key)?, Verb::DeleteCas(index)),
        (Some(_), _) => Op::new(key, Verb::DeleteTree),
        (None, _) => Op::new(named(key)?, Verb::Delete),
    };
    write(&call, op).await
}

async fn write(call: &Call, op: Op) -> Result<Response, Problem> {
    paths::check_write(call, &op.key, op.verb == Verb::DeleteTree).await?;
    match txn::transact(call, std::slice::from_ref(&op)).await?.answer {
        Answer::Entries(..) => Ok(answers::verdict(true)),
        Answer::Failed(failures) if failures == [(0, Failure::UnknownSession)] => {
            Err(Problem::new(Kind::Refused, Failure::UnknownSession.explain(&op.key)))
        }
        Answer::Failed(_) => {
            call.audit.set_statuses([StatusCode::PRECONDITION_FAILED]);
            Ok(answers::verdict(false))
        }
        other => Err(answers::problem(&other)),
    }
}
