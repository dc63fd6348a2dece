//! Writes that a follower answers before the leader knows of their commit.
//!
//! Most scenarios keep every acknowledgement from the leader. An answer can then only be an early one.

use quoring::cluster::{
    router::{Consistency, Target},
    rpc::{backup::Mark, settings::ChangeSettings},
};
use quoring_api::{
    command::{Command, IdempotencyKey, Query, encode_command},
    error::Error,
    ids::{KeyRange, PinId},
};
use quoring_core::{
    config::{ClusterSettings, WithOptions},
    coordinator::command::SettingsChange,
};
use tokio::sync::oneshot::Receiver;

use super::{
    backup_cuts::succeeds,
    clients::TABLE,
    disk::Crash,
    distance::rest,
    net::NodeIndex,
    regions::Regions,
    requests::{self, command, only_shard, run_on, spawn_on, wait_for},
    scenario::{FOR_GOOD_MS, leader, one_shard, play, play_cases, violation, write},
    transactions::requests::add,
    world::{Failure, Spec, World},
};

const ROUND_TRIP_MS: u64 = 100;

/// The time in which a request has crossed to the leader, and no acknowledgement has come back, ms.
const ARRIVAL_MS: u64 = ROUND_TRIP_MS * 3 / 4;

/// The time in which any answer has come that needs no timeout, ms.
const ANSWER_MS: u64 = 3 * ROUND_TRIP_MS;

/// The time in which a cluster elects a leader, or its workers get a new map, ms.
const CHANGE_MS: u64 = 20_000;

const ROW: &str = "ann";
const OTHER_ROW: &str = "bob";

type Told<T> = Receiver<Result<T, Error>>;

/// The replicas of the only shard.
struct Cast {
    lead: NodeIndex,
    gateway: NodeIndex,
    others: Vec<NodeIndex>,
}

fn spec(workers: usize, replication: u32) -> Spec {
    Spec { replication, has_default_timeouts: true, ..one_shard(workers) }
        .in_regions(Regions::all_apart(ROUND_TRIP_MS))
}

/// Writes 1 to both rows. The leader then knows the length of its rounds, and each worker has a connection.
fn prepare(world: &mut World) -> Result<Cast, Failure> {
    rest(world)?;
    let lead = leader(world, only_shard(world))?;
    for at in world.workers() {
        write(world, at, ROW, 1)?;
    }
    write(world, lead, OTHER_ROW, 1)?;
    world.ticks(ANSWER_MS)?;
    let replicas = world.map().unwrap().shards.into_values().next().unwrap().replicas;
    let mut others = world.workers();
    others.retain(|at| *at != lead && replicas.contains(&requests::number(world, *at)));
    let gateway = others.remove(others.iter().position(|at| world.zone(*at) != world.zone(lead)).unwrap());
    Ok(Cast { lead, gateway, others })
}

fn begin_put(world: &World, at: NodeIndex) -> Told<()> {
    spawn_on(world, at, |node, deadline| async move {
        node.router().write(command(ROW, "2"), deadline).await.map(drop)
    })
}

fn begin_get(world: &World, at: NodeIndex, row: &'static str) -> Told<u64> {
    spawn_on(world, at, move |node, deadline| async move {
        Ok(requests::read(node, row.into(), Consistency::Linearizable, deadline).await?.0)
    })
}

/// Puts 2 through the gateway, whose acknowledgement is lost. The disks of the other followers hang. Returns
/// whether the put is answered.
fn is_answered_early(world: &mut World, cast: &Cast) -> Result<bool, Failure> {
    cast.others.iter().for_each(|at| world.nodes[*at].disk.hung_until = FOR_GOOD_MS);
    let mut told = begin_put(world, cast.gateway);
    world.ticks(ARRIVAL_MS)?;
    world.net.set_cut(cast.gateway, cast.lead, true);
    world.ticks(ANSWER_MS)?;
    Ok(told.try_recv() == Ok(Ok(())))
}

fn expect_no_answer(world: &mut World, cast: &Cast) -> Result<(), Failure> {
    if is_answered_early(world, cast)? { Err(violation("the write is answered early")) } else { Ok(()) }
}

