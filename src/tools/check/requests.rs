//! Sends the requests of transaction clients, watchers and lock holders, repeats those with a key, and tells
//! how each has ended.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use http::{HeaderValue, Method, header::CONTENT_TYPE, uri::PathAndQuery};
use parking_lot::Mutex;
use quoring_api::{command::Version, units::format_duration_ms};
use quoring_client::{self as client, IDEMPOTENCY_KEY, Request, Response};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    appends::Ending,
    gateway::Gateway,
    recorder::{Counts, Recorder},
};

/// Maximum number of times that a request with an `Idempotency-Key` is sent.
const MAX_KEYED_SENDS: usize = 3;

/// Where transaction clients work, and how fast. Watchers and lock holders take the same settings.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct TransactionWorkload {
    /// The nodes; at least one.
    pub gateways: Vec<Gateway>,
    /// The table of the rows. Each has the column `value`.
    pub table: &'static str,
    /// The beginning of the rows' names, which no row may have yet. URLs carry it as it is.
    pub prefix: String,
    /// The TTL of every value, milliseconds. It must outlast the history.
    pub ttl_ms: Option<u64>,
    /// The number of clients.
    pub clients: u32,
    /// Minimum interval between the operations of a client. An operation is one request, or two.
    pub interval: Duration,
    /// The source of the moments.
    pub clock: Arc<Recorder>,
}

impl TransactionWorkload {
    /// Returns a workload of five clients that hardly pause, on values that do not expire.
    pub fn new(gateways: Vec<Gateway>, table: &'static str, prefix: &str) -> Self {
        let (prefix, interval) = (prefix.to_owned(), Duration::from_millis(10));
        Self { gateways, table, prefix, ttl_ms: None, clients: 5, interval, clock: Arc::default() }
    }

    /// Returns the row of a list or of an account.
    pub fn row(&self, name: &str) -> String {
        format!("{}-{name}", self.prefix)
    }

    /// Returns a condition or an operation with these members, on the cell of a list or of an account.
    pub(crate) fn item(&self, name: &str, mut members: Value) -> Value {
        members["table"] = self.table.into();
        members["row"] = self.row(name).into();
        members["column"] = "value".into();
        members
    }

    /// Works as [`Self::item`] for an operation that may create its cell.
    pub(crate) fn write(&self, name: &str, mut members: Value) -> Value {
        if let Some(ttl_ms) = self.ttl_ms {
            members["ttl"] = format_duration_ms(ttl_ms).into();
        }
        self.item(name, members)
    }

    /// Returns a plain request to the cell of a list.
    pub(crate) fn plain(&self, method: Method, name: &str, query: &str) -> Request {
        let path = format!("/data/{}/{}/value{query}", self.table, self.row(name));
        Request::new(method, path.parse().expect("the table and the prefix fit into a URL"))
    }
}

/// Returns a request to `/txn`.
pub(crate) fn transaction(conditions: &[Value], operations: &[Value]) -> Request {
    let mut body = json!({ "then": operations });
    if !conditions.is_empty() {
        body["if"] = conditions.into();
    }
    let mut request = Request::new(Method::POST, PathAndQuery::from_static("/txn"));
    request.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    request.body = body.to_string().into();
    request
}

/// How a request is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Manner {
    /// Once. It changes nothing.
    Read,
    /// Once, without an `Idempotency-Key`.
    Unkeyed,
    /// With a key, and again at the next node while it is undecided.
    Keyed,
    /// With a key, and again even after an answer. The last answer counts.
    Repeated,
}

impl Manner {
    /// Returns one of the manners of a write.
    pub(super) fn random() -> Self {
        match rand::random_range(0..8) {
            0..4 => Self::Unkeyed,
            4..7 => Self::Keyed,
            _ => Self::Repeated,
        }
    }
}

/// A request with all its repeats.
#[derive(Debug)]
pub(crate) struct Exchange {
    /// The node that was asked first, and the request's method and manner.
    pub origin: String,
    pub called: u64,
    pub returned: u64,
    pub ending: Ending,
    pub answer: Result<Response, client::Error>,
}

/// The result of an operation. A missing cell has no value, and the version 0.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Outcome {
    pub status: u16,
    pub version: Version,
    value: Option<String>,
    /// Only a damaged value is no text.
    base64: Option<String>,
}

impl Outcome {
    /// Returns the value as it was sent.
    pub(crate) fn text(&self) -> &str {
        self.value.as_ref().or(self.base64.as_ref()).map_or("", String::as_str)
    }
}

#[derive(Deserialize)]
struct Results {
    results: Vec<Outcome>,
}

