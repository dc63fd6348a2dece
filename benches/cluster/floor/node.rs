//! A node of the floor.

use std::{
    collections::{HashMap, VecDeque},
    convert::Infallible,
    mem,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{Method, Request, Response, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use parking_lot::{Condvar, Mutex};
use tokio::{
    net::TcpListener,
    sync::{
        mpsc::{UnboundedSender, unbounded_channel},
        oneshot,
    },
};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    disk::Disk,
    frames::{Kind, frame, receive_all, send_all},
};
use crate::Error;

const NODES: usize = 3;

/// The value of every key.
static VALUE: [u8; 256] = [b'v'; 256];

/// A part of the work for a request. A node may leave out all after some step, to show what each costs.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(crate) enum Step {
    /// Reads the request, and answers it.
    Answer,
    /// Sends it to the leader of its key.
    Forward,
    /// Copies a put to the others; asks them before a get.
    Copy,
    /// Syncs a put.
    Sync,
}

/// The receiver of an answer.
enum Client {
    Here(oneshot::Sender<()>),
    /// The node that sent the request on, and its number there.
    At(usize, u64),
}

/// What a node that leads keeps.
#[derive(Default)]
struct Leader {
    last: u64,
    /// The last put that each node has synced.
    synced: [u64; NODES],
    puts: VecDeque<(u64, Client)>,
    /// The gets that the confirmation under way will answer, and its number.
    confirming: Vec<Client>,
    round: u64,
    /// The gets that came after it had begun.
    gets: Vec<Client>,
}

/// A put that waits for the next sync.
struct Append {
    leader: usize,
    number: u64,
    body: Bytes,
}

struct Node {
    last_step: Step,
    me: usize,
    leaders: u64,
    links: [UnboundedSender<Bytes>; NODES],
    leader: Mutex<Leader>,
    forwarded: Mutex<HashMap<u64, oneshot::Sender<()>>>,
    next_forwarded: AtomicU64,
    appends: Mutex<Vec<Append>>,
    arrived: Condvar,
}

/// Runs a node. The first three ports are for clients, the others for nodes.
pub(super) fn run(
    last_step: Step,
    me: usize,
    leaders: u64,
    dir: &Path,
    ports: [u16; 2 * NODES],
) -> Result<(), Error> {
    let disk = Disk::create(&dir.join(format!("floor-{me}")))?;
    let [one, two, three] = [(); NODES].map(|()| unbounded_channel());
    let node = Arc::new(Node {
        last_step,
        me,
        leaders,
        links: [one.0, two.0, three.0],
        leader: Mutex::default(),
        forwarded: Mutex::default(),
        next_forwarded: AtomicU64::new(0),
        appends: Mutex::default(),
        arrived: Condvar::new(),
    });
    let writer = node.clone();
    thread::spawn(move || writer.write_log(disk));
    // One thread for each node, as `quoring up` has it on a machine with two processors.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    runtime.block_on(async {
        let nodes = TcpListener::bind(("127.0.0.1", ports[NODES + me])).await?;
        for (to, frames) in [one.1, two.1, three.1].into_iter().enumerate().filter(|(to, _)| *to != me) {
            tokio::spawn(send_all(ports[NODES + to], u8::try_from(me)?, frames));
        }
        for _ in 1..NODES {
            let (stream, _) = nodes.accept().await?;
            let node = node.clone();
            tokio::spawn(receive_all(stream, move |from, kind, number, body| {
                node.receive(from, kind, number, body);
            }));
        }
        let clients = TcpListener::bind(("127.0.0.1", ports[me])).await?;
        loop {
            let (stream, _) = clients.accept().await?;
            stream.set_nodelay(true)?;
            let node = node.clone();
            let service = service_fn(move |request| node.clone().serve(request));
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    })
}

impl Node {
    fn send(&self, to: usize, frame: Bytes) {
        // The other end is gone only when the whole system is.
        let _ = self.links[to].send(frame);
    }

    fn send_to_others(&self, frame: &Bytes) {
        (0..NODES).filter(|node| *node != self.me).for_each(|node| self.send(node, frame.clone()));
    }

    fn receive(&self, from: usize, kind: Kind, number: u64, body: Bytes) {
        match kind {
            Kind::Forward if body.is_empty() || self.last_step < Step::Copy => {
                self.answer(Client::At(from, number))
            }
            Kind::Forward => self.put(body, Client::At(from, number)),
            Kind::Append if self.last_step < Step::Sync => self.send(from, frame(Kind::Synced, number, &[])),
            Kind::Append => self.append(Append { leader: from, number, body }),
            Kind::Synced => self.synced(from, number),
            Kind::Answer => {
                let client = self.forwarded.lock().remove(&number);
                client.into_iter().for_each(|client| self.answer(Client::Here(client)));
            }
            Kind::Confirm => self.send(from, frame(Kind::Confirmed, number, &[])),
            Kind::Confirmed => self.confirmed(number),
        }
    }

