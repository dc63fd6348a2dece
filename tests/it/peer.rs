//! Calls to a node on the protocol that nodes speak among themselves.

use std::sync::Arc;

use bytes::Bytes;
use quoring::cluster::{
    peer::{Conn, ConnectionClass, Handler, Identity, Links, Peer, Reply},
    rpc::{EncodedCall, Rpc, decode_reply, decode_result},
};
use quoring_api::{error::Error, ids::StoreId};
use tokio::time::Instant;

use crate::harness::{HEAL, incarnation};

/// A node without RPC handlers.
struct Silent;

impl Handler for Silent {
    fn dispatch(&self, _: &Arc<Conn>, _: u8, _: Bytes, reply: Reply) {
        reply.busy();
    }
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
