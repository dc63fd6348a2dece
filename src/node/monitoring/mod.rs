//! What a node measures for operators. No decision depends on it, and the simulation runs without it.

pub(super) mod gauges;
pub(super) mod load;
pub(super) mod readiness;
