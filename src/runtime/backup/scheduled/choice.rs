//! Chooses the backup of a destination for a time.
//!
//! The backups fall into *histories*, one for each cluster that has written there. A copy of a cluster's
//! disks shares the beginning of its history. Each history has one candidate, and a choice between two
//! candidates is the operator's. For example, a cluster that has lost its disks backs up its empty state,
//! which is newer than the last backup with data.

use std::{cmp::Reverse, collections::BTreeSet};

use quoring_api::command::Timestamp;
use quoring_core::coordinator::backups::chains::Name;

use super::{
    deltas::Deltas,
    destination::{Condition, Destination},
    label::{Label, follows, public_id},
    listing::{Listed, describe},
};
use crate::runtime::backup::{Backup, Error, Key, Location};

/// The number of backups without a label after which a cluster is taken to write none.
const MAX_UNLABELLED_BACKUPS: usize = 32;

/// What a command asks for.
pub(crate) struct Wanted<'k> {
    pub(crate) at: Timestamp,
    pub(crate) key: Option<&'k Key>,
    /// The cluster whose backups count.
    pub(crate) cluster: Option<u32>,
    /// That cluster's last good backup, by its own records.
    pub(crate) last_good: Option<Name>,
}

pub(crate) enum Choice {
    Nothing,
    /// The backup may be damaged or missing. The operator must then decide whether older data will do.
    One(Location),
    Ambiguous(Vec<Listed>),
}

struct History {
    /// The backups, the newest first, each with whether it is known to have been good.
    backups: Vec<(Name, bool)>,
    label: Option<Label>,
}

/// Chooses among `all` backups of a destination. `warn` gets what was passed over.
pub(crate) async fn choose(
    destination: &Destination,
    all: &[Name],
    wanted: &Wanted<'_>,
    warn: fn(&str),
) -> Result<Choice, Error> {
    let mut open: Vec<_> =
        all.iter().copied().filter(|name| wanted.cluster.is_none_or(|it| it == name.cluster)).collect();
    open.sort_unstable_by_key(|name| Reverse((Some(*name) == wanted.last_good, name.begun)));
    let (present, mut candidates) = (BTreeSet::from_iter(all.iter().copied()), Vec::<(Name, History)>::new());
    while let Some(&tip) = open.first() {
        let history = take_history(destination, &present, &mut open).await?;
        if Some(tip) == wanted.last_good {
            open.clear();
        }
        let entries = history.label.iter().flat_map(|label| &label.ledger.backups);
        if let Some((other, _)) =
            entries.rev().find(|(name, entry)| entry.is_foreign && present.contains(name))
        {
            warn(&format!("another cluster with the same id has also written there, most recently {other}"));
        }
        if let Some(name) = candidate(destination, &history, wanted, warn).await?
            && candidates.iter().all(|(other, _)| *other != name)
        {
            candidates.push((name, history));
        }
    }
    candidates.sort_by_key(|(name, _)| Reverse(name.begun));
    match &candidates[..] {
        [] => Ok(Choice::Nothing),
        [(name, _)] => Ok(Choice::One(destination.place_of(name))),
        [(name, history), others @ ..] if is_successor(destination, history, others, wanted.key).await => {
            warn(&format!("another cluster has also written there, most recently {}", others[0].0));
            Ok(Choice::One(destination.place_of(name)))
        }
        _ => {
            let mut listed = Vec::new();
            for (name, _) in candidates {
                listed.push(describe(destination, name.to_string(), wanted.key).await.0);
            }
            Ok(Choice::Ambiguous(listed))
        }
    }
}

/// Returns whether a cluster began to write after another one had ended, although it was not restored. It may
/// be that other cluster without its data.
pub(crate) async fn has_begun_anew(destination: &Destination, all: &[Name], cluster: u32) -> bool {
    let own = all.iter().filter(|name| name.cluster == cluster);
    let Some(first) = own.min_by_key(|name| name.begun) else { return false };
    let later: BTreeSet<u32> = all.iter().filter(|it| it.begun >= first.begun).map(|it| it.cluster).collect();
    all.iter().any(|name| !later.contains(&name.cluster))
        && matches!(destination.label(*first).await, Ok(Some(Label { restored_from: None, .. })))
}

