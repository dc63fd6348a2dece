//! `watch`, `lease`, `put --lease` and `lock`.

use std::{fs, os::unix::process::ExitStatusExt as _};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader, Lines},
    process::{Child, ChildStdout, Command},
    signal::unix::{SignalKind, signal},
    time::timeout,
};

use super::terminal::Terminal;
use crate::harness::{Cluster, HEAL, Output, QUORING, eventually, finish, spawn_with};

fn server(cluster: &Cluster) -> String {
    format!("http://127.0.0.1:{}", cluster.any().port)
}

/// Starts a command line. What follows ` -c ` is one word, for a shell.
fn start(cluster: &Cluster, line: &str) -> Child {
    let args: Vec<_> = match line.split_once(" -c ") {
        Some((words, script)) => words.split(' ').chain(["-c", script]).collect(),
        None => line.split(' ').collect(),
    };
    spawn_with(cluster.dir.path(), &args, &[("QUORING_SERVER", server(cluster))])
}

async fn run(cluster: &Cluster, line: &str) -> Output {
    finish(start(cluster, line), b"").await
}

/// A command whose output is read while it runs.
struct Running {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Running {
    fn start(cluster: &Cluster, line: &str) -> Self {
        let mut child = start(cluster, line);
        Self { lines: BufReader::new(child.stdout.take().unwrap()).lines(), child }
    }

    async fn line(&mut self) -> String {
        timeout(HEAL, self.lines.next_line()).await.expect("a line comes").unwrap().expect("it still runs")
    }

    /// Returns the next event, which must be of this kind. A reconnection may add `synced` anywhere.
    async fn event(&mut self, kind: &str) -> Value {
        loop {
            let line = self.line().await;
            if line.starts_with(&format!(r#"{{"event":"{kind}""#)) {
                return serde_json::from_str(&line).unwrap();
            }
            assert!(line.starts_with(r#"{"event":"synced""#), "{line} instead of {kind}");
        }
    }

    fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.child.id().unwrap().try_into().unwrap()).unwrap();
        kill_process(pid, signal).unwrap();
    }

    /// Closes the output, and waits for the end.
    async fn ends(self) -> Output {
        drop(self.lines);
        finish(self.child, b"").await
    }
}

/// Returns whether a process has ended, reaped or not.
fn has_ended(pid: &str) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).ok().is_none_or(|stat| stat.contains(") Z "))
}

#[tokio::test]
async fn a_watch_shows_the_values_of_a_lease_come_and_go() {
    let cluster = Cluster::shared().await;
    run(cluster, "put cli-watch old c 1").await.exits(0);
    let mut watch = Running::start(cluster, "watch cli-watch --snapshot");
    assert_eq!(watch.event("put").await["row"], "old");
    let position = loop {
        // A snapshot may repeat a cell.
        let event: Value = serde_json::from_str(&watch.line().await).unwrap();
        if event["event"] == "synced" {
            break event["position"].as_str().unwrap().to_owned();
        }
    };

    let granted = run(cluster, "lease grant --ttl 1m").await.exits(0).stdout;
    let id = granted.strip_suffix('\n').unwrap();
    run(cluster, &format!("put cli-watch new c a\nb --lease {id}")).await.exits(0);
    assert_eq!(watch.event("put").await["value"], "a\nb");
    assert_eq!(run(cluster, &format!("lease renew {id} --ttl 1h")).await.exits(0).stdout, "OK\n");
    let shown = run(cluster, &format!("lease show {id}")).await.exits(0).stdout;
    let shown: Value = serde_json::from_str(&shown).unwrap();
    assert!(shown["id"] == id && shown["expires_in_ms"].as_u64().unwrap() > 60_000, "{shown}");
    run(cluster, &format!("lease revoke {id}")).await.exits(0);
    assert_eq!(watch.event("delete").await["row"], "new");
    assert_eq!(watch.ends().await.exits(0).stderr, "");
    run(cluster, &format!("lease show {id}")).await.fails(4, &["lease"]);
    run(cluster, &format!("put cli-watch new c v --lease {id}")).await.fails(1, &["lease"]);

    let mut resumed = Running::start(cluster, &format!("watch cli-watch --after {position}"));
    for kind in ["put", "delete"] {
        assert_eq!(resumed.event(kind).await["row"], "new");
    }
    run(cluster, &format!("watch cli-watch --row old --after {position}")).await.fails(1, &["position"]);
}

#[tokio::test]
async fn a_watch_of_a_bare_name_says_how_to_watch_the_key() {
    let cluster = Cluster::shared().await;
    let mut table = Running::start(cluster, "watch cli-greeting");
    table.event("synced").await;
    let note = table.ends().await.exits(0).stderr;
    assert!(note.contains("to watch the key, run `quoring watch --row cli-greeting --server "), "{note}");
    let mut key = Running::start(cluster, "watch --row cli-greeting");
    key.event("synced").await;
    let put = ["--server", &server(cluster), "put", "cli-greeting", "hello", "--ttl", "7d"];
    finish(spawn_with(cluster.dir.path(), &put, &[]), b"").await.exits(0);
    assert_eq!(key.event("put").await["value"], "hello");
    assert_eq!(key.ends().await.exits(0).stderr, "");
}

/// Lets child processes take SIGINT, even if a script has started the tests in the background. A child
/// inherits that a signal is ignored, but no handler.
fn stop_ignoring_interrupts() {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).unwrap();
    if u64::from_str_radix(mask.trim(), 16).unwrap() & (1 << (Signal::INT.as_raw() - 1)) != 0 {
        drop(signal(SignalKind::interrupt()).unwrap());
    }
}

