//! Nodes with a shared secret over loopback, and strangers between them.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use quoring_api::ids::{Incarnation, StoreId};
use quoring_core::config::{
    self,
    TlsMode::{self, Permissive, Required},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::Instant,
};
use uuid::Uuid;

use super::{
    CallError, Conn, ConnectionClass, Handler, Identity, Links, Reply, ReportedSeqs, Transport,
    hello::{self, Hello, Refusal, Welcome},
};
use crate::runtime::tls::SharedSecret;

const OLD: &str = "the-old-secret-of-the-nodes";
const NEW: &str = "the-new-secret-of-the-nodes";
const BODY: &[u8] = b"the body of a call";

/// Counts calls, and answers each with its body.
#[derive(Default)]
struct Echo(AtomicUsize);

impl Handler for Echo {
    fn dispatch(&self, _: &Arc<Conn>, _: u8, body: Bytes, reply: Reply) {
        self.0.fetch_add(1, Relaxed);
        reply.send(body);
    }
}

struct Node {
    links: Arc<Links>,
    calls: Arc<Echo>,
}

impl Node {
    fn new(secrets: &[&str], mode: TlsMode) -> Self {
        let secret = (!secrets.is_empty()).then(|| {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, secrets.join("\n")).unwrap();
            SharedSecret::open(&config::Secret { file: file.path().into(), mode }).unwrap()
        });
        let incarnation = Incarnation { id: 1, durable_seq: 1 };
        let me = Identity { cluster: None, node: None, store: StoreId(Uuid::new_v4()), incarnation };
        let (transport, calls) = (Transport::Tcp { tls: None, secret }, Arc::new(Echo::default()));
        Self { links: Links::over(transport, String::new(), me, calls.clone(), Arc::new(|| 1)).0, calls }
    }

    /// Makes a call to a host that gets the connection after the upgrade.
    async fn call(&self, host: impl AsyncFnOnce(TcpStream)) -> Result<Bytes, CallError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let answering = async {
            let (mut socket, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(socket.read_u8().await.unwrap());
            }
            socket.write_all(b"HTTP/1.1 101 Switching Protocols\r\n\r\n").await.unwrap();
            // A caller hangs up on a host that speaks first.
            socket.peek(&mut [0]).await.unwrap();
            host(socket).await;
        };
        let calling = async {
            let deadline = Instant::now() + Duration::from_secs(30);
            let conn = self.links.dial(&addr, ConnectionClass::Main, deadline).await?;
            let answer = conn.call(1, BODY.into())?.answer(deadline).await;
            conn.close();
            answer
        };
        tokio::join!(Box::pin(calling), Box::pin(answering)).0
    }

    /// Returns a stranger's connection to this node, after the upgrade.
    async fn connect(&self) -> TcpStream {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (links, (accepted, _)) = (self.links.clone(), listener.accept().await.unwrap());
        tokio::spawn(async move { links.accept_upgraded(accepted).await });
        socket
    }
}

/// Passes bytes between two connections until one ends. Returns what each has sent. `change` gets each piece
/// from the first one, and its offset.
async fn relay(mut a: TcpStream, mut b: TcpStream, change: impl Fn(usize, &mut [u8])) -> [Vec<u8>; 2] {
    let (mut from_a, mut from_b) = (Vec::new(), Vec::new());
    loop {
        let (at_a, at_b) = (from_a.len(), from_b.len());
        let is_open = tokio::select! {
            read = a.read_buf(&mut from_a) => {
                change(at_a, &mut from_a[at_a..]);
                matches!(read, Ok(1..)) && b.write_all(&from_a[at_a..]).await.is_ok()
            }
            read = b.read_buf(&mut from_b) => matches!(read, Ok(1..)) && a.write_all(&from_b[at_b..]).await.is_ok(),
        };
        if !is_open {
            return [from_a, from_b];
        }
    }
}

/// Returns what both sides send during a call.
async fn record(caller: &Node, callee: &Node) -> [Vec<u8>; 2] {
    let mut sent = Default::default();
    let answer =
        caller.call(async |socket| sent = relay(socket, callee.connect().await, |_, _| {}).await).await;
    assert_eq!(answer.unwrap(), BODY);
    sent
}

