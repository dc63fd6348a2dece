//! Handshakes between nodes and clients over loopback.

use std::{fs, path::Path, time::Duration};

use quoring_core::config::ClientAuth;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
    time::Instant,
};

use super::*;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Writes an authority, `ca.pem`, and a certificate for a node at 127.0.0.1, `node.pem`.
fn make(dir: &Path) -> Authority {
    let issued = Authority::create("test", 3 * DAY).unwrap();
    issued.write(dir, "ca", true).unwrap();
    let authority = Authority::read(&issued).unwrap();
    authority.issue_node(&["127.0.0.1".to_owned()], DAY).unwrap().write(dir, "node", true).unwrap();
    authority
}

fn settings(dir: &Path, name: &str, mode: TlsMode) -> config::Tls {
    let file = |name: String| dir.join(name);
    let (cert, key, ca) = (file(format!("{name}.pem")), file(format!("{name}.key")), file("ca.pem".into()));
    config::Tls { cert, key, ca, client_auth: ClientAuth::Off, mode }
}

fn open(dir: &Path, mode: TlsMode) -> Arc<Tls> {
    Tls::open(settings(dir, "node", mode), "127.0.0.1:1".parse().unwrap()).unwrap()
}

async fn accept(node: &Tls, listener: &TcpListener) -> io::Result<Accepted> {
    let (socket, _) = listener.accept().await?;
    node.accept(first_byte(&socket).await?, socket).await
}

/// Connects one node to another. Returns what both sides have.
async fn connect(from: &Tls, to: &Tls) -> (io::Result<Option<NodeStream>>, io::Result<Accepted>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let calling = async { from.connect(&addr.to_string(), TcpStream::connect(addr).await.unwrap()).await };
    let answering = async { accept(to, &listener).await };
    tokio::join!(calling, answering)
}

#[tokio::test]
async fn nodes_check_each_others_host() {
    let dir = tempfile::tempdir().unwrap();
    make(dir.path());
    let node = open(dir.path(), TlsMode::Required);
    let (Ok(Some(_)), Ok(Accepted::Node(called))) = connect(&node, &node).await else {
        panic!("they do not connect");
    };
    called.check_host("127.0.0.1:7001").unwrap();
    let why = called.check_host("127.0.0.2:7001").unwrap_err();
    assert!(why.contains("127.0.0.2"), "{why}");
}

#[tokio::test]
async fn the_first_key_share_and_cipher_of_a_caller_are_taken() {
    let dir = tempfile::tempdir().unwrap();
    make(dir.path());
    let node = open(dir.path(), TlsMode::Required);
    let stream = connect(&node, &node).await.0.unwrap().unwrap().into_stream();
    let (_, session) = stream.get_ref();
    assert_eq!(session.negotiated_key_exchange_group().unwrap().name(), rustls::NamedGroup::X25519);
    let cipher = session.negotiated_cipher_suite().unwrap().suite();
    assert_eq!(cipher, rustls::CipherSuite::TLS13_AES_128_GCM_SHA256);
    assert_eq!(session.handshake_kind(), Some(HandshakeKind::Full));
}

#[tokio::test]
async fn a_node_of_another_authority_is_refused_by_both_sides() {
    let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    make(one.path());
    make(other.path());
    let (one, other) = (open(one.path(), TlsMode::Required), open(other.path(), TlsMode::Permissive));
    for (from, to) in [(&one, &other), (&other, &one)] {
        let (called, accepted) = connect(from, to).await;
        assert!(called.is_err() && accepted.is_err(), "never without TLS either");
    }
}

#[tokio::test]
async fn a_caller_that_trusts_a_node_is_not_trusted_for_it() {
    let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    make(one.path());
    make(other.path());
    let both = [&one, &other].map(|dir| fs::read_to_string(dir.path().join("ca.pem")).unwrap()).concat();
    fs::write(other.path().join("ca.pem"), both).unwrap();
    let (one, other) = (open(one.path(), TlsMode::Required), open(other.path(), TlsMode::Required));
    assert!(connect(&other, &one).await.1.is_err());
}

#[test]
fn an_error_never_quotes_a_key() {
    let dir = tempfile::tempdir().unwrap();
    make(dir.path());
    let key = dir.path().join("node.key");
    let one_line = fs::read_to_string(&key).unwrap().replace('\n', " ");
    fs::write(&key, one_line).unwrap();
    let settings = settings(dir.path(), "node", TlsMode::Required);
    let ends = "holds no private key in PEM format";
    let error = Tls::open(settings.clone(), "127.0.0.1:1".parse().unwrap()).unwrap_err().to_string();
    assert!(error.ends_with(ends), "{error}");
    let files = ClientFiles { ca: Some(&settings.ca), identity: Some((&settings.cert, &key)) };
    let error = client_config(files).unwrap_err().to_string();
    assert!(error.ends_with(ends), "{error}");
}

#[tokio::test]
async fn a_certificate_of_a_client_makes_no_node() {
    let dir = tempfile::tempdir().unwrap();
    let authority = make(dir.path());
    authority.issue_client("127.0.0.1", DAY).unwrap().write(dir.path(), "client", true).unwrap();
    let refused =
        Tls::open(settings(dir.path(), "client", TlsMode::Required), "127.0.0.1:1".parse().unwrap());
    assert!(refused.unwrap_err().to_string().contains("no certificate for this node"));
}