fn round_trips_of_put(world: &mut World, at: NodeIndex) -> Result<u64, Failure> {
    let began = world.now;
    let idempotency_key = Some(IdempotencyKey { key: began.into(), fingerprint: 1 });
    let put = Command { idempotency_key, ..command(ROW, "2") };
    run_on(world, at, |node, deadline| async move { node.router().write(put, deadline).await })?
        .map_err(violation)?;
    Ok((world.now - began + ROUND_TRIP_MS / 2) / ROUND_TRIP_MS)
}

#[test]
fn only_the_reads_of_its_row_wait_for_an_answered_write() {
    play("reads behind an early answer", 2, &spec(3, 3), |world, _| {
        let cast = prepare(world)?;
        assert!(is_answered_early(world, &cast)?);
        // These reads bring the vote of their gateway, so the leader needs no further message for them.
        let reader = cast.others[0];
        let target = Target::Shard(only_shard(world), KeyRange::FULL);
        let mut same = begin_get(world, reader, ROW);
        let mut other = begin_get(world, reader, OTHER_ROW);
        let mut list = spawn_on(world, reader, move |node, deadline| async move {
            let query = Query::Tables { after: None, limit: 1 };
            node.router().query(target, query, Consistency::Linearizable, deadline).await.map(drop)
        });
        world.ticks(ROUND_TRIP_MS * 3 / 2)?;
        assert_eq!(other.try_recv(), Ok(Ok(1)));
        if !same.is_empty() || !list.is_empty() {
            return Err(Failure::NotLinearizable(format!("{:?} {:?}", same.try_recv(), list.try_recv())));
        }
        world.heal()?;
        assert_eq!(wait_for(world, &mut same)?, Ok(2));
        assert_eq!(wait_for(world, &mut list)?, Ok(()));
        Ok(())
    });
}

#[test]
fn an_answered_write_outlives_a_loss_of_power_and_of_its_leader() {
    play("an early answer and a lost leader", 2, &spec(3, 3), |world, _| {
        let cast = prepare(world)?;
        assert!(is_answered_early(world, &cast)?);
        world.crash(cast.lead, Crash::Unpowered, FOR_GOOD_MS)?;
        for at in [cast.gateway, cast.others[0]] {
            world.crash(at, Crash::Unpowered, ROUND_TRIP_MS)?;
            world.nodes[at].disk.hung_until = 0;
        }
        world.ticks(CHANGE_MS)?;
        assert_eq!(requests::get(world, cast.others[0], ROW)?, Ok(2));
        Ok(())
    });
}

#[test]
fn an_answer_waits_for_the_sync_of_the_leader() {
    play("a leader's hanging disk", 2, &spec(3, 3), |world, _| {
        let cast = prepare(world)?;
        world.nodes[cast.lead].disk.hung_until = FOR_GOOD_MS;
        expect_no_answer(world, &cast)
    });
}

#[test]
fn an_answer_waits_for_the_sync_of_the_gateway() {
    play("a gateway's hanging disk", 2, &spec(3, 3), |world, _| {
        let cast = prepare(world)?;
        world.nodes[cast.gateway].disk.hung_until = FOR_GOOD_MS;
        expect_no_answer(world, &cast)
    });
}

#[test]
fn two_of_five_voters_answer_nothing() {
    play("two of five answer", 2, &spec(5, 5), |world, _| {
        let cast = prepare(world)?;
        expect_no_answer(world, &cast)
    });
}

#[test]
fn no_answer_passes_a_hold() {
    play("an early answer in a hold", 2, &spec(3, 3), |world, _| {
        let cast = prepare(world)?;
        let mark = Mark { pin: PinId(1), shards: vec![(only_shard(world), KeyRange::FULL)] };
        assert!(succeeds(world, cast.lead, mark)?);
        expect_no_answer(world, &cast)
    });
}

/// The gateway would apply that entry too, but no read at the leader would wait for it.
#[test]
fn no_answer_passes_an_entry_without_a_footprint() {
    play("an early answer behind another entry", 2, &spec(3, 3), |world, _| {
        let cast = prepare(world)?;
        let shard = only_shard(world);
        drop(spawn_on(world, cast.lead, move |node, deadline| async move {
            node.host().get(shard).unwrap().propose(encode_command(&command(OTHER_ROW, "2")), deadline).await
        }));
        expect_no_answer(world, &cast)
    });
}

