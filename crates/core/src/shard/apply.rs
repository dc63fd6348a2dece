//! The one way in which a log changes a shard. Every proposal goes through [`apply`], which returns the reply
//! and what the replica has to do beyond the shard's keys.

use quoring_api::{
    command::{Command, EntryTime, Proposal, Reply, Split},
    ids::{Epoch, GroupId, KeyRange, PinId},
};

use super::{
    AnyShard, changes, import, keys,
    machine::{self, CommandRun},
    merge,
    meta::Meta,
    names,
    ranges::Extension,
    recover::recover,
    split::{key_range, split},
    time,
    txn::TxnEvent,
    view::{Fatal, Overlay, State, Writes},
};

/// The outcome of a proposal.
#[derive(Debug)]
#[must_use]
pub struct Applied {
    pub reply: Reply,
    /// The caller carries these out in order, before it applies the next proposal. A command has none.
    pub effects: Vec<Effect>,
}

/// What a proposal asks of the replica that applies it.
#[derive(Debug)]
pub enum Effect {
    /// The shard is split: a second group begins in its space.
    Fork(Fork),
    /// This is the shard's arc from now on.
    KeyRange(Option<KeyRange>),
    /// This is the epoch of the merge that freezes the shard from now on, if there is one.
    Frozen(Option<Epoch>),
    /// The state at the end of this entry has to stay readable.
    Pin(PinId),
    /// The open transactions have changed.
    Transactions(Vec<TxnEvent>),
}

/// The changes of a split. They are not written yet: only the store knows whether the child begins here.
#[derive(Debug)]
pub struct Fork {
    pub child: GroupId,
    writes: Writes,
}

impl Fork {
    /// Writes the split. `is_carried` tells whether the child takes its state from this space.
    pub fn write(self, state: &mut impl State, is_carried: bool) {
        // Keys of the child alone are useless here if the child gets its state from elsewhere.
        let is_of_use = |key: &[u8]| is_carried || !keys::is_of_group(key, self.child);
        for (key, value) in self.writes.0.into_iter().filter(|(key, _)| is_of_use(key)) {
            match value {
                Some(value) => state.put(key, value),
                None => state.delete(key),
            }
        }
    }
}

/// Applies the next proposal of an entry. Call [`CommandRun::finish`] after the last one.
pub fn apply(
    run: &mut CommandRun,
    state: &mut impl State,
    proposal: Proposal<impl AsRef<str>, impl AsRef<[u8]>>,
    stamp: EntryTime,
) -> Result<Applied, Fatal> {
    if !matches!(proposal, Proposal::Command(_) | Proposal::Step(_)) {
        run.finish(state);
    }
    let (shard, mut effects) = (run.shard, Vec::new());
    let reply = match proposal {
        Proposal::Command(command) => run.apply(state, &command, stamp)?,
        Proposal::Split(order) => Reply::Split(fork(state, shard, &order, stamp, &mut effects)?),
        Proposal::Step(step) => {
            let mut events = Vec::new();
            let (reply, _) = run.apply_step(state, step, &Extension::default(), None, stamp, &mut events)?;
            effects.extend((!events.is_empty()).then_some(Effect::Transactions(events)));
            reply.unwrap_or(Reply::KeyReused)
        }
        Proposal::Import(key_range, import) => {
            let mut events = Vec::new();
            let reply = import::apply_import(state, shard, key_range, &import, stamp, &mut events)?;
            effects.extend((!events.is_empty()).then_some(Effect::Transactions(events)));
            reply
        }
        Proposal::BuildIndex => {
            names::build(state, shard, stamp)?;
            Reply::Done(Vec::new())
        }
        Proposal::Merge(step) => {
            merge::apply(state, shard, step, stamp)?;
            effects.push(Effect::KeyRange(key_range(state, shard)?));
            effects.push(Effect::Frozen(merge::frozen(state, shard)?));
            Reply::Done(Vec::new())
        }
        Proposal::ResetTime => Reply::TimeReset(time::reset_time(state, shard, stamp)?),
        Proposal::Pin(id) => {
            effects.push(Effect::Pin(id));
            let nothing: Command = Command { writes: Vec::new(), idempotency_key: None };
            run.apply(state, &nothing, stamp)?
        }
        Proposal::Recover { version, key_range: most } => {
            effects.push(Effect::KeyRange(recover(state, shard, version, most)?));
            let mut meta = Meta::read(state, shard)?;
            meta.note_lost_history(stamp.at);
            meta.write(state, shard);
            Reply::Done(Vec::new())
        }
        Proposal::Subscribe(scope) => changes::subscribe(state, shard, scope, stamp)?,
        Proposal::Maintenance => {
            machine::maintain(state, shard, stamp)?;
            Reply::Done(Vec::new())
        }
    };
    Ok(Applied { reply, effects })
}

