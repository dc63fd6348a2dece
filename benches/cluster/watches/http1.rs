//! A connection to a node of Quoring or Consul: HTTP/1.1 with one request at a time, directly over a socket.

use std::{fmt, io::Write as _};

use bytes::{Buf as _, BytesMut};
use httparse::Status;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use super::cluster::Endpoint;
use crate::Error;

/// The room that a read has at least, in bytes.
const READ_BYTES: usize = 16 << 10;

/// The most header lines of a response.
const HEADERS: usize = 32;

/// The length of the line break that ends a chunk.
const CHUNK_END_BYTES: usize = 2;

/// A complete response.
pub(super) struct Response {
    pub(super) status: u16,
    body: BytesMut,
}

impl Response {
    /// Returns the body if the response has this status.
    pub(super) fn body_of(&self, status: u16) -> Result<&[u8], Error> {
        if self.status == status { Ok(&self.body[..]) } else { Err(self.error()) }
    }

    fn error(&self) -> Error {
        format!("status {}: {}", self.status, String::from_utf8_lossy(&self.body).trim()).into()
    }
}

struct Head {
    bytes: usize,
    status: u16,
    /// A stream has no length.
    body_bytes: Option<usize>,
}

impl Head {
    /// Parses a head; `None` if it is incomplete.
    fn parse(input: &[u8]) -> Result<Option<Self>, Error> {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS];
        let mut response = httparse::Response::new(&mut headers);
        let Status::Complete(bytes) = response.parse(input)? else { return Ok(None) };
        let length =
            response.headers.iter().find(|header| header.name.eq_ignore_ascii_case("content-length"));
        let body_bytes = length.and_then(|header| std::str::from_utf8(header.value).ok()?.parse().ok());
        Ok(Some(Self { bytes, status: response.code.unwrap_or_default(), body_bytes }))
    }
}

pub(super) struct Http {
    socket: TcpStream,
    request: Vec<u8>,
    unread: BytesMut,
}

impl Http {
    pub(super) async fn connect(endpoint: Endpoint) -> Result<Self, Error> {
        Ok(Self { socket: endpoint.connect().await?, request: Vec::new(), unread: BytesMut::new() })
    }

    /// Sends a request, which `start` gives its method and target, and reads the response.
    pub(super) async fn ask(&mut self, start: fmt::Arguments<'_>, body: &[u8]) -> Result<Response, Error> {
        self.request.clear();
        write!(
            self.request,
            "{start} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n",
            body.len()
        )?;
        self.request.extend_from_slice(body);
        let head = self.send().await?;
        self.response(head).await
    }

    /// Asks for a stream of events, which [`Http::take_chunks`] then delivers.
    pub(super) async fn begin_stream(&mut self, target: &str) -> Result<(), Error> {
        self.request.clear();
        write!(
            self.request,
            "GET {target} HTTP/1.1\r\nhost: localhost\r\naccept: text/event-stream\r\n\r\n"
        )?;
        let head = self.send().await?;
        if head.status == 200 && head.body_bytes.is_none() {
            return Ok(());
        }
        Err(self.response(head).await?.error())
    }

    /// Waits for a chunk of a stream, and appends the contents of all chunks that have arrived.
    pub(super) async fn take_chunks(&mut self, to: &mut Vec<u8>) -> Result<(), Error> {
        let before = to.len();
        loop {
            while let Status::Complete((start, length)) =
                httparse::parse_chunk_size(&self.unread).map_err(|error| error.to_string())?
            {
                let end = start + usize::try_from(length)?;
                // The chunks before the last one may say why the stream ends.
                if self.unread.len() < end + CHUNK_END_BYTES || (length == 0 && to.len() > before) {
                    break;
                }
                if length == 0 {
                    return Err("the stream has ended".into());
                }
                to.extend_from_slice(&self.unread[start..end]);
                self.unread.advance(end + CHUNK_END_BYTES);
            }
            if to.len() > before {
                return Ok(());
            }
            self.receive().await?;
        }
    }

    async fn send(&mut self) -> Result<Head, Error> {
        self.socket.write_all(&self.request).await?;
        loop {
            self.receive().await?;
            if let Some(head) = Head::parse(&self.unread)? {
                self.unread.advance(head.bytes);
                return Ok(head);
            }
        }
    }

    async fn response(&mut self, head: Head) -> Result<Response, Error> {
        let status = head.status;
        if let Some(length) = head.body_bytes {
            return Ok(Response { status, body: self.take(length).await? });
        }
        let mut body = BytesMut::new();
        loop {
            let size = httparse::parse_chunk_size(&self.unread).map_err(|error| error.to_string())?;
            let Status::Complete((start, length)) = size else {
                self.receive().await?;
                continue;
            };
            let end = start + usize::try_from(length)?;
            body.extend_from_slice(&self.take(end + CHUNK_END_BYTES).await?[start..end]);
            if length == 0 {
                return Ok(Response { status, body });
            }
        }
    }

    async fn take(&mut self, length: usize) -> Result<BytesMut, Error> {
        self.unread.reserve(length.saturating_sub(self.unread.len()));
        while self.unread.len() < length {
            self.receive().await?;
        }
        Ok(self.unread.split_to(length))
    }

    async fn receive(&mut self) -> Result<(), Error> {
        self.unread.reserve(READ_BYTES);
        if self.socket.read_buf(&mut self.unread).await? == 0 {
            return Err("the node has closed the connection".into());
        }
        Ok(())
    }
}
