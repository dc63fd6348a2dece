//! What the audit log says about one request. Bodies and headers never get here, so neither do values or
//! secrets.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use hyper::{Method, StatusCode};
use parking_lot::Mutex;
use quoring_api::text::printable;
use quoring_core::auth::Caller;
use serde::Serialize;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout, timeout_at},
};

use super::{
    file::{AuditLog, Entry},
    order::Order,
};
use crate::{
    http::error::{Kind, Problem},
    runtime::{
        clock,
        trace::{self, Phase, RequestId},
    },
};

/// How long a response waits until its line is written. After that, the line follows the response.
const AUDIT_RESULT_TIMEOUT: Duration = Duration::from_millis(250);

/// The status of a change whose outcome is not known.
const UNKNOWN: StatusCode = StatusCode::GATEWAY_TIMEOUT;

/// The most characters of a method in a line. A client can make up a method of any length.
const MAX_METHOD_CHARS: usize = 32;

/// The most characters of a name in the refusal of a caller without a token, which no rate limits.
const MAX_STRANGER_NAME_CHARS: usize = 64;

/// The record of a request. Without an audit log it is empty unless the request is an order, and all its
/// methods do nothing.
#[derive(Clone, Default)]
pub(crate) struct Audit(Option<Arc<Mutex<Record>>>);

/// What a request acts on.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Subject {
    /// The operation, if the body names it, or the kind of an update.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) op: Option<&'static str>,
    pub(crate) table: Option<String>,
    pub(crate) row: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) column: Option<String>,
    /// A node, shard, token, backup or setting; or an operation in words.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) target: Option<String>,
}

struct Record {
    log: Option<AuditLog>,
    /// Taken when the request ends.
    order: Option<Order>,
    id: u64,
    token: Option<String>,
    peer: SocketAddr,
    method: Method,
    route: Option<&'static str>,
    /// Whether a 503 answers the request's question.
    is_probe: bool,
    subjects: Vec<Subject>,
    /// The status of each subject, if it has one of its own.
    statuses: Vec<StatusCode>,
    /// Whether the intent of a change was queued, and its result was not.
    is_pending: bool,
}

#[derive(Serialize)]
struct Line<'a> {
    time: &'a str,
    id: &'a str,
    node: &'a str,
    token: Option<&'a str>,
    peer: SocketAddr,
    method: &'a str,
    route: Option<&'a str>,
    #[serde(flatten)]
    request: Item<'a>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ops: Vec<Item<'a>>,
}

#[derive(Serialize)]
struct Item<'a> {
    #[serde(flatten)]
    subject: &'a Subject,
    status: u16,
    outcome: &'static str,
}

impl<'a> Item<'a> {
    /// The outcome is that of all `parts` together.
    fn new(subject: &'a Subject, status: StatusCode, parts: &[StatusCode]) -> Self {
        let parts = if parts.is_empty() { std::slice::from_ref(&status) } else { parts };
        let outcome = match parts.iter().any(StatusCode::is_success) {
            _ if parts.contains(&UNKNOWN) => "unknown",
            true => "applied",
            false => "none",
        };
        Self { subject, status: status.as_u16(), outcome }
    }
}

impl Audit {
    pub(crate) fn new(
        log: Option<AuditLog>,
        order: Option<Order>,
        peer: SocketAddr,
        method: Method,
        route: Option<&'static str>,
        is_probe: bool,
        subject: Subject,
    ) -> Self {
        let RequestId(id) = trace::request_id().unwrap_or_else(RequestId::random);
        let (subjects, statuses) = (vec![subject], Vec::new());
        let record = Record {
            log,
            order,
            id,
            token: None,
            peer,
            method,
            route,
            is_probe,
            subjects,
            statuses,
            is_pending: false,
        };
        Self(Some(Arc::new(Mutex::new(record))))
    }

    fn update<T>(&self, update: impl FnOnce(&mut Record) -> T) -> Option<T> {
        self.0.as_ref().map(|record| update(&mut record.lock()))
    }

    pub(crate) fn set_caller(&self, caller: &Caller) {
        self.update(|record| record.token = caller.token().map(|token| token.name.clone()));
    }

    /// Replaces the subject that the URL names with those of the body.
    pub(crate) fn set_subjects(&self, subjects: impl IntoIterator<Item = Subject>) {
        self.update(|record| record.subjects = subjects.into_iter().collect());
    }