#[test]
fn the_setting_turns_early_answers_off() {
    play("early answers off", 1, &spec(3, 3), |world, _| {
        let cast = prepare(world)?;
        assert_eq!(round_trips_of_put(world, cast.gateway)?, 1);
        let map = world.map().unwrap();
        let mut all = ClusterSettings::default();
        all.early_answers = false;
        let change = SettingsChange { revision: map.settings_revision, settings: map.settings, auth: None };
        let call = WithOptions::new(ChangeSettings(change), all.options());
        let told =
            run_on(world, 0, |node, deadline| async move { node.router().coordinate(call, deadline).await });
        told?.map_err(violation)?;
        world.ticks(CHANGE_MS)?;
        assert_eq!(round_trips_of_put(world, cast.gateway)?, 2);
        Ok(())
    });
}

/// Returns the leader, a replica in another zone, and a gateway beside it that has written through it.
fn prepare_relay(world: &mut World) -> Result<[NodeIndex; 3], Failure> {
    let Cast { lead, gateway: relay, .. } = prepare(world)?;
    let is_beside = |at: &NodeIndex| *at != relay && world.zone(*at) == world.zone(relay);
    let gateway = world.workers().into_iter().find(is_beside).unwrap();
    // The first write connects to the relay.
    round_trips_of_put(world, gateway)?;
    assert_eq!(round_trips_of_put(world, gateway)?, 1);
    Ok([lead, relay, gateway])
}

#[test]
fn a_write_passes_a_relay_that_is_cut_off_paused_or_dead() {
    play_cases("a relay fails", 3, &spec(6, 3), |world, seed| {
        let [lead, relay, gateway] = prepare_relay(world)?;
        match seed % 3 {
            0 => [(relay, lead), (lead, relay)]
                .into_iter()
                .for_each(|(from, to)| world.net.set_cut(from, to, true)),
            1 => world.pause(relay, CHANGE_MS),
            _ => world.crash(relay, Crash::Killed, FOR_GOOD_MS)?,
        }
        // The relay has the write alone for four round trips.
        let first = round_trips_of_put(world, gateway)?;
        assert!(first <= 6, "{first}");
        assert_eq!(round_trips_of_put(world, gateway)?, 2);
        Ok(())
    });
}

/// Either way may reach the leader first.
#[test]
fn a_write_that_takes_both_ways_is_applied_once() {
    play_cases("a relay is slow", 2, &spec(6, 3), |world, seed| {
        let [lead, relay, gateway] = prepare_relay(world)?;
        let before = requests::get(world, lead, ROW)?.map_err(violation)?;
        let slow_ms = 6 * ROUND_TRIP_MS;
        match seed % 2 {
            0 => world.net.set_delay(relay, lead, slow_ms..=slow_ms),
            _ => world.net.set_delay(lead, relay, slow_ms..=slow_ms),
        }
        let began = world.now;
        let idempotency_key = Some(IdempotencyKey { key: 1, fingerprint: 1 });
        let increment = Command { writes: vec![add(TABLE, ROW, 1)], idempotency_key };
        run_on(
            world,
            gateway,
            |node, deadline| async move { node.router().write(increment, deadline).await },
        )?
        .map_err(violation)?;
        assert!((4 * ROUND_TRIP_MS..=slow_ms + ROUND_TRIP_MS / 2).contains(&(world.now - began)));
        world.ticks(2 * slow_ms)?;
        assert_eq!(requests::get(world, lead, ROW)?, Ok(before + 1));
        Ok(())
    });
}

#[test]
fn reads_stay_at_a_relay_whose_leader_is_silent() {
    play("a relay's leader fails", 2, &spec(6, 3), |world, _| {
        let [lead, relay, gateway] = prepare_relay(world)?;
        world.net.set_cut(lead, relay, true);
        for _ in 0..20 {
            round_trips_of_put(world, gateway)?;
            let began = world.now;
            let read = |node, deadline| requests::read(node, ROW.into(), Consistency::Stale, deadline);
            run_on(world, gateway, read)?.map_err(violation)?;
            assert!(world.now - began < ROUND_TRIP_MS / 2, "the read has left its zone");
        }
        Ok(())
    });
}
