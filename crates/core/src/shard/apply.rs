//! The one way in which a log changes a shard. Every request goes through [`Request::apply`], which returns
//! the response and what the replica has to do beyond the shard's keys.

use quoring_api::{
    command::{Command, EntryTime, Reply, Split, Timestamp},
    ids::{Epoch, GroupId, KeyRange, PinId},
    lease::LEASE_TABLE,
};

use super::{
    AnyShard,
    births::{self, Forgotten},
    changed_keys, changes, consul, import, keys,
    leases::{self, Resume},
    machine::{self, CommandRun},
    merge,
    meta::Meta,
    names::{self, preparation},
    ranges::Extension,
    recover::recover,
    request::{Extras, Request, Response},
    revision,
    split::{key_range, split},
    standby, time,
    txn::{self, TxnEvent},
    view::{Fatal, Overlay, State, View, Writes},
};

/// A command that only advances the time.
const NOTHING: Command = Command { writes: Vec::new(), idempotency_key: None };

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

/// How a request stands among the others of its entry.
#[derive(PartialEq, Eq)]
enum Manner {
    /// It shares the counters and the change log's record of its [`CommandRun`].
    InRun,
    /// The run is written first. Where that happens shows in the stored bytes, so it never changes.
    Alone,
    /// The same holds, and it may change what a read shows, although it writes no cell of that read.
    Reshaping,
}

impl<T: AsRef<str>, B: AsRef<[u8]>> Request<T, B> {
    /// Applies the next request of an entry. The caller carries out the effects in order, before it applies a
    /// further request. Call [`CommandRun::finish`] after the last one.
    pub fn apply(
        self,
        run: &mut CommandRun,
        state: &mut impl State,
        stamp: EntryTime,
    ) -> Result<(Response, Vec<Effect>), Fatal> {
        if self.manner() != Manner::InRun {
            run.finish(state);
        }
        let shard = run.shard;
        let mut effects = Vec::new();
        let mut events = Vec::new();
        let done = |()| Response::Plain(Reply::Done(Vec::new()));
        let known = |reply: Result<Reply, Forgotten>| reply.map_or(Response::Forgotten, Response::Plain);
        let elsewhere = || Response::Plain(Reply::WrongShard);
        let response = match self {
            Self::Command { command, birth } => known(run.apply_command(state, &command, birth, stamp)?),
            Self::Step { step, mut extras, birth } => {
                if let Some(claim) = extras.as_mut().and_then(|extras| extras.claim.take())
                    && let Ok(refusal @ (Reply::KeyReused | Reply::WrongShard)) =
                        run.apply_command(state, &claim.into_command(), None, stamp)?
                {
                    return Ok((Response::Plain(refusal), effects));
                }
                let has_extras = extras.is_some();
                let extension =
                    extras.map_or_else(Extension::default, |Extras { extension, read, .. }| Extension {
                        read: read.or(extension.read),
                        ..*extension
                    });
                match run.apply_step(state, step, &extension, birth, stamp, &mut events)? {
                    (Ok(Reply::Step(reply)), found) if has_extras => Response::Step(reply, found),
                    (reply, _) => known(reply),
                }
            }
            Self::Consul(write) => {
                let answer = run.apply_consul(state, &write, stamp)?;
                // Most keys of the tree get their events only from the sweep. A waiting reader that has lost
                // its subscription reads again at once.
                if let (consul::Change::DeleteLargeTree(_), Some(consul::Answer::Entries(..))) =
                    (&write.change, &answer)
                {
                    run.finish(state);
                    changes::end_table(state, shard, LEASE_TABLE)?;
                }
                answer.map_or_else(elsewhere, Response::Consul)
            }
            Self::Etcd { write, rules } => {
                run.apply_etcd(state, (&write, rules), stamp)?.map_or_else(elsewhere, Response::Etcd)
            }
            Self::Subscribe { scope, asker } => {
                if let Some(table) = asker.and_then(|asker| asker.instead_of) {
                    changes::end_table(state, shard, &table)?;
                }
                Response::Plain(changes::subscribe(state, shard, scope, stamp)?)
            }
            Self::Import(key_range, import) => {
                Response::Plain(import::apply_import(state, shard, key_range, &import, stamp, &mut events)?)
            }
            Self::PrepareSplit { at, max_entries } => {
                done(preparation::step(state, shard, at, max_entries, stamp)?)
            }
            Self::Split(order) => {
                Response::Plain(Reply::Split(fork(state, shard, &order, stamp, &mut effects)?))
            }
            Self::Merge(step) => {
                merge::apply(state, shard, step, stamp)?;
                effects.push(Effect::KeyRange(key_range(state, shard)?));
                effects.push(Effect::Frozen(merge::frozen(state, shard)?));
                done(())
            }
            Self::BuildIndex => names::build(state, shard, stamp).map(done)?,
            Self::Maintenance => machine::maintain(state, shard, stamp).map(done)?,
            Self::ResetTime => Response::Plain(Reply::TimeReset(time::reset_time(state, shard, stamp)?)),
            Self::Pin(id) => {
                effects.push(Effect::Pin(id));
                Response::Plain(run.apply(state, &NOTHING, stamp)?)
            }
            Self::ChangedKeys(change) => {
                if let changed_keys::Change::Mark(id, _) = change {
                    effects.push(Effect::Pin(id));
                }
                changed_keys::apply(state, shard, change)?;
                Response::Plain(run.apply(state, &NOTHING, stamp)?)
            }
            Self::Follow(follow) => Response::Plain(standby::apply(state, shard, follow, stamp)?),
            Self::Recover { version, key_range: most } => {
                effects.push(Effect::KeyRange(recover(state, shard, version, most)?));
                let mut meta = Meta::read(state, shard)?;
                meta.note_lost_history(stamp.at);
                meta.write(state, shard);
                done(())
            }
            Self::Revise => revision::begin(state, shard).map(done)?,
            Self::ExactImports => revision::begin_exact_imports(state, shard).map(done)?,
            Self::KeepBirths { floor, limits } => {
                births::keep(state, shard, floor, limits, stamp.at).map(done)?
            }
            Self::Pause(pause) => leases::pause(state, shard, (pause, None), stamp).map(done)?,
            Self::Resume(Resume { pause, unserved_ms }) => {
                leases::pause(state, shard, (pause, Some(unserved_ms)), stamp).map(done)?
            }
            Self::ResumeSources(sources) => leases::resume_sources(state, shard, sources, stamp).map(done)?,
        };
        effects.extend((!events.is_empty()).then_some(Effect::Transactions(events)));
        Ok((response, effects))
    }

