//! Commands without `--server`, beside a `cluster.toml`.

use std::{fs, net::TcpListener};

use rustix::process::{Pid, Signal, kill_process};

use super::down::Local;
use crate::harness::{HEAL, eventually};

#[tokio::test]
async fn commands_use_the_nodes_and_the_ca_of_the_file_while_its_first_node_hangs_or_is_dead() {
    let local = Local::new("beside", 3, 1).await;
    let run = async |line: &str| local.run(&line.split(' ').collect::<Vec<_>>()).await;
    run("up --tls --wait").await.exits(0);
    run("put greeting hello").await.exits(0);
    let (dir, port) = (local.dir.path(), local.ports[0]);
    let pid = fs::read_to_string(dir.join(format!("data/coordinator-{port}/node.pid"))).unwrap();
    let pid = Pid::from_raw(pid.trim().parse().unwrap()).unwrap();

    kill_process(pid, Signal::STOP).unwrap();
    let (read, check) = (run("get greeting").await, run("health --check safe-to-stop --timeout 1s").await);
    kill_process(pid, Signal::KILL).unwrap();
    assert_eq!(read.exits(0).stdout, "hello");
    check.fails(1, &[&port.to_string()]);

    let bind = async || TcpListener::bind(("127.0.0.1", port)).map_err(|error| error.to_string());
    drop(eventually("the port is free", HEAL, bind).await);
    for line in ["put a b", "list", "export", "events", "debug report.tgz", "health", "settings"] {
        run(line).await.exits(0);
    }
    run("bench put --ops 10 --connections 4 --warmup 0s").await.exits(0);
    run("health --check caught-up").await.fails(1, &["--server"]);
    run(&format!("get greeting --server 127.0.0.1:{port}")).await.exits(1);
    run("cert ca --dir other").await.exits(0);
    run("get greeting --ca other/ca.pem").await.fails(1, &["certificate"]);
    local.down().await;
}