    /// Gives each subject a status of its own.
    pub(crate) fn set_statuses(&self, statuses: impl IntoIterator<Item = StatusCode>) {
        self.update(|record| record.statuses = statuses.into_iter().collect());
    }

    /// Announces a change. It must not be made unless this succeeds.
    pub(crate) async fn announce(&self, deadline: Instant) -> Result<(), Problem> {
        let synced = self.update(|record| {
            record.order.iter_mut().for_each(Order::give);
            record.log.as_ref()?;
            let synced = record.append(Entry::Intent(record.id), UNKNOWN);
            record.is_pending = synced.is_some();
            Some(synced)
        });
        let Some(synced) = synced.flatten() else { return Ok(()) };
        trace::enter(Phase::Audit);
        // Boxed, so that the futures of requests stay small where there is no audit log.
        if let Some(synced) = synced
            && let Ok(Ok(())) = Box::pin(timeout_at(deadline, synced)).await
        {
            trace::enter(Phase::Parse);
            return Ok(());
        }
        Err(Problem::new(
            Kind::Unavailable,
            "this node cannot write its audit log, and changes nothing until it can; use another node",
        ))
    }

    /// Records the response, if the request was announced or refused.
    pub(crate) async fn finish(&self, status: StatusCode) {
        let written = self.update(|record| {
            record.finish_order(status);
            if std::mem::take(&mut record.is_pending) {
                return record.append(Entry::Result(record.id), status);
            }
            if !record.is_refusal(status) {
                return None;
            }
            if record.token.is_none() {
                record.subjects.iter_mut().for_each(Subject::shorten);
            }
            record.append(Entry::Refusal, status)
        });
        if let Some(written) = written.flatten() {
            trace::enter(Phase::Audit);
            // The response is true whether or not its line is written. The writer reports a failure.
            let _ = Box::pin(timeout(AUDIT_RESULT_TIMEOUT, written)).await;
            trace::enter(Phase::Respond);
        }
    }
}

impl Record {
    fn is_refusal(&self, status: StatusCode) -> bool {
        match status {
            // These answer what a reader has asked.
            StatusCode::NOT_FOUND | StatusCode::PRECONDITION_FAILED => {
                self.route.is_none() || !self.method.is_safe()
            }
            StatusCode::SERVICE_UNAVAILABLE => !self.is_probe,
            _ => status.is_client_error() || status.is_server_error(),
        }
    }

    fn finish_order(&mut self, status: StatusCode) {
        let Some(order) = self.order.take() else { return };
        let targets: Vec<_> = self.subjects.iter().filter_map(|subject| subject.target.as_deref()).collect();
        order.finish(status, self.token.as_deref(), &targets);
    }

    /// See [`AuditLog::append`].
    fn append(&self, entry: Entry, status: StatusCode) -> Option<oneshot::Receiver<()>> {
        let log = self.log.as_ref()?;
        log.append(entry, self.line(log.node(), status))
    }

    fn line(&self, node: &str, status: StatusCode) -> String {
        let time = humantime::format_rfc3339_millis(clock::machine_time()).to_string();
        let (id, method, none) = (RequestId(self.id).to_string(), self.method.as_str(), Subject::default());
        let statuses = self.statuses.iter().copied().chain(std::iter::repeat(status));
        let (subject, ops) = match &self.subjects[..] {
            [subject] => (subject, Vec::new()),
            all => (&none, all.iter().zip(statuses).map(|(op, status)| Item::new(op, status, &[])).collect()),
        };
        let line = Line {
            time: &time,
            id: &id,
            node,
            token: self.token.as_deref(),
            peer: self.peer,
            method: method.get(..MAX_METHOD_CHARS).unwrap_or(method),
            route: self.route,
            request: Item::new(subject, status, &self.statuses),
            ops,
        };
        let line = serde_json::to_string(&line).expect("plain data serializes and memory does not fail");
        // JSON leaves characters unescaped that the terminal of the log's reader would act on.
        format!("{}\n", printable::line(&line))
    }
}

impl Subject {
    fn shorten(&mut self) {
        for name in [&mut self.table, &mut self.row, &mut self.column, &mut self.target].into_iter().flatten()
        {
            if let Some((end, _)) = name.char_indices().nth(MAX_STRANGER_NAME_CHARS) {
                name.replace_range(end.., "…");
            }
        }
    }
}

impl Drop for Record {
    /// Records that a change was abandoned with its connection.
    fn drop(&mut self) {
        self.finish_order(UNKNOWN);
        if self.is_pending {
            self.append(Entry::Result(self.id), UNKNOWN);
        }
    }
}
