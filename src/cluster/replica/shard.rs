//! A group whose state is a shard: the shard's arc, size, time and marks.

use std::time::Duration;

use bytes::Bytes;
use quoring_api::{
    command::{Command, Proposal, Reply},
    error::Error,
    ids::{KeyRange, PinId, Position},
};
use quoring_core::shard::{self, Remembered, SplitPoint};
use raft_store::StoreError;
use tokio::time::Instant;

use super::{Group, Size};
use crate::{
    cluster::consensus::machine::{Pin, ShardView, holds::Holds},
    runtime::clock::agreement::MAX_SKEW_MS,
};

impl Group {
    /// For a shard: returns the arc recorded in its applied state; `None` before its first split.
    pub fn key_range(&self) -> Result<Option<KeyRange>, Error> {
        let Some(shard) = self.shard else { return Ok(None) };
        let view = ShardView::of(&self.reader).map_err(unavailable)?;
        shard::key_range(&view, shard).map_err(unavailable)
    }

    /// For a shard: returns its size at the last [`Group::measure`].
    pub fn size(&self) -> Size {
        *self.size.lock()
    }

    /// For a shard: measures its data on disk. Blocks.
    pub fn measure(&self) -> Result<(), Error> {
        let Some(shard) = self.shard else { return Ok(()) };
        let view = ShardView::of(&self.reader).map_err(unavailable)?;
        let key_range = shard::key_range(&view, shard).map_err(unavailable)?;
        let bytes = match key_range {
            None => self.reader.size_bytes().map_err(unavailable)?,
            Some(key_range) => self.size_of(&view, key_range)?,
        };
        *self.size.lock() = Size { bytes, key_range };
        Ok(())
    }

    fn size_of(&self, view: &ShardView, key_range: KeyRange) -> Result<u64, Error> {
        let ranges = shard::cell_ranges(view, key_range).map_err(unavailable)?;
        Ok(self.reader.sizes_bytes(&ranges).map_err(unavailable)?.iter().sum())
    }

    /// For a shard that keeps this arc: returns the position that splits its data into halves; `None` if
    /// all of it has one position. `flush` writes in-memory data to disk, and is called only if there is
    /// much data. Blocks.
    pub fn split_point(
        &self,
        key_range: KeyRange,
        flush: impl FnOnce() -> Result<(), StoreError>,
    ) -> Result<Option<Position>, Error> {
        let view = ShardView::of(&self.reader).map_err(unavailable)?;
        match shard::split_point(&view, key_range).map_err(unavailable)? {
            SplitPoint::Found(position) => Ok(Some(position)),
            SplitPoint::None => Ok(None),
            SplitPoint::TooMany => {
                flush().map_err(unavailable)?;
                let mut size =
                    |part| self.size_of(&view, part).map_err(|error| shard::view::Fatal(error.to_string()));
                shard::split_point_by_size(key_range, &mut size).map_err(unavailable)
            }
        }
    }

    /// Commits the current time with an entry that does nothing else, so that no later leader judges expiry
    /// by an earlier time.
    pub async fn commit_time(&self, deadline: Instant) -> Result<(), Error> {
        let nothing = Proposal::Command(Command { writes: Vec::new(), idempotency_key: None });
        match self.propose_internal(&nothing, deadline).await {
            Ok(_) => Ok(()),
            // The caller is a read: it changes nothing, so its outcome is never unknown.
            Err(Error::Unknown(why)) => Err(Error::Unavailable(why)),
            Err(error) => Err(error),
        }
    }

    /// At the leader: reclaims some of the space of expired data, and commits the time.
    pub async fn maintain(&self, deadline: Instant) -> Result<(), Error> {
        self.propose_internal(&Proposal::Maintenance, deadline).await.map(drop)
    }

    /// At the leader: has every replica pin its state at a new entry. Returns the pin of this one.
    pub async fn pin(&self, id: PinId, deadline: Instant) -> Result<Pin, Error> {
        self.propose_internal(&Proposal::Pin(id), deadline).await?;
        self.pins.get(self.id, id).ok_or_else(|| unavailable("the pinned state was released"))
    }

    /// Works as [`Group::pin`], and holds back answers from that entry on, until [`Group::end_hold`].
    pub async fn mark(&self, id: PinId, deadline: Instant) -> Result<Pin, Error> {
        let term = self.leader_term().ok_or(Error::NotLeader { leader: None })?;
        self.holds.prepare(id, term)?;
        self.pin(id, deadline).await
    }

    /// Lets the answers go, and returns for how long they were held. Succeeds only if, before this call, *no
    /// node* has given an answer about the marked arc that depends on an entry after the mark.
    pub async fn end_hold(&self, id: PinId, deadline: Instant) -> Result<Duration, Error> {
        let held = self.holds.end(id).ok_or_else(|| unavailable("it could hold its answers no longer"))?;
        // A new leader holds nothing, nor does a shard that was split off or merged. After a read barrier,
        // this state shows each if it can have answered before the call.
        self.read_barrier(deadline).await?;
        if self.reader.applied().map(|applied| applied.leader_id.term) != Some(held.term) {
            return Err(unavailable("its leader has changed"));
        }
        if self.key_range()? != held.key_range {
            return Err(unavailable("it was split"));
        }
        if self.holds.frozen().is_some() {
            return Err(unavailable("it is being merged"));
        }
        Ok(held.time)
    }

    /// Returns the holds that the answer to every write and linearizable read must pass.
    pub fn holds(&self) -> &Holds {
        &self.holds
    }

    async fn propose_internal(&self, proposal: &Proposal, deadline: Instant) -> Result<Bytes, Error> {
        let command = postcard::to_stdvec(proposal).expect("plain data serializes and memory does not fail");
        self.propose(command.into(), deadline).await
    }

    /// At the leader: sets the shard's time back to that of the clocks. Returns by how many milliseconds.
    pub async fn reset_time(&self, deadline: Instant) -> Result<u64, Error> {
        let reply = self.propose_internal(&Proposal::ResetTime, deadline).await?;
        match postcard::from_bytes(&reply) {
            Ok(Reply::TimeReset(back_ms)) => Ok(back_ms),
            other => Err(Error::Unknown(format!("unexpected reply from the shard: {other:?}"))),
        }
    }

    /// For a shard: returns how far its idempotency records are from their bounds, if that can be read.
    pub fn remembered(&self) -> Option<Remembered> {
        let (shard, view) = (self.shard?, ShardView::of(&self.reader).ok()?);
        shard::remembered(&view, shard, self.clock.now()).ok()
    }

    /// Returns by how many milliseconds the shard's time is ahead of the clocks; 0 if that is within the
    /// clocks' tolerance, or not known.
    pub fn time_ahead_ms(&self) -> u64 {
        let (Some(shard), Some(now)) = (self.shard(), self.clock.stamp()) else { return 0 };
        let Ok(view) = ShardView::of(self.reader()) else { return 0 };
        let ahead = shard::last_time(&view, shard).map_or(0, |at| at.0.saturating_sub(now.0));
        if ahead > MAX_SKEW_MS.unsigned_abs() { ahead } else { 0 }
    }
}

fn unavailable(error: impl std::fmt::Display) -> Error {
    Error::Unavailable(error.to_string())
}
