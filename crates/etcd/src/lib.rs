//! The messages of etcd's v3 gRPC API, for the gateway, the benchmarks and the tests. No log or store has
//! these types. A message without fields is `()`.

mod cluster;
#[doc(hidden)]
pub mod internal;
mod kv;
mod lease;
mod watch;

pub use self::{cluster::*, kv::*, lease::*, watch::*};
