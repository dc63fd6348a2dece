//! OTLP over HTTP. OpenTelemetry's SDK samples, encodes, sends and retries. The queue is our own: the SDK's
//! drops single spans out of a request, and does not tell its caller how many.

use std::{borrow::Cow, ops::Range, time::Duration};

use anyhow::Context as _;
use futures_util::future::BoxFuture;
use metrics::Counter;
use opentelemetry::{
    Context, InstrumentationScope, KeyValue,
    trace::{SpanContext, SpanKind, Status, TraceContextExt as _, TraceFlags, TraceState},
};
use opentelemetry_otlp::SpanExporter;
use opentelemetry_sdk::{
    Resource,
    resource::{EnvResourceDetector, TelemetryResourceDetector},
    trace::{Config, SamplingDecision, ShouldSample, SpanData, SpanExporter as _},
};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep_until, timeout},
};

use super::{
    report::{Exporter, Report},
    settings::{self, Batching},
};
use crate::runtime::{
    clock,
    metrics::SPANS_DROPPED_TOTAL,
    tasks::spawn,
    throttle::Throttle,
    trace::{ids::TraceParent, timeline::Timeline},
};

/// How long a stopping node tries to send its last spans.
const SPAN_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Otlp {
    sampler: Box<dyn ShouldSample>,
    queue: mpsc::Sender<SpanData>,
    dropped: Counter,
    /// Tells the task to stop. The task drops the receiver when it has.
    stop: watch::Sender<()>,
}

impl Otlp {
    pub(super) fn start(node: &str) -> anyhow::Result<Self> {
        let batching = settings::read(&settings::environment)?;
        let mut exporter = SpanExporter::builder().with_http().build().context("cannot export spans")?;
        exporter.set_resource(&resource(node));
        let ((queue, queued), (stop, stopped)) = (mpsc::channel(batching.queue_spans), watch::channel(()));
        let dropped = metrics::counter!(SPANS_DROPPED_TOTAL);
        spawn(send_batches(exporter, batching, queued, stopped, dropped.clone()));
        tracing::info!("spans are exported by OTLP");
        Ok(Self { sampler: Config::default().sampler, queue, dropped, stop })
    }
}

/// Describes this node. Later attributes replace earlier ones.
fn resource(node: &str) -> Resource {
    let name = settings::environment("OTEL_SERVICE_NAME");
    Resource::builder_empty()
        .with_service_name("quoring")
        .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
        .with_attribute(KeyValue::new("service.instance.id", node.to_owned()))
        .with_detector(Box::new(TelemetryResourceDetector))
        .with_detector(Box::new(EnvResourceDetector::new()))
        .with_attributes(name.map(|name| KeyValue::new("service.name", name)))
        .build()
}

impl Exporter for Otlp {
    fn sample(&self, parent: Option<TraceParent>) -> Option<u128> {
        let trace_id = parent.map_or_else(|| rand::random::<u128>().max(1), |parent| parent.trace_id);
        let parent = parent.map(|parent| {
            let flags = TraceFlags::default().with_sampled(parent.is_sampled);
            let span =
                SpanContext::new(trace_id.into(), parent.span_id.into(), flags, true, TraceState::NONE);
            Context::new().with_remote_span_context(span)
        });
        let result =
            self.sampler.should_sample(parent.as_ref(), trace_id.into(), "", &SpanKind::Server, &[], &[]);
        (result.decision == SamplingDecision::RecordAndSample).then_some(trace_id)
    }

    fn export(&self, trace_id: u128, report: &Report, timeline: &Timeline) {
        let count = 1 + timeline.spans().len();
        match self.queue.try_reserve_many(count) {
            Ok(slots) => {
                slots.zip(spans(trace_id, report, timeline)).for_each(|(slot, span)| slot.send(span))
            }
            Err(_) => self.dropped.increment(count as u64),
        }
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.stop.send_replace(());
            if timeout(SPAN_FLUSH_TIMEOUT, self.stop.closed()).await.is_err() {
                tracing::warn!("the collector did not take the last spans in time");
            }
        })
    }
}