/// What all clients of a workload share.
#[derive(Debug)]
pub(crate) struct Sender {
    pub workload: TransactionWorkload,
    pub counts: Mutex<Counts>,
    /// The first answer of a node that the contract does not allow.
    pub refusal: OnceLock<String>,
    /// The first other error that no fault explains, such as a proxy's.
    pub oddity: OnceLock<String>,
}

impl Sender {
    pub(crate) fn new(workload: TransactionWorkload) -> Self {
        Self { workload, counts: Mutex::default(), refusal: OnceLock::new(), oddity: OnceLock::new() }
    }

    /// Sends a request, and counts it. `verdicts` are the statuses by which a shard may reject it.
    pub(crate) async fn send(&self, mut request: Request, manner: Manner, verdicts: &[u16]) -> Exchange {
        let TransactionWorkload { gateways, clock, .. } = &self.workload;
        let is_keyed = matches!(manner, Manner::Keyed | Manner::Repeated);
        if is_keyed {
            request.headers.insert(IDEMPOTENCY_KEY, rand::random::<u64>().into());
        }
        let is_decided = |answer: &Result<Response, client::Error>| {
            answer.as_ref().err().is_none_or(|error| verdicts.contains(&status(error)))
        };
        let (first, called) = (rand::random_range(0..gateways.len()), clock.moment());
        let ask = async |attempt: usize| {
            let answer = gateways[(first + attempt) % gateways.len()].client().send(request.clone()).await;
            if let (Err(error), false) = (&answer, is_decided(&answer)) {
                self.note(error);
            }
            answer
        };
        let mut answer = ask(0).await;
        let mut returned = clock.moment();
        let mut is_open = false;
        for attempt in (1..MAX_KEYED_SENDS).filter(|_| is_keyed) {
            if !is_decided(&answer) {
                is_open |= answer.is_err_and(|error| error.may_have_been_applied());
                answer = ask(attempt).await;
                returned = clock.moment();
                continue;
            }
            if manner == Manner::Repeated {
                answer = Some(ask(attempt).await).filter(is_decided).unwrap_or(answer);
            }
            break;
        }
        let ending = match &answer {
            Ok(_) => Ending::Ok,
            // A verdict is recorded under the key, so it also holds for the attempts before it.
            Err(_) if manner == Manner::Read || is_decided(&answer) => Ending::Failed,
            Err(error) if is_open || error.may_have_been_applied() => Ending::Unknown,
            Err(_) => Ending::Failed,
        };
        let counts = &mut *self.counts.lock();
        match ending {
            Ending::Ok if manner != Manner::Read => counts.writes += 1,
            _ if is_decided(&answer) => counts.reads += 1,
            Ending::Unknown => counts.unknown += 1,
            _ => counts.failed += 1,
        }
        let (key, client) = (if is_keyed { "keyed " } else { "" }, gateways[first].client());
        let origin = format!("{key}{} at {}", request.method, client.server().host_port());
        Exchange { origin, called, returned, ending, answer }
    }

    fn note(&self, error: &client::Error) {
        let first = match status(error) {
            _ if error.is_transient() => return,
            // A restart replaces a node's local token.
            0 | 401 => &self.oddity,
            _ => &self.refusal,
        };
        first.get_or_init(|| error.to_string());
    }

    /// Returns the results in an answer of `/txn`, if there are `count` that the contract allows.
    pub(crate) fn results(&self, response: &Response, count: usize) -> Option<Vec<Outcome>> {
        let is_allowed = |outcome: &Outcome| matches!(outcome.status, 200 | 404);
        let results = serde_json::from_slice(&response.body).map(|Results { results }| results).ok();
        let results = results.filter(|results| results.len() == count && results.iter().all(is_allowed));
        if results.is_none() {
            self.refusal
                .get_or_init(|| format!("/txn did not answer with the results of {count} operations"));
        }
        results
    }
}

/// Returns the status of a node's answer, and 0 without one.
pub(crate) fn status(error: &client::Error) -> u16 {
    error.status().map_or(0, |status| status.as_u16())
}

/// Returns whether an error of the first request of a kind means that there are none to be had: the cluster
/// version is too low, or an older node or a proxy does not know the route.
pub(crate) fn is_unoffered(error: &client::Error) -> bool {
    match status(error) {
        0 => !error.is_transient() && !error.may_have_been_applied(),
        status => matches!(status, 404 | 405 | 409),
    }
}

/// Says why such an error means that.
pub(crate) fn explain(unoffered: &client::Error) -> String {
    match status(unoffered) {
        404 | 405 => too_old(unoffered),
        _ => unoffered.to_string(),
    }
}

/// Explains the error of a node that does not know a request.
pub(super) fn too_old(error: &client::Error) -> String {
    format!("the node at {} is too old for them", error.server().host_port())
}