    /// Returns whether no earlier read can be confirmed after it.
    pub fn is_reshaping(&self) -> bool {
        self.manner() == Manner::Reshaping
    }

    fn manner(&self) -> Manner {
        match self {
            Self::Command { .. }
            | Self::Step { extras: None | Some(Extras { read: None, .. }), .. }
            | Self::Consul(_)
            | Self::Etcd { .. } => Manner::InRun,
            Self::Split(_) | Self::Merge(_) | Self::ResetTime | Self::Recover { .. } => Manner::Reshaping,
            Self::Step { extras: Some(Extras { read: Some(_), .. }), .. }
            | Self::Subscribe { .. }
            | Self::Import(..)
            | Self::PrepareSplit { .. }
            | Self::BuildIndex
            | Self::Maintenance
            | Self::Pin(_)
            | Self::Revise
            | Self::ExactImports
            | Self::KeepBirths { .. }
            | Self::Pause(_)
            | Self::Resume(_)
            | Self::ResumeSources(_)
            | Self::ChangedKeys(_)
            | Self::Follow(_) => Manner::Alone,
        }
    }

    /// Tries the request without any effect, and returns whether it needs space, so that a full disk refuses
    /// it.
    pub fn grows(&self, view: &impl View, shard: AnyShard, now: Timestamp) -> Result<bool, Fatal> {
        match self {
            Self::Command { command, .. } => super::growth::grows(view, shard, command, now),
            // A `Resolve` always passes: its transaction is decided.
            Self::Step { step, .. } => txn::grows(view, shard, step),
            Self::Consul(write) => consul::grows(view, shard, write, now),
            Self::Etcd { write, .. } => Ok(write.change.grows()),
            Self::Import(..) => Ok(true),
            Self::Follow(follow) => {
                Ok(matches!(follow.part, standby::Part::Cells(_) | standby::Part::Answers(_)))
            }
            Self::PrepareSplit { at, .. } => Ok(at.is_some()),
            Self::Subscribe { .. }
            | Self::Split(_)
            | Self::Merge(_)
            | Self::BuildIndex
            | Self::Maintenance
            | Self::ResetTime
            | Self::Pin(_)
            | Self::Recover { .. }
            | Self::Revise
            | Self::ExactImports
            | Self::KeepBirths { .. }
            | Self::Pause(_)
            | Self::Resume(_)
            | Self::ResumeSources(_)
            | Self::ChangedKeys(_) => Ok(false),
        }
    }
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
        command::{MergeStep, Proposal},
        ids::Position,
    };

    use super::*;
    use crate::{ring::partitioner::AnyPartitioner, shard::apply};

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
