//! Certificates that are no good, at a node's start, from a client and from another node; and key material.

use std::{fs, path::Path, sync::Arc};

use quoring::runtime::tls::{ClientFiles, client_config, server_name};
use rustls::{ClientConfig, HandshakeKind};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::harness::{
    Cluster, HEAL, Node, Process, Spec, WallClock, Workdir, eventually, free_port, quoring, set_authority,
};

const DAY_SECONDS: i64 = 24 * 3600;

/// Makes two authorities, in `one` and `two`. Each has a node's certificate for 10 days and a client's for 1.
/// `both.pem` trusts both.
async fn make(dir: &Path) {
    for name in ["one", "two"] {
        for what in [&["ca"][..], &["node", "127.0.0.1", "--days=10"], &["client", "alice", "--days=1"]] {
            quoring(dir, &[&["cert"], what, &["--dir", name]].concat()).await.exits(0);
        }
    }
    let both = ["one/ca.pem", "two/ca.pem"].map(|file| fs::read(dir.join(file)).unwrap());
    fs::write(dir.join("both.pem"), both.concat()).unwrap();
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    fs::write(dir.join("self.pem"), own.cert.pem()).unwrap();
    fs::write(dir.join("self.key"), own.signing_key.serialize_pem()).unwrap();
}

async fn until_logged(log: &Path, part: &str) {
    eventually(part, HEAL, async || {
        let log = fs::read_to_string(log).unwrap();
        if log.contains(part) { Ok(()) } else { Err(log) }
    })
    .await;
}

fn serve(dir: &Path, clock: &WallClock, port: u16, [cert, key, ca]: [&str; 3]) -> Process {
    let args = format!(
        "serve {port} data --tls-cert={cert} --tls-key={key} --tls-ca={ca} --tls-client-auth=required"
    );
    let args: Vec<_> = args.split(' ').collect();
    Process::quoring_with_prefix(&clock.command_prefix(), &args, dir, &dir.join("log")).unwrap()
}

/// Returns a connection over which the node has answered.
async fn connect(port: u16, config: &Arc<ClientConfig>) -> std::io::Result<TlsStream<TcpStream>> {
    let addr = format!("127.0.0.1:{port}");
    let (name, socket) = (server_name(&addr)?, TcpStream::connect(&addr).await?);
    let mut stream = TlsConnector::from(config.clone()).connect(name, socket).await?;
    probe(&mut stream).await.map(|()| stream)
}

async fn probe(stream: &mut TlsStream<TcpStream>) -> std::io::Result<()> {
    stream.write_all(b"HEAD /healthz HTTP/1.1\r\nhost: localhost\r\n\r\n").await?;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await?);
    }
    Ok(())
}

#[tokio::test]
async fn a_node_with_bad_files_or_a_wrong_clock_says_so_and_touches_nothing() {
    let work = Workdir::new("bad-certificates");
    let (dir, clock) = (work.path(), WallClock::new(work.path()));
    make(dir).await;
    let good @ [cert, key, ca] = ["one/node.pem", "one/node.key", "one/ca.pem"];
    for (whole, cut) in [(cert, "cut.pem"), (key, "cut.key"), ("both.pem", "cut-ca.pem")] {
        let whole = fs::read(dir.join(whole)).unwrap();
        fs::write(dir.join(cut), &whole[..whole.len() * 3 / 4]).unwrap();
    }
    for (files, days_ahead, why) in [
        (good, 11, "renew it, or set the clock"),
        (good, -1, "is valid only from"),
        (["self.pem", "self.key", ca], 0, "no trusted authority"),
        (["two/node.pem", "two/node.key", ca], 0, "no trusted authority"),
        ([ca, "one/ca.key", ca], 0, "is that of an authority"),
        (["cut.pem", key, ca], 0, "cut.pem: is truncated"),
        ([cert, key, "cut-ca.pem"], 0, "cut-ca.pem: is truncated"),
        ([cert, "cut.key", ca], 0, "cut.key: holds no private key"),
    ] {
        clock.is_ahead(days_ahead * DAY_SECONDS);
        assert_eq!(serve(dir, &clock, free_port(), files).wait(HEAL).await.code(), Some(1), "{why}");
        let said = fs::read_to_string(dir.join("log")).unwrap();
        assert!(said.lines().last().unwrap().contains(why) && !dir.join("data").exists(), "{why}: {said}");
    }
}

