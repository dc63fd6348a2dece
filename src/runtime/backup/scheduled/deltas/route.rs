//! Finds the deltas that follow a backup.

use std::cmp::Reverse;

use quoring_api::{command::Timestamp, ids::PinId};
use quoring_core::coordinator::standby::Point;

use super::{
    file::has_all_files,
    name::{DeltaName, folder_of},
    store::{Deltas, LEADER_CLOCKS_MS},
};
use crate::runtime::backup::{Backup, Error, Key};

/// The deltas on each side of an ordinary backup's time that are asked whether they follow it. The first one
/// after that time does, unless two leaders with different clocks have written the two.
const LINK_CANDIDATES: usize = 4;

/// The folders in which the origin of a fork is sought. They hold more than an hour, and the ledgers of the
/// ordinary backups show an older fork.
const FORK_FOLDERS: usize = 5;

/// The deltas by which a history that runs beside another one may be behind it when it is seen.
const FORK_WINDOW: u64 = 16;

/// What a later delta is to a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Beyond {
    Follows(DeltaName),
    Gap(DeltaName),
    /// It begins another history.
    Fork(DeltaName),
}

/// A backup that deltas may follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Origin {
    cut: PinId,
    pub(crate) at: Timestamp,
    /// Its number, if it is a delta itself.
    number: Option<u64>,
}

impl From<DeltaName> for Origin {
    fn from(name: DeltaName) -> Self {
        Self { cut: name.cut, at: name.at, number: Some(name.number) }
    }
}

impl From<&Backup> for Origin {
    fn from(backup: &Backup) -> Self {
        Self { cut: backup.cut(), at: backup.manifest().head.at, number: None }
    }
}

impl From<&Point> for Origin {
    fn from(point: &Point) -> Self {
        Self { cut: point.cut, at: point.at, number: DeltaName::parse(&point.name).map(|name| name.number) }
    }
}

/// The deltas that follow a backup without a gap.
#[derive(Debug, Default)]
pub(crate) struct Route {
    pub(crate) names: Vec<DeltaName>,
    /// The first later delta, if a gap lies before it.
    pub(crate) beyond_gap: Option<DeltaName>,
    /// Whether that delta begins another history.
    pub(crate) is_forked: bool,
}

impl Deltas {
    /// Returns some deltas around a time, and how many of them are not later than it.
    async fn around(&self, at: Timestamp) -> Result<(Vec<DeltaName>, usize), Error> {
        let folders = self.folders().await?;
        // Most searches end in the last folder.
        let mut range = 0..folders.len();
        let mut middle = folders.len().saturating_sub(1);
        while range.len() > 1 {
            match self.list(folders[middle]).await?.first().is_some_and(|first| first.at <= at) {
                true => range.start = middle,
                false => range.end = middle,
            }
            middle = range.start.midpoint(range.end);
        }
        // A stray file, or a clock that was set back, puts the times out of the order of the numbers.
        let mut names = Vec::new();
        for folder in &folders[range.start.saturating_sub(1)..] {
            names.extend_from_slice(&self.list(*folder).await?);
            if Some(folder) >= folders.get(range.start) && names.iter().any(|name| name.at > at) {
                break;
            }
        }
        names.sort_unstable_by_key(|name| (name.at, name.number));
        let earlier = names.partition_point(|name| name.at <= at);
        Ok((names, earlier))
    }

    /// Returns a delta that follows a backup. Where the names show that, no file is read.
    pub(crate) async fn next(&self, from: Origin, key: Option<&Key>) -> Result<Option<DeltaName>, Error> {
        let mut candidates = Vec::new();
        if let Some(number) = from.number {
            let child = |names: &[DeltaName]| names.iter().rfind(|name| name.base == Some(from.cut)).copied();
            let folder = folder_of(number + 1);
            let cached = self.cached(folder).and_then(|names| child(&names));
            if cached.is_some() {
                return Ok(cached);
            }
            candidates.extend_from_slice(&self.list(folder).await?);
            if let Some(name) = child(&candidates) {
                return Ok(Some(name));
            }
            if folder != folder_of(number) {
                candidates.extend_from_slice(&self.list(folder_of(number)).await?);
            }
            // A write that seemed to fail may have arrived. The delta that replaces it follows it, too.
            candidates.retain(|name| (number..=number + 1).contains(&name.number) && name.cut != from.cut);
            candidates.sort_unstable_by_key(|name| Reverse(*name));
        } else {
            let near = self.around(from.at).await?;
            let sides = near.0.split_at(near.1);
            candidates.extend(sides.1.iter().take(LINK_CANDIDATES));
            let may_be_later = |name: &&DeltaName| name.at.0 + LEADER_CLOCKS_MS >= from.at.0;
            candidates.extend(sides.0.iter().rev().take(LINK_CANDIDATES).filter(may_be_later));
        }
        let mut failure = None;
        for name in candidates {
            match self.open(name, key).await {
                Ok(delta) if delta.summary.follows.contains(&from.cut) => return Ok(Some(name)),
                Err(error) if name.at > from.at => drop(failure.get_or_insert(error)),
                _ => {}
            }
        }
        failure.map_or(Ok(None), Err)
    }

