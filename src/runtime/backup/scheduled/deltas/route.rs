//! Finds the deltas that follow a backup.

use std::cmp::Reverse;

use quoring_api::{command::Timestamp, ids::PinId};
use quoring_core::coordinator::standby::Point;

use super::{
    name::{DeltaName, folder_of},
    store::{Deltas, LEADER_CLOCKS_MS},
};
use crate::runtime::backup::{Backup, Error, Key};

/// The deltas on each side of an ordinary backup's time that are asked whether they follow it. The first one
/// after that time does, unless two leaders with different clocks have written the two.
const LINK_CANDIDATES: usize = 4;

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
        let mut names = Vec::new();
        for folder in &folders[range.start..] {
            names.extend_from_slice(&self.list(*folder).await?);
            if names.last().is_some_and(|last| last.at > at) {
                break;
            }
        }
        let earlier = names.iter().rposition(|name| name.at <= at).map_or(0, |last| last + 1);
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

    /// Returns the first delta that is later than a backup which no delta follows.
    pub(crate) async fn beyond(&self, from: Origin) -> Result<Option<DeltaName>, Error> {
        let near = self.around(from.at).await?;
        Ok(near.0[near.1..].iter().find(|name| Some(name.number) > from.number).copied())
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
                route.beyond_gap = self.beyond(from).await?;
                // That delta may have been written between the two looks.
                next = if route.beyond_gap.is_some() { self.next(from, key).await? } else { None };
                route.beyond_gap.take_if(|_| next.is_some());
            }
            let Some(name) = next.filter(|name| name.at <= until) else { break };
            route.names.push(name);
            from = name.into();
        }
        Ok(route)
    }
}
