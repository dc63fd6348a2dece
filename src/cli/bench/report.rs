//! The report of a run, as text and as JSON. The names of JSON fields include their units.

use std::{fmt::Write as _, time::Duration};

use hdrhistogram::Histogram;
use quoring_api::error::Outcome;
use serde::Serialize;

use crate::{
    cli::table,
    tools::bench::{
        BenchPlan, BenchResult, Distribution, Kind, Layout, Progress, ResourceUsage, RunResult, Stats,
        Target, histogram,
    },
};

/// The report of a run.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    workload: String,
    target: Target,
    servers: Vec<String>,
    connections: usize,
    multiplex: usize,
    threads: usize,
    /// `null` in a closed loop.
    rate_per_s: Option<f64>,
    distribution: Distribution,
    keys: u64,
    layout: Layout,
    value_bytes: usize,
    batch_ops: Option<usize>,
    seed: u64,
    warmup_s: f64,
    load: Option<Load>,
    run: Option<RunReport>,
}

/// The result of the load phase.
#[derive(Debug, Serialize)]
struct Load {
    keys: u64,
    elapsed_s: f64,
    keys_per_s: f64,
}

/// The result of the measured phase.
#[derive(Debug, Serialize)]
struct RunReport {
    elapsed_s: f64,
    /// All kinds of operations together.
    total: Latencies,
    kinds: Vec<KindReport>,
    /// Cells written by batches and transactions, or found by scans and lists.
    cells: u64,
    cells_per_s: f64,
    failed: u64,
    failures: Vec<FailureReport>,
    /// Operations that were due and could not be started.
    unsent: u64,
    longest_outage_ms: f64,
    /// Unlike `max_ms`, this covers failures, and operations that began in the warm-up and outlasted it.
    longest_wait_ms: f64,
    /// The successful operations of the least and of the most successful session.
    fewest_session_ops: u64,
    most_session_ops: u64,
    /// The total of the accounts, or the counter, after the run. It agrees with the responses.
    checked_total: Option<i64>,
    sent_bytes: u64,
    received_bytes: u64,
    server_processes: Option<usize>,
    server_cpu_s: Option<f64>,
    server_cpu_us_per_op: Option<f64>,
    server_resident_bytes: Option<u64>,
    server_written_bytes_per_op: Option<u64>,
    client_cpu_us_per_op: Option<f64>,
}

/// The latencies of successful operations.
#[derive(Debug, Clone, Serialize)]
struct Latencies {
    ops: u64,
    ops_per_s: f64,
    mean_ms: f64,
    p50_ms: f64,
    p90_ms: f64,
    p99_ms: f64,
    p999_ms: f64,
    max_ms: f64,
    /// The number of these operations that read a missing value.
    absent: u64,
}

/// The successful operations of one kind.
#[derive(Debug, Serialize)]
struct KindReport {
    kind: Kind,
    #[serde(flatten)]
    latencies: Latencies,
}

/// The failures of one cause.
#[derive(Debug, Serialize)]
struct FailureReport {
    cause: String,
    outcome: Outcome,
    count: u64,
    example: String,
}

impl Latencies {
    fn new(latency_us: &Histogram<u64>, absent: u64, elapsed: Duration) -> Self {
        let ms = |quantile| latency_us.value_at_quantile(quantile) as f64 / 1e3;
        Self {
            ops: latency_us.len(),
            ops_per_s: per_second(latency_us.len(), elapsed),
            mean_ms: latency_us.mean() / 1e3,
            p50_ms: ms(0.5),
            p90_ms: ms(0.9),
            p99_ms: ms(0.99),
            p999_ms: ms(0.999),
            max_ms: latency_us.max() as f64 / 1e3,
            absent,
        }
    }
}

fn per_second(count: u64, elapsed: Duration) -> f64 {
    // A minimum of one nanosecond avoids a division by zero.
    count as f64 / elapsed.max(Duration::from_nanos(1)).as_secs_f64()
}