/// Sends bytes, and returns what comes back until the connection is closed or reset.
async fn exchange(mut socket: TcpStream, bytes: &[u8]) -> Vec<u8> {
    socket.write_all(bytes).await.unwrap();
    let mut answer = Vec::new();
    let _ = socket.read_to_end(&mut answer).await;
    answer
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

#[tokio::test]
async fn nodes_at_neighbouring_steps_of_a_change_talk_and_others_do_not() {
    let steps = [
        (Node::new(&[], Required), "++----"),
        (Node::new(&[OLD], Permissive), "++++--"),
        (Node::new(&[OLD], Required), "-+++--"),
        (Node::new(&[OLD, NEW], Required), "-++++-"),
        (Node::new(&[NEW, OLD], Required), "---+++"),
        (Node::new(&[NEW], Required), "----++"),
    ];
    for (caller, expected) in &steps {
        let mut found = String::new();
        for (callee, _) in &steps {
            let answer = caller.call(async |socket| callee.links.accept_upgraded(socket).await).await;
            found.push(if answer.is_ok() { '+' } else { '-' });
            assert_eq!(callee.calls.0.swap(0, Relaxed), usize::from(answer.is_ok()));
            if let Err(error) = answer {
                assert!(error.to_string().contains("secret_file"), "{found}: {error}");
            }
        }
        assert_eq!(found, *expected);
    }
}

#[tokio::test]
async fn a_stranger_neither_learns_an_identity_nor_fences_a_node() {
    for (mode, succeeds) in [(Permissive, true), (Required, false)] {
        let callee = Node::new(&[OLD], mode);
        let last = Incarnation { id: 2, durable_seq: 9 };
        let reported = ReportedSeqs { store: callee.links.identity().store, last, before: 0 };
        let from = (*Node::new(&[], mode).links.identity()).clone();
        let mut socket = callee.connect().await;
        let hello = Hello::new(from, String::new(), None, ConnectionClass::Main, Some(reported));
        hello::send(&mut socket, &hello).await.unwrap();
        hello::receive::<Welcome>(&mut socket).await.unwrap().unwrap_err();
        assert_eq!(callee.links.rolled_back_from().is_some(), succeeds);

        let caller = Node::new(&[OLD], mode);
        let (mut answers, mut told) = (Vec::new(), Vec::new());
        hello::send(&mut answers, &false).await.unwrap();
        hello::send(&mut answers, &Welcome::Err(Refusal::RolledBack(9))).await.unwrap();
        caller.call(async |socket| told = exchange(socket, &answers).await).await.unwrap_err();
        assert_eq!(caller.links.rolled_back_from().is_some(), succeeds);
        assert_eq!(contains(&told, caller.links.identity().store.0.as_bytes()), succeeds);
    }
}

#[tokio::test]
async fn a_replayed_or_reflected_proof_is_refused() {
    let (caller, callee) = (Node::new(&[OLD], Required), Node::new(&[OLD], Required));
    let [from_caller, from_callee] = record(&caller, &callee).await;
    assert!(from_caller.starts_with(&[0, 0, 0, 0, 22]) && from_callee.starts_with(&[1, 0, 0, 0, 1, 22]));

    exchange(callee.connect().await, &from_caller).await;
    let replayed = caller.call(async |socket| drop(exchange(socket, &from_callee).await)).await;
    assert!(matches!(replayed, Err(CallError::NotSent(_))), "{replayed:?}");

    // Each of two connections gets the node's challenge from the other one.
    let (mut one, mut other) = (callee.connect().await, callee.connect().await);
    for socket in [&mut one, &mut other] {
        assert!(hello::offer_secret(socket).await.unwrap());
    }
    relay(one, other, |_, _| {}).await;
    assert_eq!(callee.calls.0.load(Relaxed), 1);
}

#[tokio::test]
async fn a_called_host_that_relays_to_a_node_can_neither_read_nor_change_a_call() {
    let (caller, callee) = (Node::new(&[OLD], Required), Node::new(&[OLD], Required));
    let sent = record(&caller, &callee).await;
    let stores = [&caller, &callee].map(|node| node.links.identity().store.0);
    for hidden in [BODY, OLD.as_bytes(), stores[0].as_bytes(), stores[1].as_bytes()] {
        assert!(!contains(&sent.concat(), hidden));
    }
    let mut refused = 0;
    for changed in (0..sent[0].len()).rev().step_by(BODY.len()).take(8) {
        let change = |at, piece: &mut [u8]| {
            if let Some(byte) = changed.checked_sub(at).and_then(|at| piece.get_mut(at)) {
                *byte ^= 1;
            }
        };
        match caller.call(async |socket| drop(relay(socket, callee.connect().await, change).await)).await {
            Ok(answer) => assert_eq!(answer, BODY),
            Err(_) => refused += 1,
        }
    }
    assert!(refused > 0);
}

#[tokio::test]
async fn a_secret_is_the_same_however_its_file_is_saved() {
    let (clean, marked) =
        (Node::new(&[OLD], Required), Node::new(&[&format!("\u{feff}{OLD}\r{NEW}\r")], Required));
    for (caller, callee) in [(&clean, &marked), (&marked, &clean)] {
        assert_eq!(
            caller.call(async |socket| callee.links.accept_upgraded(socket).await).await.unwrap(),
            BODY
        );
    }
}
