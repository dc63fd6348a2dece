//! Raw bytes on a connection, for requests that no HTTP client would send.

use std::{io, time::Duration};

use rustix::{
    io::Errno,
    net::{RecvFlags, recv},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream, lookup_host},
    time::timeout,
};

use super::ports::host_of;

/// Timeout for an answer, or for the connection's end.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A raw TCP connection.
#[derive(Debug)]
pub(crate) struct Raw {
    socket: TcpStream,
    received: Vec<u8>,
}

impl Raw {
    pub(crate) async fn connect(port: u16) -> Self {
        Self::try_connect(port).await.unwrap()
    }

    pub(crate) async fn try_connect(port: u16) -> io::Result<Self> {
        Ok(Self { socket: TcpStream::connect((host_of(port), port)).await?, received: Vec::new() })
    }

    /// Connects with a small buffer, so that a response that is not read stays at the node.
    pub(crate) async fn connect_slow(port: u16) -> Self {
        let addr = lookup_host((host_of(port), port)).await.unwrap().next().unwrap();
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(4 << 10).unwrap();
        Self { socket: socket.connect(addr).await.unwrap(), received: Vec::new() }
    }

    /// Reads only the status of a response. On a busy machine, it may wait behind gigabytes of others.
    pub(crate) async fn read_status(&mut self) -> u16 {
        let mut line = [0; "HTTP/1.1 200".len()];
        timeout(9 * TIMEOUT, self.socket.read_exact(&mut line)).await.expect("no answer").expect("no status");
        String::from_utf8_lossy(&line)["HTTP/1.1 ".len()..].parse().unwrap()
    }

    /// Returns whether the other side has closed an idle connection. Asks the system: the runtime may not
    /// know yet.
    pub(crate) fn has_ended(&self) -> bool {
        let peeked = recv(&self.socket, &mut [0_u8; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT);
        !matches!(peeked, Err(Errno::AGAIN))
    }

    /// Waits for the end of the connection. Returns whether it was closed, not reset, with nothing left to
    /// read.
    pub(crate) async fn is_closed(&mut self) -> bool {
        let read = timeout(TIMEOUT, self.socket.read(&mut [0; 1])).await;
        matches!(read.expect("the connection stays open"), Ok(0))
    }

    /// Sends bytes. Errors are ignored: the answer shows whether the other side still accepts them.
    pub(crate) async fn send(&mut self, bytes: impl AsRef<[u8]>) -> &mut Self {
        let _ =
            timeout(TIMEOUT, self.socket.write_all(bytes.as_ref())).await.expect("the node takes no more");
        self
    }

    /// Closes the sending side, and keeps reading.
    pub(crate) async fn finish(&mut self) -> &mut Self {
        let _ = self.socket.shutdown().await;
        self
    }

    /// Reads a whole head, and the body if its length is declared, and returns status and text; `None` if the
    /// connection ended without an answer.
    pub(crate) async fn read_response(&mut self) -> Option<(u16, String)> {
        let read = async {
            loop {
                if let Some(response) = self.parsed() {
                    return Some(response);
                }
                let mut piece = [0; 4096];
                match self.socket.read(&mut piece).await {
                    Ok(0) | Err(_) => return None,
                    Ok(length) => self.received.extend_from_slice(&piece[..length]),
                }
            }
        };
        timeout(TIMEOUT, read).await.expect("neither an answer nor the connection's end")
    }

    /// Reads until the other side ends the connection.
    pub(crate) async fn end(&mut self) -> String {
        let mut rest = Vec::new();
        // A reset ends the connection as well.
        let _ =
            timeout(TIMEOUT, self.socket.read_to_end(&mut rest)).await.expect("the connection stays open");
        String::from_utf8_lossy(&rest).into_owned()
    }

    fn parsed(&mut self) -> Option<(u16, String)> {
        let head_end = self.received.windows(4).position(|bytes| bytes == b"\r\n\r\n")? + 4;
        let head = String::from_utf8_lossy(&self.received[..head_end]).to_lowercase();
        let status = head.strip_prefix("http/1.1 ")?.get(..3)?.parse().ok()?;
        let length =
            head.split("content-length: ").nth(1).and_then(|rest| rest.lines().next()?.parse::<usize>().ok());
        let whole = head_end + length.unwrap_or(0);
        if self.received.len() < whole {
            return None;
        }
        let response: Vec<_> = self.received.drain(..whole).collect();
        Some((status, String::from_utf8_lossy(&response).into_owned()))
    }
}
