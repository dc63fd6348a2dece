//! Spans reach a real collector, which `.ci/tools/rotel` installs and runs. No request waits for it.

use std::{
    fs::{self, File},
    process::Command,
};

use rustix::process::Signal;

use super::{PARENT, TRACE, counter};
use crate::harness::{Cluster, HEAL, Http, Process, START, Spec, decided, eventually, free_port, not_run};

const ROTEL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/.ci/tools/rotel");

/// Returns a member of a span, as the collector prints it.
fn member<'a>(span: &'a str, name: &str) -> &'a str {
    let mut members = span.lines().filter_map(|line| line.split_once(':'));
    members.find(|(key, _)| key.trim_matches([' ', '-', '>']) == name).map_or("", |(_, value)| value.trim())
}

#[tokio::test]
#[cfg_attr(feature = "otlp", ignore = "needs an outside program: .ci/test release")]
async fn spans_continue_a_trace_and_are_dropped_while_the_collector_hangs() {
    let mut cluster = Cluster::unstarted("spans", Spec { nodes: 1, shards: 1, ..Spec::both_roles() }).await;
    let (port, output) = (free_port(), cluster.dir.path().join("rotel.log"));
    // Only a full batch, or the node's stop, sends spans.
    let environment = format!(
        "env OTEL_EXPORTER_OTLP_ENDPOINT=http://127.0.0.1:{port} OTEL_TRACES_SAMPLER=parentbased_always_off \
         OTEL_BSP_MAX_QUEUE_SIZE=80 OTEL_BSP_MAX_EXPORT_BATCH_SIZE=20 OTEL_BSP_SCHEDULE_DELAY=1000000 \
         OTEL_RESOURCE_ATTRIBUTES=site=test"
    );
    cluster.nodes[0].set_command_prefix(environment.split(' ').map(Into::into).collect());
    cluster.restart_all().await;
    let (node, http) = (&cluster.nodes[0], cluster.any());
    if !cfg!(feature = "otlp") {
        return assert!(fs::read_to_string(&node.log).unwrap().contains("--features otlp"));
    }
    if !Command::new(ROTEL).status().unwrap().success() {
        return not_run("the collector .ci/tools/rotel does not run here");
    }
    let flags = format!(
        "start --exporter blackhole --debug-log traces --debug-log-verbosity detailed \
         --otlp-http-endpoint 127.0.0.1:{port} --otlp-grpc-endpoint 127.0.0.1:0"
    );
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "--", ROTEL]).args(flags.split(' '));
    command.stdout(File::create(&output).unwrap());
    let collector = Process::spawn(command).unwrap();
    let answers = async || Http::at(port).get("/").attempt().await.map_err(|why| format!("{why:?}"));
    eventually("the collector answers", START, answers).await;

    let put = async |flags: &str| {
        let call =
            http.put("/kv/HIDDEN", "HIDDEN").header("traceparent", format!("00-{TRACE}-{PARENT}-{flags}"));
        decided(call).await.is(200).header("quoring-request-id").unwrap().to_owned()
    };
    let (unsampled, id) = (put("00").await, put("01").await);
    assert!(node.stop(HEAL).await.success());
    let text = eventually("the stopping node has sent its spans", HEAL, async || {
        let text = fs::read_to_string(&output).unwrap();
        let is_last = |span| {
            member(span, "Parent ID") == id && member(span, "Name") == "respond" && span.contains("End time")
        };
        if text.split("\nSpan #").any(is_last) { Ok(text) } else { Err(text) }
    })
    .await;
    assert_eq!([member(&text, "service.name"), member(&text, "site")], ["Str(quoring)", "Str(test)"]);
    assert!(!text.contains("HIDDEN") && !text.contains(&unsampled), "{text}");
    let request = text.split("\nSpan #").find(|span| member(span, "ID") == id).unwrap();
    assert_eq!(
        ["Trace ID", "Parent ID", "Name", "Kind", "http.response.status_code"]
            .map(|name| member(request, name)),
        [TRACE, PARENT, "PUT /kv/{key}", "SPAN_KIND_SERVER", "Int(200)"]
    );
    let (mut names, mut reached) = (Vec::new(), member(request, "Start time"));
    for phase in text.split("\nSpan #").filter(|span| member(span, "Parent ID") == id) {
        assert_eq!([member(phase, "Trace ID"), member(phase, "Start time")], [TRACE, reached]);
        names.push(member(phase, "Name"));
        reached = member(phase, "End time");
    }
    assert_eq!(reached, member(request, "End time"));
    assert!(names.ends_with(&["queue", "fsync", "replicate", "apply", "respond"]), "{names:?}");

    cluster.restart_all().await;
    collector.signal(Signal::STOP);
    for _ in 0..25 {
        put("01").await;
    }
    assert!(counter(http.get("/metrics"), "quoring_spans_dropped_total").await >= 100);
    collector.signal(Signal::CONT);
    let mut later = Vec::new();
    eventually("spans arrive again", HEAL, async || {
        later.push(put("01").await);
        let text = fs::read_to_string(&output).unwrap();
        later.iter().any(|id| text.contains(id)).then_some(()).ok_or(node.log_tail())
    })
    .await;
}