    fn put(&self, body: Bytes, client: Client) {
        let mut leader = self.leader.lock();
        leader.last += 1;
        let number = leader.last;
        leader.puts.push_back((number, client));
        // Under the lock, so that all nodes get them in order.
        self.send_to_others(&frame(Kind::Append, number, &body));
        if self.last_step < Step::Sync {
            leader.synced[self.me] = number;
        } else {
            self.append(Append { leader: self.me, number, body });
        }
    }

    fn append(&self, append: Append) {
        self.appends.lock().push(append);
        self.arrived.notify_one();
    }

    /// Writes and syncs whatever waits, for ever.
    fn write_log(&self, mut disk: Disk) {
        loop {
            let mut waiting = self.appends.lock();
            self.arrived.wait_while(&mut waiting, |waiting| waiting.is_empty());
            let batch = mem::take(&mut *waiting);
            drop(waiting);
            disk.write(batch.iter().map(|append| &append.body[..])).expect("a disk that works");
            let mut newest = [0; NODES];
            batch.iter().for_each(|append| newest[append.leader] = append.number);
            for (leader, number) in newest.into_iter().enumerate().filter(|(_, number)| *number > 0) {
                match leader == self.me {
                    true => self.synced(leader, number),
                    false => self.send(leader, frame(Kind::Synced, number, &[])),
                }
            }
        }
    }

    /// Answers the puts that two of three nodes have.
    fn synced(&self, node: usize, number: u64) {
        let mut leader = self.leader.lock();
        leader.synced[node] = number;
        let mut synced = leader.synced;
        synced.sort_unstable();
        let done = leader.puts.partition_point(|(number, _)| *number <= synced[NODES / 2]);
        leader.puts.drain(..done).for_each(|(_, client)| self.answer(client));
    }

    fn get(&self, client: Client) {
        let mut leader = self.leader.lock();
        leader.gets.push(client);
        if leader.confirming.is_empty() {
            self.confirm(&mut leader);
        }
    }

    fn confirm(&self, leader: &mut Leader) {
        leader.confirming = mem::take(&mut leader.gets);
        if !leader.confirming.is_empty() {
            leader.round += 1;
            self.send_to_others(&frame(Kind::Confirm, leader.round, &[]));
        }
    }

    fn confirmed(&self, round: u64) {
        let mut leader = self.leader.lock();
        if round == leader.round {
            mem::take(&mut leader.confirming).into_iter().for_each(|client| self.answer(client));
            self.confirm(&mut leader);
        }
    }

    fn answer(&self, client: Client) {
        match client {
            // The client may have gone.
            Client::Here(client) => drop(client.send(())),
            Client::At(node, number) => self.send(node, frame(Kind::Answer, number, &[])),
        }
    }

    async fn serve(self: Arc<Self>, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
        let is_get = request.method() == Method::GET;
        let path = request.uri().path().to_owned();
        let body = request.into_body().collect().await.map(|body| body.to_bytes()).unwrap_or_default();
        // A batch is one put.
        let is_batch = path == "/batch";
        let hash = xxh3_64(if is_batch { &body } else { path.as_bytes() });
        let leader = usize::try_from((hash >> 32) % self.leaders).unwrap_or_default();
        let (client, answered) = oneshot::channel();
        if leader != self.me && self.last_step >= Step::Forward {
            let number = self.next_forwarded.fetch_add(1, Relaxed);
            self.forwarded.lock().insert(number, client);
            self.send(leader, frame(Kind::Forward, number, if is_get { &[] } else { &body }));
        } else if self.last_step < Step::Copy {
            self.answer(Client::Here(client));
        } else if is_get {
            self.get(Client::Here(client));
        } else {
            self.put(body.clone(), Client::Here(client));
        }
        // The sender is dropped only when this node ends.
        let _ = answered.await;
        let answer = if is_batch {
            let puts = body.windows(5).filter(|bytes| bytes == b"\"op\":").count();
            Bytes::from(format!("[{}]", vec![r#"{"status":200}"#; puts].join(",")))
        } else if is_get {
            Bytes::from_static(&VALUE)
        } else {
            Bytes::from_static(b"OK")
        };
        Ok(Response::new(Full::new(answer)))
    }
}
