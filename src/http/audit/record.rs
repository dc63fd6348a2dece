//! What the audit log says about one request. Bodies and headers never get here, so neither do values or
//! secrets.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use hyper::{Method, StatusCode};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::{Instant, timeout, timeout_at};

use super::file::{AuditLog, Durability};
use crate::{
    auth::Caller,
    clock,
    http::error::{Kind, Problem},
};

/// How long a response waits until its line is written. After that, the line follows the response.
const AUDIT_RESULT_TIMEOUT: Duration = Duration::from_millis(250);

/// The most characters of a method in a line. A client can make up a method of any length.
const MAX_METHOD_CHARS: usize = 32;

/// The record of a request. Without an audit log it is empty, and all its methods do nothing.
#[derive(Clone, Default)]
pub(crate) struct Audit(Option<Arc<Mutex<Record>>>);

/// What a request acts on. Each subject has lines of its own.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Subject {
    /// The operation, if the body names it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) op: Option<&'static str>,
    pub(crate) table: Option<String>,
    pub(crate) row: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) column: Option<String>,
    /// A node, shard or token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) target: Option<String>,
}

struct Record {
    log: AuditLog,
    id: u64,
    token: Option<String>,
    peer: SocketAddr,
    method: Method,
    route: Option<&'static str>,
    subjects: Vec<Subject>,
    /// The status of each subject, if it has one of its own.
    statuses: Vec<StatusCode>,
    /// Whether the log has announced a change, and has no result yet.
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
    subject: &'a Subject,
    status: Option<u16>,
    outcome: &'static str,
}

impl Audit {
    pub(crate) fn new(
        log: AuditLog,
        peer: SocketAddr,
        method: Method,
        route: Option<&'static str>,
        subject: Subject,
    ) -> Self {
        let (id, subjects, statuses) = (rand::random(), vec![subject], Vec::new());
        let record =
            Record { log, id, token: None, peer, method, route, subjects, statuses, is_pending: false };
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

    /// Gives each subject a status of its own, in place of the response's.
    pub(crate) fn set_statuses(&self, statuses: impl IntoIterator<Item = StatusCode>) {
        self.update(|record| record.statuses = statuses.into_iter().collect());
    }

    /// Announces a change. It must not be made unless this succeeds.
    pub(crate) async fn announce(&self, deadline: Instant) -> Result<(), Problem> {
        let synced = self.update(|record| {
            record.is_pending = true;
            record.log.append(record.lines(None), Durability::Synced)
        });
        let Some(synced) = synced else { return Ok(()) };
        // Boxed, so that the futures of requests stay small where there is no audit log.
        match Box::pin(timeout_at(deadline, synced)).await {
            Ok(Ok(())) => Ok(()),
            _ => Err(Problem::new(
                Kind::Unavailable,
                "this node cannot write its audit log, and changes nothing until it can; use another node",
            )),
        }
    }

    /// Records the response, if the request was announced or refused.
    pub(crate) async fn finish(&self, status: StatusCode) {
        let written = self.update(|record| {
            let is_due = std::mem::take(&mut record.is_pending) || record.is_refusal(status);
            is_due.then(|| record.log.append(record.lines(Some(status)), Durability::Written))
        });
        if let Some(written) = written.flatten() {
            // The response is true whether or not its line is written. The writer reports a failure.
            let _ = Box::pin(timeout(AUDIT_RESULT_TIMEOUT, written)).await;
        }
    }
}

impl Record {
    fn is_refusal(&self, status: StatusCode) -> bool {
        match status {
            // These answer what a reader has asked.
            StatusCode::NOT_FOUND | StatusCode::PRECONDITION_FAILED => self.route.is_none(),
            StatusCode::SERVICE_UNAVAILABLE => self.route != Some("/readyz"),
            _ => status.is_client_error() || status.is_server_error(),
        }
    }

    fn lines(&self, status: Option<StatusCode>) -> Vec<u8> {
        let time = humantime::format_rfc3339_millis(clock::machine_time()).to_string();
        let (id, method) = (format!("{:016x}", self.id), self.method.as_str());
        let mut lines = Vec::new();
        for (index, subject) in self.subjects.iter().enumerate() {
            let status = self.statuses.get(index).copied().or(status);
            let line = Line {
                time: &time,
                id: &id,
                node: self.log.node(),
                token: self.token.as_deref(),
                peer: self.peer,
                method: method.get(..MAX_METHOD_CHARS).unwrap_or(method),
                route: self.route,
                subject,
                status: status.map(u16::from),
                outcome: match status {
                    None if self.is_pending => "pending",
                    None | Some(StatusCode::GATEWAY_TIMEOUT) => "unknown",
                    Some(status) if status.is_success() => "applied",
                    Some(_) => "none",
                },
            };
            serde_json::to_writer(&mut lines, &line).expect("plain data serializes and memory does not fail");
            lines.push(b'\n');
        }
        lines
    }
}

impl Drop for Record {
    /// Records that a change was abandoned with its connection.
    fn drop(&mut self) {
        if std::mem::take(&mut self.is_pending) {
            drop(self.log.append(self.lines(None), Durability::Written));
        }
    }
}