/// Takes the history of the first backup out of `open`, together with all else that its ledger explains.
async fn take_history(
    destination: &Destination,
    present: &BTreeSet<Name>,
    open: &mut Vec<Name>,
) -> Result<History, Error> {
    let cluster = open[0].cluster;
    let mut rest: Vec<_> = open.extract_if(.., |name| name.cluster == cluster).collect();
    let mut history = History { backups: Vec::new(), label: None };
    for name in &rest {
        if history.backups.len() < MAX_UNLABELLED_BACKUPS
            && let Some(label) =
                destination.label(*name).await?.filter(|it| it.ledger.backups.contains_key(name))
        {
            history.label = Some(label);
            break;
        }
        history.backups.push((*name, false));
    }
    let Some(Label { ledger, .. }) = &history.label else { return Ok(history) };
    rest.drain(..history.backups.len());
    // A later backup without a label belongs to another history, unless it has the next place in this one.
    let mut last = rest[0];
    for (name, _) in std::mem::take(&mut history.backups).into_iter().rev() {
        if follows(name, last) || (name.chain > last.chain && name.index() == 0) {
            history.backups.push((name, false));
            last = name;
        } else {
            open.insert(0, name);
        }
    }
    // The operator of a copy can confirm, too, so a foreign backup counts until it is older than all kept
    // ones.
    let oldest = ledger.own().find(|(_, entry)| !entry.is_expired).map(|(name, _)| name.begun);
    let own = ledger.own().rev().filter(|(name, entry)| !entry.is_expired || present.contains(name));
    history.backups.extend(own.map(|(name, _)| (name, true)));
    for name in rest {
        match ledger.backups.get(&name) {
            Some(entry) if entry.is_foreign && (!entry.is_confirmed || Some(name.begun) > oldest) => {
                open.push(name)
            }
            None if name.begun.0 < ledger.since_ms => history.backups.push((name, false)),
            // Without a label, it is what a failed job has left.
            None if destination.label(name).await?.is_some() => open.push(name),
            _ => {}
        }
    }
    history.backups.sort_unstable_by_key(|(name, _)| Reverse(name.begun));
    Ok(history)
}

/// Returns the newest backup of a history up to the wanted time. It passes over none that was ever complete.
async fn candidate(
    destination: &Destination,
    history: &History,
    wanted: &Wanted<'_>,
    warn: fn(&str),
) -> Result<Option<Name>, Error> {
    // A backup begins a little before its moment.
    for &(name, was_good) in history.backups.iter().filter(|(name, _)| name.begun <= wanted.at) {
        let place = destination.place_of(name);
        if !was_good && !destination.condition(&name.to_string()).await.map(Condition::was_finished)? {
            warn(&format!("skipped {place}, which is not complete"));
            continue;
        }
        // The exact time in the name of a folder means that folder.
        let is_later = Backup::peek(&place, wanted.key).await.is_ok_and(|it| it.head.at > wanted.at);
        if !is_later || name.begun == wanted.at {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Returns whether a cluster was restored from the very last backup of another one, and has written alone
/// since.
async fn is_successor(
    destination: &Destination,
    history: &History,
    others: &[(Name, History)],
    key: Option<&Key>,
) -> bool {
    let source = history.label.as_ref().and_then(|label| label.restored_from.as_ref());
    let (Some(source), Some((first, _))) = (source, history.backups.last()) else { return false };
    if others.iter().flat_map(|(_, other)| &other.backups).any(|(name, _)| name.begun >= first.begun) {
        return false;
    }
    for (name, _) in others {
        let opened = Backup::open(&destination.place_of(name), key).await;
        if opened.is_ok_and(|backup| public_id(backup.fingerprint()) == *source) {
            return true;
        }
        let deltas = Deltas::of(destination, name.cluster);
        if let Ok(Some(newest)) = deltas.newest().await
            && deltas.open(newest, key).await.is_ok_and(|delta| public_id(delta.fingerprint) == *source)
        {
            return true;
        }
    }
    false
}
