//! The operands of updates, as a `PATCH` of a cell and the operations of a batch give them. An operand that
//! no value could take is refused here, before it enters a log.

use std::borrow::Cow;

use bytes::Bytes;
use hyper::{HeaderMap, header::CONTENT_TYPE};
use quoring_api::{
    text,
    update::{Change, Update, parse_number},
};
use quoring_core::shard::json_merge;
use serde::{Deserialize, de::IgnoredAny};

use super::{body, json::Object, params::Params};
use crate::http::error::{Kind, Problem};

/// The media type of a JSON merge patch (RFC 7396).
pub(crate) const MERGE_PATCH: &str = "application/merge-patch+json";

/// The media type of a JSON Patch (RFC 6902). As a merge patch, its array would replace the value.
const JSON_PATCH: &str = "application/json-patch+json";

/// The kind of an update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verb {
    Add,
    Append,
    Merge,
}

impl Verb {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Verb::Add => "add",
            Verb::Append => "append",
            Verb::Merge => "merge",
        }
    }
}

/// Returns the update that a `PATCH` of a cell asks for; `None` if it only sets the TTL.
pub(crate) fn requested(params: &Params<'_>, headers: &HeaderMap) -> Result<Option<Verb>, Problem> {
    let content_type = headers.get(CONTENT_TYPE).and_then(|line| line.to_str().ok());
    let media_type = content_type.and_then(|text| text.split(';').next()).unwrap_or_default().trim();
    let Some(op) = params.get("op")? else {
        return Ok(media_type.eq_ignore_ascii_case(MERGE_PATCH).then_some(Verb::Merge));
    };
    match [Verb::Add, Verb::Append, Verb::Merge].into_iter().find(|verb| verb.as_str() == op) {
        Some(Verb::Merge) if media_type.eq_ignore_ascii_case(JSON_PATCH) => Err(json_patch()),
        Some(verb) => Ok(Some(verb)),
        None => Err(Problem::invalid("'op' must be 'add', 'append' or 'merge'")),
    }
}

fn json_patch() -> Problem {
    Problem::invalid(
        "this is a JSON Patch (RFC 6902), and a merge would replace the value by it; send a merge patch (RFC 7396), \
         such as {\"port\": 81}",
    )
}

/// Returns whether a patch is an array of the operations of RFC 6902.
fn is_json_patch(patch: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Step {
        op: String,
        #[serde(rename = "path")]
        _path: IgnoredAny,
    }
    let is_known =
        |step: &Object<Step>| ["add", "remove", "replace", "move", "copy", "test"].contains(&&*step.0.op);
    serde_json::from_slice::<Vec<_>>(patch).is_ok_and(|steps| !steps.is_empty() && steps.iter().all(is_known))
}

/// Returns a body that is text as UTF-8, without a byte order mark.
fn as_utf8(body: &Bytes) -> Result<Bytes, Problem> {
    match text::decode(body).map_err(|why| Problem::invalid(format!("the operand is no text: {why}")))? {
        Cow::Borrowed(text) => Ok(body.slice_ref(text)),
        Cow::Owned(text) => Ok(text.into()),
    }
}

/// An update as a client asks for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Operand {
    pub(crate) change: Change,
    /// The type of appended bytes.
    pub(crate) content_type: Option<String>,
    pub(crate) ttl_ms: Option<u64>,
}

/// Returns the change that the URL and the body of a `PATCH` ask for.
pub(crate) fn change(verb: Verb, params: &Params<'_>, body: Bytes) -> Result<Change, Problem> {
    let number = |what: &str, text: &[u8]| {
        let why = || format!("{what} must be a decimal integer of 64 bits, such as 5 or -30");
        parse_number(text).ok_or_else(|| Problem::invalid(why()))
    };
    let bound =
        |name| params.get(name)?.map(|text| number(&format!("'{name}'"), text.as_bytes())).transpose();
    match (verb, bound("min")?, bound("max")?) {
        (Verb::Add, min, max) => {
            Ok(Change::Add { by: number("the body of an add", &as_utf8(&body)?)?, min, max })
        }
        (Verb::Append, None, None) => Ok(Change::Append(body)),
        (Verb::Merge, None, None) => Ok(Change::Merge(as_utf8(&body)?)),
        _ => Err(Problem::invalid("only an add can have 'min' or 'max'")),
    }
}

impl Operand {
    pub(crate) fn verb(&self) -> Verb {
        match self.change {
            Change::Add { .. } => Verb::Add,
            Change::Append(_) => Verb::Append,
            Change::Merge(_) => Verb::Merge,
        }
    }

    /// Returns the bytes to append or to merge.
    pub(crate) fn bytes(&self) -> &[u8] {
        match &self.change {
            Change::Add { .. } => &[],
            Change::Append(bytes) | Change::Merge(bytes) => bytes,
        }
    }

    /// Checks what does not depend on the stored value.
    pub(crate) fn check(&self, max_value_bytes: u64) -> Result<(), Problem> {
        if self.bytes().len() as u64 > max_value_bytes {
            let limit = body::too_large(max_value_bytes).detail;
            return Err(Problem::new(Kind::TooLarge, format!("the operand is {limit}")));
        }
        match &self.change {
            Change::Add { min: Some(min), max: Some(max), .. } if min > max => {
                Err(Problem::invalid("'min' is above 'max', so no result is allowed"))
            }
            Change::Add { .. } | Change::Append(_) => Ok(()),
            Change::Merge(patch) => check_patch(patch),
        }
    }

    /// Returns the update for a shard.
    pub(crate) fn into_update(self, max_value_bytes: u64) -> Update {
        let content_type = match self.verb() {
            Verb::Add => Some("text/plain".to_owned()),
            Verb::Append => self.content_type,
            Verb::Merge => Some("application/json".to_owned()),
        };
        Update { change: self.change, content_type, ttl_ms: self.ttl_ms, max_value_bytes }
    }
}

fn check_patch(patch: &[u8]) -> Result<(), Problem> {
    json_merge::check(patch).map_err(|error| match error {
        json_merge::Error::Malformed { offset } => {
            Problem::invalid(format!("the patch is not JSON, from byte {offset} on"))
        }
        json_merge::Error::TooLarge => Problem::new(Kind::TooLarge, "the patch is larger than 1 MiB"),
        json_merge::Error::TooDeep => Problem::new(Kind::TooLarge, "the patch has more than 64 levels"),
    })?;
    if is_json_patch(patch) { Err(json_patch()) } else { Ok(()) }
}
