//! The backups in a schedule's destination: their names, which one comes next, and which may be removed.
//!
//! The names alone say which cluster wrote a backup, and what it builds on (decision 44). Their order is that
//! of their numbers, so no clock can make an old backup pass for the newest.

use std::{collections::BTreeMap, fmt};

use quoring_api::{
    bodies::backups::Job, command::Timestamp, ids::ClusterId, time::rfc3339, units::parse_time_ms,
};
use xxhash_rust::xxh3::xxh3_64;

use crate::config::BackupPolicy;

/// The most backups in a scheduled chain. An hourly schedule thus takes one full backup a day.
const MAX_SCHEDULED_CHAIN_BACKUPS: u64 = 24;

/// The number of newer backups after which a chain expires, whatever its age. Each run lists all names.
const MAX_KEPT_BACKUPS: usize = 100_000;

/// The name of a scheduled backup's folder, such as `20260131T120000.000Z-1a2b3c4d-7.02`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    /// A hash of the cluster's id.
    pub cluster: u32,
    pub chain: u64,
    /// The place in the chain. A backup builds on the one before it, or on none.
    pub(super) index: u64,
    /// When its job began, which is shortly before its moment.
    pub begun: Timestamp,
}

impl Name {
    /// Returns the hash of a cluster's id.
    pub fn tag(cluster: ClusterId) -> u32 {
        xxh3_64(cluster.0.as_bytes()) as u32
    }

    #[doc(hidden)]
    pub fn index(&self) -> u64 {
        self.index
    }

    pub fn is_of(&self, cluster: ClusterId) -> bool {
        self.cluster == Self::tag(cluster)
    }

    /// Reads the last part of a path or URL. It accepts only the exact form that a schedule writes.
    pub fn parse(place: &str) -> Option<Self> {
        let text = place.rsplit('/').next()?;
        let (time, rest) = text.split_once('-')?;
        let (cluster, rest) = rest.split_once('-')?;
        let (chain, index) = rest.split_once('.')?;
        let (year, month, day_and_hour) = (time.get(..4)?, time.get(4..6)?, time.get(6..11)?);
        let time = format!("{year}-{month}-{day_and_hour}:{}:{}", time.get(11..13)?, time.get(13..)?);
        let name = Self {
            cluster: u32::from_str_radix(cluster, 16).ok()?,
            chain: chain.parse::<u32>().ok()?.into(),
            index: index.parse::<u8>().ok()?.into(),
            begun: Timestamp(parse_time_ms(&time)?),
        };
        (name.to_string() == text).then_some(name)
    }

    /// Returns the URL of this backup in a destination.
    pub fn within(&self, destination: &str) -> String {
        format!("{}/{self}", destination.strip_suffix('/').unwrap_or(destination))
    }

    /// Returns the name of a job's backup, if that lies in this destination.
    pub(super) fn of_job(job: &Job, destination: &str) -> Option<Self> {
        Self::parse(&job.to).filter(|name| name.within(destination) == job.to)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = rfc3339(self.begun).replace(['-', ':'], "");
        write!(f, "{time}-{:08x}-{}.{:02}", self.cluster, self.chain, self.index)
    }
}

/// How far a backup has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stage {
    Partial,
    Complete,
    Verified,
}

/// The backups of one cluster in a destination, at a time when none is being written.
#[derive(Debug, Clone, Default)]
pub struct Catalog(pub(super) BTreeMap<Name, Stage>);

impl Catalog {
    pub fn insert(&mut self, name: Name, stage: Stage) {
        self.0.insert(name, stage);
    }

    /// Returns the verified backups, the newest first.
    fn verified(&self) -> impl Iterator<Item = Name> {
        self.0.iter().rev().filter(|(_, stage)| **stage == Stage::Verified).map(|(name, _)| *name)
    }

    /// Returns the name of the next backup, and its base. Only `last` may be that base.
    ///
    /// A chain spans at most half of `keep`, because it can be removed only as a whole.
    pub(super) fn next(
        &self,
        policy: &BackupPolicy,
        last: Option<Name>,
        cluster: ClusterId,
        begun: Timestamp,
    ) -> (Name, Option<Name>) {
        let length = (policy.keep_ms / policy.every_ms / 2).min(MAX_SCHEDULED_CHAIN_BACKUPS);
        match last.filter(|last| self.verified().next() == Some(*last) && last.index + 1 < length) {
            Some(base) => (Name { index: base.index + 1, begun, ..base }, Some(base)),
            None => {
                let chain = self.0.last_key_value().map_or(1, |(name, _)| name.chain + 1);
                (Name { cluster: Name::tag(cluster), chain, index: 0, begun }, None)
            }
        }
    }

    /// Returns what failed jobs have left. The newest complete backup stays even if it was never read back,
    /// because it may be the only one. So does a backup that a later one may build on.
    pub fn leftovers(&self) -> Vec<Name> {
        let (mut leftovers, mut kept) = (Vec::new(), None::<Name>);
        for (name, stage) in self.0.iter().rev() {
            let is_base = kept.is_some_and(|kept| kept.chain == name.chain && kept.index > name.index);
            match stage {
                Stage::Verified => kept = Some(*name),
                Stage::Complete if kept.is_none() => kept = Some(*name),
                _ if is_base => {}
                _ => leftovers.push(*name),
            }
        }
        leftovers
    }

    /// Returns the backups of the chains that have expired, now that `good` has been read back.
    ///
    /// - The first backup that is `keep` older than `good` stays with its chain, so every time within `keep`
    ///   has a backup before it.
    /// - The time between two backups counts for at most a quarter of `keep`, or for `every`. A clock that
    ///   jumps by a year, or an outage of a month, thus costs 3.5 of 14 days and not all of them.
    /// - The newest come first, so an interrupted removal leaves no backup without its base.
    pub fn expired(&self, policy: &BackupPolicy, good: Name) -> Vec<Name> {
        if self.0.get(&good) != Some(&Stage::Verified) {
            return Vec::new();
        }
        let (mut age_ms, mut later) = (0, good.begun);
        for (count, name) in self.verified().filter(|name| *name < good).enumerate() {
            age_ms += later.0.saturating_sub(name.begun.0).min(policy.every_ms.max(policy.keep_ms / 4));
            later = name.begun;
            if age_ms >= policy.keep_ms || count >= MAX_KEPT_BACKUPS {
                return self.0.keys().rev().filter(|old| old.chain < name.chain).copied().collect();
            }
        }
        Vec::new()
    }
}
