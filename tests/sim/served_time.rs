//! Time counts against a lease or session only while a renewal could have committed, and it does count then.
//!
//! Nobody renews these leases and sessions, whose TTLs form a ladder. An observer outside the nodes notes
//! when the leader of each one's row commits, and so knows the most and the least time that the row was
//! served.

use std::collections::BTreeMap;

use quoring::cluster::{
    replica::ShardReplica,
    router::leases::{self, LeaseId},
};
use quoring_api::{
    command::{Query, QueryResult, Timestamp},
    ids::{GroupId, KeyRange, Position},
    lease::LEASE_TABLE,
};
use quoring_core::shard::{
    consul::{self, Access, Change, SessionSpec, Write},
    leases::{LEASE_GRACE_MS, MIN_OUTAGE_MS, layout},
    query,
};
use rand::{RngExt as _, rngs::StdRng, seq::IteratorRandom as _};

use super::{
    disk::Crash,
    fault_kinds::FAULTS,
    faults::Faults,
    lease_faults::{grant, must, name},
    merger::{Merger, frozen},
    net::NodeIndex,
    requests::{command, only_shard, spawn_on},
    rng,
    scenario::{one_shard, play, violation},
    transactions::requests::position,
    world::{Failure, World},
};

const DATACENTER: &str = "dc1";
/// The times for which the leases and sessions last, ms.
const LIVES_MS: [u64; 5] = [3_000, 6_000, 9_000, 12_000, 16_000];
/// The time of the faults, ms.
const FAULTS_MS: u64 = 40_000;
/// The interval of the observer's looks, ms.
const LOOK_MS: u64 = 20;
/// A timer may end this much too early, for the difference of two clocks and for the observer's interval, ms.
const EARLY_MS: u64 = 600;
/// A timer may end this much too late, for the same reasons and for the loop that ends sessions, ms.
const LATE_MS: u64 = 3_000;

struct Timer {
    row: String,
    /// The id of a session; `None` for a lease.
    session: Option<String>,
    life_ms: u64,
    most_served_ms: u64,
    least_served_ms: u64,
    /// When the row's shard has last committed, and in which group and term.
    last_commit: (u64, Option<(GroupId, u64)>),
}

impl Timer {
    fn is_running(&self, leader: &ShardReplica, arc: KeyRange) -> bool {
        let (view, shard) = (leader.view().unwrap(), leader.any_shard());
        if let Some(id) = &self.session {
            return consul::renewals(&view, shard, DATACENTER).unwrap().iter().any(|it| it.id == *id);
        }
        let life =
            Query::Cell { table: LEASE_TABLE.into(), row: self.row.clone(), column: layout::LIFE.into() };
        let reading = query::read(&view, shard, arc, &life, Timestamp(0)).unwrap().unwrap();
        matches!(reading.evaluation.result, QueryResult::Cell(_))
    }

    /// Notes a commit in the row's shard, and checks both properties. Returns whether the timer still runs.
    fn note_commit(&mut self, now: u64, leader: &ShardReplica, arc: KeyRange) -> Result<bool, Failure> {
        let leadership = leader.leader_term().map(|term| (leader.id(), term));
        let (before, earlier) = std::mem::replace(&mut self.last_commit, (now, leadership));
        self.most_served_ms += (now - before).min(MIN_OUTAGE_MS);
        if earlier == leadership && now - before < MIN_OUTAGE_MS {
            self.least_served_ms += now - before;
        }
        let Self { row, life_ms, most_served_ms: most, least_served_ms: least, .. } = &*self;
        let grace_ms = if self.session.is_some() { 0 } else { LEASE_GRACE_MS.min(*life_ms) };
        match self.is_running(leader, arc) {
            false if most + EARLY_MS < *life_ms => {
                Err(violation(format!("at {now} ms, {row} has ended after {most} of {life_ms} served ms")))
            }
            true if *least > life_ms + grace_ms + LATE_MS => {
                Err(violation(format!("at {now} ms, {row} lives on after {least} of {life_ms} served ms")))
            }
            is_running => Ok(is_running),
        }
    }
}

#[derive(Default)]
struct Observer {
    running: Vec<Timer>,
    applied: BTreeMap<GroupId, u64>,
}

impl Observer {
    fn start(&mut self, world: &World, row: String, session: Option<String>, life_ms: u64) {
        let last_commit = (world.now, None);
        self.running.push(Timer {
            row,
            session,
            life_ms,
            most_served_ms: 0,
            least_served_ms: 0,
            last_commit,
        });
    }

