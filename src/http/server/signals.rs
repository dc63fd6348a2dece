//! What a connection and the service of its requests know of each other.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use hyper::header::HeaderValue;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::http::{address_limits::Share, wait_limits::WaitLimits};

/// Whether a connection uses TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Security {
    /// It does not, and need not.
    None,
    /// It does not, but should: every request is refused.
    Missing,
    /// It does.
    Tls,
}

/// The connection that a request came over.
#[derive(Clone)]
pub(crate) struct ClientConnection {
    /// The client's address.
    pub(crate) addr: SocketAddr,
    /// Accepted beyond the limit of connections: for other nodes and probes only.
    pub(crate) reserved: bool,
    /// How long the connection may be idle, as the `Keep-Alive` header says it.
    pub(crate) keep_alive: HeaderValue,
    pub(crate) security: Security,
    /// The common name in the client's certificate, which TLS has verified. It is empty unless the
    /// certificate has exactly one.
    pub(crate) subject: Option<Arc<str>>,
    /// When that certificate expires, in seconds since 1970.
    pub(crate) certificate_ends_at: Option<i64>,
    /// The signals to the stream under the connection.
    pub(crate) signals: Arc<Signals>,
}

/// Signals from the service to the stream. Both run in the same task, one after the other.
#[derive(Default)]
pub(crate) struct Signals {
    pub(super) in_request: AtomicBool,
    pub(super) response_written: AtomicBool,
    pub(super) linger: AtomicBool,
    shutting_down: AtomicBool,
    /// Number of requests on this connection that the service has received.
    pub(super) requests: AtomicU64,
    /// Number of the request after which no more are read, because it has a fault; zero if there is none.
    pub(super) last_request: AtomicU64,
    /// Whether that fault is a `#` in the request line.
    pub(super) fragment: AtomicBool,
    /// Whether nothing has looked for a `#`, because the connection is one for gRPC.
    pub(crate) is_unguarded: bool,
    pub(super) response_holds_memory: AtomicBool,
    /// Whether the request waits, or is an event stream. It then has to learn when its client leaves.
    pub(super) is_waiting: AtomicBool,
    /// Whether it has waited at any time.
    has_waited: AtomicBool,
    /// The limits that count it while it waits.
    wait_limits: Mutex<Option<Arc<WaitLimits>>>,
    /// The number of such requests on the connection.
    pub(crate) waiters: Arc<AtomicUsize>,
    /// For how long it has waited, microseconds.
    waited_us: AtomicU64,
    pub(super) is_gone: AtomicBool,
    gone: Notify,
    /// The place of an HTTP/2 request among those of all connections.
    pub(super) share: Mutex<Option<Share>>,
}

impl Signals {
    /// Returns the signals of an HTTP/2 stream, which carries one request.
    pub(crate) fn of_stream(&self, has_fragment: Option<bool>) -> Arc<Self> {
        Arc::new(Self {
            last_request: 1.into(),
            fragment: (has_fragment == Some(true)).into(),
            is_unguarded: has_fragment.is_none(),
            waiters: self.waiters.clone(),
            ..Self::default()
        })
    }

    /// Records that a request has arrived: everything written from now on is its response.
    pub(crate) fn request_began(&self) {
        self.response_written.store(false, Relaxed);
        self.linger.store(false, Relaxed);
        self.waited_us.store(0, Relaxed);
        self.has_waited.store(false, Relaxed);
        self.in_request.store(true, Relaxed);
        self.requests.fetch_add(1, Relaxed);
    }

    /// Sets the limits that count the request. One that has begun to wait no longer counts among those that
    /// work.
    pub(crate) fn set_waiting(&self, wait_limits: Option<Arc<WaitLimits>>) {
        self.is_waiting.store(wait_limits.is_some(), Relaxed);
        self.has_waited.store(true, Relaxed);
        *self.wait_limits.lock() = wait_limits;
        self.share.lock().take();
    }

    /// Returns whether the request has waited. Its connection counted against no limit meanwhile.
    pub(crate) fn has_waited(&self) -> bool {
        self.has_waited.load(Relaxed)
    }

    /// Returns whether the response is an event stream that has to go if it is not read.
    pub(super) fn evicts_slow_readers(&self) -> bool {
        self.wait_limits.lock().as_ref().is_some_and(|wait_limits| wait_limits.evicts_slow_readers())
    }

    /// Adds to the time for which the request has waited as its client asked.
    pub(crate) fn add_waited(&self, time: Duration) {
        self.waited_us.fetch_add(time.as_micros() as u64, Relaxed);
    }

    /// Returns that time.
    pub(crate) fn waited(&self) -> Duration {
        Duration::from_micros(self.waited_us.load(Relaxed))
    }

    /// Records that the client has closed its side, or reset its stream.
    pub(super) fn set_gone(&self) {
        self.is_gone.store(true, Relaxed);
        self.gone.notify_one();
    }

    /// Waits until that has happened.
    pub(crate) async fn client_gone(&self) {
        while !self.is_gone.load(Relaxed) {
            self.gone.notified().await;
        }
    }

    /// Returns whether no request can follow the current one.
    pub(crate) fn is_last_request(&self) -> bool {
        (1..=self.requests.load(Relaxed)).contains(&self.last_request.load(Relaxed))
    }

    /// Returns whether an earlier request should have been the last: its fault arrived after its response.
    pub(crate) fn follows_fault(&self) -> bool {
        (1..self.requests.load(Relaxed)).contains(&self.last_request.load(Relaxed))
    }

    /// Returns whether the current request line has a `#`, which hyper does not report.
    pub(crate) fn has_fragment(&self) -> bool {
        self.is_last_request() && self.fragment.load(Relaxed)
    }

    /// Records that the last byte of the response was handed to hyper.
    pub(crate) fn response_written(&self) {
        self.response_written.store(true, Relaxed);
    }

    /// Records that the server is about to stop. The caller polls the connection afterwards.
    pub(crate) fn begin_shutdown(&self) {
        self.shutting_down.store(true, Relaxed);
    }

    /// Returns whether the next response is the last one.
    pub(crate) fn is_shutting_down(&self) -> bool {
        self.shutting_down.load(Relaxed)
    }

    /// Records that the response holds memory until the client has read it.
    pub(crate) fn track_response_memory(&self) {
        self.response_holds_memory.store(true, Relaxed);
    }

    /// Sets whether bytes of the request may still be arriving when it is answered.
    pub(crate) fn set_body_unread(&self, unread: bool) {
        self.linger.store(unread, Relaxed);
    }

    /// Returns the value that [`Self::set_body_unread`] has set.
    pub(crate) fn is_body_unread(&self) -> bool {
        self.linger.load(Relaxed)
    }
}
