//! Servers that close connections: clients switch to another server and send nothing twice.

use quoring_api::error::Outcome;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};

use super::http1::Http;
use crate::tools::bench::stats::{Cause, Success};

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

/// Reads one request, which has a body of one byte, and returns that byte.
async fn read_request(stream: &mut TcpStream) -> u8 {
    let mut asked = Vec::new();
    loop {
        assert!(stream.read_buf(&mut asked).await.unwrap() > 0, "no request: {asked:?}");
        if let Some(end) = asked.windows(4).position(|four| four == b"\r\n\r\n")
            && asked.len() == end + 5
        {
            return asked[end + 4];
        }
    }
}

async fn respond(stream: &mut TcpStream, header: &str) {
    stream
        .write_all(format!("HTTP/1.1 200 OK\r\n{header}content-length: 0\r\n\r\n").as_bytes())
        .await
        .unwrap();
}

#[tokio::test]
async fn closed_connection_moves_the_client_to_the_next_server() {
    let ((one, first), (other, second)) = (listen().await, listen().await);
    let mut http = Http::new(vec![first.parse().unwrap(), second.parse().unwrap()], 0, None, None);
    let served = async {
        let (mut stream, _) = one.accept().await.unwrap();
        assert_eq!(read_request(&mut stream).await, b'1');
        respond(&mut stream, "connection: close\r\n").await;
        // The first server gets no further request, and then cannot be reached.
        drop(one);
        let (mut stream, _) = other.accept().await.unwrap();
        assert_eq!(read_request(&mut stream).await, b'2');
        respond(&mut stream, "").await;
        stream
    };
    let asked = async {
        assert_eq!(http.put(1, b"1").await, Ok(Success::default()));
        assert_eq!(http.put(1, b"2").await, Ok(Success::default()));
    };
    let (kept, ()) = tokio::join!(served, asked);
    // Closed between two requests: the client notices before it sends the next one.
    drop(kept);
    let served = async {
        let (mut stream, _) = other.accept().await.unwrap();
        assert_eq!(read_request(&mut stream).await, b'3');
        respond(&mut stream, "").await;
        // Closed after the next request arrived, without a response: it may have been applied, and is not
        // sent again.
        assert_eq!(read_request(&mut stream).await, b'4');
        drop(stream);
        let (mut stream, _) = other.accept().await.unwrap();
        assert_eq!(read_request(&mut stream).await, b'5');
        respond(&mut stream, "").await;
    };
    let asked = async {
        assert_eq!(http.put(1, b"3").await, Ok(Success::default()));
        let failure = http.put(1, b"4").await.unwrap_err();
        assert_eq!((failure.cause, failure.outcome), (Cause::Broken, Outcome::Unknown));
        assert_eq!(http.put(1, b"5").await, Ok(Success::default()));
    };
    tokio::join!(served, asked);
}
