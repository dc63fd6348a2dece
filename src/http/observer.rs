//! Gives each request its id, decides whether it is timed, and reports its time: in `Server-Timing`, in the
//! slow log, and as spans (docs/operations/monitoring.md).

use std::{fmt::Write as _, net::SocketAddr, sync::Arc, time::Duration};

use hyper::{
    HeaderMap, Request, Response,
    header::{HeaderName, HeaderValue},
};
use quoring_core::auth::Caller;
use tokio::time::Instant;

use crate::runtime::{
    metrics::SLOW_REQUESTS_TOTAL,
    throttle::Throttle,
    trace::{
        Phase, RequestId, Scope, Timeline, Timer, TraceParent,
        export::{Exporter, Report},
    },
};

pub(super) const REQUEST_ID: HeaderName = HeaderName::from_static("quoring-request-id");
const SERVER_TIMING: HeaderName = HeaderName::from_static("server-timing");
const PREFERENCE_APPLIED: HeaderName = HeaderName::from_static("preference-applied");
const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
const TRACESTATE: HeaderName = HeaderName::from_static("tracestate");

/// Minimum time between lines of the slow log.
const SLOW_LOG_INTERVAL: Duration = Duration::from_millis(100);

/// The longest `tracestate` that is passed on (W3C Trace Context, section 3.3.1.5).
const MAX_TRACE_STATE_BYTES: usize = 512;

/// Observes the requests of a gateway.
#[derive(Default)]
pub struct Observer {
    slow_request: Option<Duration>,
    slow_lines: Throttle,
    exporter: Option<Arc<dyn Exporter>>,
}

/// The observation of one request.
pub(super) struct Observation {
    id: RequestId,
    timed: Option<Box<Timed>>,
}

/// Reports a timed request when it is dropped, so one that ends with its connection is reported, too.
struct Timed {
    observer: Arc<Observer>,
    timer: Timer,
    report: Report,
    /// The request's trace, if it is exported.
    exported_to: Option<u128>,
    prefers_timing: bool,
    /// A stranger is not told how long the check of its secret took.
    is_authenticated: bool,
}

impl Observer {
    /// Creates an observer that logs requests which take `slow_request` or longer; none if that is zero.
    pub fn new(slow_request: Duration, exporter: Option<Arc<dyn Exporter>>) -> Self {
        Self { slow_request: Some(slow_request).filter(|time| !time.is_zero()), exporter, ..Self::default() }
    }

    /// Begins to observe a request. The request has to run in the returned scope.
    pub(super) fn begin<B>(
        self: &Arc<Self>,
        request: &Request<B>,
        route: Option<&'static str>,
        peer: SocketAddr,
        is_secure: bool,
    ) -> (Scope, Observation) {
        let (id, headers) = (RequestId::random(), request.headers());
        let (parent, prefers_timing) =
            (trace_parent(headers), super::input::prefer::has(headers, "timing", ""));
        let exported_to = self.exporter.as_ref().and_then(|exporter| exporter.sample(parent));
        let timed = (prefers_timing || exported_to.is_some() || self.slow_request.is_some()).then(|| {
            let timer = Timer::new(Timeline::new(Phase::Parse, Instant::now(), exported_to.is_some()).into());
            let methods = ["GET", "PUT", "POST", "DELETE", "PATCH", "HEAD", "OPTIONS"];
            let report = Report {
                id,
                parent,
                trace_state: parent.and_then(|_| trace_state(headers)).unwrap_or_default(),
                peer,
                scheme: if is_secure { "https" } else { "http" },
                method: methods.into_iter().find(|known| request.method() == known).unwrap_or("_OTHER"),
                route,
                token: None,
                table: None,
                status: None,
            };
            let observer = Arc::clone(self);
            Box::new(Timed { observer, timer, report, exported_to, prefers_timing, is_authenticated: false })
        });
        let trace_id = exported_to.or(parent.map(|parent| parent.trace_id));
        (Scope::new(id, trace_id, timed.as_ref().map(|timed| timed.timer.clone())), Observation { id, timed })
    }

