//! The network between simulated nodes: connections as pairs of directed pipes, whose bytes arrive later and
//! in order, or under faults not at all.
//!
//! Faults of a directed pair of nodes:
//!
//! * slow: a longer delay;
//! * narrow: a limited rate in bytes per ms, for each connection, as links are shared fairly;
//! * cut: bytes are held back until the link heals, as TCP would retransmit them; connections stay, and
//!   connection attempts hang;
//! * refused: new connections are refused although the process lives.
//!
//! A reset affects both directions. A killed process resets its connections and refuses new ones. A machine
//! without power is silent, and resets unknown connections once it is up again.
//!
//! Time is simulated, in ms; nothing arrives in the ms in which it was sent. Every directed pair draws its
//! delays from a random source of its own.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap, VecDeque},
    future::{pending, poll_fn},
    io,
    ops::RangeInclusive,
    sync::Arc,
    task::{Poll, Waker},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quoring::cluster::peer::network::{Boxed, Network};
use rand::{RngExt, rngs::StdRng};
use tokio::time::{Instant, sleep_until};

use super::{
    pipe::{End, Item, Pipe, Stream},
    rng,
};

/// A node, by its index in the list of nodes.
pub(crate) type NodeIndex = usize;

/// Delay of a healthy network, ms.
pub(crate) const USUAL_DELAY_MS: RangeInclusive<u64> = 1..=2;

/// Time until a restarted machine resets old connections after a power loss, ms: their other ends retransmit
/// by a timer.
const RETRANSMIT_MS: RangeInclusive<u64> = 1..=300;

/// The round trips between the TCP handshake and the hello, if nodes have a secret: the HTTP upgrade, the
/// offer of the secret, and its proof. Only connections between regions take them.
const SET_UP_ROUND_TRIPS: u64 = 3;

/// The state of a node as the network sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Machine {
    /// No process listens, and the machine refuses connections.
    Down,
    /// The machine answers nothing.
    Silent,
    Up,
}

/// One direction between two nodes.
struct Link {
    rng: StdRng,
    delay_ms: RangeInclusive<u64>,
    /// The delay without a fault.
    usual_ms: RangeInclusive<u64>,
    bytes_per_ms: Option<u64>,
    cut: bool,
    refused: bool,
}

struct Port {
    addr: String,
    machine: Machine,
    /// Connections that were opened and not yet accepted.
    backlog: VecDeque<Stream>,
    acceptor: Option<Waker>,
}

/// A connection; side 0 opened it.
pub(super) struct Connection {
    ends: [NodeIndex; 2],
    /// Sides whose stream was dropped.
    pub(super) gone: [bool; 2],
    /// The incoming pipe of each side.
    pub(super) pipes: [Pipe; 2],
}

#[derive(Default)]
pub(super) struct State {
    now_ms: u64,
    ports: Vec<Port>,
    links: Vec<Link>,
    pub(super) connections: BTreeMap<u64, Connection>,
    made: u64,
    /// Times at which something may arrive, each with the connection and the side that reads it.
    due: BinaryHeap<Reverse<(u64, u64, usize)>>,
    /// A line for each event and for all that was sent, if a test has asked for that.
    transcript: Option<Vec<String>>,
}

/// The simulated network.
#[derive(Default)]
pub(crate) struct Net(pub(super) Mutex<State>);

/// The outcome of a connection attempt at the other end.
enum ConnectOutcome {
    Lost,
    Refused,
    Open(Stream),
}

impl State {
    fn link(&mut self, from: NodeIndex, to: NodeIndex) -> &mut Link {
        let count = self.ports.len();
        &mut self.links[from * count + to]
    }

    fn delay(&mut self, from: NodeIndex, to: NodeIndex) -> u64 {
        let link = self.link(from, to);
        link.rng.random_range(link.delay_ms.clone())
    }

    fn is_cut(&mut self, from: NodeIndex, to: NodeIndex) -> bool {
        self.link(from, to).cut || self.ports[to].machine == Machine::Silent
    }

