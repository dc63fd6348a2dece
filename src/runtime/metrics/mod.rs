//! Names of all metrics, and the recorder that collects them. One recorder serves all nodes of a process;
//! `http` exposes it at `/metrics`.
//!
//! Not here: the code that records values. Invariants: every metric name is listed in [`METRICS`], and no
//! label but `keyspace` has values that grow with the data: routes are counted by template, never by path.

pub mod latency;
mod names;
#[cfg(test)]
mod tests;

use std::{io, sync::OnceLock, thread, time::Duration};

use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};
use parking_lot::Mutex;
use quoring_api::format::SUPPORTED;

pub use self::names::*;
use super::build::{BUILD, Build};

/// Upper bounds of the latency histograms' buckets, in seconds: dense around the latency of a write on a
/// local network, up to the longest time that a request may take.
pub const LATENCY_BUCKETS_SECONDS: &[f64] = &[
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002, 0.003, 0.005, 0.007_5, 0.01, 0.015, 0.025, 0.05, 0.1, 0.25,
    0.5, 1.0, 2.5, 5.0, 10.0,
];

/// Interval at which histogram samples are folded into buckets. Until then each sample takes 8 bytes of
/// memory.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// The gauges of keyspaces, as text. The recorder cannot forget a series, and these end with a leadership.
pub(crate) static KEYSPACE_GAUGES: Mutex<String> = Mutex::new(String::new());

/// Why the recorder could not be installed.
#[derive(Debug, thiserror::Error)]
pub enum InstallError {
    /// Another recorder is already installed, or the buckets are invalid.
    #[error("install the metrics recorder: {0}")]
    Build(#[from] BuildError),
    /// The thread that folds samples could not be started.
    #[error("start the metrics upkeep thread: {0}")]
    Thread(#[from] io::Error),
}

/// Installs the process's recorder and describes [`METRICS`]. Further calls return the same recorder.
pub fn install() -> Result<PrometheusHandle, InstallError> {
    static INSTALLED: OnceLock<PrometheusHandle> = OnceLock::new();
    static INSTALLING: Mutex<()> = Mutex::new(());

    let _one_at_a_time = INSTALLING.lock();
    if let Some(handle) = INSTALLED.get() {
        return Ok(handle.clone());
    }
    let handle = PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Suffix("_seconds".into()), LATENCY_BUCKETS_SECONDS)?
        .install_recorder()?;
    for metric in METRICS {
        match metric.kind {
            Kind::Counter => metrics::describe_counter!(metric.name, metric.help),
            Kind::Gauge => metrics::describe_gauge!(metric.name, metric.help),
            Kind::Histogram => metrics::describe_histogram!(metric.name, metric.help),
        }
        // `increase()` misses the first event of a counter that appears with it.
        if metric.kind == Kind::Counter
            && ![HTTP_REQUESTS_TOTAL, ETCD_REQUESTS_TOTAL, PROCESS_CPU_SECONDS_TOTAL].contains(&metric.name)
        {
            metrics::counter!(metric.name).increment(0);
        }
    }
    latency::register();
    let Build { version, commit } = BUILD;
    let (commit, newest) = (commit.unwrap_or_default(), SUPPORTED.max.0.to_string());
    metrics::gauge!(BUILD_INFO, "version" => version, "max_cluster_version" => newest, "commit" => commit)
        .set(1.0);
    let upkeep = handle.clone();
    thread::Builder::new().name("metrics-upkeep".into()).spawn(move || {
        loop {
            // Nothing unparks this thread, so it sleeps for the interval; spurious wake-ups do no harm.
            thread::park_timeout(UPKEEP_INTERVAL);
            upkeep.run_upkeep();
        }
    })?;
    Ok(INSTALLED.get_or_init(|| handle).clone())
}

/// Measures the process, and returns all metrics as Prometheus text.
pub fn render(recorder: &PrometheusHandle) -> String {
    let (process, mut standard) = (metrics_process::collector::collect(), String::new());
    for (name, value) in [
        (PROCESS_RESIDENT_MEMORY_BYTES, process.resident_memory_bytes),
        (PROCESS_VIRTUAL_MEMORY_BYTES, process.virtual_memory_bytes),
        (PROCESS_OPEN_FDS, process.open_fds),
        (PROCESS_MAX_FDS, process.max_fds),
        (PROCESS_THREADS, process.threads),
        (PROCESS_START_TIME_SECONDS, process.start_time_seconds),
    ] {
        if let Some(value) = value {
            metrics::gauge!(name).set(value as f64);
            standard += &format!("{}{name} {value}\n", heading(name, "gauge"));
        }
    }
    let mut text = recorder.render();
    // The recorder's counters are integers, and whole seconds are too coarse for a rate.
    if let Some(seconds) = process.cpu_seconds_total {
        let lines = format!(
            "{}{PROCESS_CPU_SECONDS_TOTAL} {seconds}\n",
            heading(PROCESS_CPU_SECONDS_TOTAL, "counter")
        );
        text += &lines;
        standard += &lines;
    }
    // Dashboards know these under the names that Prometheus' own clients give them.
    text + &standard.replace("quoring_process_", "process_") + KEYSPACE_GAUGES.lock().as_str()
}

/// Returns the lines before the series of a metric that the recorder does not keep.
pub(crate) fn heading(name: &str, kind: &str) -> String {
    let help = METRICS.iter().find(|metric| metric.name == name).map_or("", |metric| metric.help);
    format!("# HELP {name} {help}\n# TYPE {name} {kind}\n")
}
