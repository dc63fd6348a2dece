//! Streams between nodes: concurrent calls with answers over few connections. This module does not know what
//! a call means; `consensus` and `node` define the methods.
//!
//! A connection begins as an HTTP/1.1 request on the node's one port (`Upgrade: quoring-peer/1`) or, with
//! TLS, by that name in the handshake (ALPN), so that one firewall rule and one TLS setup cover everything.
//! Then both sides identify themselves ([`hello`]) and exchange [`frame`]s; either may call the other. A pair
//! of nodes has one connection per [`ConnectionClass`] and, where both connected at once, a second one that
//! idles.
//!
//! Invariants:
//! - Calls with the same ordering key ([`Conn::call_in_order`]) arrive as they were sent. Otherwise small
//!   frames may overtake large ones, and answers come in any order.
//! - A call fails with [`CallError::NotSent`], [`CallError::Refused`] or [`CallError::Busy`] only if the
//!   other side has not seen it and never will; every other failure leaves open what happened.
//! - A node other than the one the caller meant (another cluster, another store, a store that was rolled
//!   back, a clone) answers nothing.
//! - A node that requires a certificate or a secret neither sends nor heeds a hello before the proof.

mod compression;
pub mod conn;
mod fencing;
mod fragments;
pub mod frame;
#[cfg(any(test, feature = "fuzz"))]
#[path = "../../../fuzz/frames.rs"]
pub(crate) mod fuzz;
pub mod hello;
mod limits;
pub mod links;
pub mod network;
pub mod process;
mod resolver;
pub mod rollback;
mod tcp;
#[cfg(test)]
mod tests;

pub use conn::{Call, CallError, Conn, Handler, Reply};
pub use hello::{ConnectionClass, Identity};
pub use links::{Links, Peer};
pub use network::{Network, Socket, Transport};
pub use process::PeerProcess;
pub use rollback::ReportedSeqs;

/// The protocol named in the `Upgrade` header.
pub const PROTOCOL: &str = "quoring-peer/1";

/// The path of the upgrade request.
pub const PATH: &str = "/peer";
