//! Calls to one node, without retries.

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;
use quoring_api::{error::Error, ids::NodeId};
use tokio::time::Instant;

use super::state::Router;
use crate::cluster::{
    peer::{CallError, ConnectionClass, Peer},
    rpc::{
        EncodedCall, Rpc, decode_reply, decode_result,
        node::{ClockReading, ReadClock},
    },
};

/// The first backoff before a retry; it doubles with each one.
const MIN_BACKOFF: Duration = Duration::from_millis(5);

/// The longest backoff between retries.
const MAX_BACKOFF: Duration = Duration::from_millis(100);

/// How much longer than the request's deadline a caller waits for the reply: the node that serves it knows
/// the outcome better.
const REPLY_GRACE: Duration = Duration::from_millis(250);

/// The pauses between the attempts of one request.
pub(super) struct Backoff(Duration);

impl Backoff {
    pub(super) fn new() -> Self {
        Self(MIN_BACKOFF)
    }

    /// Returns when the next attempt is due, and doubles the pause after it.
    pub(super) fn next_attempt(&mut self) -> Instant {
        let pause = self.0;
        self.0 = (pause * 2).min(MAX_BACKOFF);
        Instant::now() + pause
    }
}

impl Router {
    /// Returns until when a caller waits for a reply. A call carries the time that is left, so the callee's
    /// deadline is later by the way there, and its reply by the way back.
    pub(super) fn reply_deadline(&self, deadline: Instant) -> Instant {
        deadline + REPLY_GRACE + self.clock().distance()
    }

    /// Calls one node, whether it leads or not.
    pub async fn call_node<R: Rpc>(
        &self,
        peer: &Peer,
        request: &R,
        deadline: Instant,
    ) -> Result<R::Reply, Error> {
        let call = EncodedCall::new(request);
        decode_reply::<R>(&self.call_encoded(peer, ConnectionClass::Main, &call, deadline).await?)
    }

    /// Calls one node, which may be this one, and returns the encoded reply.
    pub(crate) async fn call_encoded(
        &self,
        peer: &Peer,
        class: ConnectionClass,
        call: &EncodedCall,
        deadline: Instant,
    ) -> Result<Bytes, Error> {
        if *peer == Peer::Node(self.me()) {
            return self.0.local_service.handle(call, deadline).await;
        }
        let body = call.body(deadline);
        let reply = self.0.links.call(peer, class, call.method, body, self.reply_deadline(deadline)).await;
        decode_result(reply.map_err(call_error)?)
    }

    /// Asks a node for its clock. Silence counts against the node, so the call does not queue behind data
    /// traffic.
    pub async fn fetch_clock(&self, peer: NodeId, deadline: Instant) -> Result<ClockReading, Error> {
        let (peer, call) = (Peer::Node(peer), EncodedCall::new(&ReadClock));
        decode_reply::<ReadClock>(&self.call_encoded(&peer, ConnectionClass::Control, &call, deadline).await?)
    }

    /// Calls the node at one of the addresses of a DNS name, on a connection of its own.
    pub async fn call_resolved<R: Rpc>(
        &self,
        name: &str,
        at: SocketAddr,
        request: &R,
        deadline: Instant,
    ) -> Result<R::Reply, Error> {
        let conn = self.0.links.dial_resolved(name, at, deadline).await.map_err(call_error)?;
        let body = EncodedCall::new(request).body(deadline);
        let reply = async { conn.call(R::METHOD, body)?.answer(deadline).await }.await;
        conn.close();
        decode_reply::<R>(&decode_result(reply.map_err(call_error)?)?)
    }

    /// Calls the node at an address that is to join this cluster. Fails with [`Error::Refused`] if that node
    /// belongs to another cluster and rejects the connection: retrying would not help.
    pub async fn call_new_node<R: Rpc>(
        &self,
        addr: String,
        request: &R,
        deadline: Instant,
    ) -> Result<R::Reply, Error> {
        let peer = Peer::Addr(addr);
        if let Err(CallError::Refused(why)) =
            self.0.links.await_connection(&peer, ConnectionClass::Main, deadline).await
        {
            return Err(Error::Refused(why));
        }
        self.call_node(&peer, request, deadline).await
    }
}

/// Maps a failed call to the outcome of the request.
pub(super) fn call_error(error: CallError) -> Error {
    match error {
        // Another replica or coordinator may still accept this node.
        CallError::NotSent(why) | CallError::Refused(why) => Error::Unavailable(why),
        CallError::Busy => Error::Busy("requests queued for the shard's leader".into()),
        error @ (CallError::Broken | CallError::Timeout) => Error::Unknown(error.to_string()),
    }
}