/// Applies a split, and returns whether it took effect.
fn fork(
    state: &mut impl State,
    shard: AnyShard,
    order: &Split,
    stamp: EntryTime,
    effects: &mut Vec<Effect>,
) -> Result<bool, Fatal> {
    let mut after = Overlay::new(&*state);
    let is_done = split(&mut after, shard, order, stamp)?;
    let kept = key_range(&after, shard)?;
    let fork = Fork { child: order.child, writes: after.into_writes() };
    if is_done {
        effects.extend([Effect::Fork(fork), Effect::KeyRange(kept)]);
    } else {
        fork.write(state, false);
    }
    Ok(is_done)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use quoring_api::{
        command::{MergeStep, Timestamp},
        ids::Position,
    };

    use super::*;
    use crate::ring::partitioner::AnyPartitioner;

    const SHARD: AnyShard = AnyShard { group: GroupId(1), partitioner: AnyPartitioner::Xxh3 };
    const LOWER: KeyRange = KeyRange { start: Position(0), end: Position(9) };

    fn effects(state: &mut impl State, proposal: Proposal) -> Vec<Effect> {
        apply(&mut CommandRun::of(SHARD), state, proposal, Timestamp(1).into()).unwrap().effects
    }

    #[test]
    fn a_split_forks_once_and_writes_the_child_only_if_it_is_carried() {
        let order = Split { child: GroupId(2), at: LOWER.end, key_range: KeyRange::FULL };
        for is_carried in [false, true] {
            let empty: BTreeMap<Vec<u8>, Bytes> = BTreeMap::new();
            let mut state = Overlay::new(&empty);
            let asked = <[Effect; 2]>::try_from(effects(&mut state, Proposal::Split(order)));
            let Ok([Effect::Fork(fork), Effect::KeyRange(Some(LOWER))]) = asked else { panic!("{asked:?}") };
            fork.write(&mut state, is_carried);
            assert_eq!(key_range(&state, SHARD), Ok(Some(LOWER)));
            let child = AnyShard { group: order.child, ..SHARD };
            assert_eq!(key_range(&state, child).unwrap().is_some(), is_carried);
            assert!(effects(&mut state, Proposal::Split(order)).is_empty());
        }
    }

    #[test]
    fn a_pin_a_freeze_and_a_recovery_tell_the_replica() {
        let empty: BTreeMap<Vec<u8>, Bytes> = BTreeMap::new();
        let mut state = Overlay::new(&empty);
        let mut of = |proposal| effects(&mut state, proposal);
        assert!(of(Proposal::Maintenance).is_empty());
        assert!(matches!(of(Proposal::Pin(PinId(7)))[..], [Effect::Pin(PinId(7))]));
        let frozen = of(Proposal::Merge(MergeStep::Freeze(Epoch(3))));
        assert!(matches!(frozen[..], [Effect::KeyRange(None), Effect::Frozen(Some(Epoch(3)))]));
        let recovered = of(Proposal::Recover { version: 5, key_range: LOWER });
        assert!(matches!(recovered[..], [Effect::KeyRange(Some(LOWER))]));
    }
}
