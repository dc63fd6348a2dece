//! One watcher's way through the changes of its selection.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::try_join_all};
use quoring_api::{
    changes::{RowChange, Scope},
    error::Error,
    ids::{KeyRange, Position},
};
use quoring_core::ring::{frontier::Frontier, map::IndexedMap};
use tokio::time::{Instant, sleep};

use super::{
    ask::{self, CHANGE_WAIT, MAP_RETRY_PAUSE, Part, Wanted, WatchError, Watchable},
    catch_up::{self, MAX_JOINT_SHARDS},
    feed::{Change, Reader, Seed, Taken},
    feeds::Joined,
    follow,
    selection::{Rows, Selection},
    sizes,
};
use crate::cluster::router::across::MAX_PARALLEL_SHARDS;

/// How much later than expected a shard may answer, and still count as answering.
const ANSWER_GRACE: Duration = Duration::from_secs(1);

/// A watcher's position, with all that another node needs to go on from it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    /// The length of the beginning of the selection's prefix that the shards log.
    pub scope_bytes: usize,
    pub numbers: Frontier,
}

/// A watch. Its futures may be dropped at any time: the position moves only when changes are returned.
pub struct Watch<S> {
    shards: S,
    selection: Arc<Selection>,
    scope: Scope,
    /// The positions that selected rows can have.
    arc: KeyRange,
    /// Every selected change up to here has been returned. Only the watched arc counts.
    position: Arc<Frontier>,
    /// The position up to which the watch must read the shards itself.
    target: Option<Arc<Frontier>>,
    /// A recent position, from which a feed can begin.
    seed: Option<Seed>,
    reader: Option<Reader>,
}

impl<S: Watchable> Watch<S> {
    /// Begins after every write that was acknowledged before the call.
    pub async fn begin(shards: S, selection: Arc<Selection>) -> Result<Self, WatchError> {
        let scope = shards.feeds().choose_scope(&selection, shards.require_map()?.settings.version);
        let mut watch = Self::new(shards, selection, scope, Frontier::default())?;
        let mut seed = watch.present(true).await;
        // A shard that has too many prefixes of a table still takes the whole table.
        if !watch.scope.prefix.is_empty() && seed.as_ref().err() == Some(&ask::no_room().into()) {
            watch.scope.prefix.clear();
            seed = watch.present(true).await;
        }
        watch.position = watch.seed.insert(seed?).position.clone();
        Ok(watch)
    }

    /// Goes on from a position. It is behind until it has returned every write acknowledged before the call.
    pub async fn resume(shards: S, selection: Arc<Selection>, place: Place) -> Result<Self, WatchError> {
        let prefix =
            selection.narrowest_prefix().get(..place.scope_bytes).ok_or(WatchError::Lost)?.to_owned();
        let scope = Scope { table: selection.table.clone(), prefix };
        let mut watch = Self::new(shards, selection, scope, place.numbers)?;
        watch.aim_at_present().await?;
        // No shard would be asked about a number that it has not reached.
        if !watch.seed.as_ref().is_some_and(|seed| seed.position.covers(&watch.position, watch.arc)) {
            return Err(WatchError::Lost);
        }
        Ok(watch)
    }

    fn new(shards: S, selection: Arc<Selection>, scope: Scope, position: Frontier) -> Result<Self, Error> {
        let partitioner = shards.require_map()?.partitioner();
        let of_point = |start: Position| KeyRange { start, end: Position(start.0.wrapping_add(1)) };
        let arc = match &selection.rows {
            Rows::One(row) => of_point(partitioner.position(row)),
            Rows::Prefix(prefix) => partitioner.arc_of_prefix(prefix),
        };
        let position = Arc::new(position);
        Ok(Self { shards, selection, scope, arc, position, target: None, seed: None, reader: None })
    }