    /// Judges the first delta that is later than a backup, for which [`Self::next`] has found none.
    pub(crate) async fn beyond(&self, from: Origin, key: Option<&Key>) -> Result<Option<Beyond>, Error> {
        let near = self.around(from.at).await?;
        let Some(&name) = near.0[near.1..].iter().find(|name| Some(name.number) > from.number) else {
            return Ok(None);
        };
        // It may have been written since that look, or a stray file has taken the numbers before it.
        let follows = self.open(name, key).await.is_ok_and(|delta| delta.summary.follows.contains(&from.cut));
        Ok(Some(match follows {
            true => Beyond::Follows(name),
            false if self.is_fork(name, key).await? => Beyond::Fork(name),
            false => Beyond::Gap(name),
        }))
    }

    /// Returns whether a delta is the first of a copy of the cluster's disks, or of a cluster that such a
    /// copy has overtaken. For example, the cluster is booted from a snapshot of the time of delta 7, and the
    /// newest delta is 9. Its delta 10 then cannot follow 9, but it follows 7. After a gap it would follow no
    /// delta.
    async fn is_fork(&self, name: DeltaName, key: Option<&Key>) -> Result<bool, Error> {
        let follows = match name.base {
            None => self.open(name, key).await.map(|delta| delta.summary.follows.clone()).unwrap_or_default(),
            Some(_) => Vec::new(),
        };
        self.follows_an_earlier_one(name, &follows).await
    }

    async fn follows_an_earlier_one(&self, name: DeltaName, follows: &[PinId]) -> Result<bool, Error> {
        if follows.is_empty() {
            return Ok(false);
        }
        let folders = self.folders().await?;
        for folder in folders.iter().rev().filter(|folder| **folder <= name.folder()).take(FORK_FOLDERS) {
            if self.list(*folder).await?.iter().any(|it| it.number < name.number && follows.contains(&it.cut))
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the first delta of another history that has begun between a backup and about a later time,
    /// even behind a gap. It fails if it cannot read a delta that may be such a one.
    pub(crate) async fn fork_after(
        &self,
        from: Origin,
        until: Timestamp,
        key: Option<&Key>,
    ) -> Result<Option<DeltaName>, Error> {
        let near = self.around(from.at).await?;
        let Some(first) = near.0[near.1..].iter().map(DeltaName::folder).min() else { return Ok(None) };
        let may_begin = |name: &&DeltaName| {
            name.base.is_none() && name.at > from.at && name.at.0 <= until.0 + LEADER_CLOCKS_MS
        };
        for folder in self.folders().await?.into_iter().filter(|folder| *folder >= first) {
            for &name in self.list(folder).await?.iter().filter(may_begin) {
                if self.follows_an_earlier_one(name, &self.open(name, key).await?.summary.follows).await? {
                    return Ok(Some(name));
                }
            }
        }
        Ok(None)
    }

    /// Returns the first delta of another history that has begun shortly before this delta. Two copies of a
    /// cluster that run at once give the same numbers.
    pub(crate) async fn fork_beside(
        &self,
        own: DeltaName,
        key: Option<&Key>,
    ) -> Result<Option<DeltaName>, Error> {
        let numbers = own.number.saturating_sub(FORK_WINDOW)..=own.number;
        let mut names = Vec::new();
        for folder in folder_of(*numbers.start())..=own.folder() {
            let listed = match self.cached(folder) {
                Some(listed) => listed,
                None => self.list(folder).await?,
            };
            names.extend(listed.iter().filter(|name| numbers.contains(&name.number)));
        }
        let parent = |child: &DeltaName| {
            names
                .iter()
                .find(|it: &&DeltaName| Some(it.cut) == child.base && it.number < child.number)
                .copied()
        };
        let first = std::iter::successors(Some(own), parent).last().unwrap_or(own);
        for &name in names.iter().filter(|name| name.base.is_none() && *name != &first) {
            if self.is_fork(name, key).await? {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    /// Returns the deltas after a backup, up to a time.
    pub(crate) async fn route(
        &self,
        mut from: Origin,
        until: Timestamp,
        key: Option<&Key>,
    ) -> Result<Route, Error> {
        let mut route = Route::default();
        while from.at < until {
            let mut next = self.next(from, key).await?;
            if next.is_none() {
                match self.beyond(from, key).await? {
                    Some(Beyond::Follows(name)) => next = Some(name),
                    Some(Beyond::Gap(name)) => route.beyond_gap = Some(name),
                    Some(Beyond::Fork(name)) => {
                        route.beyond_gap = Some(name);
                        route.is_forked = true;
                    }
                    None => {}
                }
            }
            let Some(name) = next.filter(|name| name.at <= until) else { break };
            route.names.push(name);
            from = name.into();
        }
        Ok(route)
    }

    /// Ends a route before the first delta that lacks one of its files. It reads only names and sizes.
    pub(crate) async fn end_at_missing_file(&self, route: &mut Route) -> Result<(), Error> {
        let mut whole = 0;
        for names in route.names.chunk_by(|one, next| one.folder() == next.folder()) {
            let sizes = self.sizes(names[0].folder()).await?;
            let count = names.iter().take_while(|name| has_all_files(**name, &sizes)).count();
            whole += count;
            if count < names.len() {
                break;
            }
        }
        if let Some(&name) = route.names.get(whole) {
            route.names.truncate(whole);
            route.beyond_gap = Some(name);
            route.is_forked = false;
        }
        Ok(())
    }

    /// Returns the last of these deltas before the first one that cannot be read. It reads every byte.
    pub(crate) async fn last_readable(&self, names: &[DeltaName], key: Option<&Key>) -> Option<DeltaName> {
        let mut last = None;
        for &name in names {
            if async { self.open(name, key).await?.verify().await }.await.is_err() {
                break;
            }
            last = Some(name);
        }
        last
    }
}
