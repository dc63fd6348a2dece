//! A TCP proxy that delays all bytes by a fixed time, as a long cable does.
//!
//! Each direction of a connection has two blocking threads. One stamps every chunk when it arrives, and the
//! other writes it when its time has come. So the delays of successive chunks overlap, and the work is nearly
//! all in the kernel, which keeps an unoptimised build cheap.

use std::{
    io::{self, Read as _, Write as _},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{self, Receiver, Sender},
    },
    thread,
    time::{Duration, Instant},
};

use crate::systems::rest;

/// The most that one read takes, in bytes.
const CHUNK_BYTES: usize = 256 << 10;

/// Bytes, and the time at which they are to be written.
type Chunk = (Instant, Vec<u8>);

/// Accepts connections until it is dropped. Each connection lasts until its two ends close it.
pub(super) struct Proxy {
    address: SocketAddr,
    is_dropped: Arc<AtomicBool>,
}

impl Proxy {
    /// Passes the connections of a listener on to a port of loopback, with this delay in each direction.
    pub(super) fn start(listener: TcpListener, target: u16, delay: Duration) -> io::Result<Proxy> {
        let proxy = Proxy { address: listener.local_addr()?, is_dropped: Arc::default() };
        let is_dropped = Arc::clone(&proxy.is_dropped);
        thread::Builder::new().spawn(move || {
            for caller in listener.incoming().take_while(|_| !is_dropped.load(Ordering::SeqCst)) {
                // The target may not listen yet. The caller's connection then closes, and it tries again.
                let _ = caller.and_then(|caller| join(&caller, target, delay));
            }
        })?;
        Ok(proxy)
    }

    pub(super) fn port(&self) -> u16 {
        self.address.port()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.is_dropped.store(true, Ordering::SeqCst);
        // Only a connection wakes the thread that accepts.
        let _ = TcpStream::connect(self.address);
    }
}

/// Connects a caller with the target, in both directions.
fn join(caller: &TcpStream, target: u16, delay: Duration) -> io::Result<()> {
    let called = TcpStream::connect(("127.0.0.1", target))?;
    for (from, to) in [(caller, &called), (&called, caller)] {
        to.set_nodelay(true)?;
        let (from, to) = (from.try_clone()?, to.try_clone()?);
        let (sender, receiver) = mpsc::channel();
        thread::Builder::new().spawn(move || stamp(from, &sender, delay))?;
        thread::Builder::new().spawn(move || deliver(&receiver, to))?;
    }
    Ok(())
}

/// Reads chunks until the stream ends or nobody takes them.
fn stamp(mut from: TcpStream, chunks: &Sender<Chunk>, delay: Duration) {
    let mut buffer = vec![0; CHUNK_BYTES];
    while let Ok(read @ 1..) = from.read(&mut buffer) {
        if chunks.send((Instant::now() + delay, buffer[..read].to_vec())).is_err() {
            return;
        }
    }
}

/// Writes each chunk at its time, and then passes the end of the stream on.
fn deliver(chunks: &Receiver<Chunk>, mut to: TcpStream) {
    for (due, bytes) in chunks {
        if let Some(early) = due.checked_duration_since(Instant::now()) {
            rest(early);
        }
        if to.write_all(&bytes).is_err() {
            break;
        }
    }
    // The other end may have closed the connection already.
    let _ = to.shutdown(Shutdown::Write);
}
