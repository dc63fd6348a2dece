//! The one way of a client's write into a shard's log. The write passes the [gate], its tenant's
//! [turn](super::turns), the [window of large writes](bulk), and the check of the disks.

use std::time::Duration;

use bytes::Bytes;
use quoring_api::{command::Timestamp, error::Error, ids::Epoch};
use quoring_core::shard::request::{Class, Facts, take_work_us};
use tokio::time::{Instant, sleep};

use super::{
    bulk::{self, BULK_FROM_BYTES},
    costs, gate,
    shard::{ShardReplica, unavailable},
    turns::Turn,
};
use crate::{
    cluster::consensus::{AHEAD_FROM_BYTES, Admission, early::Offer},
    runtime::{
        deadline::{Deadline as _, HALF},
        tasks::spawn_blocking,
        trace::{self, Phase},
    },
};

/// How long a write waits for a full leader to hand over, or for a replica to catch up beside a full disk.
const MAX_ROOM_WAIT: Duration = Duration::from_secs(2);

/// Interval between its checks.
const ROOM_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A write that may be proposed, also several times.
pub(super) struct Admitted<'a> {
    group: &'a ShardReplica,
    request: &'a Bytes,
    starts_timer: bool,
    offer: Option<Offer>,
    turn: Option<Turn<'a>>,
    window: Option<bulk::Admitted<'a>>,
}

/// Waits until a write may be proposed.
pub(super) async fn admit<'a>(
    (group, epoch): (&'a ShardReplica, Epoch),
    request: &'a Bytes,
    facts: &Facts<'_>,
    offer: Option<Offer>,
    deadline: Instant,
) -> Result<Admitted<'a>, Error> {
    gate::admit_request(facts, group.cluster_version())?;
    group.sampler().note(facts.span);
    let mut admitted =
        Admitted { group, request, starts_timer: facts.starts_timer, offer, turn: None, window: None };
    match &facts.tenant {
        Some(tenant) => {
            let claim = costs::of_write(tenant, request.len());
            admitted.turn = Some(group.turns().take(&tenant.keyspace, claim, deadline).await?);
        }
        None => group.turns().note_other_write(),
    }
    let weight = bulk::weight(request.len(), facts.operations);
    if weight >= BULK_FROM_BYTES && facts.class != Class::Step {
        trace::enter(Phase::Queue);
        admitted.window = Some(Box::pin(group.admit_bulk(request.len(), weight, deadline)).await?);
        group.check_serves(epoch)?;
    }
    // A value crosses before its write claims any row, so the write then has its turn as a small one does.
    if request.len() >= AHEAD_FROM_BYTES && facts.class == Class::Write {
        Box::pin(group.send_ahead(request, deadline)).await?;
        group.check_serves(epoch)?;
    }
    Ok(admitted)
}

impl Admitted<'_> {
    /// Proposes the write, unless full disks forbid it. Each attempt checks the disks, because a write that
    /// meets a lock needs no space, and needs some once that lock is gone.
    pub(super) async fn propose(&mut self, deadline: Instant) -> Result<Bytes, Error> {
        let group = self.group;
        // A replica that meets a bad block while it applies a write stops, and serves nothing any more.
        if group.room().growth != Admission::Pass || group.has_corrupt_store() {
            trace::enter(Phase::Read);
            let grows = grows(group, self.request).await?;
            Box::pin(wait_for_room(group, grows, deadline)).await?;
        }
        if self.starts_timer {
            group.holds().prelude.expect_timer();
        }
        let mut response = group.propose_admitted(self.request.clone(), self.offer.clone(), deadline).await?;
        if let Some((work_us, turn)) = take_work_us(&mut response).zip(self.turn.take()) {
            turn.finish(Duration::from_micros(work_us));
        }
        Ok(response)
    }

    /// Lets other large writes pass while this one waits for a lock.
    pub(super) fn leave_window(&mut self) {
        self.window = None;
    }
}

async fn wait_for_room(group: &ShardReplica, grows: bool, deadline: Instant) -> Result<(), Error> {
    trace::enter(Phase::Queue);
    // The refusal has to reach the gateway before the deadline, or the outcome is unknown there.
    let until = deadline.keeping(HALF).min(Instant::now() + MAX_ROOM_WAIT);
    let why = loop {
        let room = group.room();
        match if grows { room.growth } else { room.others } {
            Admission::Pass => return Ok(()),
            Admission::Wait if Instant::now() < until => sleep(ROOM_POLL_INTERVAL).await,
            Admission::Wait => {
                break "a worker that has this row has a full disk, and too few replicas are up to date; add disk \
                       space, start the workers that are down, or try again later";
            }
            Admission::Refuse => {
                break "the disk of a worker that has this row is nearly full; delete data, or add disk space";
            }
        }
    };
    Err(Error::DiskFull(why.into()))
}

/// Tries a request without any effect, and returns whether it would make the shard larger. A waiting write
/// keeps only its bytes, because a decoded copy of its values would be in no memory budget.
async fn grows(group: &ShardReplica, request: &Bytes) -> Result<bool, Error> {
    let group = group.clone();
    let request = request.clone();
    let grows = spawn_blocking(move || {
        let now = group.stamp().unwrap_or(Timestamp(0));
        gate::decode(&request)?.grows(&group.applied_view()?, group.any_shard(), now).map_err(unavailable)
    });
    grows.await.map_err(unavailable)?
}
