//! The ZooKeeper driver against a small server over real sockets: znodes are created when they are missing,
//! errors keep the session, and a lost connection moves the client to the next server.

use std::collections::BTreeMap;

use bytes::{Buf as _, BufMut as _};
use quoring_api::error::Outcome;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};

use super::{
    zookeeper::ZooKeeper,
    zookeeper_messages::{
        CLOSE_SESSION, CREATE, GET_DATA, MULTI, NO_NODE, NODE_EXISTS, OK, PING, PING_XID, SET_DATA, SYNC,
        push_sized,
    },
};
use crate::tools::bench::{
    data::key_name,
    stats::{Cause, Success},
};

/// The session timeout that the server grants, in ms.
const TIMEOUT_MS: i32 = 30;

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

/// Reads a frame; `None` at the end of the connection.
async fn read_frame(stream: &mut TcpStream) -> Option<Vec<u8>> {
    let length = stream.read_u32().await.ok()?;
    let mut frame = vec![0; length as usize];
    stream.read_exact(&mut frame).await.unwrap();
    Some(frame)
}

async fn write_frame(stream: &mut TcpStream, write: impl FnOnce(&mut Vec<u8>)) {
    let mut frame = Vec::new();
    push_sized(&mut frame, write);
    stream.write_all(&frame).await.unwrap();
}

/// Accepts a connection and its session.
async fn accept(listener: &TcpListener) -> TcpStream {
    let (mut stream, _) = listener.accept().await.unwrap();
    assert_eq!(read_frame(&mut stream).await.unwrap().len(), 45);
    write_frame(&mut stream, |to| {
        to.put_i32(0);
        to.put_i32(TIMEOUT_MS);
        to.put_i64(1);
        push_sized(to, |to| to.put_bytes(0, 16));
        to.put_u8(0);
    })
    .await;
    stream
}

fn take_text(from: &mut &[u8]) -> String {
    let length = from.get_u32() as usize;
    String::from_utf8(from.copy_to_bytes(length).to_vec()).unwrap()
}

type Znodes = BTreeMap<String, String>;

/// Applies a write whose code was taken from `from`, and returns its error code.
fn write(znodes: &mut Znodes, code: i32, from: &mut &[u8]) -> i32 {
    let (path, value) = (take_text(from), take_text(from));
    let rest = if code == CREATE { 4 + 4 + 9 + 10 + 4 } else { 4 };
    from.advance(rest);
    match (code, znodes.contains_key(&path)) {
        (CREATE, true) => NODE_EXISTS,
        (SET_DATA, false) => NO_NODE,
        _ => {
            znodes.insert(path, value);
            OK
        }
    }
}

/// Applies all writes of a `multi` or none, and returns the body of its response.
fn write_all(znodes: &mut Znodes, mut from: &[u8]) -> Vec<u8> {
    let (mut changed, mut results) = (znodes.clone(), Vec::new());
    loop {
        let (code, is_end, _) = (from.get_i32(), from.get_u8(), from.get_i32());
        if is_end == 1 {
            break;
        }
        results.push((code, write(&mut changed, code, &mut from)));
    }
    let is_applied = results.iter().all(|(_, error)| *error == OK);
    let mut body = Vec::new();
    for (code, error) in results {
        body.put_i32(if is_applied { code } else { -1 });
        body.put_u8(0);
        body.put_i32(error);
        match code {
            _ if !is_applied => body.put_i32(error),
            CREATE => push_sized(&mut body, |to| to.put_slice(b"/path")),
            _ => body.put_bytes(0, 68),
        }
    }
    body.put_slice(&[0xFF, 0xFF, 0xFF, 0xFF, 1, 0xFF, 0xFF, 0xFF, 0xFF]);
    if is_applied {
        *znodes = changed;
    }
    body
}

/// Serves a session until it ends or until a write of "lost". Returns the codes of its requests.
async fn serve(mut stream: TcpStream, znodes: &mut Znodes) -> Vec<i32> {
    let mut codes = Vec::new();
    while let Some(frame) = read_frame(&mut stream).await {
        let mut from = frame.as_slice();
        let (xid, code) = (from.get_i32(), from.get_i32());
        codes.push(code);
        let (mut error, mut body) = (OK, Vec::new());
        match code {
            CREATE | SET_DATA => error = write(znodes, code, &mut from),
            MULTI => body = write_all(znodes, from),
            GET_DATA if !znodes.contains_key(&take_text(&mut from)) => error = NO_NODE,
            PING => assert_eq!(xid, PING_XID),
            CLOSE_SESSION => break,
            _ => {}
        }
        if znodes.values().any(|value| value == "lost") {
            break;
        }
        write_frame(&mut stream, |to| {
            to.put_i32(xid);
            to.put_i64(9);
            to.put_i32(error);
            to.put_slice(&body);
        })
        .await;
    }
    codes
}