#[tokio::test]
async fn a_lock_runs_one_command_at_a_time_and_passes_its_code_on() {
    stop_ignoring_interrupts();
    let cluster = Cluster::shared().await;
    let mut first =
        Running::start(cluster, "lock cli/turns -- sh -c echo $QUORING_LOCK_TOKEN; exec sleep 200");
    let token: u64 = first.line().await.parse().unwrap();
    run(cluster, "lock cli/turns --wait 0s -- echo ran").await.fails(1, &["not granted"]);

    let queue_has = async |waiting: u64| {
        eventually("the queue has its length", HEAL, async || {
            let lock = cluster.any().get("/locks/cli/turns").await.text();
            lock.contains(&format!(r#""waiting":{waiting}"#)).then_some(()).ok_or(lock)
        })
        .await;
    };
    queue_has(0).await;
    let second = start(cluster, "lock cli/turns -- sh -c echo $QUORING_LOCK_TOKEN $QUORING_LEASE; exit 7");
    let impatient = Running::start(cluster, "lock cli/turns -- true");
    queue_has(2).await;
    impatient.signal(Signal::INT);
    impatient.ends().await.exits(130);
    first.signal(Signal::TERM);
    first.ends().await.exits(143);
    let second = finish(second, b"").await.exits(7);
    let (later, lease) = second.stdout.trim_end().split_once(' ').unwrap();
    assert!(later.parse::<u64>().unwrap() > token && second.stderr.is_empty(), "{second:?}");
    cluster.any().get(format!("/leases/{lease}")).await.is(404);
    run(cluster, "lock cli/turns -- ./no-such-program").await.fails(127, &["no-such-program"]);

    let mut terminal = Terminal::start(&server(cluster), "lock cli/turns -- sed s/ping/pong/");
    terminal.press("ping\r").await;
    terminal.until("pong").await;
    terminal.press("\x03").await;
    assert_eq!(terminal.ends().await.0, Some(130));

    // A shell stops its script only if its child has died of the signal.
    let mut interrupted = Running::start(cluster, "lock cli/turns -- sh -c echo started; exec sleep 200");
    interrupted.line().await;
    interrupted.signal(Signal::INT);
    assert_eq!(interrupted.child.wait().await.unwrap().signal(), Some(Signal::INT.as_raw()));
}

#[tokio::test]
async fn a_command_outlives_neither_its_lease_nor_its_parent() {
    let cluster = Cluster::shared().await;
    // The first `sleep` is an orphan, and deaf to SIGTERM.
    let script = "(trap '' TERM; sleep 200 & echo $!); echo $QUORING_LEASE; echo $$; exec sleep 200";
    let mut holder = Running::start(cluster, &format!("lock cli-lost -- sh -c {script}"));
    let (orphan, lease, command) = (holder.line().await, holder.line().await, holder.line().await);
    run(cluster, &format!("lease revoke {lease}")).await.exits(0);
    holder.ends().await.fails(1, &["cli-lost", "is lost"]);
    assert!(has_ended(&orphan) && has_ended(&command));

    let mut killed = Running::start(cluster, "lock cli-lost -- sh -c echo $$; exec sleep 200");
    let command = killed.line().await;
    killed.signal(Signal::KILL);
    eventually("the command ends", HEAL, async || has_ended(&command).then_some(()).ok_or("it runs".into()))
        .await;
}

#[tokio::test]
async fn a_lock_ends_with_its_command_although_sigchld_is_blocked() {
    let server = server(Cluster::shared().await);
    let mut blocking = Command::new("env");
    blocking.args(["--block-signal=CHLD", QUORING, "lock", "cli-blocked", "--server", &server]);
    let status = blocking.args(["--", "sh", "-c", "sleep 0.2; exit 7"]).kill_on_drop(true).status();
    assert_eq!(timeout(HEAL, status).await.expect("it ends").unwrap().code(), Some(7));
}

#[tokio::test]
async fn signals_reach_the_command_and_the_lock_outlasts_its_descendants() {
    let cluster = Cluster::shared().await;
    // The worker takes its time to stop, and its script dies at once.
    let worker = "(trap 'echo stopping; until [ -e cli-stop ]; do sleep 0.1; done; exit' TERM; echo $$; \
        while :; do sleep 0.1; done) &";
    let script = format!("trap 'echo rotated' USR1; {worker} until wait; do :; done");
    let mut holder = Running::start(cluster, &format!("lock cli-signals --grace 1ms -- sh -c {script}"));
    let script = Pid::from_raw(holder.line().await.parse().unwrap()).unwrap();
    holder.signal(Signal::USR1);
    assert_eq!(holder.line().await, "rotated");
    kill_process(script, Signal::KILL).unwrap();
    assert_eq!(holder.line().await, "stopping");
    run(cluster, "lock cli-signals --wait 1s -- true").await.fails(1, &["not granted"]);
    fs::write(cluster.dir.path().join("cli-stop"), "").unwrap();
    holder.ends().await.exits(137);
    run(cluster, "lock cli-signals -- true").await.exits(0);
}

#[tokio::test]
async fn an_export_leaves_out_the_cells_of_leases() {
    let cluster = Cluster::shared().await;
    let id = run(cluster, "lease grant --ttl 1h").await.exits(0).stdout;
    run(cluster, "put cli-export r plain a\u{2028}b").await.exits(0);
    run(cluster, &format!("put cli-export r leased v --lease {}", id.trim())).await.exits(0);
    let exported = run(cluster, "export - --table cli-export").await.exits(0);
    assert!(exported.stdout.lines().count() == 1 && exported.stdout.contains(r"a\u2028b"), "{exported:?}");
    assert!(exported.stderr.contains("left out 1 cell with a lease"), "{exported:?}");
}
