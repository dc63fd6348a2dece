//! Connections when the directory changes.

use futures_util::future::BoxFuture;
use uuid::Uuid;

use super::*;
use crate::cluster::peer::{Network, Reply, network::Boxed};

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
