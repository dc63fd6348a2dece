//! Connections when the directory changes, and their compression.

use futures_util::future::BoxFuture;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use uuid::Uuid;

use super::*;
use crate::cluster::peer::{Network, Reply, compression::Compressor, frame::Frame, network::Boxed};

struct Echo;

impl Handler for Echo {
    fn dispatch(&self, _: &Arc<Conn>, _: u8, body: Bytes, reply: Reply) {
        reply.send(body);
    }
}

/// A network in which every address leads to one node.
struct OneNode(Arc<Links>);

impl Network for OneNode {
    fn connect(&self, _: &str) -> BoxFuture<'static, std::io::Result<Boxed>> {
        let (links, (near, far)) = (self.0.clone(), tokio::io::duplex(1 << 16));
        tokio::spawn(async move { links.accept(Box::new(far) as Boxed).await });
        Box::pin(async move { Ok(Box::new(near) as Boxed) })
    }
}

fn identity(node: u64) -> Identity {
    let incarnation = Incarnation { id: node, durable_seq: 1 };
    Identity {
        cluster: None,
        node: Some(NodeId(node)),
        store: StoreId(Uuid::from_u128(node.into())),
        incarnation,
    }
}

/// Returns the links of node 1, which know node 2.
fn links_to_an_echo() -> Arc<Links> {
    let (callee, _) = Links::over(
        Transport::Tcp { tls: None, secret: None },
        String::new(),
        identity(2),
        Arc::new(Echo),
        Arc::new(|| 1),
    );
    let network = Transport::Simulated(Arc::new(OneNode(callee)));
    let (links, _) = Links::over(network, String::new(), identity(1), Arc::new(Echo), Arc::new(|| 1));
    links.set_directory([(NodeId(2), ("n2".to_owned(), identity(2).store))].into());
    links
}