#[tokio::test]
async fn a_client_is_served_only_while_its_certificate_is_good() {
    let work = Workdir::new("bad-clients");
    let (dir, clock, port) = (work.path(), WallClock::new(work.path()), free_port());
    make(dir).await;
    let node = serve(dir, &clock, port, ["one/node.pem", "one/node.key", "both.pem"]);
    until_logged(&dir.join("log"), "listening").await;
    let of_process = |file| fs::read_to_string(format!("/proc/{}/{file}", node.pid())).unwrap();
    assert_eq!(of_process("coredump_filter").trim(), "00000000");
    let limits = of_process("limits").split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(limits.contains("core file size 0 0"), "{limits}");

    let is_told = async |flags: &str, why: &str| {
        let args = format!("get a --server=https://127.0.0.1:{port} {flags}");
        quoring(dir, &args.split(' ').collect::<Vec<_>>()).await.fails(1, &[why]);
    };
    is_told("--ca=one/ca.pem --cert=self.pem --key=self.key", "does not trust").await;
    until_logged(&dir.join("log"), "no trusted authority").await;
    is_told("--ca=one/ca.pem", "--cert").await;
    is_told("--ca=two/ca.pem", "no trusted authority").await;

    let [kept, revoked] = ["one", "two"].map(|name| {
        let [cert, key] = ["alice.pem", "alice.key"].map(|file| dir.join(name).join(file));
        let files = ClientFiles { ca: Some(&dir.join("one/ca.pem")), identity: Some((&cert, &key)) };
        Arc::new(client_config(files).unwrap())
    });
    let (mut stays, mut ends) = (connect(port, &kept).await.unwrap(), connect(port, &revoked).await.unwrap());
    fs::copy(dir.join("one/ca.pem"), dir.join("both.pem")).unwrap();
    node.signal(rustix::process::Signal::HUP);
    timeout(HEAL, ends.read_u8()).await.expect("it is closed").unwrap_err();
    probe(&mut stays).await.unwrap();
    connect(port, &revoked).await.unwrap_err();

    // A session ticket from shortly before the certificate's end does not outlast it.
    clock.is_ahead(DAY_SECONDS - 900);
    connect(port, &kept).await.unwrap();
    let resumed = connect(port, &kept).await.unwrap();
    assert_eq!(resumed.get_ref().1.handshake_kind(), Some(HandshakeKind::Resumed));
    clock.is_ahead(DAY_SECONDS + 900);
    connect(port, &kept).await.unwrap_err();
    is_told("--ca=one/ca.pem --cert=one/alice.pem --key=one/alice.key", "expired").await;
}

#[tokio::test]
async fn a_node_whose_authority_is_removed_loses_its_connections() {
    let mut cluster = Cluster::unstarted("revoked-authority", Spec::one()).await;
    let dir = cluster.dir.path().to_owned();
    make(&dir).await;
    let only_one = fs::read(dir.join("one/ca.pem")).unwrap();
    for (node, name) in cluster.nodes.iter_mut().zip(["one", "two"]) {
        fs::copy(dir.join("both.pem"), dir.join(name).join("ca.pem")).unwrap();
        node.set_tls(&dir.join(name), Some("required"));
        set_authority(node.port, Some(&dir.join("both.pem")));
    }
    cluster.restart_all().await;
    let [coordinator, worker]: &[Node; 2] = cluster.nodes.as_slice().try_into().unwrap();
    fs::write(dir.join("one/ca.pem"), only_one).unwrap();
    until_logged(&coordinator.log, "no trusted authority").await;
    let (at_coordinator, at_worker) =
        tokio::join!(coordinator.http().put("/kv/a", "a"), worker.http().get("/workers"));
    assert_eq!((at_coordinator.status, at_worker.status), (503, 503));
}
