//! A proxy between a client and a node, which fails the requests that a test chooses.

use std::{io, mem, sync::Arc};

use parking_lot::Mutex;
use serde_json::json;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
};

use super::{HEAL, eventually};

/// What becomes of a request.
#[derive(Clone, Copy)]
pub(crate) enum Fate {
    Pass,
    /// It passes, and the held requests follow it before it is answered.
    Overtake,
    /// It is applied, and answered 504; a batch within its results.
    LoseAnswer,
    /// It is applied, and the connection breaks.
    Cut,
    /// It is answered 504, and held.
    Delay,
    /// It is held, and never answered.
    Hang,
}

/// It ends with the test's runtime.
#[derive(Clone)]
pub(crate) struct Proxy {
    pub(crate) url: String,
    node: u16,
    held: Arc<Mutex<Vec<Vec<u8>>>>,
}

impl Proxy {
    /// Starts a proxy. `choose` gets the head of each request.
    pub(crate) async fn start(node: u16, choose: impl FnMut(&str) -> Fate + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy =
            Self { url: format!("http://{}", listener.local_addr().unwrap()), node, held: Arc::default() };
        let (server, choose) = (proxy.clone(), Arc::new(Mutex::new(choose)));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let choose = choose.clone();
                tokio::spawn(server.clone().serve(stream, move |head| choose.lock()(head)));
            }
        });
        proxy
    }

    pub(crate) async fn until_holding(&self) {
        let holds = async || self.held.lock().first().map(drop).ok_or_else(String::new);
        eventually("the proxy holds a request", HEAL, holds).await;
    }

    /// Sends the held requests to the node.
    pub(crate) async fn release(&self) {
        let held = mem::take(&mut *self.held.lock());
        for request in held {
            self.forward(&request).await.unwrap();
        }
    }

    async fn forward(&self, request: &[u8]) -> io::Result<Vec<u8>> {
        let (mut node, mut answer) = (TcpStream::connect(("127.0.0.1", self.node)).await?, Vec::new());
        node.write_all(request).await?;
        node.read_to_end(&mut answer).await?;
        Ok(answer)
    }

    async fn serve(self, client: TcpStream, choose: impl Fn(&str) -> Fate) -> io::Result<()> {
        let (mut client, mut head) = (BufReader::new(client), String::new());
        while !head.ends_with("\r\n\r\n") {
            if client.read_line(&mut head).await? == 0 {
                return Ok(());
            }
        }
        let length =
            head.to_lowercase().lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut request = head.replacen("\r\n", "\r\nconnection: close\r\n", 1).into_bytes();
        (&mut client).take(length.unwrap_or(0)).read_to_end(&mut request).await?;
        let (fate, mut answer) = (choose(&head), Vec::new());
        match fate {
            Fate::Delay | Fate::Hang => self.held.lock().push(request),
            _ => answer = self.forward(&request).await?,
        }
        let problem = json!({ "type": "urn:quoring:problem:unknown", "status": 504, "detail": "lost" });
        let made =
            |status, body| format!("HTTP/1.1 {status} -\r\nconnection: close\r\n\r\n{body}").into_bytes();
        match fate {
            Fate::Pass => {}
            Fate::Overtake => self.release().await,
            Fate::Cut => answer.clear(),
            Fate::Hang => std::future::pending().await,
            Fate::LoseAnswer if head.starts_with("POST /batch") => answer = made(200, json!([problem])),
            Fate::LoseAnswer | Fate::Delay => answer = made(504, problem),
        }
        client.write_all(&answer).await
    }
}
