//! Calls to a node on the protocol that nodes speak among themselves.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use quoring::cluster::{
    peer::{Conn, ConnectionClass, Handler, Identity, Links, Peer, Reply},
    rpc::{EncodedCall, Rpc, decode_reply, decode_result, node::GetMap},
};
use quoring_api::{
    error::Error,
    ids::{Incarnation, StoreId},
};
use quoring_core::ring::map::ClusterMap;
use tokio::time::Instant;

use super::HEAL;

/// A node without RPC handlers.
struct Silent;

impl Handler for Silent {
    fn dispatch(&self, _: &Arc<Conn>, _: u8, _: Bytes, reply: Reply) {
        reply.busy();
    }
}

/// Returns an incarnation that is higher than all before it, like every incarnation of an honest store.
fn incarnation() -> Incarnation {
    static DURABLE_SEQ: AtomicU64 = AtomicU64::new(1);
    let durable_seq = DURABLE_SEQ.fetch_add(1, Ordering::Relaxed);
    Incarnation { id: durable_seq, durable_seq }
}

/// Sends a node an RPC, as a node that belongs to no cluster yet.
pub(crate) async fn ask<R: Rpc>(port: u16, store: StoreId, request: &R) -> Result<R::Reply, Error> {
    let me = Identity { cluster: None, node: None, store, incarnation: incarnation() };
    let (links, _gone) = Links::new(me, Arc::new(Silent), Arc::new(|| 0));
    let deadline = Instant::now() + HEAL;
    let (to, call) = (Peer::Addr(format!("127.0.0.1:{port}")), EncodedCall::new(request));
    let response = links.call(&to, ConnectionClass::Main, call.method, call.body(deadline), deadline).await;
    links.close();
    let response = response.map_err(|error| Error::Unavailable(error.to_string()))?;
    decode_reply::<R>(&decode_result(response)?)
}

pub(crate) async fn map_of(port: u16) -> ClusterMap {
    ask(port, StoreId::default(), &GetMap).await.unwrap().expect("it has a map")
}
