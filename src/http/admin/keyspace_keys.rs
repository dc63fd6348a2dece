//! `DELETE /cluster/keyspaces/{name}/keys`: deletes a range that is too large for one revision, in batches.
//!
//! A request works for a part of its time, or until its client leaves, and returns a cursor. Without one,
//! each request would pass the keys that are deleted already, and count those that are left.

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use futures_util::FutureExt;
use quoring_api::{
    bodies::{keyspaces::DeletedKeys, plans::Preview},
    command::MAX_READ_BYTES,
    error::{Error, Outcome as Effect},
};
use quoring_core::shard::etcd::{Answer, Op, Outcome, Range, Refusal, Revision, Span, Txn};
use tokio::time::Instant;

use super::{
    keyspaces::{find_to_delete, open, problem},
    plans,
};
use crate::{
    cluster::{
        diagnosis::words,
        router::{
            Consistency,
            etcd::{Failure, Keyspace},
        },
        rpc::shard::UNEXPECTED_REPLY,
    },
    http::{
        error::Problem,
        input::params::Params,
        routing::{
            request::Call,
            response::{self, Response},
            waiting::Waiting,
        },
        wait_limits::WaitKind,
    },
};

/// The keys of one revision. The shard's other writes wait for it, and each watcher gets it as one message.
const KEYSPACE_DELETE_BATCH_KEYS: i64 = 1_000;

/// A request begins no further batch after this part of its time, so that its last one has a known outcome.
const BATCHES_TIME_DIVISOR: u32 = 3;
/// It also ends after this time, because its client may have a shorter timeout than the cluster.
const MAX_BATCHES_TIME: Duration = Duration::from_secs(2);

/// The most bytes of a key in a cursor, which has to fit into a URL.
const MAX_CURSOR_KEY_BYTES: usize = 1_024;

/// As in etcd's API, this names a keyspace's newest revision.
const NEWEST: Revision = 0;

pub(crate) async fn delete(mut call: Call) -> Result<Response, Problem> {
    let [name] = call.take_names()?;
    let status = find_to_delete(&call, &name).await?;
    let (rest, revision) =
        call.params().and_then(|params| resume(span(&params)?, params.get("cursor")?, status.revision))?;
    let mut deletion =
        Deletion { keyspace: open(&call, &name)?, rest, revision, deadline: call.deadline, deleted: 0 };
    if call.is_dry_run {
        let count = deletion.list().await.map_err(problem)?.count;
        let mut preview = Preview::accepted(call.backend().require_map()?.epoch);
        preview.add_risk("the keys will be deleted in batches, so readers may see a part of them".into());
        let action = format!("delete {} of the keyspace {name}", words::counted(count as u64, "key"));
        return plans::respond(None, vec![action], preview);
    }
    let until = Instant::now() + (call.timeout / BATCHES_TIME_DIVISOR).min(MAX_BATCHES_TIME);
    let mut waiting = Waiting::begin(&mut call, WaitKind::Request)?;
    let mut may_go_on = || Instant::now() < until && waiting.interrupted().now_or_never().is_none();
    let revision = loop {
        match deletion.batch().await {
            Ok(true) if may_go_on() => {}
            Ok(has_more) => break has_more.then_some(revision),
            Err(Failure::Refused(Refusal::Compacted(_))) => break Some(NEWEST),
            // The next request goes on, and gets any error that lasts.
            Err(Failure::Failed(error)) if error.outcome() == Effect::Unknown => break Some(revision),
            Err(_) if deletion.deleted > 0 => break Some(revision),
            Err(failure) => return Err(problem(failure)),
        }
    };
    let mut done = DeletedKeys::default();
    done.deleted = deletion.deleted;
    done.next = revision.map(|revision| cursor(&deletion.rest.key, revision));
    response::json(&done)
}

/// A shortened key lies before keys that are deleted already, and only the newest revision lacks those.
fn cursor(key: &[u8], revision: Revision) -> String {
    let (key, revision) = match key.split_at_checked(MAX_CURSOR_KEY_BYTES) {
        Some((start, _)) => (start, NEWEST),
        None => (key, revision),
    };
    URL_SAFE_NO_PAD.encode([&revision.to_be_bytes()[..], key].concat())
}

/// Returns what a cursor leaves of a span, and the revision at which to list that.
fn resume(mut span: Span, cursor: Option<&str>, newest: Revision) -> Result<(Span, Revision), Problem> {
    let Some(cursor) = cursor else { return Ok((span, newest)) };
    let bytes = URL_SAFE_NO_PAD.decode(cursor).unwrap_or_default();
    let invalid = || Problem::invalid("the 'cursor' is not the 'next' of a request for this range");
    let (revision, key) = bytes.split_first_chunk().ok_or_else(invalid)?;
    if *key < *span.key {
        return Ok((span, newest));
    } else if !span.contains(key) {
        return Err(invalid());
    }
    span.key = Bytes::copy_from_slice(key);
    let revision = Some(Revision::from_be_bytes(*revision)).filter(|it| (1..=newest).contains(it));
    Ok((span, revision.unwrap_or(newest)))
}