    fn look(&mut self, world: &World) -> Result<(), Failure> {
        let Some(map) = world.now.is_multiple_of(LOOK_MS).then(|| world.map()).flatten() else {
            return Ok(());
        };
        let replicas =
            world.nodes.iter().filter_map(|node| node.headless()).flat_map(|it| ShardReplica::all(it.host()));
        for leader in replicas.filter(|it| it.is_leader() && map.shard(it.id()).is_some()) {
            let (index, known) = (
                leader.reader().applied().map_or(0, |id| id.index),
                self.applied.entry(leader.id()).or_default(),
            );
            if index <= std::mem::replace(known, index.max(*known)) || leader.holds().frozen().is_some() {
                continue;
            }
            // Any shard but the first has its arc once it has applied the copy of its merge.
            let of_first = (leader.id() == GroupId(1)).then_some(KeyRange::FULL);
            let Some(arc) = leader.key_range().unwrap().or(of_first) else { continue };
            for mut timer in std::mem::take(&mut self.running) {
                if !arc.contains(Position(position(&timer.row)))
                    || timer.note_commit(world.now, &leader, arc)?
                {
                    self.running.push(timer);
                }
            }
        }
        Ok(())
    }
}

fn start_timers(world: &mut World, rng: &mut StdRng, has_leases: bool) -> Result<Observer, Failure> {
    let mut observer = Observer::default();
    for life_ms in LIVES_MS {
        let id = name(rng, |_| true);
        if has_leases {
            let lease: LeaseId = grant(world, id.clone())?;
            observer.start(world, layout::lease_row(&id), None, life_ms);
            must(world, "a lease", move |router, deadline| async move {
                leases::renew(&router, (&lease, life_ms), None, deadline).await
            })?;
        }
        observer.start(world, consul::row(DATACENTER), Some(id.clone()), life_ms);
        let mut spec = SessionSpec::default();
        spec.ttl_ms = life_ms / 2;
        let create = Write::new(DATACENTER, Access::default(), Change::Create(id, spec.into()));
        must(
            world,
            "a session",
            |router, deadline| async move { router.write_consul(create, deadline).await },
        )?;
    }
    // A restarted leader applies earlier entries again, and those states lack some timers.
    let (_, leader) = world.leader(only_shard(world)).unwrap();
    observer.applied.insert(leader.id(), leader.reader().applied().unwrap().index);
    Ok(observer)
}

/// Hangs the disk of a shard's leader, the disks of its followers, or all. Returns when they are back.
fn hang_disks(world: &mut World, rng: &mut StdRng) -> u64 {
    let group = world.map().and_then(|map| map.shards.values().map(|shard| shard.group).choose(rng));
    let leader = group.and_then(|group| world.leader(group)).map(|(place, _)| place);
    let (kind, until) = (rng.random_range(0..3), world.now + rng.random_range(1_200..7_000));
    let is_hit = |place: &NodeIndex| [Some(*place) == leader, Some(*place) != leader, true][kind];
    for place in (0..world.nodes.len()).filter(is_hit) {
        world.log_event(format!("the disk of {} hangs until {until} ms", world.nodes[place].name));
        world.nodes[place].disk.hung_until = until;
    }
    until
}

/// `is_stormy` adds splits, merges and the usual faults to the hung disks.
fn scenario(world: &mut World, seed: u64, is_stormy: bool) -> Result<(), Failure> {
    let mut rng = rng(seed, "served time", 0);
    // With slow syncs, many entries are in flight.
    world.nodes.iter_mut().for_each(|node| node.disk.slower_ms = 8);
    let mut observer = start_timers(world, &mut rng, seed % 3 != 2)?;
    let (mut faults, mut merger) = (Faults::new(seed, FAULTS.to_vec()), Merger::new(seed, false));
    let (calm, mut back_at, mut hang_at, mut is_busy) = (world.now + FAULTS_MS, 0, world.now + 1_500, true);
    while world.now < calm && !observer.running.is_empty() {
        world.tick()?;
        if is_stormy {
            // At their usual pace, faults would leave little served time and few merges.
            let is_due = faults.next_at <= world.now;
            faults.step(world)?;
            faults.next_at += if is_due { 3_000 } else { 0 };
            merger.step(world, &mut faults);
        }
        let hits_merge = world.now > back_at + 1_000 && rng.random_bool(0.01) && !frozen(world).is_empty();
        if world.now >= hang_at || hits_merge {
            back_at = hang_disks(world, &mut rng);
            (hang_at, is_busy) = (back_at + rng.random_range(1_500..6_000), rng.random_bool(0.5));
        }
        if is_busy
            && rng.random_bool(0.02)
            && let Some(at) = world.any_up(&mut rng)
        {
            let put = command(&name(&mut rng, |_| true), "1");
            drop(spawn_on(
                world,
                at,
                |node, deadline| async move { node.router().write(put, deadline).await },
            ));
        }
        observer.look(world)?;
    }
    faults.end(world)?;
    until_all_have_ended(world, observer)
}

fn until_all_have_ended(world: &mut World, mut observer: Observer) -> Result<(), Failure> {
    let deadline = world.now + LIVES_MS[LIVES_MS.len() - 1] + LEASE_GRACE_MS + 2 * LATE_MS;
    while let Some(Timer { row, .. }) = observer.running.first() {
        if world.now > deadline {
            return Err(violation(format!("{row} lives on in an idle cluster")));
        }
        world.tick()?;
        observer.look(world)?;
    }
    Ok(())
}

#[test]
fn only_served_time_counts_while_disks_hang() {
    play("hung disks", 4, &one_shard(3), |world, seed| scenario(world, seed, false));
}

