//! The backups of a standby's source, in their destination.

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use quoring_api::{command::Timestamp, time::rfc3339};
use quoring_core::coordinator::{
    backups::chains::Name,
    standby::{Facts, Order, Point, Standby},
};

use crate::runtime::backup::{
    Backup, Destination, Error, Key, Location, Pace,
    deltas::{self, Beyond, Delta, DeltaName, Deltas, Origin},
    scheduled::{Choice, Wanted, choose},
    within,
};

/// The time limit of a listing. A promotion waits this long for a destination that hangs.
const LISTING_TIMEOUT: Duration = Duration::from_secs(10);

/// The time limit for reading a file of up to 4 MiB.
const READING_TIMEOUT: Duration = Duration::from_secs(60);

async fn in_time<T>(listing: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    within(Some(LISTING_TIMEOUT), Box::pin(listing)).await
}

async fn open(place: &Location, key: Option<&Key>) -> Result<Backup, Error> {
    Ok(within(Some(READING_TIMEOUT), Box::pin(Backup::open(place, key))).await?.with_timeout(READING_TIMEOUT))
}

/// What the destination has after a backup.
#[allow(clippy::large_enum_variant, reason = "the follower holds one at a time")]
pub(super) enum Next {
    Delta(Verified),
    Nothing,
    /// Only an ordinary backup leads on, for this reason.
    Gap(String),
    /// A copy of the source's disks has written there, so nothing may be followed.
    Fork(String),
}

/// A backup whose every byte was checked.
#[allow(clippy::large_enum_variant, reason = "the follower holds one at a time")]
pub(super) enum Verified {
    Delta(Delta),
    Ordinary(Backup),
}

fn point_of(backup: &Backup) -> Point {
    let manifest = backup.manifest();
    let name = backup.chain()[0].0.to_string().rsplit('/').next().unwrap_or_default().to_owned();
    Point {
        name,
        fingerprint: backup.fingerprint(),
        cut: backup.cut(),
        at: manifest.head.at,
        version: manifest.version(),
    }
}

async fn verified(mut backup: Backup) -> Result<Backup, Error> {
    let read = Box::pin(backup.verify_at(Pace::default(), |_, _| ())).await;
    read.map_err(|error| Error::Invalid(format!("{}: {error}", backup.chain()[0].0)))?;
    Ok(backup)
}

impl Verified {
    pub(super) async fn ordinary(backup: Backup) -> Result<Self, Error> {
        verified(backup).await.map(Self::Ordinary)
    }

    pub(super) fn point(&self) -> Point {
        match self {
            Self::Delta(delta) => delta.point(),
            Self::Ordinary(backup) => point_of(backup),
        }
    }

    pub(super) fn facts(&self) -> Option<Facts> {
        match self {
            Self::Delta(delta) => {
                delta.summary.facts.clone().map(|it| Facts { auth: it.0.auth, settings: it.1 })
            }
            Self::Ordinary(backup) => Some(Facts {
                auth: backup.manifest().head.auth.clone(),
                settings: serde_json::json!(backup.settings()).to_string(),
            }),
        }
    }

    /// Returns the order that binds a cluster to the source of this backup.
    pub(super) fn begin(&self) -> Order {
        let settings = self.facts().map(|facts| facts.settings).unwrap_or_default();
        match self {
            Self::Delta(it) => {
                Order::Begin { source: it.summary.cluster, partitioner: it.summary.partitioner, settings }
            }
            Self::Ordinary(it) => {
                Order::Begin { source: it.manifest().head.cluster, partitioner: it.partitioner(), settings }
            }
        }
    }
}

pub(super) struct Archive {
    pub(super) from: Location,
    key_file: Option<PathBuf>,
    /// The hash of the source's id, once it is known.
    cluster: Option<u32>,
    key: Option<Key>,
    destination: Option<Destination>,
    deltas: Option<Deltas>,
}

impl Archive {
    pub(super) fn new(from: Location, key_file: Option<PathBuf>, cluster: Option<u32>) -> Self {
        Self { from, key_file, cluster, key: None, destination: None, deltas: None }
    }

    /// Takes the source that a standby has recorded, and reads the key file, which may have a new key.
    pub(super) fn follow(&mut self, state: Option<&Standby>) -> Result<(), Error> {
        if let Some(source) = state.map(|state| Name::tag(state.source))
            && *self.cluster.get_or_insert(source) != source
        {
            return Err(Error::Invalid(format!(
                "this standby follows the cluster {source:08x}; omit --of-cluster"
            )));
        }
        // The source and the follower cannot get a new key at the same moment.
        let key = self.key_file.as_deref().map(Key::read).transpose()?;
        self.key = match (key, self.key.take()) {
            (Some(new), Some(old)) if new.check_value() == old.check_value() => Some(old),
            (Some(new), Some(old)) => Some(new.succeeding(&old)),
            (new, _) => new,
        };
        Ok(())
    }

