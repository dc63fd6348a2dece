//! Runs the operations of a transaction on a draft.

use std::ops::ControlFlow;

use quoring_api::{command::Version, names::NameRange};

use super::{
    draft::Draft,
    layout::{self, KeyRecord, Kind},
    read::Tally,
    request::{Access, Answer, Entry, Failure, Limit, MAX_SESSION_KEYS, MAX_WRITE_TREE_KEYS, Op, Verb},
};
use crate::shard::{
    cell,
    view::{Fatal, View},
};

/// Why an operation does not succeed.
enum Stop {
    /// The later operations still run, so that the client learns of every failure.
    Failed(Failure),
    Refused(Answer),
    Fatal(Fatal),
}

impl From<Fatal> for Stop {
    fn from(fatal: Fatal) -> Self {
        Self::Fatal(fatal)
    }
}

fn require(holds: bool, failure: Failure) -> Result<(), Stop> {
    if holds { Ok(()) } else { Err(Stop::Failed(failure)) }
}

struct Run<'r, 'a, V: ?Sized> {
    draft: &'r mut Draft<'a, V>,
    access: &'r Access,
    tally: Tally,
    /// The number of keys that the remaining trees may have.
    tree_keys_left: usize,
    results: Vec<Entry>,
}

/// Runs a transaction. The draft may be applied only if the answer is [`Answer::Entries`].
pub(super) fn transact<V: View + ?Sized>(
    draft: &mut Draft<'_, V>,
    access: &Access,
    ops: &[Op],
) -> Result<Answer, Fatal> {
    if draft.reader().deleted_tree()?.is_some_and(|tree| ops.iter().any(|op| tree.meets(op))) {
        return Ok(Answer::Sweeping);
    }
    let tree_keys_left = if ops.iter().any(|op| op.verb.writes()) { MAX_WRITE_TREE_KEYS } else { usize::MAX };
    let mut run = Run { draft, access, tally: Tally::new(access), tree_keys_left, results: Vec::new() };
    let mut failures = Vec::new();
    for (position, op) in (0..).zip(ops) {
        match run.operate(op) {
            Ok(()) => {}
            Err(Stop::Failed(failure)) => failures.push((position, failure)),
            Err(Stop::Refused(answer)) => return Ok(answer),
            Err(Stop::Fatal(fatal)) => return Err(fatal),
        }
    }
    if !failures.is_empty() {
        return Ok(Answer::Failed(failures));
    }
    Ok(run.tally.refusal().unwrap_or(Answer::Entries(0, run.results)))
}

impl<V: View + ?Sized> Run<'_, '_, V> {
    fn operate(&mut self, Op { key, verb }: &Op) -> Result<(), Stop> {
        let old =
            if matches!(verb, Verb::GetTree | Verb::DeleteTree) { None } else { self.draft.key(key)? };
        let version = old.as_ref().map(|(version, _)| *version);
        let holder = old.as_ref().and_then(|(_, record)| record.session.clone());
        let shown = match verb {
            Verb::Set(content) => Some(self.draft.write_key(key, old, content, holder)?),
            Verb::Cas(content, index) => {
                require_index(version, *index)?;
                Some(self.draft.write_key(key, old, content, holder)?)
            }
            Verb::Lock(content, id) => {
                self.check_lock(key, holder.as_deref(), id)?;
                Some(self.draft.write_key(key, old, content, Some(id.clone()))?)
            }
            Verb::Unlock(content, id) => {
                self.check_holder(holder.as_deref(), id)?;
                Some(self.draft.write_key(key, old, content, None)?)
            }
            Verb::Get | Verb::GetOrEmpty => {
                require(old.is_some() || *verb == Verb::GetOrEmpty, Failure::Missing)?;
                let entry =
                    old.map(|old| self.draft.reader().entry(key, old, &mut self.tally)).transpose()?;
                self.results.push(entry.unwrap_or_else(|| Entry { key: key.clone(), ..Entry::default() }));
                None
            }
            Verb::CheckIndex(index) => {
                require(old.is_some(), Failure::Missing)?;
                require(version == Some(*index), Failure::OtherIndex)?;
                old
            }
            Verb::CheckSession(id) => self.check_holder(holder.as_deref(), id).map(|()| old)?,
            Verb::CheckFree => {
                require(old.is_some(), Failure::Missing)?;
                require(holder.is_none(), Failure::Held).map(|()| old)?
            }
            Verb::CheckNotExists => require(old.is_none(), Failure::Exists).map(|()| None)?,
            Verb::Delete | Verb::DeleteCas(_) => {
                if let Some((version, record)) = old {
                    require(*verb == Verb::Delete || *verb == Verb::DeleteCas(version), Failure::OtherIndex)?;
                    self.draft.delete_key(key, &record)?;
                }
                None
            }
            Verb::GetTree => self.get_tree(key).map(|()| None)?,
            Verb::DeleteTree => self.delete_tree(key).map(|()| None)?,
        };
        self.results.extend(shown.map(|(version, record)| record.into_entry(key, version)));
        Ok(())
    }