impl RunReport {
    fn new(run: RunResult) -> Self {
        let RunResult { stats, elapsed, unsent, servers, client, checked_total } = run;
        let Stats { successes, failures, traffic, longest_outage, longest_wait, session_ops, .. } = stats;
        let mut all = histogram();
        let (mut absent, mut cells) = (0, 0);
        for successes in successes.values() {
            all.add(&successes.latency_us).expect("all have the same bounds");
            absent += successes.absent;
            cells += successes.cells;
        }
        let total = Latencies::new(&all, absent, elapsed);
        let kinds = successes
            .iter()
            .map(|(kind, successes)| KindReport {
                kind: *kind,
                latencies: Latencies::new(&successes.latency_us, successes.absent, elapsed),
            })
            .collect();
        let failures: Vec<_> = failures
            .into_iter()
            .map(|((cause, unknown), failures)| FailureReport {
                cause: cause.to_string(),
                outcome: if unknown { Outcome::Unknown } else { Outcome::None },
                count: failures.count,
                example: failures.example,
            })
            .collect();
        let failed = failures.iter().map(|failures| failures.count).sum();
        // Failed operations cost CPU time as well.
        let ops = total.ops + failed;
        let per_op = |usage: &ResourceUsage| (ops > 0).then(|| usage.cpu.as_secs_f64() * 1e6 / ops as f64);
        Self {
            elapsed_s: elapsed.as_secs_f64(),
            total,
            kinds,
            cells,
            cells_per_s: per_second(cells, elapsed),
            failed,
            failures,
            unsent,
            longest_outage_ms: longest_outage.as_secs_f64() * 1e3,
            longest_wait_ms: longest_wait.as_secs_f64() * 1e3,
            fewest_session_ops: session_ops.iter().copied().min().unwrap_or_default(),
            most_session_ops: session_ops.iter().copied().max().unwrap_or_default(),
            checked_total,
            sent_bytes: traffic.sent_bytes,
            received_bytes: traffic.received_bytes,
            server_processes: servers.map(|servers| servers.processes),
            server_cpu_s: servers.map(|servers| servers.cpu.as_secs_f64()),
            server_cpu_us_per_op: servers.as_ref().and_then(per_op),
            server_resident_bytes: servers.map(|servers| servers.resident_bytes),
            server_written_bytes_per_op: servers.and_then(|servers| servers.written_bytes?.checked_div(ops)),
            client_cpu_us_per_op: client.as_ref().and_then(per_op),
        }
    }
}

impl Report {
    pub(super) fn new(plan: &BenchPlan, result: BenchResult) -> Self {
        let load = result.load.map(|elapsed| Load {
            keys: plan.keys,
            elapsed_s: elapsed.as_secs_f64(),
            keys_per_s: per_second(plan.keys, elapsed),
        });
        Self {
            workload: plan.name.clone(),
            target: plan.target,
            servers: plan.servers.iter().map(ToString::to_string).collect(),
            connections: plan.connections,
            multiplex: plan.multiplex,
            threads: plan.threads,
            rate_per_s: plan.rate,
            distribution: plan.workload.distribution,
            keys: plan.workload.mix.accounts().map_or(plan.keys, |accounts| accounts as u64),
            layout: plan.layout,
            value_bytes: plan.value_bytes,
            batch_ops: (plan.workload.mix.batch > 0).then_some(plan.batch_ops),
            seed: plan.seed,
            warmup_s: plan.warmup.as_secs_f64(),
            load,
            run: result.run.map(RunReport::new),
        }
    }

    /// Returns why the run has no valid result, if it has none.
    pub(super) fn failure_reason(&self) -> Option<String> {
        let run = self.run.as_ref().filter(|run| run.total.ops == 0)?;
        Some(match run.failures.iter().max_by_key(|failures| failures.count) {
            Some(first) => format!("no operation succeeded ({}: {})", first.cause, first.example),
            None => "no operation was started; allow more time".to_owned(),
        })
    }