    fn log_if_slow(&self, report: &Report, timeline: &Timeline) {
        let worked = || {
            timeline
                .totals()
                .filter(|(phase, _)| *phase != Phase::Wait)
                .map(|(_, took)| took)
                .sum::<Duration>()
        };
        if self.slow_request.is_none_or(|slow| timeline.total() < slow || worked() < slow) {
            return;
        }
        metrics::counter!(SLOW_REQUESTS_TOTAL).increment(1);
        let Some(omitted) = self.slow_lines.pass_every(SLOW_LOG_INTERVAL) else { return };
        let mut phases: Vec<_> = timeline.totals().collect();
        phases.sort_by_key(|(_, took)| std::cmp::Reverse(*took));
        let phases = phases.iter().map(|(phase, took)| format!("{}={}", phase.name(), Millis(*took)));
        tracing::warn!(
            target: "quoring::slow",
            total_ms = %Millis(timeline.total()),
            phases_ms = phases.collect::<Vec<_>>().join(" "),
            method = report.method,
            route = report.route,
            table = report.table.as_deref(),
            status = report.status,
            shard = timeline.replica.map(|(shard, _)| shard.0),
            node = timeline.replica.map(|(_, node)| node.0),
            retries = timeline.retries,
            token = report.token.as_deref(),
            peer = %report.peer,
            omitted,
            "slow request"
        );
    }
}

impl Observation {
    /// Records that the caller has a valid token, or needs none.
    pub(super) fn set_caller(&mut self, caller: &Caller) {
        if let Some(timed) = &mut self.timed {
            timed.is_authenticated = true;
            timed.report.token = caller.token().map(|token| token.name.clone());
        }
    }

    /// Records the table, which is the first of the names in the path.
    pub(super) fn set_table(&mut self, names: &[String]) {
        if let Some(timed) = &mut self.timed {
            timed.report.table = names.first().cloned();
        }
    }

    /// Ends the observation, and adds its headers to the response.
    pub(super) fn finish<B>(self, response: &mut Response<B>) {
        let id = HeaderValue::from_bytes(&self.id.digits()).expect("digits are valid in a header");
        response.headers_mut().insert(REQUEST_ID, id);
        let Some(mut timed) = self.timed else { return };
        timed.report.status = Some(response.status().as_u16());
        timed.timer.lock().enter(Phase::Respond, Instant::now());
        if timed.prefers_timing && timed.is_authenticated {
            response.headers_mut().insert(SERVER_TIMING, timed.server_timing());
            response.headers_mut().insert(PREFERENCE_APPLIED, HeaderValue::from_static("timing"));
        }
    }
}

impl Timed {
    /// Names no shard and no node: the caller may lack the right to know them.
    fn server_timing(&self) -> HeaderValue {
        let (timeline, mut text) = (self.timer.lock(), String::with_capacity(256));
        // Writing to a String does not fail.
        for (phase, took) in timeline.totals() {
            let _ = write!(text, "{};dur={}, ", phase.name(), Millis(took));
        }
        let _ = write!(text, "total;dur={}", Millis(timeline.total()));
        if timeline.retries > 0 {
            let _ = write!(text, ", retries;desc={}", timeline.retries);
        }
        if let Some(trace_id) = self.exported_to {
            let _ = write!(text, ", traceparent;desc=00-{trace_id:032x}-{}-01", self.report.id);
        }
        text.try_into().expect("names and numbers are valid in a header")
    }
}

impl Drop for Timed {
    fn drop(&mut self) {
        let mut timeline = self.timer.lock();
        if self.report.status.is_none() {
            timeline.enter(Phase::Respond, Instant::now());
        }
        self.observer.log_if_slow(&self.report, &timeline);
        if let Some((exporter, trace_id)) = self.observer.exporter.as_ref().zip(self.exported_to) {
            exporter.export(trace_id, &self.report, &timeline);
        }
    }
}

/// Shows a duration in milliseconds, with three decimals.
struct Millis(Duration);

impl std::fmt::Display for Millis {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{:03}", self.0.as_millis() as u64, self.0.subsec_micros() % 1000)
    }
}

/// Returns the client's span, if it names exactly one.
fn trace_parent(headers: &HeaderMap) -> Option<TraceParent> {
    let mut lines = headers.get_all(TRACEPARENT).into_iter();
    TraceParent::parse(lines.next()?.to_str().ok()?).filter(|_| lines.next().is_none())
}

fn trace_state(headers: &HeaderMap) -> Option<String> {
    let lines: Option<Vec<_>> = headers.get_all(TRACESTATE).iter().map(|line| line.to_str().ok()).collect();
    Some(lines?.join(",")).filter(|state| state.len() <= MAX_TRACE_STATE_BYTES)
}