/// Returns the keys that `prefix`, `from` and `to` select.
fn span(params: &Params<'_>) -> Result<Span, Problem> {
    let [prefix, from, to] = [params.get("prefix")?, params.get("from")?, params.get("to")?];
    // An empty bound is likely a variable that was not set.
    if !params.flag("all")? && ([prefix, from, to].contains(&Some("")) || prefix.or(from).or(to).is_none()) {
        return Err(Problem::invalid("specify a 'prefix', 'from' or 'to' that is not empty; or 'all=true'"));
    }
    // A zero byte is the lowest key, and as an end it means no bound.
    let [key, end] = [from, to].map(|bound| bound.filter(|it| !it.is_empty()).unwrap_or("\0").to_owned());
    if to == Some("\0") {
        return Err(Problem::invalid("the range is empty"));
    }
    let mut span = Span::new(key, end);
    // Keys are bytes, and no text ends with the highest byte.
    if let Some((last, first)) = prefix.and_then(|prefix| prefix.as_bytes().split_last()) {
        let end = Bytes::from([first, &[last + 1]].concat());
        span.key = span.key.clone().max([first, &[*last]].concat().into());
        span.end = span.upper_bound().map_or(end.clone(), |to| to.min(end));
    }
    if span.contains(&span.key) { Ok(span) } else { Err(Problem::invalid("the range is empty")) }
}

struct Deletion {
    keyspace: Keyspace,
    rest: Span,
    /// All lists name one revision, so that only the first one counts the whole range.
    revision: Revision,
    deadline: Instant,
    deleted: u64,
}

/// The next keys of a range.
struct Listed {
    batch: Option<Span>,
    count: i64,
    has_more: bool,
}

impl Deletion {
    async fn run(&self, op: Op) -> Result<Outcome, Failure> {
        let answer =
            self.keyspace.transact(Txn::of(op), MAX_READ_BYTES, Consistency::Linearizable, self.deadline);
        let Answer::Txn(_, mut done) = Box::pin(answer).await? else { return Err(unexpected()) };
        done.outcomes.pop().map(|(_, outcome)| outcome).ok_or_else(unexpected)
    }

    async fn list(&self) -> Result<Listed, Failure> {
        let mut range = Range::default();
        range.span = self.rest.clone();
        range.revision = self.revision;
        range.limit = KEYSPACE_DELETE_BATCH_KEYS;
        range.keys_only = true;
        let Outcome::Range { entries, count, has_more } = self.run(Op::Range(range)).await? else {
            return Err(unexpected());
        };
        let ends = entries.first().zip(entries.last());
        let batch = ends.map(|(first, last)| Span::new(first.key.clone(), [&last.key[..], &[0]].concat()));
        Ok(Listed { batch, count, has_more })
    }

    /// Deletes the next keys, and returns whether further ones follow.
    async fn batch(&mut self) -> Result<bool, Failure> {
        let Listed { batch, has_more, .. } = self.list().await?;
        if let Some(span) = batch {
            let end = span.end.clone();
            let Outcome::Delete { deleted, .. } =
                self.run(Op::Delete { span, wants_previous: false }).await?
            else {
                return Err(unexpected());
            };
            self.deleted += deleted as u64;
            self.rest.key = end;
        }
        Ok(has_more)
    }
}

fn unexpected() -> Failure {
    Error::Unavailable(UNEXPECTED_REPLY.into()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_select_a_span_of_bytes() {
        let parse = |query| span(&Params::parse(Some(query)).unwrap()).ok();
        assert_eq!(parse("prefix=/a/"), Some(Span::new("/a/", "/a0")));
        assert_eq!(parse("prefix=a&from=ab&to=c"), Some(Span::new("ab", "b")));
        assert_eq!(parse("to=c"), Some(Span::new("\0", "c")));
        assert_eq!(parse("from=c"), Some(Span::new("c", "\0")));
        assert_eq!(parse("all=true&prefix="), Some(Span::all()));
        assert_eq!(
            ["", "prefix=", "prefix=a&to=", "from=b&to=a", "prefix=a&from=b"].map(parse),
            [const { None }; 5]
        );
    }

    #[test]
    fn a_cursor_narrows_a_span_and_keeps_its_revision() {
        let after = |key: &str, at| resume(Span::new("b", "d"), Some(&cursor(key.as_bytes(), at)), 9).ok();
        assert_eq!(after("c", 5), Some((Span::new("c", "d"), 5)));
        assert_eq!(after("a", 5), Some((Span::new("b", "d"), 9)));
        assert_eq!(after("c", 10), Some((Span::new("c", "d"), 9)));
        assert_eq!(after(&"c".repeat(2_000), 5), Some((Span::new("c".repeat(MAX_CURSOR_KEY_BYTES), "d"), 9)));
        assert_eq!(after("d", 5), None);
    }
}
