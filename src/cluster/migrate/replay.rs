//! Applies the entries of an old log with today's shard machine.
//!
//! The machine does to a command what the old one did, but for time: it treats a long pause as a jump, which
//! ages idempotency records by a minute at most. A key that was used again after ten idle minutes would then
//! pass for a repeat, and its acknowledged write would be lost. So time is advanced here, by the old rule,
//! and the machine sees none pass.

use bytes::Bytes;
use quoring_api::{
    command::{EntryTime, Proposal, Reply, Split},
    format,
};
use quoring_core::shard::{
    self, Shard, keys,
    machine::CommandRun,
    view::{Fatal, State, View},
};

use super::formats::{self, Counters, OldCounters};

/// Returns the counters of a shard in an old state.
pub(super) fn old_counters(view: &impl View, shard: Shard) -> Result<Option<OldCounters>, Fatal> {
    view.get(&keys::meta(shard.group))?.map(|bytes| formats::decode("a shard's counters", &bytes)).transpose()
}

/// Makes an old state one that the machine can read.
pub(super) fn convert(state: &mut impl State, shard: Shard) -> Result<(), Fatal> {
    let counters = Counters::convert(old_counters(state, shard)?);
    state.put(keys::meta(shard.group), counters.encode());
    Ok(())
}

/// Applies an old entry to a [converted](convert) state. Returns the splits that it has made.
pub(super) fn apply(state: &mut impl State, shard: Shard, entry: Bytes) -> Result<Vec<Split>, Fatal> {
    let (at, commands) = formats::decode_entry(entry)?;
    let (key, stamp, mut splits) = (keys::meta(shard.group), EntryTime { at, confirmed: true }, Vec::new());
    for command in commands {
        let before = state.get(&key)?.unwrap_or_default();
        state.put(key.clone(), Counters::decode(&before)?.at(at).encode());
        match format::decode_plain::<Proposal<&str, &[u8]>>(&command) {
            Ok(Proposal::Command(command)) => {
                let mut run = CommandRun::of(shard.into());
                // A command for another shard left no trace, not even its time.
                if run.apply(state, &command, stamp)? == Reply::WrongShard {
                    state.put(key.clone(), before);
                }
                run.finish(state);
            }
            Ok(Proposal::Split(split)) => {
                splits.extend(shard::split(state, shard, &split, stamp)?.then_some(split));
            }
            _ => return Err(Fatal("an entry of the log has a command that no old node proposes".into())),
        }
    }
    Ok(splits)
}
