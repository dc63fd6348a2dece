//! The follower of a [standby](quoring_core::coordinator::standby). It keeps no state of its own: each turn
//! begins from what the standby has recorded. This module is not for programs.
//!
//! The follower has three ways from one backup to another, and takes the first that is possible:
//!
//! 1. It applies a delta that follows the standby's backup.
//! 2. After a gap, it compares a newer ordinary backup with the standby's, and writes the differences.
//! 3. At the beginning, or if it cannot read what those need, it clears the shards and loads a backup.
//!
//! It verifies all that a way needs before the standby records its target. Until then, the standby is whole,
//! and can be promoted without the destination.

mod archive;
mod transfer;

use std::{path::PathBuf, sync::Arc, time::Duration};

use quoring_api::command::Timestamp;
use quoring_core::coordinator::standby::{Order, Point, Standby, Step};
use tokio::time::Instant;

pub use self::transfer::Link;
use self::{
    archive::{Archive, Next, Verified},
    transfer::Round,
};
use super::pipeline::Error;
use crate::{
    cluster::rpc::deltas::StandbyUpload,
    runtime::{
        backup::{self, Backup, Location},
        clock::Clock,
    },
};

/// The time between two looks for a new delta.
pub const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);

/// The time without a delta after which the follower looks for a gap or an ordinary backup, and between two
/// such looks. They list much more than a look for the next delta does.
const SEARCH_INTERVAL: Duration = Duration::from_secs(5);

/// How long a standby awaits a delta before it compares an ordinary backup, which costs more, milliseconds.
const DELTA_AWAITED_MS: u64 = 60_000;

/// For how long the target may be unreadable in a destination that answers, before it counts as lost. The
/// load that follows may take hours, in which the standby cannot be promoted.
const TARGET_PATIENCE: Duration = Duration::from_secs(30);

/// The outcome of a turn.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Turn {
    /// The standby has changed, so the next turn may find more to do.
    Advanced,
    /// The destination has nothing newer.
    Waiting,
    /// The destination has newer backups, which the standby cannot reach for this reason.
    Blocked(String),
    Promoted,
}

/// Returns the data that a standby would have at a time, for tests to compare it with.
pub async fn backup_at(from: Location, at: Timestamp) -> Result<Option<Backup>, backup::Error> {
    Archive::new(from, None, None).up_to(at).await
}

pub struct Follower {
    link: Link,
    archive: Archive,
    clock: Arc<Clock>,
    /// Gets a line for each step that takes long.
    tell: fn(&str),
    /// The standby as of its last reply; `None` if it has to be asked.
    state: Option<Standby>,
    /// The last backup that was verified, so that it need not be read for that again.
    verified: Option<Verified>,
    /// The standby's own backup, if it was read for the comparison that is due.
    own: Option<Backup>,
    /// Since when the target, or the standby's own backup, has been unreadable, and how long that may last.
    unreadable_since: Option<Instant>,
    patience: Duration,
    searched_at: Option<Instant>,
    /// Why the last search has found no way on.
    obstacle: Option<String>,
}

impl Follower {
    /// `cluster` is the hash of the source's id, which a destination with several clusters needs.
    pub fn new(
        link: Link,
        from: Location,
        key_file: Option<PathBuf>,
        cluster: Option<u32>,
        clock: Arc<Clock>,
    ) -> Self {
        Self {
            link,
            archive: Archive::new(from, key_file, cluster),
            clock,
            tell: |_| (),
            state: None,
            verified: None,
            own: None,
            unreadable_since: None,
            patience: TARGET_PATIENCE,
            searched_at: None,
            obstacle: None,
        }
    }

    pub(crate) fn telling(self, tell: fn(&str)) -> Self {
        Self { tell, ..self }
    }

    /// Sets for how long a target may be unreadable before the standby is loaded anew.
    pub fn set_patience(&mut self, patience: Duration) {
        self.patience = patience;
    }

    /// Returns the standby as of its last reply.
    pub fn state(&self) -> Option<&Standby> {
        self.state.as_ref()
    }

    /// Asks the standby for its state.
    pub(crate) async fn look(&mut self) -> Result<Option<&Standby>, Error> {
        self.state = (self.link)(StandbyUpload::Look).await?;
        Ok(self.state.as_ref())
    }

