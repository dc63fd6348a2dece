//! The deltas of one cluster in a destination: `deltas-CLUSTER/FOLDER/NAME`.

use std::{cmp::Reverse, collections::BTreeMap, io, sync::Arc};

use bytes::Bytes;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use quoring_api::{
    command::Timestamp,
    ids::{ClusterId, PinId},
};
use quoring_core::coordinator::{backups::chains::Name, clock_skew::MAX_CLOCK_SKEW_MS, standby::Point};

use super::{
    file::{Delta, blame},
    name::{DeltaName, folder_name, folder_of, folder_of_cluster},
};
use crate::runtime::backup::{
    Backup, Destination, Error, Key, Location,
    error::Failure,
    scheduled::MAX_REMOVALS_IN_FLIGHT,
    storage::{Folder, failed},
};

/// The deltas on each side of an ordinary backup's time that are asked whether they follow it. The first one
/// after that time does, unless two leaders with different clocks have written the two.
const LINK_CANDIDATES: usize = 4;

/// How far the agreed times of two leaders are taken to differ at most, milliseconds.
const LEADER_CLOCKS_MS: u64 = 5_000;

/// The folders whose names stay in memory.
const CACHED_FOLDERS: usize = 3;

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

/// It is cheap to clone.
#[derive(Clone)]
pub(crate) struct Deltas {
    location: Location,
    folder: Folder,
    cluster: u32,
    listed: Arc<Mutex<BTreeMap<u64, Arc<[DeltaName]>>>>,
}

/// A folder that does not exist has nothing.
fn or_empty(listed: Result<Vec<String>, Failure>) -> Result<Vec<String>, Failure> {
    let is_absent =
        |error: &Failure| error.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::NotFound);
    listed.or_else(|error| if is_absent(&error) { Ok(Vec::new()) } else { Err(error) })
}

impl Deltas {
    pub(crate) fn of(destination: &Destination, cluster: u32) -> Self {
        let name = folder_of_cluster(cluster);
        let folder = destination.folder().child(&name);
        Self { location: destination.place_of(&name), folder, cluster, listed: Arc::default() }
    }

    /// Works as [`Self::of`], for the cluster that writes them.
    pub(crate) async fn create(destination: &Destination, cluster: ClusterId) -> Result<Self, Error> {
        destination.check_mark(cluster)?;
        let deltas = Self::of(destination, Name::tag(cluster));
        deltas.folder.make().await.map_err(failed("write to", &deltas.location))?;
        Ok(deltas)
    }

    pub(super) fn is_of(&self, cluster: ClusterId) -> bool {
        Name::tag(cluster) == self.cluster
    }

    pub(super) fn place_of(&self, name: DeltaName) -> Result<Location, Error> {
        format!("{}/{}/{name}", self.location, folder_name(name.folder())).parse()
    }

    fn child(&self, folder: u64) -> Folder {
        self.folder.child(&folder_name(folder))
    }

    pub(super) async fn get(&self, name: DeltaName, part: u64) -> Result<Bytes, Error> {
        let read = self.child(name.folder()).get(&name.file(part)).await;
        read.map_err(failed(&format!("read {} in", name.file(part)), &self.location))
    }

    /// Writes a file of a delta durably. An empty mount point lacks the cluster's folder, so it gets no file.
    pub(crate) async fn put(&self, name: DeltaName, part: u64, bytes: Bytes) -> Result<(), Error> {
        let folder = self.child(name.folder());
        let write = async {
            folder.make().await?;
            folder.clone().create_whole(name.file(part), bytes).await
        };
        write.await.map_err(failed("write to", &self.location))
    }

    /// Removes the further files of a delta whose first file was never written.
    pub(crate) async fn abandon(&self, name: DeltaName, parts: u64) -> Result<(), Error> {
        self.remove(name.folder(), (1..=parts).map(|part| name.file(part)).collect()).await
    }

    async fn remove(&self, folder: u64, files: Vec<String>) -> Result<(), Error> {
        let folder = self.child(folder);
        for some in files.chunks(MAX_REMOVALS_IN_FLIGHT) {
            let removals: Vec<_> = some.iter().map(|file| folder.remove(file)).collect();
            try_join_all(removals).await.map_err(failed("delete from", &self.location))?;
        }
        Ok(())
    }

    pub(crate) async fn open(&self, name: DeltaName, key: Option<&Key>) -> Result<Delta, Error> {
        Box::pin(Delta::open(self, name, key)).await.map_err(|error| blame(name, error))
    }

    pub(super) async fn folders(&self) -> Result<Vec<u64>, Error> {
        let names = or_empty(self.folder.folders().await).map_err(failed("read", &self.location))?;
        let number = |name: &String| name.parse().ok().filter(|folder| folder_name(*folder) == *name);
        let mut folders: Vec<u64> = names.iter().filter_map(number).collect();
        folders.sort_unstable();
        Ok(folders)
    }

    async fn files(&self, folder: u64) -> Result<Vec<String>, Error> {
        or_empty(self.child(folder).names().await).map_err(failed("read", &self.location))
    }

    pub(super) async fn sizes(&self, folder: u64) -> Result<BTreeMap<String, u64>, Error> {
        self.child(folder).sizes().await.map_err(failed("read", &self.location))
    }

    /// Lists the deltas of a folder, in the order of their numbers.
    async fn list(&self, folder: u64) -> Result<Arc<[DeltaName]>, Error> {
        let mut names: Vec<_> =
            self.files(folder).await?.iter().filter_map(|file| DeltaName::parse(file)).collect();
        names.sort_unstable();
        let names = Arc::<[_]>::from(names);
        let mut listed = self.listed.lock();
        if listed.len() >= CACHED_FOLDERS && !listed.contains_key(&folder) {
            listed.clear();
        }
        listed.insert(folder, names.clone());
        Ok(names)
    }

    pub(crate) async fn newest(&self) -> Result<Option<DeltaName>, Error> {
        for folder in self.folders().await?.into_iter().rev() {
            if let Some(name) = self.list(folder).await?.last() {
                return Ok(Some(*name));
            }
        }
        Ok(None)
    }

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
            let cached = self.listed.lock().get(&folder).and_then(|names| child(names));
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

    /// Removes the deltas that precede the oldest ordinary backup, which began at this time.
    ///
    /// The removal goes in the order of the numbers, and ends at the first delta that may be needed. A clock
    /// that was set back thus costs no newer delta. The newest delta stays, so that no number is given again.
    pub(crate) async fn prune(&self, oldest: Timestamp, now: Timestamp) -> Result<(), Error> {
        let Some(newest) = self.newest().await? else { return Ok(()) };
        let is_needless = |name: &DeltaName| {
            let is_of_wrong_clock = oldest <= now && name.at.0 > now.0 + 2 * MAX_CLOCK_SKEW_MS;
            name.number < newest.number && (name.at.0 + LEADER_CLOCKS_MS < oldest.0 || is_of_wrong_clock)
        };
        for folder in self.folders().await? {
            let mut files = self.files(folder).await?;
            files.retain(|file| DeltaName::of_any_file(file).is_some());
            files.sort_unstable();
            let kept = files
                .iter()
                .position(|file| !DeltaName::of_any_file(file).is_some_and(|it| is_needless(&it)));
            files.truncate(kept.unwrap_or(files.len()));
            self.remove(folder, files).await?;
            if kept.is_some() {
                break;
            }
            self.child(folder).remove_if_empty().await;
        }
        Ok(())
    }
}
