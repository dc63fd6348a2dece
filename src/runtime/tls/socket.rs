//! The TCP connection under TLS. It saves system calls, and chooses the cheaper ones.

use std::{
    io::{self, IoSlice},
    ops::Range,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

/// Size of a read from another node, in bytes. rustls asks for 4 KiB at a time.
const READ_AHEAD_BYTES: usize = 64 << 10;

/// A socket that carries TLS records.
#[derive(Debug)]
pub struct RecordSocket {
    tcp: TcpStream,
    buffer: Box<[u8]>,
    unread: Range<usize>,
}

impl RecordSocket {
    /// Wraps a socket. It has no buffer, so the kernel has all unread bytes.
    pub fn new(tcp: TcpStream) -> Self {
        Self { tcp, buffer: Box::default(), unread: 0..0 }
    }

    /// Reads through a buffer from now on. This is for nodes: they are few, and send much.
    pub fn read_ahead(&mut self) {
        if self.buffer.is_empty() {
            self.buffer = vec![0; READ_AHEAD_BYTES].into();
        }
    }

    /// Returns the socket below.
    pub fn tcp(&self) -> &TcpStream {
        &self.tcp
    }
}

impl AsyncRead for RecordSocket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { tcp, buffer, unread } = self.get_mut();
        if buffer.is_empty() {
            return Pin::new(tcp).poll_read(cx, to);
        }
        if unread.start == unread.end {
            let mut buffer = ReadBuf::new(buffer);
            ready!(Pin::new(tcp).poll_read(cx, &mut buffer))?;
            *unread = 0..buffer.filled().len();
        }
        let end = unread.end.min(unread.start + to.remaining());
        to.put_slice(&buffer[unread.start..end]);
        unread.start = end;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for RecordSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tcp).poll_write(cx, from)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        records: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match records {
            // send(2) skips the kernel's layer for files, which writev(2) goes through.
            [record] => self.poll_write(cx, record),
            _ => Pin::new(&mut self.tcp).poll_write_vectored(cx, records),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    #[tokio::test]
    async fn reading_ahead_keeps_every_byte_and_the_end() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut sender = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut socket = RecordSocket::new(listener.accept().await.unwrap().0);
        let sent: Vec<u8> = (0..251).cycle().take(3 * READ_AHEAD_BYTES + 1).collect();
        let copy = sent.clone();
        tokio::spawn(async move { sender.write_all(&copy).await });

        let (mut received, mut piece) = (Vec::new(), [0; 1_000]);
        while let bytes @ 1.. = socket.read(&mut piece).await.unwrap() {
            received.extend_from_slice(&piece[..bytes]);
            socket.read_ahead();
        }
        assert!(received == sent);
    }
}
