//! The deltas of one cluster in a destination: `deltas-CLUSTER/FOLDER/NAME`.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use quoring_api::{command::Timestamp, ids::ClusterId};
use quoring_core::coordinator::{backups::chains::Name, clock_skew::MAX_CLOCK_SKEW_MS};

use super::name::{DeltaName, folder_name, folder_of_cluster};
use crate::runtime::backup::{
    Error, Location,
    error::{Failure, within},
    scheduled::destination::{Destination, MAX_REMOVALS_IN_FLIGHT},
    storage::{Folder, failed},
};

/// How far the agreed times of two leaders are taken to differ at most, milliseconds.
pub(super) const LEADER_CLOCKS_MS: u64 = 5_000;

/// The folders whose names stay in memory.
const CACHED_FOLDERS: usize = 3;

/// It is cheap to clone.
#[derive(Clone)]
pub(crate) struct Deltas {
    location: Location,
    folder: Folder,
    cluster: u32,
    /// The time limits of a listing, and of reading a file.
    timeouts: Option<[Duration; 2]>,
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
        Self {
            location: destination.place_of(&name),
            folder,
            cluster,
            timeouts: None,
            listed: Arc::default(),
        }
    }

    /// Works as [`Self::of`], for the cluster that writes them.
    pub(crate) async fn create(destination: &Destination, cluster: ClusterId) -> Result<Self, Error> {
        destination.check_mark(cluster)?;
        let deltas = Self::of(destination, Name::tag(cluster));
        deltas.folder.make().await.map_err(failed("write to", &deltas.location))?;
        Ok(deltas)
    }

    pub(crate) fn with_timeouts(self, listing: Duration, reading: Duration) -> Self {
        Self { timeouts: Some([listing, reading]), ..self }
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
        let read = async {
            let read = self.child(name.folder()).get(&name.file(part)).await;
            read.map_err(failed(&format!("read {} in", name.file(part)), &self.location))
        };
        within(self.timeouts.map(|timeouts| timeouts[1]), Box::pin(read)).await
    }

    async fn names(
        &self,
        list: impl Future<Output = Result<Vec<String>, Failure>>,
    ) -> Result<Vec<String>, Error> {
        let list = async { or_empty(list.await).map_err(failed("read", &self.location)) };
        within(self.timeouts.map(|timeouts| timeouts[0]), Box::pin(list)).await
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

    pub(super) async fn folders(&self) -> Result<Vec<u64>, Error> {
        let names = self.names(self.folder.folders()).await?;
        let number = |name: &String| name.parse().ok().filter(|folder| folder_name(*folder) == *name);
        let mut folders: Vec<u64> = names.iter().filter_map(number).collect();
        folders.sort_unstable();
        Ok(folders)
    }

    async fn files(&self, folder: u64) -> Result<Vec<String>, Error> {
        self.names(self.child(folder).names()).await
    }

    pub(super) async fn sizes(&self, folder: u64) -> Result<BTreeMap<String, u64>, Error> {
        self.child(folder).sizes().await.map_err(failed("read", &self.location))
    }

    /// Lists the deltas of a folder, in the order of their numbers.
    pub(super) async fn list(&self, folder: u64) -> Result<Arc<[DeltaName]>, Error> {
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

    /// Returns the deltas of a folder as they were last listed, if they are still in memory.
    pub(super) fn cached(&self, folder: u64) -> Option<Arc<[DeltaName]>> {
        self.listed.lock().get(&folder).cloned()
    }

    pub(crate) async fn newest(&self) -> Result<Option<DeltaName>, Error> {
        for folder in self.folders().await?.into_iter().rev() {
            if let Some(name) = self.list(folder).await?.last() {
                return Ok(Some(*name));
            }
        }
        Ok(None)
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
