//! Workers that join from far away, over TCP. `tests/sim/distance.rs` has the other operations.

use std::{fs, time::Duration};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::mpsc,
    time::{Instant, sleep_until},
};

use crate::harness::{Cluster, HEAL, Node, Role, Spec, eventually, free_port, quoring, set_authority};

/// The longest round trip that the manual allows.
const ROUND_TRIP: Duration = Duration::from_millis(400);

/// Returns the address of a relay to a port. The relay runs until the test ends.
pub(super) async fn relay(port: u16, round_trip: Duration) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((caller, _)) = listener.accept().await {
            // The relay makes up for TCP's handshake, which has passed without delay.
            let established = Instant::now() + round_trip;
            tokio::spawn(async move {
                sleep_until(established).await;
                let Ok(callee) = TcpStream::connect(("127.0.0.1", port)).await else { return };
                let caller = caller.into_split();
                let callee = callee.into_split();
                tokio::join!(
                    pass(caller.0, callee.1, round_trip / 2),
                    pass(callee.0, caller.1, round_trip / 2)
                );
            });
        }
    });
    addr
}

/// Passes bytes on after a delay.
async fn pass(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, delay: Duration) {
    let (sender, mut in_flight) = mpsc::channel::<(Instant, Vec<u8>)>(1_024);
    let read = async move {
        let mut bytes = Vec::with_capacity(1 << 16);
        while from.read_buf(&mut bytes).await.is_ok_and(|count| count > 0)
            && sender.send((Instant::now() + delay, bytes.clone())).await.is_ok()
        {
            bytes.clear();
        }
    };
    let write = async move {
        let _ = to.as_ref().set_nodelay(true);
        while let Some((due, bytes)) = in_flight.recv().await {
            sleep_until(due).await;
            if to.write_all(&bytes).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(read, write);
}

/// Creates a worker that is far from the only node of a cluster. The coordinators' call takes `back`.
async fn distant_worker(cluster: &Cluster, back: Duration) -> Node {
    let port = free_port();
    let seed = relay(cluster.nodes[0].port, ROUND_TRIP).await;
    let advertised = relay(port, back).await;
    Node::new(cluster.dir.path(), Role::Worker, port, &seed, &["--advertise", &advertised])
}

async fn until_joined(cluster: &Cluster, worker: &Node) {
    eventually("the worker joins", HEAL, async || {
        let status = cluster.status().await?;
        if status["workers"].as_array().unwrap().len() == 2 { Ok(()) } else { Err(worker.log_tail()) }
    })
    .await;
}

#[tokio::test]
async fn a_distant_worker_joins_with_a_secret() {
    let spec = Spec { nodes: 1, settings: "secret_file = \"secret\"", ..Spec::both_roles() };
    let cluster = Cluster::unstarted("distant-secret", spec).await;
    fs::write(cluster.dir.path().join("secret"), "4f1d0c6a8be27395a1c0d7e6f5b49382").unwrap();
    cluster.restart_all().await;
    let mut worker = distant_worker(&cluster, ROUND_TRIP).await;
    worker.set_secret("secret", "required");
    worker.start();
    until_joined(&cluster, &worker).await;
}

#[tokio::test]
async fn a_distant_worker_joins_with_tls() {
    let mut cluster = Cluster::unstarted("distant-tls", Spec { nodes: 1, ..Spec::both_roles() }).await;
    let tls = cluster.dir.path().join("tls");
    for args in [&["cert", "ca"][..], &["cert", "node", "127.0.0.1"]] {
        quoring(cluster.dir.path(), args).await.exits(0);
    }
    cluster.nodes[0].set_tls(&tls, Some("required"));
    set_authority(cluster.nodes[0].port, Some(&tls.join("ca.pem")));
    cluster.restart_all().await;
    let mut worker = distant_worker(&cluster, ROUND_TRIP).await;
    worker.set_tls(&tls, Some("required"));
    worker.start();
    until_joined(&cluster, &worker).await;
}

#[tokio::test]
async fn a_worker_that_is_too_far_away_is_not_told_to_change_its_address() {
    let cluster = Cluster::start("too-distant", Spec { nodes: 1, ..Spec::both_roles() }).await;
    let worker = distant_worker(&cluster, 4 * ROUND_TRIP).await;
    worker.start();
    let log = eventually("the worker says why", HEAL, async || {
        let log = fs::read_to_string(&worker.log).unwrap();
        if log.contains("round trip may take at most 400 ms") { Ok(log) } else { Err(log) }
    })
    .await;
    assert!(!log.contains("with an --advertise"), "{log}");
}