#[test]
fn only_served_time_counts_through_faults_splits_and_merges() {
    play("served time", 8, &one_shard(3), |world, seed| scenario(world, seed, true));
}

/// A shard without any TTL has a rule of its own for jumps of its time.
#[test]
fn sessions_get_their_time_back_in_a_shard_without_leases() {
    play("only sessions", 1, &one_shard(3), |world, seed| {
        let observer = start_timers(world, &mut rng(seed, "only sessions", 0), false)?;
        world.workers().into_iter().try_for_each(|place| world.crash(place, Crash::Killed, 8_000))?;
        until_all_have_ended(world, observer)
    });
}

/// The time for which a lease of an hour can go without an empty entry, and the usual second, ms.
const PAUSE_MS: u64 = 3_600_000 / 200 + MIN_OUTAGE_MS;

/// Makes a lease and a session of an hour.
fn start_long_timers(world: &mut World, rng: &mut StdRng) -> Result<(), Failure> {
    let id = name(rng, |_| true);
    grant(world, id.clone())?;
    let mut spec = SessionSpec::default();
    spec.ttl_ms = 3_600_000;
    let create = Write::new(DATACENTER, Access::default(), Change::Create(id, spec.into()));
    must(world, "a session", |router, deadline| async move { router.write_consul(create, deadline).await })
        .map(drop)
}

/// Returns the leader's last index, and the start of the session's timer, which each refund moves on.
fn index_and_start(world: &mut World) -> Result<(u64, u64), Failure> {
    world.until("the shard serves", 30_000, |_| Ok(()), World::is_healthy)?;
    world.ticks(2_000)?;
    let leader = ShardReplica::of(world.leader(only_shard(world)).unwrap().1).unwrap();
    let timers = consul::timers(&leader.view().unwrap(), leader.any_shard(), DATACENTER).unwrap();
    Ok((leader.status().last, timers[0].1.0))
}

#[test]
fn long_timers_need_few_entries_until_a_short_one_starts() {
    play("long timers", 3, &one_shard(3), |world, seed| {
        start_long_timers(world, &mut rng(seed, "long timers", 0))?;
        world.ticks(30_000)?;
        let (first, start) = index_and_start(world)?;
        world.ticks(40_000)?;
        let (last, later_start) = index_and_start(world)?;
        if !(1..=5).contains(&(last - first)) || later_start > start + EARLY_MS {
            return Err(violation(format!("{} entries, and {} ms back", last - first, later_start - start)));
        }
        scenario(world, seed, false)
    });
}

#[test]
fn long_timers_lose_little_in_an_outage_and_count_the_time_between() {
    play("outages of long timers", 4, &one_shard(3), |world, seed| {
        let mut rng = rng(seed, "outages of long timers", 0);
        start_long_timers(world, &mut rng)?;
        for round in 0..4 {
            let (_, start) = index_and_start(world)?;
            let calm_ms = rng.random_range(8_000..40_000);
            world.ticks(calm_ms)?;
            let began = world.now;
            let (leader, _) = world.leader(only_shard(world)).unwrap();
            let followers = world.workers().into_iter().filter(|place| *place != leader);
            // Only an unused disk hides its outage for a whole pause.
            let (outage_ms, loss_ms) = [(25_000, PAUSE_MS), (8_000, 4_000), (8_000, EARLY_MS), (0, 0)][round];
            match round {
                0 => followers.for_each(|place| world.nodes[place].disk.hung_until = began + outage_ms),
                1 => followers.for_each(|place| world.pause(place, outage_ms)),
                2 => {
                    followers.chain([leader]).try_for_each(|it| world.crash(it, Crash::Killed, outage_ms))?
                }
                _ => world.crash(leader, Crash::Killed, 1_000)?,
            }
            world.ticks(outage_ms + 2_000)?;
            let back_ms = index_and_start(world)?.1 - start;
            if back_ms + loss_ms < outage_ms || back_ms > world.now - began + calm_ms / 2 {
                return Err(violation(format!("round {round}: {back_ms} ms back, after {calm_ms} calm ms")));
            }
        }
        Ok(())
    });
}

#[test]
fn empty_entries_end_with_the_last_long_lease() {
    play("a revoked lease", 1, &one_shard(3), |world, seed| {
        let lease = grant(world, name(&mut rng(seed, "a revoked lease", 0), |_| true))?;
        let renewed = lease.clone();
        must(world, "a renewal", |router, deadline| async move {
            leases::renew(&router, (&renewed, 300_000), None, deadline).await
        })?;
        world.ticks(8_000)?;
        must(world, "a revocation", |router, deadline| async move {
            leases::revoke(&router, &lease, None, deadline).await
        })?;
        world.ticks(8_000)?;
        let (_, leader) = world.leader(only_shard(world)).unwrap();
        let before = leader.status().last;
        world.ticks(10_000)?;
        let entries = leader.status().last - before;
        if entries > 1 { Err(violation(format!("{entries} entries without a lease"))) } else { Ok(()) }
    });
}