    /// Sends an item to `side` of a connection.
    pub(super) fn send(&mut self, id: u64, side: usize, item: Item) {
        let Some(connection) = self.connections.get(&id) else { return };
        let (from, to) = (connection.ends[1 - side], connection.ends[side]);
        let delay = self.delay(from, to);
        let now = self.now_ms;
        if let Some(transcript) = &mut self.transcript {
            let what = match &item {
                Item::Bytes(bytes) => format!("{bytes:02x}"),
                Item::End(end) => format!("{end:?}"),
            };
            transcript.push(format!("{now:>7} ms  {from} sends to {to} on connection {id}: {what}"));
        }
        let sent = match (self.link(from, to).bytes_per_ms, &item, self.connections.get_mut(&id)) {
            (Some(rate), Item::Bytes(bytes), Some(connection)) => {
                connection.pipes[side].occupy(now, bytes.len() as u64, rate)
            }
            _ => now,
        };
        self.push(id, side, sent + delay, item);
    }

    /// Returns whether data to `side` of a connection goes over a narrow link.
    pub(super) fn is_narrow(&mut self, id: u64, side: usize) -> bool {
        let Some(connection) = self.connections.get(&id) else { return false };
        let (from, to) = (connection.ends[1 - side], connection.ends[side]);
        self.link(from, to).bytes_per_ms.is_some()
    }

    fn push(&mut self, id: u64, side: usize, at: u64, item: Item) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let at = connection.pipes[side].push(at, item);
        self.due.push(Reverse((at, id, side)));
    }

    /// Reports a dropped stream to the other side, as the machine would.
    pub(super) fn dropped(&mut self, id: u64, side: usize) {
        let Some(connection) = self.connections.get_mut(&id).filter(|it| !it.gone[side]) else { return };
        connection.gone[side] = true;
        connection.pipes[side].forget();
        if connection.gone[1 - side] {
            self.connections.remove(&id);
            return;
        }
        match self.ports[connection.ends[side]].machine {
            Machine::Up => self.send(id, 1 - side, Item::End(End::Closed)),
            Machine::Down => self.send(id, 1 - side, Item::End(End::Reset)),
            Machine::Silent => {}
        }
    }

    /// Answers a write to a side that is gone: the machine there, if it is up, resets the connection.
    pub(super) fn write_after_close(&mut self, id: u64, side: usize) {
        let Some(connection) = self.connections.get(&id) else { return };
        let (from, to) = (connection.ends[side], connection.ends[1 - side]);
        if !self.is_cut(from, to) && !connection_is_ended(&self.connections[&id], side) {
            self.send(id, side, Item::End(End::Reset));
        }
    }

    fn between(&self, a: NodeIndex, b: NodeIndex) -> Vec<u64> {
        let joins = |connection: &Connection| connection.ends == [a, b] || connection.ends == [b, a];
        self.connections.iter().filter(|(_, connection)| joins(connection)).map(|(id, _)| *id).collect()
    }
}

fn connection_is_ended(connection: &Connection, side: usize) -> bool {
    connection.pipes[side].is_ending()
}

impl Net {
    /// Creates a network of nodes at these addresses, none of which is up.
    pub(crate) fn new(seed: u64, addrs: &[String]) -> Arc<Net> {
        let port = |addr: &String| Port {
            addr: addr.clone(),
            machine: Machine::Down,
            backlog: VecDeque::new(),
            acceptor: None,
        };
        let link = |n: usize| Link {
            rng: rng(seed, "way", n as u64),
            delay_ms: USUAL_DELAY_MS,
            usual_ms: USUAL_DELAY_MS,
            bytes_per_ms: None,
            cut: false,
            refused: false,
        };
        let state = State {
            ports: addrs.iter().map(port).collect(),
            links: (0..addrs.len() * addrs.len()).map(link).collect(),
            ..State::default()
        };
        Arc::new(Net(Mutex::new(state)))
    }

    /// Sets the delay that each link has without a fault.
    pub(crate) fn lay_out(&self, delay_ms: impl Fn(NodeIndex, NodeIndex) -> RangeInclusive<u64>) {
        let mut state = self.0.lock();
        let count = state.ports.len();
        for (number, link) in state.links.iter_mut().enumerate() {
            link.usual_ms = delay_ms(number / count, number % count);
            link.delay_ms = link.usual_ms.clone();
        }
    }

    /// Begins a transcript of the run.
    pub(crate) fn begin_transcript(&self) {
        self.0.lock().transcript = Some(Vec::new());
    }

