//! What a node does for its store: space, logs, expired data, repair, and the removal of state.

mod activity;
pub(super) mod attempt;
pub(super) mod corruption;
pub(super) mod custody;
pub(super) mod descriptors;
pub(super) mod disk_space;
mod evidence;
pub(super) mod large_values;
pub(super) mod maintenance;
pub(super) mod replacement;
mod rules;
pub(super) mod scrub;
