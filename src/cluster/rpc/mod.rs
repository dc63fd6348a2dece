//! Calls between nodes above Raft. Each operation is a type: its fields are the request, and [`Rpc`] gives it
//! a method number and a reply. This module encodes requests, replies and errors, for all of them alike.
//!
//! Every request carries the time left until its deadline, as clocks differ. Every reply is a result, and
//! each error states the outcome.
//!
//! Not here: which node is called and what is retried ([`crate::cluster::router`]), and what a call does
//! ([`crate::node`]).

pub mod auth;
pub mod backup;
pub mod coordinator;
#[doc(hidden)]
pub mod deltas;
#[cfg(any(test, feature = "fuzz"))]
#[path = "../../../fuzz/calls.rs"]
pub(crate) mod fuzz;
pub mod heartbeat;
pub mod load;
pub mod merge;
pub(crate) mod monitoring;
pub mod names;
pub mod node;
pub mod plans;
pub mod recovery;
pub mod restore;
pub mod settings;
pub mod shard;
#[cfg(test)]
mod tests;
pub mod verify;
pub(crate) mod watch;

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quoring_core::config::WithOptions;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::Instant;

/// A call between nodes.
pub trait Rpc: Serialize + DeserializeOwned {
    /// Identifies the call on the wire. Methods up to 15 and from 253 are Raft's, 16 and 17 are those of
    /// forwarded requests ([`shard`]).
    const METHOD: u8;
    /// The result of a successful call.
    type Reply: Serialize + DeserializeOwned;
}

/// The form of every call whose request or reply has a map or settings: the options follow them.
impl<R: Rpc> Rpc for WithOptions<R> {
    const METHOD: u8 = R::METHOD;
    type Reply = WithOptions<R::Reply>;
}

/// Gives each request type its method number and its reply.
macro_rules! calls {
    ($($method:literal $request:ty => $reply:ty;)*) => {
        $(impl $crate::cluster::rpc::Rpc for $request {
            const METHOD: u8 = $method;
            type Reply = $reply;
        })*

        /// The methods of this table, for a test that has a row for each.
        #[cfg(test)]
        pub(super) const METHODS: &[u8] = &[$($method),*];

        #[cfg(any(test, feature = "fuzz"))]
        pub(super) const PARSERS: &[$crate::cluster::rpc::fuzz::Parser] = &[$($crate::cluster::rpc::fuzz::call::<$request>()),*];
    };
}
use calls;
use quoring_api::{error::Error, format};

/// Handles an encoded call: decodes the request by its method, evaluates the expression for it, which returns
/// the call's reply or an error, and encodes that reply.
macro_rules! dispatch {
    ($call:expr, {
        $($request:ident $(<$inner:ident>)? ($pattern:pat) => $reply:expr,)*
        _ => $other:expr $(,)?
    }) => {{
        let call: &$crate::cluster::rpc::EncodedCall = $call;
        match call.method {
            $(<$request $(<$inner>)? as $crate::cluster::rpc::Rpc>::METHOD => {
                let $pattern = call.decode::<$request $(<$inner>)?>()?;
                let reply: Result<
                    <$request $(<$inner>)? as $crate::cluster::rpc::Rpc>::Reply,
                    quoring_api::error::Error,
                > = $reply;
                Ok($crate::cluster::rpc::encode(&reply?))
            })*
            _ => $other,
        }
    }};
}
pub(crate) use dispatch;

/// An encoded call, without its deadline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncodedCall {
    /// The [`Rpc::METHOD`].
    pub method: u8,
    /// The encoded request.
    pub request: Bytes,
}

impl EncodedCall {
    /// Encodes a call.
    pub fn new<R: Rpc>(request: &R) -> Self {
        Self { method: R::METHOD, request: encode(request) }
    }

    /// Returns the body to send: `left u32 | request`.
    pub fn body(&self, deadline: Instant) -> Bytes {
        let mut out = BytesMut::with_capacity(4 + self.request.len());
        out.put_u32_le(remaining_ms(deadline));
        out.extend_from_slice(&self.request);
        out.freeze()
    }

    /// Splits a received body into the deadline and the call.
    pub fn receive(method: u8, mut body: Bytes) -> Result<(Instant, Self), Error> {
        let deadline = take_deadline(&mut body)?;
        Ok((deadline, Self { method, request: body }))
    }

    /// Decodes the request.
    pub fn decode<R: Rpc>(&self) -> Result<R, Error> {
        decode(&self.request)
    }
}

/// Decodes the reply to a call. If that fails, the call may have taken effect.
pub fn decode_reply<R: Rpc>(reply: &[u8]) -> Result<R::Reply, Error> {
    postcard::from_bytes(reply).map_err(|_| unreadable())
}

/// Encodes plain data.
pub fn encode<T: Serialize>(value: &T) -> Bytes {
    format::encode_plain(value, &[]).into()
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    format::decode_plain(bytes).map_err(|_| malformed())
}

pub(crate) fn malformed() -> Error {
    Error::Invalid("cannot decode a message from another node; do all nodes run the same version?".into())
}

/// Returns the error for a reply that cannot be decoded. The call may have taken effect.
pub fn unreadable() -> Error {
    Error::Unknown("cannot decode the reply of another node; do all nodes run the same version?".into())
}

fn remaining_ms(deadline: Instant) -> u32 {
    u32::try_from(deadline.saturating_duration_since(Instant::now()).as_millis()).unwrap_or(u32::MAX)
}

pub(crate) fn take_deadline(body: &mut Bytes) -> Result<Instant, Error> {
    if body.len() < 4 {
        return Err(malformed());
    }
    Ok(Instant::now() + Duration::from_millis(u64::from(body.get_u32_le())))
}

const OK: u8 = 0;
const FAILED: u8 = 1;

/// Encodes the result of a call, whose value is encoded already: `0 | value`, or `1 | error`.
pub fn encode_result(result: Result<Bytes, Error>) -> Bytes {
    encode_result_after(&[], result)
}

fn encode_result_after(prefix: &[u8], result: Result<Bytes, Error>) -> Bytes {
    let (tag, body) = match result {
        Ok(body) => (OK, body),
        Err(error) => (FAILED, encode(&error)),
    };
    let mut out = BytesMut::with_capacity(prefix.len() + 1 + body.len());
    out.extend_from_slice(prefix);
    out.put_u8(tag);
    out.extend_from_slice(&body);
    out.freeze()
}

/// Decodes the output of [`encode_result`].
pub fn decode_result(mut reply: Bytes) -> Result<Bytes, Error> {
    match reply.split_to(reply.len().min(1)).first() {
        Some(&OK) => Ok(reply),
        Some(&FAILED) => Err(postcard::from_bytes(&reply).unwrap_or_else(|_| unreadable())),
        _ => Err(unreadable()),
    }
}