    fn wanted(&self) -> Wanted<'_> {
        Wanted { scope: &self.scope, prefix: self.selection.prefix() }
    }

    async fn present(&self, may_begin: bool) -> Result<Seed, WatchError> {
        // Boxed, as are the other requests, so that an idle watcher stays small.
        ask::present(&self.shards, self.wanted(), self.arc, may_begin).boxed().await
    }

    /// Makes the watch behind until it has returned every write acknowledged before the call.
    pub async fn aim_at_present(&mut self) -> Result<(), WatchError> {
        let seed = self.present(false).await?;
        (self.reader, self.target) = (None, None);
        self.aim_at(seed.position.clone());
        self.seed = Some(seed);
        Ok(())
    }

    /// Makes sure that the subscriptions last for ten more minutes.
    pub(super) async fn renew(&self) -> Result<(), WatchError> {
        self.present(false).await.map(drop)
    }

    fn aim_at(&mut self, target: Arc<Frontier>) {
        self.target = Some(target).filter(|target| !self.position.covers(target, self.arc));
    }

    /// Returns whether the watch has yet to reach a position that it aims at.
    pub fn is_behind(&self) -> bool {
        self.target.is_some()
    }

    /// Returns the position after the changes that were returned.
    pub fn place(&self) -> Place {
        // The numbers at both ends of the arc hold for the rest of the ring, which is the shortest.
        let start = |part: KeyRange| if part.start == self.arc.start { Position(0) } else { part.start };
        let arcs: Vec<_> =
            self.position.steps(self.arc).map(|(part, number)| (start(part), number)).collect();
        let numbers = Frontier::from_arcs(&arcs).unwrap_or_else(|| self.position.clipped(self.arc));
        Place { scope_bytes: self.scope.prefix.len(), numbers }
    }

    /// Returns whether all shards of the watch have answered lately.
    pub(super) fn is_answered(&self) -> bool {
        let Some(reader) = &self.reader else { return false };
        let oldest =
            reader.answered_at().into_iter().fold(self.shards.feeds().quiet.answered_at(), Instant::min);
        oldest.elapsed() <= CHANGE_WAIT + ANSWER_GRACE + 2 * self.shards.clock().distance()
    }

    /// Waits until [`Self::read`] may return a change.
    pub async fn ready(&self) {
        if let Some(reader) = self.reader.as_ref().filter(|_| !self.is_behind()) {
            reader.ready().await;
        }
    }

    /// Returns the next changes that have a selected event, about `most_bytes` at most. It does not wait for
    /// one, and may return none although more follow.
    pub async fn read(&mut self, most_bytes: usize) -> Result<Vec<Arc<Change>>, WatchError> {
        let changes = self.read_of_any_size(most_bytes).await?;
        // The check may visit every byte, and a change that is rendered has passed it.
        if !changes
            .iter()
            .all(|change| change.rendered.get().is_some() || sizes::can_be_shown(&change.of_row))
        {
            return Err(WatchError::Lost);
        }
        Ok(changes)
    }

    /// Works as [`Self::read`], for a watcher that shows no change to its client.
    pub(super) async fn read_of_any_size(
        &mut self,
        most_bytes: usize,
    ) -> Result<Vec<Arc<Change>>, WatchError> {
        Ok(if let Some(target) = self.target.clone() {
            self.read_shards(target, most_bytes).boxed().await?
        } else if let Some(reader) = &self.reader {
            let (idled_to, taken) = reader.take(most_bytes);
            self.read_feed(idled_to, taken)?
        } else {
            self.join_feed().boxed().await?;
            Vec::new()
        })
    }

    async fn join_feed(&mut self) -> Result<(), WatchError> {
        let seed = match self.seed.take() {
            Some(seed) => seed,
            None => self.present(false).await?,
        };
        let Joined { reader, target, new } =
            self.shards.feeds().join(&self.scope, self.selection.clone(), seed, self.shards.owner())?;
        if let Some(feed) = new {
            self.shards.spawn(follow::run(self.shards.clone(), feed).boxed());
        }
        self.reader = Some(reader);
        self.aim_at(target);
        Ok(())
    }

    fn read_feed(
        &mut self,
        idled_to: Option<Arc<Frontier>>,
        taken: Taken,
    ) -> Result<Vec<Arc<Change>>, Error> {
        idled_to.into_iter().for_each(|position| self.advance(position));
        let mut changes = Vec::new();
        match taken {
            Taken::Batches(batches, reached) => {
                // A feed may be behind a watch that has just joined it.
                let is_new = |Change { of_row, .. }: &Change| {
                    self.selection.meets(of_row) && of_row.number > self.position.at(of_row.position)
                };
                changes
                    .extend(batches.iter().flat_map(|batch| &batch.changes).filter(|it| is_new(it)).cloned());
                match reached {
                    Some(reached) => self.advance(reached),
                    None => batches.iter().for_each(|batch| {
                        Arc::make_mut(&mut self.position).raise(batch.key_range, batch.reached)
                    }),
                }
            }
            Taken::Behind(target) => self.aim_at(target),
            Taken::Ended(failure) => {
                self.reader = None;
                if let Some((_, error)) = failure.filter(|(arc, _)| arc.intersect(&self.arc).is_some()) {
                    return Err(error);
                }
            }
        }
        Ok(changes)
    }

    /// Moves on to a position of the feed, as far as the watch is not ahead of it.
    fn advance(&mut self, to: Arc<Frontier>) {
        let arc = self.arc;
        if Arc::ptr_eq(&to, &self.position) || to.covers(&self.position, arc) {
            self.position = to;
        } else {
            Arc::make_mut(&mut self.position).join(&to, arc);
        }
    }

    async fn read_shards(
        &mut self,
        target: Arc<Frontier>,
        most_bytes: usize,
    ) -> Result<Vec<Arc<Change>>, WatchError> {
        let deadline = Instant::now() + ask::timeout(&*self.shards.require_map()?);
        let (parts, pages, is_joint) = loop {
            let (parts, is_joint) = self.parts_behind(&*self.shards.require_map()?, &target);
            let pages = parts.iter().map(|part| {
                let query = self.wanted().query(*part, Some(&self.position), most_bytes / parts.len());
                ask::page(&self.shards, (*part, &self.scope), query, deadline)
            });
            match try_join_all(pages.collect::<Vec<_>>()).await {
                Err(WatchError::Failed(Error::WrongShard { .. })) if Instant::now() < deadline => {
                    sleep(MAP_RETRY_PAUSE).await;
                }
                pages => break (parts, pages?, is_joint),
            }
        };
        let pages: Vec<_> = parts.into_iter().map(|part| part.key_range).zip(pages).collect();
        // Only a shard that has lost history falls short of a number that it has given out.
        if pages.iter().any(|(arc, page)| page.reached <= self.position.lowest(*arc)) {
            return Err(WatchError::Lost);
        }
        catch_up::advance(Arc::make_mut(&mut self.position), is_joint.then_some(&target), &pages, most_bytes);
        let is_passed = |change: &RowChange| change.number <= self.position.at(change.position);
        let changes = pages.into_iter().flat_map(|(_, page)| page.changes);
        let changes =
            changes.filter(|it| is_passed(it) && self.selection.meets(it)).map(Change::shared).collect();
        self.aim_at(target);
        Ok(changes)
    }

    /// Returns the parts to ask on the way to a target, and whether they move together. If they do, each
    /// part has one number in the target.
    fn parts_behind(&self, map: &IndexedMap, target: &Frontier) -> (Vec<Part>, bool) {
        let mut parts = match ask::keeps_transactions(map) {
            true => target.steps(self.arc).flat_map(|(arc, _)| ask::divide(map, arc)).collect(),
            false => ask::divide(map, self.arc),
        };
        parts.retain(|part| !self.position.covers(target, part.key_range));
        let is_joint = ask::keeps_transactions(map) && parts.len() <= MAX_JOINT_SHARDS;
        parts.truncate(if is_joint { MAX_JOINT_SHARDS } else { MAX_PARALLEL_SHARDS });
        (parts, is_joint)
    }
}