#[tokio::test]
async fn only_the_permissive_mode_does_without() {
    let dir = tempfile::tempdir().unwrap();
    make(dir.path());
    for mode in [TlsMode::Required, TlsMode::Permissive] {
        let node = open(dir.path(), mode);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let asking = async {
            let mut socket = TcpStream::connect(addr).await.unwrap();
            tokio::io::AsyncWriteExt::write_all(&mut socket, b"GET / HTTP/1.1").await.unwrap();
            socket
        };
        let (_socket, accepted) = tokio::join!(asking, async { accept(&node, &listener).await.unwrap() });
        match mode {
            TlsMode::Required => assert!(matches!(accepted, Accepted::Refused(_))),
            TlsMode::Permissive => assert!(matches!(accepted, Accepted::Plain(_))),
        }

        // The other side answers as a node without TLS does.
        let answering = async {
            let (mut socket, _) = listener.accept().await.unwrap();
            tokio::io::AsyncWriteExt::write_all(&mut socket, b"HTTP/1.1 400 Bad Request\r\n\r\n")
                .await
                .unwrap();
        };
        let (socket, name) = (TcpStream::connect(addr).await.unwrap(), addr.to_string());
        let (called, ()) = tokio::join!(node.connect(&name, socket), answering);
        match mode {
            TlsMode::Required => assert!(called.is_err()),
            TlsMode::Permissive => assert!(matches!(called, Ok(None))),
        }
    }
}

#[test]
fn files_are_taken_over_as_a_whole() {
    let dir = tempfile::tempdir().unwrap();
    let authority = make(dir.path());
    let node = open(dir.path(), TlsMode::Required);
    let before = node.expires_in_seconds(Duration::ZERO);
    assert_eq!(node.reload(), Ok(false));
    let later = authority.issue_node(&["127.0.0.1".to_owned()], 2 * DAY).unwrap();
    fs::write(dir.path().join("node.pem"), &later.certificate).unwrap();
    assert!(node.reload().unwrap_err().to_string().contains("does not belong"));
    assert_eq!(node.expires_in_seconds(Duration::ZERO), before);
    later.write(dir.path(), "node", true).unwrap();
    assert_eq!(node.reload(), Ok(true));
    assert!(node.expires_in_seconds(Duration::ZERO) > before);
}

/// Returns a client's first record.
fn client_hello() -> Vec<u8> {
    let config = Arc::new(client_config(ClientFiles::default()).unwrap());
    let mut record = Vec::new();
    rustls::ClientConnection::new(config, server_name("a:1").unwrap())
        .unwrap()
        .write_tls(&mut record)
        .unwrap();
    record
}

fn record(kind: u8, content: &[u8]) -> Vec<u8> {
    [&[kind, 3, 3][..], &u16::try_from(content.len()).unwrap().to_be_bytes(), content].concat()
}

/// rustls has these limits; the test keeps a later version from losing them unnoticed.
#[tokio::test]
async fn tricks_with_records_end_the_handshake_at_once() {
    let dir = tempfile::tempdir().unwrap();
    make(dir.path());
    let node = open(dir.path(), TlsMode::Permissive);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    for (trick, bytes) in [
        ("a record of 64 KiB", vec![22, 3, 3, 255, 255]),
        ("a message of 16 MiB", record(22, &[1, 255, 255, 255])),
        ("empty records", record(22, &[]).repeat(100)),
        ("a byte a record", [record(22, &[1, 0, 255, 0]), record(22, &[0]).repeat(12_000)].concat()),
        ("data within a message", [record(22, &[1, 0, 1, 0]), record(23, b"GET /")].concat()),
        ("changes of the cipher", [client_hello(), record(20, &[1]).repeat(2_000)].concat()),
        ("warnings", [client_hello(), record(21, &[1, 90]).repeat(2_000)].concat()),
        ("early data", [client_hello(), record(23, &[0; 100]).repeat(100)].concat()),
    ] {
        let mut socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (_, accepted) = tokio::join!(socket.write_all(&bytes), accept(&node, &listener));
        assert!(accepted.is_err_and(|error| error.kind() != io::ErrorKind::TimedOut), "{trick}");
    }
}

#[tokio::test]
async fn stalled_handshakes_are_bounded_and_end() {
    let dir = tempfile::tempdir().unwrap();
    make(dir.path());
    let node = open(dir.path(), TlsMode::Required);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    // The clock stands still while a blocking task runs.
    tokio::time::pause();
    let (resume, resumed) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || resumed.recv());
    let (hello, began) = (client_hello(), Instant::now());
    let stall = async |host: u8| {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, host], 0).into()).unwrap();
        let mut socket = socket.connect(listener.local_addr().unwrap()).await.unwrap();
        socket.write_all(&hello).await.unwrap();
        let (node, (accepted, _)) = (node.clone(), listener.accept().await.unwrap());
        (socket, tokio::spawn(async move { node.accept(HANDSHAKE_RECORD, accepted).await.err() }))
    };
    let mut stalled = Vec::new();
    for _ in 0..handshakes::MAX_HANDSHAKES_PER_ADDRESS {
        let (mut socket, task) = stall(1).await;
        socket.read_u8().await.unwrap();
        stalled.push((socket, task));
    }
    let (mut waiting, task) = stall(1).await;
    stall(2).await.0.read_u8().await.expect("another address is answered");
    assert!(waiting.try_read(&mut [0]).is_err());
    tokio::time::advance(2 * handshakes::HANDSHAKE_TURN).await;
    waiting.read_u8().await.expect("its turn has come");
    drop(resume);
    assert_eq!(task.await.unwrap().unwrap().kind(), io::ErrorKind::TimedOut);
    assert_eq!(began.elapsed().as_secs(), TLS_HANDSHAKE_TIMEOUT.as_secs());
}
