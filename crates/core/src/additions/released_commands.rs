//! The released functions for the coordinators' commands, which know no options.

use quoring_api::command::Timestamp;

use super::{AnyCommand, apply_logged};
use crate::{
    config::WithOptions,
    coordinator::{
        command::Reply,
        state::{Changed, State},
    },
    ring::map::ClusterMap,
};

#[deprecated(since = "0.3.0", note = "use apply_logged")]
pub fn apply_command(state: &mut State, command: &AnyCommand, at: Timestamp) -> (Reply, Changed) {
    apply_logged(state, &WithOptions::bare(command.clone()), at)
}

#[deprecated(since = "0.3.0", note = "use State::first_forked_entry")]
#[allow(deprecated)]
pub fn find_fork(
    state: State,
    entries: Vec<(u64, Timestamp, Vec<AnyCommand>)>,
    own_from: u64,
    known: &ClusterMap,
) -> Option<u64> {
    let known = state.with_options(|_| known).unwrap_or_else(|_| WithOptions::bare(known));
    state.first_forked_entry(entries, own_from, known, |state, command, at| {
        drop(apply_command(state, command, at))
    })
}
