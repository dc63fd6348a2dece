//! Handshake: the first message each way on a new connection, before any frame.
//!
//! A node number alone proves nothing: a worker whose disk was lost or rolled back must not be taken for the
//! voter it was. The caller therefore names the store it means and the numbers which that store has reported,
//! and the other side checks them. Each side also checks the other's identity against earlier reports.

use quoring_api::{
    format::{ClusterVersion, SUPPORTED, VersionRange},
    ids::{ClusterId, Incarnation, NodeId, StoreId},
};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::rollback::ReportedSeqs;
use crate::runtime::phrases::{NEW_NODE, OTHER_ADDRESS, OTHER_CLUSTER, OTHER_STORE};

/// Version of the handshake. The cluster version covers all that follows it.
const VERSION: u32 = 9;

/// The number in the [`Refusal::RolledBack`] of a clone. An earlier binary fences itself by it, too.
pub(super) const CLONE: u64 = u64::MAX - 1;

/// The longest hello or answer to it, bytes.
const MAX_HELLO_BYTES: u32 = 4096;

/// Purpose of a connection. Each class has its own connection, so that small urgent frames never queue behind
/// large ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ConnectionClass {
    /// Log entries, forwarded requests and leadership checks.
    Main,
    /// Snapshots.
    Bulk,
    /// Heartbeats, votes and transfers of leadership; leadership checks after one has failed on `Main`.
    Control,
}

/// A node's identity, as it states it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The cluster, if the node belongs to one.
    pub cluster: Option<ClusterId>,
    /// The node's number, if it has one.
    pub node: Option<NodeId>,
    pub store: StoreId,
    /// The incarnation of that store.
    pub incarnation: Incarnation,
}

/// The caller's first message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    version: u32,
    /// The caller's identity.
    pub from: Identity,
    /// The `host:port` at which others reach the caller.
    pub addr: String,
    /// The node and store that the caller means; `None` if it knows only an address.
    pub to: Option<(NodeId, StoreId)>,
    /// The purpose of the connection.
    pub class: ConnectionClass,
    /// The sequence numbers that the intended store has reported to the caller.
    pub reported: Option<ReportedSeqs>,
    /// The cluster versions that the caller supports.
    pub supports: VersionRange,
    /// The active cluster version, if the caller knows it.
    pub active: Option<ClusterVersion>,
}

impl Hello {
    /// Creates a hello of this protocol version.
    pub fn new(
        from: Identity,
        addr: String,
        to: Option<(NodeId, StoreId)>,
        class: ConnectionClass,
        reported: Option<ReportedSeqs>,
    ) -> Self {
        Self { version: VERSION, from, addr, to, class, reported, supports: SUPPORTED, active: None }
    }

    /// Checks that both sides support the active version; `known` is the one that this node knows. Nodes
    /// without a cluster need any version in common.
    pub(super) fn check_versions(&self, known: Option<ClusterVersion>) -> Result<(), Refusal> {
        let needed = known.max(self.active).unwrap_or(self.supports.min.max(SUPPORTED.min));
        match (self.supports.check(needed), SUPPORTED.check(needed)) {
            (Ok(()), Ok(())) => Ok(()),
            (Err(_), _) if known.is_some() => Err(Refusal::Unsupported(needed)),
            _ => Err(Refusal::Other(format!(
                "cluster version {needed} is needed; the called node supports {SUPPORTED}, the caller {}",
                self.supports
            ))),
        }
    }

    /// Returns the durable sequence number that the store of node `me` had before it was rolled back, if this
    /// caller knows of a rollback.
    pub fn rolled_back_from(&self, me: &Identity) -> Option<u64> {
        let reported = self.reported.filter(|reported| reported.store == me.store)?;
        reported.rolled_back_from(&me.incarnation)
    }

