//! The way of a request into a shard: it is checked against the shard's arc, drafted, and applied.

use quoring_api::command::{EntryTime, Timestamp, Version};

use super::{
    draft::Draft,
    layout::{FIRST_INDEX, Kind, Row},
    read::Reader,
    request::{Answer, Change, Question, Read, Write},
    verbs,
};
use crate::shard::{
    AnyShard,
    cells::Cells,
    changes::{Origin, Recorder},
    meta::Meta,
    view::{Fatal, State, View},
};

/// Drafts a write. There is no draft if the write is refused.
fn draft<'a, V: View + ?Sized>(
    view: &'a V,
    row: &'a Row,
    meta: &Meta,
    Write { access, change, .. }: &Write,
) -> Result<(Answer, Option<Draft<'a, V>>), Fatal> {
    // The first write of a new shard would otherwise have the index of the empty datacenter.
    let mut draft = Draft::new(view, row, meta.version.max(FIRST_INDEX) + 1, meta.last_time);
    let answer = match change {
        Change::Transact(ops) => verbs::transact(&mut draft, access, ops)?,
        Change::Create(id, spec) => draft.create_session(id, spec)?,
        Change::Renew(id) => draft.renew_session(id, access)?,
        Change::Destroy(id) => draft.end_session(id, access)?,
        Change::Expire(id, renewal) => draft.expire_session(id, *renewal)?,
        Change::DeleteLargeTree(prefix) => draft.delete_large_tree(prefix)?,
        Change::Sweep => draft.sweep()?,
        Change::HandOver(id, token) => draft.hand_over_session(id, *token)?,
    };
    let is_done = matches!(answer, Answer::Entries(..) | Answer::Sessions(..));
    Ok((answer, is_done.then_some(draft)))
}

/// Applies a write; `None` if the shard does not serve its datacenter.
pub(in crate::shard) fn apply<S: State + ?Sized>(
    state: &mut S,
    (shard, meta, recorder): (AnyShard, &mut Meta, &mut Recorder),
    write: &Write,
    stamp: EntryTime,
) -> Result<Option<Answer>, Fatal> {
    let (row, now) = (Row::new(shard, &write.datacenter), meta.advance(stamp));
    if !meta.owns(row.position) || meta.frozen.is_some() {
        return Ok(None);
    }
    let (answer, draft) = draft(&*state, &row, meta, write)?;
    let Some(draft) = draft else { return Ok(Some(answer)) };
    let (version, changes) = (draft.version, draft.finish()?.0);
    if changes.is_empty() {
        return Ok(Some(answer));
    }
    for (key, new) in changes {
        recorder.note(state, meta, &key, now)?;
        let mut cells = Cells { state: &mut *state, meta: &mut *meta, group: shard.group };
        match new {
            // No other cell has a TTL, so no other needs to be read.
            new if row.is_of(Kind::Delay, &key) => cells.replace(row.position, key, new)?,
            Some(new) => cells.store(row.position, key, new)?,
            None => cells.remove(key)?,
        }
    }
    meta.version = version;
    recorder.log_write(state, meta, Origin { version: Some(version), txn: None })?;
    Ok(Some(answer))
}

/// Returns whether a write would add bytes of keys or values. Sessions pass, because their number and size
/// are bounded, and a full disk must not take a lock from its holder.
pub(crate) fn grows(view: &impl View, shard: AnyShard, write: &Write, now: Timestamp) -> Result<bool, Fatal> {
    let (mut meta, row) = (Meta::read(view, shard)?, Row::new(shard, &write.datacenter));
    meta.advance(now.into());
    Ok(draft(view, &row, &meta, write)?.1.is_some_and(|draft| draft.growth > 0))
}

/// Answers a read, with the shard's version counter; `None` if the shard does not serve its datacenter.
pub(crate) fn answer(
    view: &impl View,
    shard: AnyShard,
    read: &Read,
) -> Result<Option<(Answer, Version)>, Fatal> {
    let Read { datacenter, access, question, known_index: known } = read;
    let (meta, row) = (Meta::read(view, shard)?, Row::new(shard, datacenter));
    if !meta.owns(row.position) || meta.frozen.is_some() {
        return Ok(None);
    }
    let reader = Reader { view, row: &row };
    let answer = match question {
        Question::Key(key) => reader.key(key, access, *known)?,
        Question::Tree(prefix) => reader.tree(prefix, access, *known, usize::MAX)?,
        Question::Names { prefix, separator } => {
            reader.names((prefix, separator), access, *known, usize::MAX)?
        }
        Question::List(list, part) => reader.part(list, part, access, *known)?,
        Question::HeldKeys(id) => reader.held_keys(id, access)?,
        Question::Sessions(ids) => reader.sessions(ids, access, *known)?,
        Question::Transact(ops) => {
            verbs::transact(&mut Draft::new(view, &row, meta.version, meta.last_time), access, ops)?
        }
    };
    Ok(Some((answer, meta.version)))
}