    /// Adds an event to the transcript, if there is one.
    pub(crate) fn transcribe(&self, event: &str) {
        if let Some(transcript) = &mut self.0.lock().transcript {
            transcript.push(event.to_owned());
        }
    }

    /// Ends the transcript, and returns it.
    pub(crate) fn take_transcript(&self) -> Vec<String> {
        self.0.lock().transcript.take().unwrap_or_default()
    }

    /// Delivers everything that is due.
    pub(crate) fn advance_to(&self, now_ms: u64) {
        let mut wake = Vec::new();
        let mut state = self.0.lock();
        state.now_ms = now_ms;
        while let Some(Reverse((at, id, side))) = state.due.peek().copied()
            && at <= now_ms
        {
            state.due.pop();
            let Some(connection) = state.connections.get(&id) else { continue };
            let (from, to) = (connection.ends[1 - side], connection.ends[side]);
            if state.is_cut(from, to) {
                continue;
            }
            let pipe = &mut state.connections.get_mut(&id).expect("looked up above").pipes[side];
            wake.extend(pipe.arrive(now_ms));
        }
        drop(state);
        wake.into_iter().for_each(Waker::wake);
    }

    /// Starts listening for a node's process.
    pub(crate) fn start(&self, place: NodeIndex) {
        let mut state = self.0.lock();
        state.ports[place].machine = Machine::Up;
        // The machine resets connections of an earlier incarnation when it receives something on them.
        let old: Vec<(u64, usize)> = state
            .connections
            .iter()
            .filter_map(|(id, c)| {
                let side = c.ends.iter().position(|end| *end == place).filter(|side| c.gone[*side])?;
                (!connection_is_ended(c, 1 - side)).then_some((*id, 1 - side))
            })
            .collect();
        for (id, side) in old {
            let ends = state.connections[&id].ends;
            let after = state.link(ends[1 - side], ends[side]).rng.random_range(RETRANSMIT_MS);
            let at = state.now_ms + after;
            state.push(id, side, at, Item::End(End::Reset));
        }
    }

    /// Ends a node's process; call it before the process's streams are dropped.
    pub(crate) fn stop(&self, place: NodeIndex, silently: bool) {
        let mut state = self.0.lock();
        let port = &mut state.ports[place];
        port.machine = if silently { Machine::Silent } else { Machine::Down };
        port.acceptor = None;
        let backlog = std::mem::take(&mut port.backlog);
        // A runtime drops its tasks, and so their streams, in an order that the seed does not decide.
        let sides =
            state.connections.iter().flat_map(|(id, it)| [0, 1].map(|side| (*id, side, it.ends[side])));
        for (id, side, _) in sides.filter(|(_, _, end)| *end == place).collect::<Vec<_>>() {
            state.dropped(id, side);
        }
        drop(state);
        drop(backlog);
    }

    /// Cuts or heals the link from one node to another.
    pub(crate) fn set_cut(&self, from: NodeIndex, to: NodeIndex, cut: bool) {
        let mut state = self.0.lock();
        if std::mem::replace(&mut state.link(from, to).cut, cut) && !cut {
            for id in state.between(from, to) {
                let side = usize::from(state.connections[&id].ends[1] == to);
                let at = state.now_ms + state.delay(from, to);
                state.due.push(Reverse((at, id, side)));
            }
        }
    }

    /// Sets the delay from one node to another.
    pub(crate) fn set_delay(&self, from: NodeIndex, to: NodeIndex, ms: RangeInclusive<u64>) {
        assert!(*ms.start() > 0, "nothing arrives in the ms in which it was sent");
        self.0.lock().link(from, to).delay_ms = ms;
    }

    /// Returns the delay from one node to another without a fault.
    pub(crate) fn usual_delay(&self, from: NodeIndex, to: NodeIndex) -> RangeInclusive<u64> {
        self.0.lock().link(from, to).usual_ms.clone()
    }

    /// Sets the rate from one node to another, in bytes per ms and connection; `None` means unlimited.
    pub(crate) fn set_rate(&self, from: NodeIndex, to: NodeIndex, bytes_per_ms: Option<u64>) {
        self.0.lock().link(from, to).bytes_per_ms = bytes_per_ms;
    }

