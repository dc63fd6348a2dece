//! What a node caches for all its clients of [etcd keyspaces](super::etcd).

pub(super) mod counts;
pub(super) mod feed;