    /// Has the next access connect anew.
    pub(super) fn close(&mut self) {
        self.destination = None;
        self.deltas = None;
    }

    async fn destination(&mut self) -> Result<Destination, Error> {
        if let Some(destination) = &self.destination {
            return Ok(destination.clone());
        }
        Ok(self.destination.insert(in_time(Destination::open(&self.from)).await?).clone())
    }

    async fn deltas(&mut self) -> Result<Deltas, Error> {
        let destination = self.destination().await?;
        let cluster = self.cluster.unwrap_or_default();
        Ok(self
            .deltas
            .get_or_insert_with(|| {
                Deltas::of(&destination, cluster).with_timeouts(LISTING_TIMEOUT, READING_TIMEOUT)
            })
            .clone())
    }

    /// Returns the names of the source's ordinary backups.
    async fn names(&mut self) -> Result<Vec<Name>, Error> {
        let mut names = in_time(self.destination().await?.backups()).await?;
        names.retain(|name| self.cluster.is_none_or(|cluster| cluster == name.cluster));
        Ok(names)
    }

    /// Fails unless the destination answers, and has backups of the source. An empty mount point has none.
    pub(super) async fn check(&mut self, state: &Standby) -> Result<(), Error> {
        if self.names().await?.is_empty() {
            let source = Name::tag(state.source);
            return Err(Error::Invalid(format!("{} has no backup of the cluster {source:08x}", self.from)));
        }
        Ok(())
    }

    /// Fails without an ordinary backup of the source, as an empty mount point has none.
    pub(super) async fn newest_time(&mut self) -> Result<Timestamp, Error> {
        let of_deltas = self.deltas().await?.newest().await?.map(|name| name.at);
        let newest = self.names().await?.into_iter().max();
        let newest =
            newest.ok_or_else(|| Error::Invalid(format!("{} has no backup of the source", self.from)))?;
        Ok(newest.begun.max(of_deltas.unwrap_or_default()))
    }

    async fn ordinary_up_to(&mut self, at: Timestamp) -> Result<Option<Backup>, Error> {
        let destination = self.destination().await?;
        let wanted = Wanted { at, key: self.key.as_ref(), cluster: self.cluster, last_good: None };
        let all = in_time(destination.backups()).await?;
        if let Some(cluster) =
            self.cluster.filter(|own| !all.is_empty() && all.iter().all(|it| it.cluster != *own))
        {
            let others: BTreeSet<_> = all.iter().map(|name| format!("{:08x}", name.cluster)).collect();
            let others = Vec::from_iter(others).join(", ");
            return Err(Error::Invalid(format!(
                "{} has no backup of the cluster {cluster:08x}, but of {others}",
                self.from
            )));
        }
        match within(Some(READING_TIMEOUT), Box::pin(choose(&destination, &all, &wanted, |_| ()))).await? {
            Choice::Nothing => Ok(None),
            Choice::One(place) => match open(&place, wanted.key).await {
                Err(error @ Error::Storage(_)) => Err(error),
                opened => opened.map(Some).map_err(|error| Error::Invalid(format!("{place}: {error}"))),
            },
            Choice::Ambiguous(candidates) => {
                let clusters: Vec<_> = candidates.iter().filter_map(|it| it.cluster.clone()).collect();
                let advice = match self.cluster {
                    Some(_) => "stop the copy of the source's disks, and move its backups away",
                    None => "choose one with --of-cluster",
                };
                Err(Error::Invalid(format!(
                    "several clusters write to {} ({}); {advice}",
                    self.from,
                    clusters.join(", ")
                )))
            }
        }
    }

    pub(super) async fn newest_ordinary(&mut self) -> Result<Option<Backup>, Error> {
        self.ordinary_up_to(Timestamp(u64::MAX)).await
    }

    /// Returns the newest ordinary backup, if it is later than this one.
    pub(super) async fn ordinary_after(&mut self, point: &Point) -> Result<Option<Backup>, Error> {
        let is_later = |backup: &Backup| backup.manifest().head.at > point.at && backup.cut() != point.cut;
        let begun = self.names().await?.into_iter().max().map(|name| name.begun);
        match self.newest_ordinary().await {
            // An older backup is no concern of the standby, even if it is damaged.
            Err(Error::Invalid(_)) if begun <= Some(point.at) => Ok(None),
            newest => Ok(newest?.filter(is_later)),
        }
    }

