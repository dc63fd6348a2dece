//! Connections, from the listener to the bytes that hyper reads and writes. What a request means is for
//! [`super::routing`] and above.

pub(super) mod accept;
pub(super) mod connection;
mod framing;
pub(super) mod http2;
pub(super) mod piece;
mod protocols;
pub(super) mod shared;
pub(super) mod signals;
mod tenants;