    /// Sets whether new connections are refused.
    pub(crate) fn set_refused(&self, from: NodeIndex, to: NodeIndex, refused: bool) {
        self.0.lock().link(from, to).refused = refused;
    }

    /// Resets every connection between two nodes; data in flight is lost.
    pub(crate) fn reset(&self, a: NodeIndex, b: NodeIndex) {
        let mut wake = Vec::new();
        let mut state = self.0.lock();
        for id in state.between(a, b) {
            if let Some(connection) = state.connections.get_mut(&id) {
                wake.extend(connection.pipes.iter_mut().flat_map(Pipe::reset));
            }
        }
        drop(state);
        wake.into_iter().for_each(Waker::wake);
    }

    /// Undoes every fault; a node that is down stays down.
    pub(crate) fn heal(&self) {
        let count = self.0.lock().ports.len();
        for (from, to) in (0..count).flat_map(|from| (0..count).map(move |to| (from, to))) {
            self.set_cut(from, to, false);
            self.set_delay(from, to, self.usual_delay(from, to));
            self.set_rate(from, to, None);
            self.set_refused(from, to, false);
        }
    }

    /// Waits for the next connection to this node.
    pub(crate) async fn accept(self: Arc<Self>, place: NodeIndex) -> Boxed {
        let stream = poll_fn(|context| {
            let port = &mut self.0.lock().ports[place];
            match port.backlog.pop_front() {
                Some(stream) => Poll::Ready(stream),
                None => {
                    port.acceptor = Some(context.waker().clone());
                    Poll::Pending
                }
            }
        });
        Box::new(stream.await)
    }

    fn try_connect(self: &Arc<Self>, from: NodeIndex, to: NodeIndex) -> ConnectOutcome {
        let mut state = self.0.lock();
        if state.is_cut(from, to) {
            return ConnectOutcome::Lost;
        }
        if state.link(from, to).refused || state.ports[to].machine == Machine::Down {
            return ConnectOutcome::Refused;
        }
        state.made += 1;
        let id = state.made;
        let connection = Connection { ends: [from, to], gone: [false; 2], pipes: Default::default() };
        state.connections.insert(id, connection);
        let usual_ms = state.link(from, to).usual_ms.clone();
        if usual_ms != USUAL_DELAY_MS {
            // The hello stays behind this empty item. Without it, the hello would arrive in one round trip.
            let at = state.now_ms + (1 + SET_UP_ROUND_TRIPS) * 2 * usual_ms.start();
            state.push(id, 1, at, Item::Bytes(Bytes::new()));
        }
        let port = &mut state.ports[to];
        port.backlog.push_back(Stream::new(self.clone(), id, 1));
        let acceptor = port.acceptor.take();
        drop(state);
        if let Some(acceptor) = acceptor {
            acceptor.wake();
        }
        ConnectOutcome::Open(Stream::new(self.clone(), id, 0))
    }
}

/// The network as seen by one node.
pub(crate) struct NodeNetwork(pub(crate) Arc<Net>, pub(crate) NodeIndex);

impl Network for NodeNetwork {
    fn connect(&self, addr: &str) -> BoxFuture<'static, io::Result<Boxed>> {
        let (net, from) = (self.0.clone(), self.1);
        let planned = {
            let mut state = net.0.lock();
            let to = state.ports.iter().position(|port| port.addr == addr);
            to.map(|to| (to, state.delay(from, to), state.delay(to, from)))
        };
        Box::pin(async move {
            let Some((to, there, back)) = planned else {
                return Err(io::Error::new(io::ErrorKind::NotFound, "no such name"));
            };
            pass(there).await;
            let outcome = net.try_connect(from, to);
            pass(back).await;
            // The caller gives up in its own time.
            if matches!(outcome, ConnectOutcome::Lost) || net.0.lock().is_cut(to, from) {
                return pending().await;
            }
            match outcome {
                ConnectOutcome::Open(stream) => Ok(Box::new(stream) as Boxed),
                _ => Err(io::ErrorKind::ConnectionRefused.into()),
            }
        })
    }
}

async fn pass(ms: u64) {
    sleep_until(Instant::now() + Duration::from_millis(ms)).await;
}
