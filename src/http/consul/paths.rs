//! Paths with a doubled slash, `.` or `..`, as from a prefix and a key that were joined carelessly.
//!
//! Consul redirects such a path to its clean form. Here, `a//b` may also be a key of its own, on which
//! programs rely. A path therefore *means* its clean form only if that exists and the literal one does not. A
//! read then gets Consul's redirect, and a write is refused.
//!
//! A write is never redirected: Go's client would turn it into a read and report success, and a delete of
//! `app/$UNSET/` would remove all of `app/`.

use hyper::{
    StatusCode,
    header::{HeaderValue, LOCATION},
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use quoring_core::{
    auth::DataRight,
    shard::consul::{Access, Answer, Question, Read},
};

use super::datacenter::Datacenter;
use crate::http::{
    error::Problem,
    routing::{
        request::Call,
        response::{self, Response},
    },
};

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Returns the clean form of a key or prefix, unless that is the same.
fn cleaned(name: &str) -> Option<String> {
    let is_odd = |part: &str| matches!(part, "" | "." | "..");
    name.split_terminator('/').find(|part| is_odd(part))?;
    let mut parts = Vec::new();
    for part in name.split('/') {
        parts.pop_if(|_| part == "..");
        parts.extend((!is_odd(part)).then_some(part));
    }
    parts.extend(name.ends_with('/').then_some(""));
    Some(parts.join("/"))
}

/// Returns whether the caller can see this key or, if `is_prefix`, a key that begins with it.
async fn exists(call: &Call, name: &str, is_prefix: bool) -> Result<bool, Problem> {
    let datacenter = Datacenter::of(call)?;
    let (question, visible) = match is_prefix {
        true => (Question::Tree(name.to_owned()), datacenter.visible(&call.caller)),
        false => (
            Question::Key(name.to_owned()),
            datacenter.check(&call.caller, DataRight::Read, Some(name)).map(|()| None),
        ),
    };
    let Ok(visible) = visible else { return Ok(false) };
    // The read has no room, so only an empty answer fits.
    let read = Read::new(&datacenter.name, Access::new(None, visible), question, 0);
    Ok(!matches!(call.backend().read_consul(read, call.deadline).await?, Answer::Entries(..)))
}

/// Returns the clean name that a path means in place of its own.
async fn meant(call: &Call, name: &str, is_prefix: bool) -> Result<Option<String>, Problem> {
    let Some(clean) = cleaned(name) else { return Ok(None) };
    let is_meant =
        !Box::pin(exists(call, name, is_prefix)).await? && Box::pin(exists(call, &clean, is_prefix)).await?;
    Ok(is_meant.then_some(clean))
}

/// Returns the redirect that a read gets in place of its answer.
pub(super) async fn redirect(call: &Call, name: &str, is_prefix: bool) -> Result<Option<Response>, Problem> {
    let Some(clean) = meant(call, name, is_prefix).await? else { return Ok(None) };
    let query = call.parts.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let location = format!("/v1/kv/{}{query}", utf8_percent_encode(&clean, ESCAPED));
    let header = HeaderValue::try_from(&location).map_err(|_| Problem::invalid("the query is malformed"))?;
    let mut response = response::text(format!("Moved Permanently to {location}"));
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    response.headers_mut().insert(LOCATION, header);
    Ok(Some(response))
}

/// Refuses a write that would miss the key which its path shows to a reader.
pub(super) async fn check_write(call: &Call, name: &str, is_prefix: bool) -> Result<(), Problem> {
    let Some(clean) = meant(call, name, is_prefix).await? else { return Ok(()) };
    Err(Problem::invalid(format!(
        "the path has a doubled slash, '.' or '..', and nothing was done; write to {clean:?}, or use /v1/txn for \
         the literal name"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_cleaned_as_consul_cleans_its_path() {
        for (name, clean) in
            [("/a//b", "a/b"), ("a//", "a/"), ("/", ""), ("a/./b/../c", "a/c"), ("../a", "a")]
        {
            assert_eq!(cleaned(name).as_deref(), Some(clean));
        }
        assert!(["", "a/", "a/.lock", "a..b/c"].iter().all(|name| cleaned(name).is_none()));
    }
}
