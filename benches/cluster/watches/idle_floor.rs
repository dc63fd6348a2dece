//! The least processor time that the `progress` events of idle streams can take on this machine. One thread
//! only writes them to sockets, and another one reads them.

use std::{
    io::{self, Write as _},
    net::TcpListener,
    time::Duration,
};

use rustix::time::{ClockId, clock_gettime};
use tokio::{
    net::TcpStream,
    runtime::Handle,
    task::{spawn_blocking, spawn_local},
    time::sleep,
};

use crate::Error;

/// Both ends of each socket are in this process, so it has room for fewer sockets than a node.
const MAX_SOCKETS: usize = 8_000;

/// About the bytes of a `progress` event with its position.
const EVENT: [u8; 90] = [b'x'; 90];

/// The intervals in a measurement.
const BURSTS: u32 = 3;

/// Returns the time of the writing thread for this many streams, in percent of a core.
pub(super) async fn cpu_percent(streams: usize, during: Duration) -> Result<f64, Error> {
    let (listener, sockets) = (TcpListener::bind("127.0.0.1:0")?, streams.min(MAX_SOCKETS));
    let mut writers = Vec::with_capacity(sockets);
    for _ in 0..sockets {
        let mut reader = TcpStream::connect(listener.local_addr()?).await?;
        spawn_local(async move { tokio::io::copy(&mut reader, &mut tokio::io::sink()).await });
        let (writer, _) = listener.accept()?;
        writer.set_nodelay(true)?;
        writers.push(writer);
    }
    let write = move || -> io::Result<f64> {
        let before = thread_seconds();
        for _ in 0..BURSTS {
            Handle::current().block_on(sleep(during / BURSTS));
            writers.iter_mut().try_for_each(|writer| writer.write_all(&EVENT))?;
        }
        Ok(thread_seconds() - before)
    };
    let seconds_per_socket = spawn_blocking(write).await?? / sockets as f64;
    Ok(100.0 * seconds_per_socket * streams as f64 / during.as_secs_f64())
}

fn thread_seconds() -> f64 {
    let used = clock_gettime(ClockId::ThreadCPUTime);
    used.tv_sec as f64 + used.tv_nsec as f64 / 1e9
}