    /// Returns why the node `me` refuses this caller, if it does. `known` is the store that the map has for
    /// the caller's number. Callers recognize these texts (`cluster::error_text`), so their wording is fixed.
    pub fn refusal(&self, me: &Identity, known: Option<StoreId>) -> Option<String> {
        if let (Some(theirs), Some(mine)) = (self.from.cluster, me.cluster)
            && theirs != mine
        {
            return Some(format!("this node {OTHER_CLUSTER} {mine}, the caller to {theirs}"));
        }
        if let Some((node, store)) = self.to
            && (me.node != Some(node) || me.store != store)
        {
            return Some(match me.node {
                None if me.store == store => format!("this node does not know yet that it is node {node}"),
                None => {
                    format!("{NEW_NODE}: node {node} has moved away, or lost its directory")
                }
                Some(me) if me == node => {
                    format!("node {node} has lost its directory: it {OTHER_STORE}")
                }
                Some(me) => format!("this is node {me}, not node {node}, which {OTHER_ADDRESS}"),
            });
        }
        if let (Some(node), Some(known)) = (self.from.node, known)
            && known != self.from.store
        {
            // A founder knows its members before it knows its cluster. A cluster gives a number to one store.
            return Some(match (self.from.cluster, me.cluster) {
                (Some(theirs), None) => {
                    format!("the caller {OTHER_CLUSTER} {theirs}, and this node founds another")
                }
                _ => format!("node {node} is known with another store: the caller lost its directory"),
            });
        }
        None
    }
}

/// The answer to a [`Hello`]: the identity of the other side, or why it refuses.
pub type Welcome = Result<Identity, Refusal>;

/// Reason for refusing a connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// Any other reason, as a sentence.
    Other(String),
    /// The caller's store was rolled back: it had this durable sequence number before.
    RolledBack(u64),
    /// A recovery has abandoned the caller's store, says the node with this store.
    GivenUp(StoreId),
    /// The cluster is at this version, which the caller does not support.
    Unsupported(ClusterVersion),
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Refusal::Other(why) => f.write_str(why),
            Refusal::GivenUp(_) => f.write_str("the caller was given up by quoring recover"),
            Refusal::Unsupported(active) => write!(f, "the caller does not support cluster version {active}"),
            Refusal::RolledBack(CLONE) => {
                f.write_str("the caller's directory is a copy of that of a node which still runs")
            }
            Refusal::RolledBack(durable_seq) => write!(
                f,
                "the caller's directory was rolled back: it was at durable sequence number {durable_seq} before"
            ),
        }
    }
}

/// Reason for a failed handshake.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The connection broke.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The other side speaks another protocol.
    #[error("the other side does not speak the peer protocol")]
    Malformed,
    /// The other side refuses this node, and says why.
    #[error("refused: {0}")]
    Refused(Refusal),
}

/// Sends one handshake message.
pub async fn send<T: Serialize>(
    io: &mut (impl AsyncWrite + Unpin),
    message: &T,
) -> Result<(), HandshakeError> {
    let body = postcard::to_stdvec(message).map_err(|_| HandshakeError::Malformed)?;
    io.write_u32_le(u32::try_from(body.len()).map_err(|_| HandshakeError::Malformed)?).await?;
    io.write_all(&body).await?;
    io.flush().await?;
    Ok(())
}

/// Receives one handshake message.
pub async fn receive<T: for<'de> Deserialize<'de>>(
    io: &mut (impl AsyncRead + Unpin),
) -> Result<T, HandshakeError> {
    postcard::from_bytes(&receive_body(io).await?).map_err(|_| HandshakeError::Malformed)
}