/// Returns the span of a request, and a child for each of its phases.
fn spans(trace_id: u128, report: &Report, timeline: &Timeline) -> impl Iterator<Item = SpanData> {
    let (wall, now) = (clock::machine_time(), Instant::now());
    let span = move |name: Cow<'static, str>, id: u64, state, parent: u64, time: &Range<Instant>| SpanData {
        span_context: SpanContext::new(trace_id.into(), id.into(), TraceFlags::SAMPLED, false, state),
        parent_span_id: parent.into(),
        parent_span_is_remote: false,
        span_kind: SpanKind::Internal,
        name,
        start_time: wall - (now - time.start),
        end_time: wall - (now - time.end),
        attributes: Vec::new(),
        dropped_attributes_count: 0,
        events: Default::default(),
        links: Default::default(),
        status: Status::Unset,
        instrumentation_scope: InstrumentationScope::builder("quoring").build(),
    };
    let method = if report.method == "_OTHER" { "HTTP" } else { report.method };
    let name = report.route.map_or(method.into(), |route| format!("{method} {route}").into());
    let (state, (_, end)) = (report.trace_state.parse().unwrap_or_default(), timeline.current());
    let parent = report.parent.map_or(0, |parent| parent.span_id);
    let request = SpanData {
        parent_span_is_remote: report.parent.is_some(),
        span_kind: SpanKind::Server,
        attributes: attributes(report, timeline),
        status: if error_type(report).is_some() { Status::error("") } else { Status::Unset },
        ..span(name, report.id.0, state, parent, &(end - timeline.total()..end))
    };
    let phases = timeline.spans().iter().map(move |(phase, time)| {
        span(phase.name().into(), rand::random::<u64>().max(1), TraceState::NONE, report.id.0, time)
    });
    std::iter::once(request).chain(phases)
}

fn error_type(report: &Report) -> Option<String> {
    report.status.map_or_else(|| Some("disconnected".into()), |code| (code >= 500).then(|| code.to_string()))
}

/// Names follow OpenTelemetry's semantic conventions, where those have one.
fn attributes(report: &Report, timeline: &Timeline) -> Vec<KeyValue> {
    let always = [
        KeyValue::new("http.request.method", report.method),
        KeyValue::new("url.scheme", report.scheme),
        KeyValue::new("client.address", report.peer.ip().to_string()),
        KeyValue::new("quoring.request_id", report.id.to_string()),
        KeyValue::new("quoring.retries", i64::from(timeline.retries)),
    ];
    let if_known = [
        report.route.map(|route| KeyValue::new("http.route", route)),
        report.status.map(|status| KeyValue::new("http.response.status_code", i64::from(status))),
        error_type(report).map(|error| KeyValue::new("error.type", error)),
        report.token.clone().map(|token| KeyValue::new("user.name", token)),
        report.table.clone().map(|table| KeyValue::new("db.collection.name", table)),
        timeline.replica.map(|(shard, _)| KeyValue::new("quoring.shard", shard.0 as i64)),
        timeline.replica.map(|(_, node)| KeyValue::new("quoring.node", node.0 as i64)),
    ];
    always.into_iter().chain(if_known.into_iter().flatten()).collect()
}

/// Sends one batch at a time, until the queue is closed and empty.
async fn send_batches(
    exporter: SpanExporter,
    batching: Batching,
    mut queued: mpsc::Receiver<SpanData>,
    mut stop: watch::Receiver<()>,
    dropped: Counter,
) {
    let failures = Throttle::default();
    while !(queued.is_closed() && queued.is_empty()) {
        let (mut batch, due) = (Vec::new(), Instant::now() + batching.delay);
        while let room @ 1.. = batching.batch_spans - batch.len() {
            tokio::select! {
                biased;
                _ = stop.changed(), if !queued.is_closed() => queued.close(),
                received = queued.recv_many(&mut batch, room) => if received == 0 { break },
                () = sleep_until(due) => break,
            }
        }
        let count = batch.len() as u64;
        if count == 0 {
            continue;
        }
        let error = match timeout(batching.timeout, exporter.export(batch)).await {
            Ok(Ok(())) => continue,
            Ok(Err(error)) => error.to_string(),
            Err(late) => late.to_string(),
        };
        dropped.increment(count);
        if let Some(omitted) = failures.pass() {
            tracing::warn!(
                error,
                omitted,
                "spans are dropped: does a collector take OTLP over HTTP at OTEL_EXPORTER_OTLP_ENDPOINT?"
            );
        }
    }
}