    async fn order(&mut self, order: Order) -> Result<(), Error> {
        self.state = None;
        self.state = (self.link)(StandbyUpload::Order(order)).await?;
        Ok(())
    }

    /// Has the standby show why the following has stopped, or that it has not.
    pub async fn report(&mut self, problem: Option<String>) -> Result<(), Error> {
        let from = self.archive.from.to_string();
        if self.state.is_none() {
            self.look().await?;
        }
        if self.state.as_ref().is_some_and(|state| (&state.from, &state.problem) != (&from, &problem)) {
            self.order(Order::Report { from, problem }).await?;
        }
        Ok(())
    }

    /// Takes one step towards the newest backup. A thorough turn searches the whole destination at once.
    pub async fn turn(&mut self, is_thorough: bool) -> Result<Turn, Error> {
        let searches = is_thorough || self.searched_at.is_none_or(|at| at.elapsed() >= SEARCH_INTERVAL);
        if searches {
            self.searched_at = Some(Instant::now());
        }
        if searches || self.state.is_none() {
            self.look().await?;
        }
        let turn = match self.state.clone() {
            Some(state) if state.is_promoted => return Ok(Turn::Promoted),
            Some(state) if state.target.is_some() => Box::pin(self.finish(&state)).await,
            Some(state) if state.reached.is_some() => {
                Box::pin(self.go_on(&state, searches, is_thorough)).await
            }
            state => Box::pin(self.load(state)).await,
        };
        match &turn {
            Ok(Turn::Advanced) => {
                self.searched_at = Some(Instant::now());
                self.obstacle = None;
            }
            Ok(_) => {}
            Err(error) => {
                // Only the next search clears it, so the finding does not come and go.
                self.obstacle = matches!(error, Error::Backup(_)).then(|| error.to_string());
                self.state = None;
                self.archive.close();
            }
        }
        turn
    }

    /// Ends the following, and opens the cluster. Returns false if another follower has changed the standby
    /// since the last turn.
    pub async fn promote(&mut self) -> Result<bool, Error> {
        let Some(state) = &self.state else { return Ok(false) };
        self.order(Order::In(state.round, Step::Promote)).await?;
        if !self.state.as_ref().is_some_and(|state| state.is_promoted) {
            return Ok(false);
        }
        (self.link)(StandbyUpload::Open).await.map(|_| true)
    }

    /// Returns when the source has last begun or written a backup.
    pub(crate) async fn last_sign_of_source(&mut self) -> Result<Timestamp, backup::Error> {
        self.archive.newest_time().await
    }

    /// Returns the hash of another cluster that has written to the destination after this time.
    pub(crate) async fn other_writer(&mut self, at: Timestamp) -> Result<Option<u32>, backup::Error> {
        self.archive.other_writer(at).await
    }

    /// Begins to load the newest ordinary backup into cleared shards.
    async fn load(&mut self, state: Option<Standby>) -> Result<Turn, Error> {
        self.archive.follow(state.as_ref())?;
        let Some(backup) = self.archive.newest_ordinary().await? else { return Ok(Turn::Waiting) };
        (self.tell)(&format!("loading the backup {}", backup.chain()[0].0));
        let verified = Verified::ordinary(backup).await?;
        match state {
            Some(state) => self.aim(&state, verified, true).await,
            None => {
                self.order(verified.begin()).await?;
                self.report(None).await?;
                let Some(state) = self.state.clone().filter(|it| it.reached.is_none() && it.target.is_none())
                else {
                    return Ok(Turn::Advanced);
                };
                self.aim(&state, verified, true).await
            }
        }
    }

    async fn aim(&mut self, state: &Standby, verified: Verified, clears: bool) -> Result<Turn, Error> {
        let step =
            Step::Aim { target: verified.point().into(), clears, facts: verified.facts().map(Box::new) };
        self.verified = Some(verified);
        self.unreadable_since = None;
        self.order(Order::In(state.round, step)).await.map(|()| Turn::Advanced)
    }