    /// Formats the report as text.
    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        // Writing to a String does not fail.
        if let Some(load) = &self.load {
            let _ = writeln!(
                text,
                "loaded {} keys of {} B in {:.1} s: {:.0} keys/s",
                load.keys, self.value_bytes, load.elapsed_s, load.keys_per_s
            );
        }
        if let Some(run) = &self.run {
            self.push_run(&mut text, run);
        }
        text.truncate(text.trim_end().len());
        text
    }

    fn push_run(&self, text: &mut String, run: &RunReport) {
        let pace = match self.rate_per_s {
            Some(rate) => format!("open loop at {rate} operations/s"),
            None => "closed loop".to_owned(),
        };
        let multiplex = if self.multiplex > 1 { format!(" x {}", self.multiplex) } else { String::new() };
        let distribution = match self.distribution {
            Distribution::Uniform => "uniform",
            Distribution::Zipfian => "zipfian",
            Distribution::Latest => "latest",
        };
        let _ = writeln!(
            text,
            "{}: {} connections{multiplex} over {} servers, {pace}, {} keys {distribution}, {} B, {:.1} s\n",
            self.workload,
            self.connections,
            self.servers.len(),
            self.keys,
            self.value_bytes,
            run.elapsed_s
        );
        let row = |name: &str, report: &Latencies| {
            let ms = |value: f64| format!("{value:.3}");
            let mut row = vec![name.to_owned(), report.ops.to_string(), format!("{:.0}", report.ops_per_s)];
            row.extend([report.p50_ms, report.p90_ms, report.p99_ms, report.p999_ms, report.max_ms].map(ms));
            row.push(report.absent.to_string());
            row
        };
        let mut rows: Vec<_> =
            run.kinds.iter().map(|report| row(report.kind.as_str(), &report.latencies)).collect();
        if rows.len() != 1 {
            rows.push(row("all", &run.total));
        }
        let head =
            ["OPERATION", "OPS", "OPS/S", "P50 MS", "P90 MS", "P99 MS", "P99.9 MS", "MAX MS", "ABSENT"];
        text.push_str(&table::plain(&head, &rows));
        text.push('\n');
        if run.cells > 0 {
            let _ = writeln!(text, "cells: {}, {:.0} cells/s", run.cells, run.cells_per_s);
        }
        if let Some(total) = run.checked_total {
            let (fewest, most, wait) = (run.fewest_session_ops, run.most_session_ops, run.longest_wait_ms);
            let _ = writeln!(text, "per session: {fewest} to {most} operations, longest wait {wait:.1} ms");
            let _ = writeln!(text, "the balances agree with the responses; their total is {total}");
        }
        let _ = writeln!(text, "failed: {}", run.failed);
        for report in &run.failures {
            let outcome = match report.outcome {
                Outcome::None => "not applied",
                Outcome::Unknown => "outcome unknown",
            };
            let _ = writeln!(text, "  {} x {} ({outcome}): {}", report.count, report.cause, report.example);
        }
        if run.failed > 0 {
            let _ = writeln!(text, "longest outage of a connection: {:.1} ms", run.longest_outage_ms);
        }
        if run.unsent > 0 {
            let why = "the servers, or --connections, cannot sustain this rate";
            let _ = writeln!(text, "due but never sent: {}; {why}", run.unsent);
        }
        let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
        let (sent, received) = (mib(run.sent_bytes), mib(run.received_bytes));
        let _ = writeln!(text, "sent {sent:.1} MiB, received {received:.1} MiB");
        if let (Some(cpu), Some(processes), Some(resident)) =
            (run.server_cpu_us_per_op, run.server_processes, run.server_resident_bytes)
        {
            let resident = mib(resident);
            let _ = writeln!(
                text,
                "servers: {cpu:.1} us CPU per operation and {resident:.0} MiB resident, over {processes} processes"
            );
        }
        if let Some(cpu) = run.client_cpu_us_per_op {
            let _ = writeln!(text, "this load: {cpu:.1} us CPU per operation");
        }
    }
}

/// Formats a line of progress.
pub(super) fn progress(progress: &Progress<'_>) -> String {
    match progress {
        Progress::Loading { loaded, elapsed } => {
            let rate = per_second(*loaded, *elapsed);
            format!("{:4.0} s  loading: {loaded} keys, {rate:.0} keys/s", elapsed.as_secs_f64())
        }
        Progress::Running { interval_stats, interval, warming_up, elapsed } => {
            let ms = |quantile| interval_stats.latency_us.value_at_quantile(quantile) as f64 / 1e3;
            let rate = per_second(interval_stats.latency_us.len(), *interval);
            let (p50, p99) = (ms(0.5), ms(0.99));
            let failed = interval_stats.failed;
            let note = if *warming_up { "  warming up" } else { "" };
            format!(
                "{:4.0} s  {rate:.0} ops/s  p50 {p50:.3} ms  p99 {p99:.3} ms  failed {failed}{note}",
                elapsed.as_secs_f64()
            )
        }
    }
}
