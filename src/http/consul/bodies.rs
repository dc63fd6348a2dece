//! The JSON that Consul's clients send. A member matches in any case, and one that is `null` is absent.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use quoring_api::command::MAX_NAME_BYTES;
use quoring_core::shard::consul::{Content, Op, SessionSpec, Verb};
use serde_json::{Map, Value};

use super::{
    datacenter::{CHECK, NODE},
    duration,
};
use crate::http::{
    error::{Kind, Problem},
    input::{body, names::check_length},
    limits::{MAX_CONSUL_KEY_BYTES, MAX_CONSUL_TXN_VERBS},
};

const SECOND_NS: i64 = 1_000_000_000;
/// The range of a session's TTL, nanoseconds.
const SESSION_TTL_NS: std::ops::RangeInclusive<i64> = SECOND_NS..=24 * 3_600 * SECOND_NS;
/// The lock delay of a session that names none, nanoseconds.
const DEFAULT_LOCK_DELAY_NS: i64 = 15 * SECOND_NS;
/// A lock delay that is a smaller number than this means seconds, and any other means nanoseconds.
const LOCK_DELAY_SECONDS_BELOW: i64 = 1_000;

/// The members of an object that have not been taken yet.
struct Members(Map<String, Value>);

impl Members {
    fn of(value: Value, what: &str) -> Result<Self, Problem> {
        let Value::Object(mut members) = value else {
            return Err(Problem::invalid(format!("{what} must be a JSON object")));
        };
        members.retain(|_, value| !value.is_null());
        Ok(Self(members))
    }

    fn take(&mut self, name: &str) -> Option<Value> {
        let written = self.0.keys().find(|written| written.eq_ignore_ascii_case(name))?.clone();
        self.0.remove(&written)
    }

    fn text(&mut self, name: &str) -> Result<String, Problem> {
        match self.take(name) {
            None => Ok(String::new()),
            Some(Value::String(text)) => Ok(text),
            Some(_) => Err(Problem::invalid(format!("'{name}' must be a string"))),
        }
    }

    fn number(&mut self, name: &str) -> Result<u64, Problem> {
        let number = self.take(name).map_or(Some(0), |number| number.as_u64());
        number.ok_or_else(|| Problem::invalid(format!("'{name}' must be a whole number of 64 bits")))
    }

    fn list(&mut self, name: &str) -> Result<Option<Vec<Value>>, Problem> {
        match self.take(name) {
            None => Ok(None),
            Some(Value::Array(items)) => Ok(Some(items)),
            Some(_) => Err(Problem::invalid(format!("'{name}' must be an array"))),
        }
    }

    /// Refuses what is left, except for the members that only answers fill in. A mistyped `Index` or `TTL`
    /// would otherwise be left out without a word.
    fn finish(mut self, ignored: &[&str]) -> Result<(), Problem> {
        ignored.iter().for_each(|name| drop(self.take(name)));
        match self.0.iter().find(|(_, value)| *value != "") {
            Some((name, _)) => {
                Err(Problem::invalid(format!("the member '{name:.100}' is unknown, or there twice")))
            }
            None => Ok(()),
        }
    }
}

fn json(body: &[u8]) -> Result<Value, Problem> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    serde_json::from_slice(body)
        .map_err(|error| Problem::invalid(format!("the body is not valid JSON: {error}")))
}

/// Parses a transaction whose values may have this many bytes.
pub(super) fn transaction(body: &[u8], max_value_bytes: u64) -> Result<Vec<Op>, Problem> {
    let ops = match json(body)? {
        Value::Null => Vec::new(),
        Value::Array(ops) => ops,
        _ => {
            return Err(Problem::invalid(
                r#"a transaction is an array, such as [{"KV":{"Verb":"get","Key":"a"}}]"#,
            ));
        }
    };
    if ops.len() > MAX_CONSUL_TXN_VERBS {
        let detail = format!("a transaction has at most {MAX_CONSUL_TXN_VERBS} operations");
        return Err(Problem::new(Kind::TooLarge, detail));
    }
    let parse =
        |(at, op)| operation(op, max_value_bytes).map_err(|why| why.about(format_args!("operation {at}")));
    ops.into_iter().enumerate().map(parse).collect()
}

