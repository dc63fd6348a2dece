//! The operations on the cluster itself.

pub(super) mod cluster;
pub(super) mod coordinators;
pub(super) mod tokens;
