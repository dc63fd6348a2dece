//! A connection to one of several servers, which moves on to the next server when it is lost.

use std::{fmt, io};

use quoring_api::error::Outcome;
use quoring_client::Server;
use rustix::{
    io::Errno,
    net::{RecvFlags, recv},
};
use tokio::net::TcpStream;

use crate::tools::bench::stats::{Cause, Failure};

/// The servers to choose from.
pub(super) struct Servers {
    all: Vec<Server>,
    /// The index of the current server, counted on beyond the last.
    at: usize,
}

impl Servers {
    /// Tries `all[at]` first.
    pub(super) fn new(all: Vec<Server>, at: usize) -> Self {
        Self { all, at }
    }

    pub(super) fn count(&self) -> usize {
        self.all.len()
    }

    /// Makes the next server the current one.
    pub(super) fn advance(&mut self) {
        self.at += 1;
    }

    /// Connects to the current server, or to the next one that can be reached.
    pub(super) async fn connect<C, E: fmt::Display>(
        &mut self,
        open: impl AsyncFn(&Server) -> Result<C, E>,
    ) -> Result<C, Failure> {
        let mut detail = String::new();
        for _ in 0..self.all.len() {
            let at = self.at;
            let server = &self.all[at % self.all.len()];
            // Advance first: if this attempt is cancelled while it waits, the server is not tried again.
            self.at = at + 1;
            match open(server).await {
                Ok(connection) => {
                    self.at = at;
                    return Ok(connection);
                }
                Err(error) => detail = format!("cannot connect to {server}: {error}"),
            }
        }
        Err(Failure { cause: Cause::Connect, outcome: Outcome::None, detail })
    }
}

/// A connection for one exchange at a time. An exchange takes it, and puts it back when it is complete: a
/// connection that was abandoned still holds the rest of a response.
pub(super) struct Connection<C> {
    servers: Servers,
    idle: Option<C>,
}

impl<C> Connection<C> {
    pub(super) fn new(servers: Servers) -> Self {
        Self { servers, idle: None }
    }

    /// Returns the connection between two exchanges.
    pub(super) fn idle(&self) -> Option<&C> {
        self.idle.as_ref()
    }

    /// Connects if there is no connection, or if the server has closed it.
    pub(super) async fn take<E: fmt::Display>(
        &mut self,
        is_usable: impl Fn(&C) -> bool,
        open: impl AsyncFn(&Server) -> Result<C, E>,
    ) -> Result<C, Failure> {
        let connection = match self.idle.take() {
            Some(connection) if is_usable(&connection) => connection,
            ended => {
                if ended.is_some() {
                    self.servers.advance();
                }
                self.servers.connect(open).await?
            }
        };
        // Unless the connection is put back, the next one is made to the next server.
        self.servers.at += 1;
        Ok(connection)
    }

    /// Puts back what [`Connection::take`] returned.
    pub(super) fn put_back(&mut self, connection: C) {
        self.servers.at -= 1;
        self.idle = Some(connection);
    }
}

/// Opens a TCP connection that sends small requests at once.
pub(super) async fn open_tcp(server: &Server) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(server.host_port()).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// What an idle connection has received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unread {
    Nothing,
    Data,
    /// The end: the server has closed the connection.
    End,
}

/// Returns what an idle connection has received. This asks the operating system, as the runtime may not have
/// noticed yet.
pub(super) fn unread(stream: &TcpStream) -> Unread {
    match recv(stream, &mut [0_u8; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT) {
        Err(Errno::AGAIN) => Unread::Nothing,
        Ok((_, 1..)) => Unread::Data,
        Ok(_) | Err(_) => Unread::End,
    }
}

/// The error for a connection that ends within a response.
pub(super) fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the server closed the connection")
}