#[tokio::test]
async fn znodes_are_created_once_and_then_written() {
    let (listener, address) = listen().await;
    let mut znodes = Znodes::new();
    let served = async { serve(accept(&listener).await, &mut znodes).await };
    let asked = async {
        let mut zookeeper = ZooKeeper::new(vec![address.parse().unwrap()], 0);
        zookeeper.connect().await.unwrap();
        assert_eq!(zookeeper.get(1).await, Ok(Success { absent: true, cells: 0 }));
        assert_eq!(zookeeper.put(1, b"a").await, Ok(Success::default()));
        assert_eq!(zookeeper.put(1, b"b").await, Ok(Success::default()));
        assert_eq!(zookeeper.get(1).await, Ok(Success::default()));
        // None exists, then all, then some.
        for cells in [[(2, "c"), (3, "c")], [(2, "d"), (3, "d")], [(3, "e"), (4, "e")]] {
            let written = zookeeper.batch(cells.into_iter()).await;
            assert_eq!(written, Ok(Success { absent: false, cells: 2 }));
        }
        assert!(zookeeper.traffic.sent_bytes > 500 && zookeeper.traffic.received_bytes > 200);
    };
    let (codes, ()) = tokio::join!(served, asked);
    let expected = [
        &[CREATE, SYNC, GET_DATA, SET_DATA, CREATE, SET_DATA, SYNC, GET_DATA][..],
        &[MULTI, MULTI, MULTI, MULTI, MULTI, SET_DATA, SET_DATA, CREATE, CLOSE_SESSION],
    ];
    assert_eq!(codes, expected.concat());
    let found: Vec<_> = znodes.values().map(String::as_str).collect();
    assert_eq!(found, ["", "b", "d", "e", "e"]);
    assert!(znodes.contains_key(&format!("/bench/{}", key_name(4))));
}

#[tokio::test]
async fn idle_session_is_kept_by_pings() {
    let (listener, address) = listen().await;
    let mut znodes = Znodes::new();
    let served = async {
        let mut stream = accept(&listener).await;
        let mut pings = 0;
        while pings < 3 {
            let frame = read_frame(&mut stream).await.unwrap();
            let is_ping = frame.ends_with(&PING.to_be_bytes());
            pings += i32::from(is_ping);
            write_frame(&mut stream, |to| {
                to.put_slice(&frame[..4]);
                to.put_bytes(0, 12);
            })
            .await;
        }
        stream
    };
    let mut zookeeper = ZooKeeper::new(vec![address.parse().unwrap()], 0);
    let connected = async {
        zookeeper.connect().await.unwrap();
        match zookeeper.keep_alive().await {}
    };
    let stream = tokio::select! {
        stream = served => stream,
        never = connected => never,
    };
    // The responses to the pings are skipped.
    let (codes, done) = tokio::join!(serve(stream, &mut znodes), async {
        let done = zookeeper.put(1, b"a").await;
        drop(zookeeper);
        done
    });
    assert_eq!(done, Ok(Success::default()));
    assert_eq!(codes, [SET_DATA, CREATE, CLOSE_SESSION]);
}

#[tokio::test]
async fn lost_connection_moves_the_client_to_the_next_server() {
    let ((one, first), (other, second)) = (listen().await, listen().await);
    let mut zookeeper = ZooKeeper::new(vec![first.parse().unwrap(), second.parse().unwrap()], 0);
    let (mut znodes, mut others) = (Znodes::new(), Znodes::new());
    let served = async {
        serve(accept(&one).await, &mut znodes).await;
        serve(accept(&other).await, &mut others).await
    };
    let asked = async {
        let failure = zookeeper.put(1, b"lost").await.unwrap_err();
        assert_eq!((failure.cause, failure.outcome), (Cause::Broken, Outcome::Unknown));
        assert_eq!(failure.detail, "the server closed the connection");
        assert_eq!(zookeeper.get(1).await, Ok(Success { absent: true, cells: 0 }));
        drop(zookeeper);
    };
    let (codes, ()) = tokio::join!(served, asked);
    assert_eq!(codes, [SYNC, GET_DATA, CLOSE_SESSION]);
}

#[tokio::test]
async fn server_without_a_session_is_one_sentence() {
    for (said, part) in [
        ("", "the server closed the connection: it has no quorum, or too many clients (maxClientCnxns)"),
        ("HTTP/1.1 400 Bad Request\r\n\r\n", "the server does not speak ZooKeeper's protocol"),
    ] {
        let (listener, address) = listen().await;
        let served = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            read_frame(&mut stream).await.unwrap();
            stream.write_all(said.as_bytes()).await.unwrap();
        };
        let mut zookeeper = ZooKeeper::new(vec![address.parse().unwrap()], 0);
        let (connected, ()) = tokio::join!(zookeeper.connect(), served);
        let failure = connected.unwrap_err();
        assert_eq!((failure.cause, failure.outcome), (Cause::Connect, Outcome::None));
        assert!(failure.detail.contains(part), "{}", failure.detail);
    }
}