fn operation(op: Value, max_value_bytes: u64) -> Result<Op, Problem> {
    let mut kinds = Members::of(op, "it")?;
    if ["Node", "Service", "Check", "Session"].into_iter().any(|kind| kinds.take(kind).is_some()) {
        return Err(Problem::new(Kind::NotImplemented, "Quoring serves only operations on keys, 'KV'"));
    }
    let mut members = Members::of(kinds.take("KV").unwrap_or_default(), "'KV'")?;
    kinds.finish(&[])?;
    let (verb, key) = (members.text("Verb")?, members.text("Key")?);
    let (index, session) = (members.number("Index")?, members.text("Session")?.to_ascii_lowercase());
    let value = BASE64_STANDARD.decode(members.text("Value")?.replace(['\r', '\n'], ""));
    let value = value.map_err(|error| Problem::invalid(format!("'Value' is not base64: {error}")))?;
    if value.len() as u64 > max_value_bytes {
        return Err(body::too_large(max_value_bytes));
    }
    let content = Content::new(value, members.number("Flags")?);
    members.finish(&["LockIndex", "CreateIndex", "ModifyIndex"])?;
    if session.len() > MAX_NAME_BYTES {
        return Err(Problem::invalid("'Session' is too long for the id of a session"));
    }
    let verb = match verb.as_str() {
        "set" => Verb::Set(content),
        "cas" => Verb::Cas(content, index),
        "lock" => Verb::Lock(content, session),
        "unlock" => Verb::Unlock(content, session),
        "get" => Verb::Get,
        "get-or-empty" => Verb::GetOrEmpty,
        "get-tree" => Verb::GetTree,
        "check-index" => Verb::CheckIndex(index),
        "check-session" if session.is_empty() => Verb::CheckFree,
        "check-session" => Verb::CheckSession(session),
        "check-not-exists" => Verb::CheckNotExists,
        "delete" => Verb::Delete,
        "delete-cas" => Verb::DeleteCas(index),
        "delete-tree" => Verb::DeleteTree,
        _ => {
            return Err(Problem::invalid(format!(
                "'{verb:.100}' is no 'Verb'; those are set, cas, lock, unlock, get, get-or-empty, get-tree, \
                 check-index, check-session, check-not-exists, delete, delete-cas and delete-tree"
            )));
        }
    };
    if !(key.is_empty() && matches!(verb, Verb::GetTree | Verb::DeleteTree)) {
        check_length(&key, MAX_CONSUL_KEY_BYTES).map_err(|why| why.about("'Key'"))?;
    }
    Ok(Op::new(key, verb))
}

/// Parses the body that makes a session. It may be empty.
pub(super) fn session(body: &[u8]) -> Result<SessionSpec, Problem> {
    let body = if body.trim_ascii().is_empty() { Value::Null } else { json(body)? };
    let mut members = if body.is_null() { Members(Map::new()) } else { Members::of(body, "a session")? };
    let mut spec = SessionSpec::default();
    (spec.name, spec.ttl) = (members.text("Name")?, members.text("TTL")?);
    spec.deletes = match members.text("Behavior")?.as_str() {
        "" | "release" => false,
        "delete" => true,
        _ => return Err(Problem::invalid("'Behavior' must be release or delete")),
    };
    if !["", NODE].contains(&members.text("Node")?.as_str()) {
        return Err(Problem::invalid(format!(
            "the only 'Node' is {NODE}, which stands for the whole cluster"
        )));
    }
    let lists = [members.list("Checks")?, members.list("NodeChecks")?];
    spec.has_check =
        lists.iter().all(Option::is_none) || lists.iter().flatten().any(|checks| !checks.is_empty());
    if lists.iter().flatten().flatten().any(|check| check != CHECK)
        || members.list("ServiceChecks")?.is_some_and(|checks| !checks.is_empty())
    {
        return Err(Problem::invalid(format!(
            "there are no health checks but {CHECK}, which always passes; give the session a TTL instead"
        )));
    }
    spec.lock_delay_ns = lock_delay_ns(members.take("LockDelay"))?;
    members.finish(&["ID", "CreateIndex", "ModifyIndex"])?;
    spec.ttl_ms = ttl_ms(&spec.ttl)?;
    Ok(spec)
}

fn ttl_ms(ttl: &str) -> Result<u64, Problem> {
    match if ttl.is_empty() { Some(0) } else { duration::parse_ns(ttl) } {
        Some(ns) if ns == 0 || SESSION_TTL_NS.contains(&ns) => Ok(ns.unsigned_abs().div_ceil(1_000_000)),
        Some(_) => Err(Problem::new(
            Kind::Refused,
            format!("Invalid Session TTL '{ttl:.100}': it must be 1s to 24h"),
        )),
        None => Err(Problem::invalid("'TTL' must be a duration with a unit, such as 15s")),
    }
}

fn lock_delay_ns(delay: Option<Value>) -> Result<u64, Problem> {
    let ns = match delay {
        None => Some(DEFAULT_LOCK_DELAY_NS),
        Some(Value::String(text)) => duration::parse_ns(&text),
        Some(number) => match number.as_f64().filter(|number| *number < LOCK_DELAY_SECONDS_BELOW as f64) {
            Some(seconds) => Some((seconds * SECOND_NS as f64) as i64),
            None => number.as_i64().or(number.as_f64().map(|ns| ns as i64)),
        },
    };
    ns.and_then(|ns| u64::try_from(ns).ok())
        .ok_or_else(|| Problem::invalid("'LockDelay' must be a duration such as 15s, or a number of seconds"))
}
