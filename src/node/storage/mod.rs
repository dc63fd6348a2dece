//! What a node does for its store: space, logs, expired data, and repair.

pub(super) mod descriptors;
pub(super) mod disk_space;
pub(super) mod maintenance;
pub(super) mod rot;
pub(super) mod succession;