/// When the coordinators' leader is removed, the new map may overtake its answer. The caller must still get
/// that answer, and no 504.
#[tokio::test(start_paused = true)]
async fn a_removed_node_may_answer_a_waiting_call() {
    let links = links_to_an_echo();
    let (to, deadline) = (Peer::Node(NodeId(2)), Instant::now() + 10 * REMOVAL_GRACE);
    let conn = links.connection(&to, ConnectionClass::Main, deadline).await.unwrap();
    let call = conn.call(1, "body".into()).unwrap();

    links.set_directory(Directory::new());
    assert_eq!(call.answer(deadline).await.unwrap(), "body");
    assert!(links.connection(&to, ConnectionClass::Main, deadline).await.is_err(), "it gets no new calls");
    timeout_at(deadline, conn.wait_closed()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn giving_up_and_fencing_end_the_grace_of_a_removed_node() {
    for is_fenced in [false, true] {
        let links = links_to_an_echo();
        let (to, deadline) = (Peer::Node(NodeId(2)), Instant::now() + 10 * REMOVAL_GRACE);
        let conn = links.connection(&to, ConnectionClass::Main, deadline).await.unwrap();
        let _call = conn.call(1, "body".into()).unwrap();

        links.set_directory(Directory::new());
        if is_fenced {
            links.fence(2);
        } else {
            links.abandon(&BTreeSet::from([identity(2).store]));
        }
        assert!(conn.is_closed(), "fenced: {is_fenced}");
    }
}

/// A network that drops every packet.
struct Silent;

impl Network for Silent {
    fn connect(&self, _: &str) -> BoxFuture<'static, std::io::Result<Boxed>> {
        Box::pin(std::future::pending())
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_connection_names_its_node_in_words() {
    let network = Transport::Simulated(Arc::new(Silent));
    let (links, _) = Links::over(network, String::new(), identity(1), Arc::new(Echo), Arc::new(|| 1));
    links.set_directory([(NodeId(4), ("n4".to_owned(), identity(4).store))].into());
    let (to, deadline) = (Peer::Node(NodeId(4)), Instant::now() + Duration::from_millis(100));
    let error = links.connection(&to, ConnectionClass::Main, deadline).await.err();
    assert_eq!(error, Some(CallError::NotSent("no connection to node 4 in time".into())));
}

/// A network in which nothing listens.
struct Refusing;

impl Network for Refusing {
    fn connect(&self, _: &str) -> BoxFuture<'static, std::io::Result<Boxed>> {
        Box::pin(async { Err(std::io::ErrorKind::ConnectionRefused.into()) })
    }
}

#[tokio::test(start_paused = true)]
async fn a_refusal_at_the_old_address_of_a_connected_node_is_no_death() {
    for (addr, is_down) in [("n2", true), ("moved", false)] {
        let links_of = |node, addr: &str, network| {
            Links::over(network, addr.into(), identity(node), Arc::new(Echo), Arc::new(|| 1)).0
        };
        let links = links_of(1, "n1", Transport::Simulated(Arc::new(Refusing)));
        let other = links_of(2, addr, Transport::Simulated(Arc::new(OneNode(links.clone()))));
        links.set_directory([(NodeId(2), ("n2".to_owned(), identity(2).store))].into());
        other.set_directory([(NodeId(1), ("n1".to_owned(), identity(1).store))].into());
        let deadline = Instant::now() + Duration::from_secs(10);
        let conn = other.connection(&Peer::Node(NodeId(1)), ConnectionClass::Main, deadline).await.unwrap();
        conn.call(1, "body".into()).unwrap().answer(deadline).await.unwrap();

        assert!(links.connection(&Peer::Node(NodeId(2)), ConnectionClass::Control, deadline).await.is_err());
        assert_eq!(links.is_down(NodeId(2)), is_down, "{addr}");
    }
}

/// Returns a connection of node 1, and the socket at the end of node 2.
fn connection_to_a_socket(links: &Arc<Links>) -> (Arc<Conn>, DuplexStream) {
    let (near, far) = tokio::io::duplex(1 << 16);
    let (own, peers) = (links.own_durable_seq.clone(), links.compressed_peers.clone());
    let halves = tokio::io::split(near);
    (Conn::start_compressing(identity(2), halves, Arc::new(Echo), own, Arc::default(), peers), far)
}

#[tokio::test(start_paused = true)]
async fn an_open_connection_compresses_only_while_its_peer_is_named() {
    let links = links_to_an_echo();
    let (conn, mut socket) = connection_to_a_socket(&links);
    for named in [3, 2, 3] {
        links.set_compressed_peers([identity(named).store].into());
        let _call = conn.call(1, vec![0; 10_000].into()).unwrap();
        let sent = socket.read(&mut vec![0; 1 << 16]).await.unwrap();
        assert_eq!(sent < 10_000, named == 2, "{sent} bytes");
    }
}

#[tokio::test(start_paused = true)]
async fn a_compressed_call_arrives_in_fragments() {
    let links = links_to_an_echo();
    links.set_compressed_peers([identity(2).store].into());
    let body: Bytes = (0..300_000_u32).flat_map(|number| (number / 9).to_le_bytes()).collect();
    let (to, deadline) = (Peer::Node(NodeId(2)), Instant::now() + REMOVAL_GRACE);
    assert!(links.call(&to, ConnectionClass::Main, 1, body.clone(), deadline).await == Ok(body));
}

#[tokio::test(start_paused = true)]
async fn a_damaged_compressed_frame_ends_the_connection() {
    let (conn, mut socket) = connection_to_a_socket(&links_to_an_echo());
    let call = conn.call(1, "body".into()).unwrap();
    let answer = Frame::Response { id: 1, body: vec![0; 10_000].into() };
    let mut wire = Compressor::default().compress(&answer).unwrap().unwrap();
    *wire.last_mut().unwrap() ^= 1;
    socket.write_all(&wire).await.unwrap();
    assert_eq!(call.await, Err(CallError::Broken));
    assert!(conn.is_closed() && !conn.went_silent());
}