    /// Returns the number of keys that a session holds, if the session exists.
    fn held_keys(&self, id: &str) -> Result<Option<u32>, Stop> {
        match self.draft.session(id)? {
            Some(session) if !self.access.allows(&session) => Err(Stop::Refused(Answer::Forbidden)),
            session => Ok(session.map(|session| session.held_keys)),
        }
    }

    fn check_holder(&self, holder: Option<&str>, id: &str) -> Result<(), Stop> {
        self.held_keys(id)?;
        require(holder == Some(id), Failure::NotHolder)
    }

    fn check_lock(&self, key: &str, holder: Option<&str>, id: &str) -> Result<(), Stop> {
        let held_keys = self.held_keys(id)?.ok_or(Stop::Failed(Failure::UnknownSession))?;
        if let Some(holder) = holder {
            return require(holder == id, Failure::Held);
        }
        if let Some(delay) = self.draft.cells.get(&self.draft.row.key(Kind::Delay, key))? {
            require(!cell::read(&delay)?.0.is_live(self.draft.now), Failure::Delayed)?;
        }
        if held_keys >= MAX_SESSION_KEYS {
            return Err(Stop::Refused(Answer::Exceeds(Limit::SessionKeys)));
        }
        Ok(())
    }

    fn count_tree_keys(&mut self, keys: usize) -> Result<(), Stop> {
        let left = self.tree_keys_left.checked_sub(keys);
        self.tree_keys_left = left.ok_or(Stop::Refused(Answer::Exceeds(Limit::Trees)))?;
        Ok(())
    }

    fn get_tree(&mut self, prefix: &str) -> Result<(), Stop> {
        self.count_tree_keys(self.draft.deleted_keys(prefix))?;
        let ranges = self.access.ranges(prefix);
        let mut listed = self.draft.reader().list(&ranges, self.tree_keys_left, &mut self.tally)?;
        self.count_tree_keys(listed.keys)?;
        match self.tally.refusal() {
            None => self.draft.reader().fill(&ranges, &mut listed.entries)?,
            Some(Answer::NeedsRoom(_)) => {}
            Some(answer) => return Err(Stop::Refused(answer)),
        }
        self.results.append(&mut listed.entries);
        Ok(())
    }

    fn delete_tree(&mut self, prefix: &str) -> Result<(), Stop> {
        self.count_tree_keys(self.draft.deleted_keys(prefix))?;
        let mut found: Vec<(String, KeyRecord)> = Vec::new();
        self.draft.row.scan(
            &self.draft.cells,
            Kind::Key,
            &[NameRange::of_prefix(prefix)],
            |key, _, record| {
                found.push((key.to_owned(), layout::decode(record)?));
                Ok(if found.len() > self.tree_keys_left {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                })
            },
        )?;
        self.count_tree_keys(found.len())?;
        Ok(found.iter().try_for_each(|(key, record)| self.draft.delete_key(key, record))?)
    }
}

fn require_index(version: Option<Version>, index: Version) -> Result<(), Stop> {
    match version {
        None => require(index == 0, Failure::Missing),
        Some(_) if index == 0 => Err(Stop::Failed(Failure::Exists)),
        Some(version) => require(version == index, Failure::OtherIndex),
    }
}