    /// Chooses the next target of a standby that has a whole backup.
    async fn go_on(&mut self, state: &Standby, searches: bool, is_thorough: bool) -> Result<Turn, Error> {
        let Some(reached) = &state.reached else { return Ok(Turn::Waiting) };
        self.archive.follow(Some(state))?;
        let obstacle = match self.archive.after(reached, searches).await {
            Ok(Next::Delta(delta)) => return self.aim(state, delta, false).await,
            Ok(Next::Fork(why)) => return Ok(Turn::Blocked(self.obstacle.insert(why).clone())),
            Ok(Next::Nothing) => None,
            Ok(Next::Gap(why)) => Some(why),
            Err(error) => Some(error.to_string()),
        };
        if !searches {
            return Ok(self.obstacle.clone().or(obstacle).map_or(Turn::Waiting, Turn::Blocked));
        }
        // An outage of the destination says nothing about a backup.
        let since = self.unreadable_since.take();
        self.archive.check(state).await?;
        self.unreadable_since = since;
        let is_fresh = state.is_continuous() && self.clock.now().0 < reached.at.0 + DELTA_AWAITED_MS;
        if (is_thorough || obstacle.is_some() || !is_fresh)
            && let Some(backup) = self.archive.ordinary_after(reached).await?
        {
            return Box::pin(self.leap(state, reached, backup)).await;
        }
        self.obstacle.clone_from(&obstacle);
        Ok(obstacle.map_or(Turn::Waiting, Turn::Blocked))
    }

    /// Aims at a newer ordinary backup, to which no delta leads.
    async fn leap(&mut self, state: &Standby, reached: &Point, backup: Backup) -> Result<Turn, Error> {
        if let Some(why) = self.archive.fork_between(reached, &backup).await? {
            return Ok(Turn::Blocked(self.obstacle.insert(why).clone()));
        }
        let place = backup.chain()[0].0.to_string();
        let own = Box::pin(self.archive.verified_at(reached)).await;
        match &own {
            Ok(_) => (self.tell)(&format!("comparing the standby with the backup {place}")),
            Err(error)
                if self.unreadable_since.get_or_insert_with(Instant::now).elapsed() < self.patience =>
            {
                let why =
                    format!("{error}; without that, --follow must load the standby anew to reach {place}");
                return Ok(Turn::Blocked(self.obstacle.insert(why).clone()));
            }
            Err(error) => {
                (self.tell)(&format!("the standby is loaded anew, because it cannot go on: {error}"))
            }
        }
        let turn = self.aim(state, Verified::ordinary(backup).await?, own.is_err()).await;
        self.own = own.ok();
        turn
    }

    /// Brings the shards to the recorded target, or gives that target up if it is lost.
    async fn finish(&mut self, state: &Standby) -> Result<Turn, Error> {
        if state.is_clearing {
            self.state = (self.link)(StandbyUpload::Clear(state.round)).await?;
            return Ok(Turn::Advanced);
        }
        self.archive.follow(Some(state))?;
        let Err(error) = Box::pin(self.transfer(state)).await else {
            self.unreadable_since = None;
            return self.order(Order::In(state.round, Step::Reached)).await.map(|()| Turn::Advanced);
        };
        // The shards refuse a round that another follower has ended.
        if self.look().await?.is_some_and(|now| now.round != state.round) {
            return Ok(Turn::Advanced);
        }
        if matches!(error, Error::Cluster(_)) {
            return Err(error);
        }
        self.archive.close();
        let since = self.unreadable_since.take().unwrap_or_else(Instant::now);
        self.archive.check(state).await?;
        self.unreadable_since = Some(since);
        if since.elapsed() < self.patience {
            return Err(error);
        }
        match Box::pin(self.load(Some(state.clone()))).await? {
            Turn::Waiting => Err(error),
            turn => {
                (self.tell)(&format!("the standby is loaded anew, because it cannot go on: {error}"));
                Ok(turn)
            }
        }
    }

    async fn transfer(&mut self, state: &Standby) -> Result<(), Error> {
        let Some(target) = &state.target else { return Ok(()) };
        let verified = match self.verified.take().filter(|it| it.point() == *target) {
            Some(verified) => verified,
            None => self.archive.reopen(target).await?,
        };
        let own = self.own.take();
        let round = Round { link: self.link.clone(), number: state.round };
        match (verified, &state.reached) {
            (Verified::Delta(delta), _) => round.apply(delta).await,
            (Verified::Ordinary(backup), None) => round.load(backup, state.loaded, self.tell).await,
            (Verified::Ordinary(backup), Some(reached)) => {
                let own = match own.filter(|own| own.fingerprint() == reached.fingerprint) {
                    Some(own) => own,
                    None => self.archive.at(reached).await?,
                };
                round.compare(own, backup).await
            }
        }
    }
}