/// Offers to prove a shared secret, by an empty message before the hello. Returns whether the other side has
/// a secret.
pub(super) async fn offer_secret(
    io: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> Result<bool, HandshakeError> {
    send(io, &()).await?;
    receive(io).await
}

/// Receives a caller's first message: its hello, or `None` for [`offer_secret`].
pub(super) async fn receive_first(
    io: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> Result<Option<Hello>, HandshakeError> {
    let body = receive_body(io).await?;
    // The number comes first in every version, and a refusal has always had the same bytes.
    if let Some(other) = postcard::from_bytes::<u32>(&body).ok().filter(|version| *version != VERSION) {
        let why = format!(
            "peer protocol {other} is not supported, only {VERSION}; run the same binary on both nodes"
        );
        let refusal = Refusal::Other(why);
        send(io, &Welcome::Err(refusal.clone())).await?;
        return Err(HandshakeError::Refused(refusal));
    }
    (!body.is_empty()).then(|| postcard::from_bytes(&body)).transpose().map_err(|_| HandshakeError::Malformed)
}

async fn receive_body(io: &mut (impl AsyncRead + Unpin)) -> Result<Vec<u8>, HandshakeError> {
    let length = io.read_u32_le().await?;
    if length > MAX_HELLO_BYTES {
        return Err(HandshakeError::Malformed);
    }
    let mut body = vec![0; length as usize];
    io.read_exact(&mut body).await?;
    Ok(body)
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::{
        cluster::{error_text::ConnectFailure, peer::CallError},
        fixed_bytes::{check, check_message, check_variants, parse},
    };

    fn identity(cluster: Option<u128>, node: Option<u64>, store: u128) -> Identity {
        Identity {
            cluster: cluster.map(|c| ClusterId(Uuid::from_u128(c))),
            node: node.map(NodeId),
            store: StoreId(Uuid::from_u128(store)),
            incarnation: Incarnation { id: 1, durable_seq: 1 },
        }
    }

    #[test]
    fn only_the_intended_node_answers() {
        let me = identity(Some(1), Some(5), 50);
        let caller = identity(Some(1), Some(6), 60);
        let meant = Some((NodeId(5), me.store));
        let hello =
            |from: &Identity, to| Hello::new(from.clone(), "h:1".into(), to, ConnectionClass::Main, None);

        assert_eq!(hello(&caller, meant).refusal(&me, Some(caller.store)), None);
        assert_eq!(hello(&caller, None).refusal(&me, None), None);
        assert_eq!(hello(&identity(None, None, 9), None).refusal(&me, None), None, "a newcomer may ask");

        let refused = |hello: Hello, known| hello.refusal(&me, known).expect("refused");
        assert!(refused(hello(&identity(Some(2), Some(6), 60), meant), None).contains("cluster"));
        assert!(refused(hello(&caller, Some((NodeId(7), me.store))), None).contains("not node 7"));
        let wiped = identity(None, None, 51).store;
        assert!(refused(hello(&caller, Some((NodeId(5), wiped))), None).contains("lost its directory"));
        let other = refused(hello(&caller, Some((NodeId(4), wiped))), None);
        assert!(other.starts_with("this is node 5") && !other.contains("directory"), "{other}");
        // Its own map, or the answer to its join request, is on the way.
        let young = Identity { node: None, ..me.clone() };
        let early = hello(&caller, meant).refusal(&young, None).expect("refused");
        assert!(early.contains("does not know yet") && !early.contains("directory"), "{early}");
        assert!(refused(hello(&caller, meant), Some(wiped)).contains("another store"));

        let is_another = |hello: Hello, callee| {
            let error = CallError::Refused(hello.refusal(callee, Some(wiped)).unwrap());
            ConnectFailure::of(&error) == Some(ConnectFailure::OtherNode)
        };
        assert!(is_another(hello(&identity(Some(2), Some(6), 60), meant), &me));
        let founder = Identity { cluster: None, ..me.clone() };
        assert!(is_another(hello(&caller, None), &founder));
        for (node, callee) in [(4, &me), (5, &me), (5, &young)] {
            assert!(is_another(hello(&caller, Some((NodeId(node), wiped))), callee));
        }
        assert!(!is_another(hello(&caller, meant), &me) && !is_another(hello(&caller, meant), &young));
    }

    #[test]
    fn the_callee_learns_that_it_was_rolled_back() {
        let me = identity(Some(1), Some(5), 50);
        let tells = |store: &Identity, id, durable_seq| {
            let reported =
                ReportedSeqs { store: store.store, last: Incarnation { id, durable_seq }, before: 0 };
            Hello::new(
                identity(Some(1), Some(6), 60),
                String::new(),
                None,
                ConnectionClass::Main,
                Some(reported),
            )
            .rolled_back_from(&me)
        };
        assert_eq!(tells(&me, 2, 9), Some(9));
        assert_eq!(tells(&me, 1, 9), None, "of this very opening");
        assert_eq!(tells(&identity(None, None, 51), 2, 9), None, "of another store");
        let silent = Hello::new(me.clone(), String::new(), None, ConnectionClass::Main, None);
        assert_eq!(silent.rolled_back_from(&me), None);
    }

    fn range(min: u32, max: u32) -> VersionRange {
        VersionRange { min: ClusterVersion(min), max: ClusterVersion(max) }
    }

    #[test]
    fn both_sides_must_support_the_active_version() {
        let hello = Hello::new(identity(None, None, 1), String::new(), None, ConnectionClass::Main, None);
        let judge = |supports, active: Option<u32>, known: Option<u32>| {
            Hello { supports, active: active.map(ClusterVersion), ..hello.clone() }
                .check_versions(known.map(ClusterVersion))
        };
        let (old, new) = (SUPPORTED.min.0, SUPPORTED.max.0);
        assert_eq!(judge(range(old, old), None, None), Ok(()));
        assert_eq!(judge(range(old, old), Some(old), Some(old)), Ok(()));
        assert_eq!(judge(range(new, 99), Some(new), Some(old)), Ok(()), "this node has missed a raise");
        assert_eq!(judge(range(old, old), Some(old), Some(new)), Err(Refusal::Unsupported(SUPPORTED.max)));
        assert_eq!(judge(range(new, 99), None, Some(old)), Err(Refusal::Unsupported(SUPPORTED.min)));
        assert!(matches!(judge(range(old, 99), Some(99), Some(new)), Err(Refusal::Other(_))));
        assert!(matches!(judge(range(99, 99), None, None), Err(Refusal::Other(_))));
    }

    #[tokio::test]
    async fn another_handshake_is_refused_with_the_reason() {
        let (mut caller, mut callee) = tokio::io::duplex(MAX_HELLO_BYTES as usize);
        send(&mut caller, &(8_u32, "other fields")).await.unwrap();
        receive_first(&mut callee).await.unwrap_err();
        let refusal = receive::<Welcome>(&mut caller).await.unwrap().unwrap_err();
        assert!(refusal.to_string().starts_with("peer protocol 8 is not supported"));
    }

    #[tokio::test]
    async fn greetings_have_fixed_bytes() {
        let store = |byte| StoreId(Uuid::from_bytes([byte; 16]));
        let cluster = Some(ClusterId(Uuid::from_bytes([0xc1; 16])));
        let incarnation = Incarnation { id: 1, durable_seq: 2 };
        let from = Identity { cluster, node: Some(NodeId(5)), store: store(0x55), incarnation };
        let reported =
            ReportedSeqs { store: store(0x56), last: Incarnation { id: 3, durable_seq: 4 }, before: 7 };
        let to = Some((NodeId(6), store(0x56)));
        let hello = Hello::new(from.clone(), "h:1".into(), to, ConnectionClass::Control, Some(reported));
        let hello = Hello { supports: range(1, 3), active: Some(ClusterVersion(2)), ..hello };
        let identity = "01 10 c1*16 | 01 05 | 10 55*16 | 01 02";
        let text = format!(
            "59 00*3 | 09 | {identity} | 03 'h:1' | 01 06 10 56*16 | 02 | 01 10 56*16 03 04 07 | 01 03 | 01 02"
        );
        let mut sent = Vec::new();
        send(&mut sent, &hello).await.unwrap();
        check(&sent, &text);
        assert_eq!(receive::<Hello>(&mut &parse(&text)[..]).await.unwrap(), hello);

        check_message(&Welcome::Ok(from), &format!("00 | {identity}"));
        check_message(&Welcome::Err(Refusal::RolledBack(300)), "01 | 01 ac02");
        check_variants(&[
            (Refusal::Other("x".into()), "00 | 01 'x'"),
            (Refusal::RolledBack(300), "01 | ac02"),
            (Refusal::GivenUp(StoreId::default()), "02 | 10 00*16"),
            (Refusal::Unsupported(ClusterVersion(3)), "03 | 03"),
        ]);
        check_variants(&[
            (ConnectionClass::Main, "00"),
            (ConnectionClass::Bulk, "01"),
            (ConnectionClass::Control, "02"),
        ]);
    }
}