    /// Only a search tells a gap from the end.
    pub(super) async fn after(&mut self, reached: &Point, searches: bool) -> Result<Next, Error> {
        let deltas = self.deltas().await?;
        let key = self.key.as_ref();
        let origin = Origin::from(reached);
        let fork = |name| Next::Fork(forked(name));
        let mut next = Box::pin(deltas.next(origin, key)).await?;
        if next.is_none() && searches {
            match Box::pin(deltas.beyond(origin, key)).await? {
                Some(Beyond::Follows(name)) => next = Some(name),
                Some(Beyond::Fork(name)) => return Ok(fork(name)),
                Some(Beyond::Gap(name)) => {
                    let last = rfc3339(reached.at);
                    return Ok(Next::Gap(format!("the backups have a gap between {last} and {name}")));
                }
                None => {}
            }
        }
        let Some(name) = next else { return Ok(Next::Nothing) };
        if let Some(other) = Box::pin(deltas.fork_beside(name, key)).await? {
            return Ok(fork(other));
        }
        let delta = deltas.open(name, key).await?;
        delta.verify().await.map(|()| Next::Delta(Verified::Delta(delta)))
    }

    /// Says which delta between two backups begins another history, or may do so.
    pub(super) async fn fork_between(&mut self, old: &Point, new: &Backup) -> Result<Option<String>, Error> {
        let deltas = self.deltas().await?;
        match Box::pin(deltas.fork_after(Origin::from(old), new.manifest().head.at, self.key.as_ref())).await
        {
            Err(Error::Invalid(why)) => Ok(Some(format!(
                "{why}; it may begin another history, so move it away only if the source was neither copied nor \
                 booted from an older snapshot"
            ))),
            found => Ok(found?.map(forked)),
        }
    }

    /// Returns the hash of another cluster that has written to the destination after this time.
    pub(super) async fn other_writer(&mut self, at: Timestamp) -> Result<Option<u32>, Error> {
        let destination = self.destination().await?;
        let all = in_time(destination.backups()).await?;
        let mut others: BTreeSet<_> = all.iter().map(|name| name.cluster).collect();
        others.retain(|other| Some(*other) != self.cluster);
        for other in others {
            if all.iter().any(|name| name.cluster == other && name.begun > at)
                || in_time(Deltas::of(&destination, other).newest()).await?.is_some_and(|name| name.at > at)
            {
                return Ok(Some(other));
            }
        }
        Ok(None)
    }

    /// Opens the very backup that a standby has recorded.
    pub(super) async fn reopen(&mut self, point: &Point) -> Result<Verified, Error> {
        // It was verified before it was recorded, and each frame is checked again when it is read.
        let opened = match DeltaName::parse(&point.name) {
            Some(name) => Verified::Delta(self.deltas().await?.open(name, self.key.as_ref()).await?),
            None => {
                let place = self.destination().await?.place_of(&point.name);
                Verified::Ordinary(open(&place, self.key.as_ref()).await?)
            }
        };
        if opened.point() == *point { Ok(opened) } else { Err(replaced(point)) }
    }

    /// Returns all data as of a backup that a standby has recorded.
    pub(super) async fn at(&mut self, point: &Point) -> Result<Backup, Error> {
        if let Verified::Ordinary(backup) = self.reopen(point).await? {
            return Ok(backup);
        }
        let backup = self.up_to(point.at).await?;
        backup.filter(|backup| backup.fingerprint() == point.fingerprint).ok_or_else(|| replaced(point))
    }

    /// Works as [`Self::at`], and checks every byte.
    pub(super) async fn verified_at(&mut self, point: &Point) -> Result<Backup, Error> {
        verified(self.at(point).await?).await
    }

    /// Returns the newest backup up to a time that no gap separates from its ordinary backup.
    pub(super) async fn up_to(&mut self, at: Timestamp) -> Result<Option<Backup>, Error> {
        let Some(base) = self.ordinary_up_to(at).await? else { return Ok(None) };
        let deltas = Deltas::of(&self.destination().await?, Name::tag(base.manifest().head.cluster));
        let route = Box::pin(deltas.route(Origin::from(&base), at, self.key.as_ref())).await?;
        Box::pin(deltas::fold(base, &deltas, &route.names, self.key.as_ref())).await.map(Some)
    }
}

fn forked(name: DeltaName) -> String {
    format!(
        "{name} begins another history, so the source was copied or booted from an older snapshot; to go on \
         regardless, move that file away"
    )
}

fn replaced(point: &Point) -> Error {
    Error::Invalid(format!("the backup {} can no longer be restored", point.name))
}
