//! Recoveries of the coordinators from a log whose end is not known to be committed.

use quoring::cluster::{
    consensus::group::Status,
    peer::Peer,
    replica::recovery::{describe_log, force},
    rpc::{
        self,
        auth::ChangeAuth,
        coordinator::{Ping, SplitShard},
        node::InstallMap,
        plans::{ApplyPlan, Approval, MakePlan},
    },
};
use quoring_api::{
    error::Error,
    ids::{Epoch, GroupId},
};
use quoring_core::{
    auth::{Change, Digest, Rights, SecretHash},
    coordinator::{
        command::{Command, Operation},
        operations::preview::fingerprint,
        recovery::{plan::Request, steps::Force},
    },
    ring::map::ClusterMap,
};
use raft_store::Stage;

use super::{
    coordinator_changes::remove,
    disk::Crash,
    merger::request_merge,
    net::NodeIndex,
    recovery::{cut, kill, recover, until},
    requests::{self, number, only_shard, run_on, spawn_on},
    scenario::{FOR_GOOD_MS, compact, leader, one_shard, play, violation, write},
    split_copies::is_split,
    world::{Failure, Spec, World},
};

const ROWS: usize = 40;

/// The first worker.
const GATEWAY: NodeIndex = 3;

fn spec() -> Spec {
    Spec { coordinators: 3, shards: 5, ..one_shard(3) }
}

fn other_coordinators(one: NodeIndex) -> [NodeIndex; 2] {
    [(one + 1) % 3, (one + 2) % 3]
}

fn status(world: &World, coordinator: NodeIndex) -> Status {
    world.nodes[coordinator].headless().unwrap().host().get(GroupId::COORDINATOR).unwrap().status()
}

/// The coordinators' leader writes a plan of three splits to its own log only, and loses its power. That
/// one entry raises the epoch three times. Returns the leader.
fn depose_with_a_plan(world: &mut World) -> Result<NodeIndex, Failure> {
    depose_with(world, |map| {
        map.shards.values().skip(2).map(|shard| Operation::Split(shard.group, None)).collect()
    })
}

fn depose_with(
    world: &mut World,
    operations: fn(&ClusterMap) -> Vec<Operation>,
) -> Result<NodeIndex, Failure> {
    world.ticks(4_000)?;
    let (old, map) = (leader(world, GroupId::COORDINATOR)?, world.map().unwrap());
    let operations = operations(&map);
    let made = run_on(world, old, move |node, deadline| async move {
        node.router().coordinate(MakePlan { orders: operations, newcomers: None }, deadline).await
    })?;
    let (preview, operations) = made.map_err(violation)?;
    let risks = preview.risks.iter().map(|risk| fingerprint(risk)).collect();
    let approval = Approval { epoch: preview.epoch, orders: operations, risks };
    let others = other_coordinators(old);
    others.iter().for_each(|other| world.net.set_delay(old, *other, 20..=20));
    let last = |world: &World| status(world, old).last;
    let before = last(world);
    let _answer = spawn_on(world, old, move |node, deadline| async move {
        node.router().coordinate(ApplyPlan { approval, is_dry_run: false }, deadline).await
    });
    until(world, "the plan is in the leader's log", |world| last(world) > before)?;
    cut(world, &[old], &others);
    world.ticks(100)?;
    world.crash(old, Crash::Unpowered, FOR_GOOD_MS)?;
    world.ticks(8_000)?;
    assert_eq!(world.map().unwrap().epoch, map.epoch, "the plan is committed");
    Ok(old)
}

/// Starts a coordinator, and waits for its replica. That comes a second later if a peer is silent.
fn restart(world: &mut World, place: NodeIndex) -> Result<(), Failure> {
    world.start(place)?;
    until(world, "its replica runs", |world| {
        world.nodes[place].headless().is_some_and(|node| node.host().get(GroupId::COORDINATOR).is_some())
    })
}

fn recover_from(world: &mut World, old: NodeIndex) -> Result<(), Failure> {
    let request = Request { coordinators: true, ..kill(world, &other_coordinators(old), Crash::Killed)? };
    restart(world, old)?;
    recover(world, GATEWAY, &request)?;
    world.ticks(10_000)
}

fn write_rows(world: &mut World, value: u64) -> Result<(), Failure> {
    (0..ROWS).try_for_each(|row| write(world, GATEWAY, &row.to_string(), value))
}

fn has_rows(world: &mut World, at: NodeIndex, value: u64) -> Result<(), Failure> {
    (0..ROWS).try_for_each(|row| match requests::get(world, at, &row.to_string())? {
        Ok(read) if read == value => Ok(()),
        read => Err(violation(format!("{value} was acknowledged, but row {row} is {read:?}"))),
    })
}

#[test]
fn a_deposed_leader_undoes_no_merge() {
    play("fork and merge", 2, &spec(), |world, _| {
        write_rows(world, 1)?;
        let old = depose_with_a_plan(world)?;
        let mut answer = request_merge(world, GATEWAY, only_shard(world));
        requests::wait_for(world, &mut answer)?.map_err(violation)?;
        write_rows(world, 2)?;
        world.ticks(5_000)?;
        recover_from(world, old)?;
        has_rows(world, GATEWAY, 2)
    });
}

fn change_tokens(world: &mut World, change: Change) -> Result<(), Failure> {
    let told = run_on(world, GATEWAY, move |node, deadline| async move {
        node.router().coordinate(ChangeAuth { by: None, change }, deadline).await
    })?;
    told.map(drop).map_err(violation)
}

#[test]
fn a_deposed_leader_undoes_no_revocation() {
    play("fork and revocation", 2, &spec(), |world, _| {
        let (name, secret) = ("leaked".to_owned(), SecretHash::new(&Digest::of("secret"), [1; 16]));
        change_tokens(
            world,
            Change::Create { name: name.clone(), rights: Rights::root(), ttl_ms: None, secret },
        )?;
        let old = depose_with_a_plan(world)?;
        change_tokens(world, Change::Revoke { name })?;
        recover_from(world, old)?;
        match world.map().unwrap().auth.tokens.len() {
            0 => Ok(()),
            _ => Err(violation("the revoked token is back")),
        }
    });
}

/// For all that the survivors know, the plan was committed, and a client was told so.
#[test]
fn an_end_that_continues_the_newest_map_is_kept() {
    play("no fork", 2, &spec(), |world, _| {
        let old = depose_with(world, |map| {
            vec![Operation::Drain(map.workers.values().next().unwrap().id.clone())]
        })?;
        recover_from(world, old)?;
        match world.map().unwrap().workers.values().any(|worker| worker.draining) {
            true => Ok(()),
            false => Err(violation("the drain is lost")),
        }
    });
}

/// A silent worker may return between the last survey and the order, and bring a newer map.
#[test]
fn an_order_for_an_older_map_is_refused() {
    play("late map", 1, &spec(), |world, _| {
        let old = depose_with_a_plan(world)?;
        restart(world, old)?;
        let known = world.map().unwrap();
        let rebootstrap = Command::Refound { base: Epoch(known.epoch.0 - 1), map: Box::new(known.clone()) };
        let forced = run_on(world, old, move |node, _| async move {
            let group = node.host().get(GroupId::COORDINATOR).unwrap();
            let (last, commands) =
                (describe_log(&group).await.unwrap().last(), vec![rpc::encode(&rebootstrap)]);
            force(&group, &Force { group: group.id(), last, term: 1_000, commands }, String::new(), known)
                .await
        })?;
        match forced {
            Err(error) if error.to_string().contains("since the survey") => Ok(()),
            other => Err(violation(format!("{other:?}"))),
        }
    });
}

/// The deposed leader's plan and a real split have both taken the next group number. Two workers have applied
/// the real one, but only their silent leader has its map.
#[test]
fn a_deposed_leader_takes_no_number_of_a_stored_split() {
    play("fork and split", 2, &spec(), |world, _| {
        write_rows(world, 1)?;
        let (old, shard) = (depose_with_a_plan(world)?, only_shard(world));
        let knows = leader(world, shard)?;
        let others: Vec<NodeIndex> = (3..6).filter(|place| *place != knows).collect();
        cut(world, &others, &other_coordinators(old));
        let _answer = spawn_on(world, knows, move |node, deadline| async move {
            node.router().coordinate(SplitShard { group: shard, at: None }, deadline).await
        });
        until(world, "both have split", |world| others.iter().all(|place| is_split(world, *place, shard)))?;
        world.crash(knows, Crash::Unpowered, FOR_GOOD_MS)?;
        let request = Request { coordinators: true, ..kill(world, &other_coordinators(old), Crash::Killed)? };
        restart(world, old)?;
        assert_eq!(world.map().unwrap().shards.len(), 5, "the map of the split has survived");
        recover(world, others[0], &request)?;
        world.start(knows)?;
        world.ticks(10_000)?;
        has_rows(world, others[0], 1)
    });
}

/// The leader commits a split, and forgets that with its power. The other survivor knows it, but has not
/// applied it.
#[test]
fn an_entry_that_a_survivor_knows_to_be_committed_is_kept() {
    play("slow survivor", 2, &Spec { coordinators: 5, ..one_shard(3) }, |world, _| {
        world.ticks(4_000)?;
        let (lead, shard) = (leader(world, GroupId::COORDINATOR)?, only_shard(world));
        let [slow, dead @ ..] = [1, 2, 3, 4].map(|step| (lead + step) % 5);
        let (worker, before) = (5, status(world, lead).last);
        (0..5).for_each(|place| world.nodes[place].gate().hold(Stage::Apply, GroupId::COORDINATOR.0));
        let _answer = spawn_on(world, lead, move |node, deadline| async move {
            node.router().coordinate(SplitShard { group: shard, at: None }, deadline).await
        });
        until(world, "the split is committed", |world| status(world, slow).commit > before)?;
        world.crash(lead, Crash::Unpowered, FOR_GOOD_MS)?;
        let request = Request { coordinators: true, ..kill(world, &dead, Crash::Killed)? };
        world.nodes[lead].gate().release_all();
        restart(world, lead)?;
        world.ticks(1_000)?;
        assert!(status(world, lead).commit <= before && world.map().unwrap().shards.len() == 1);

        let mut answer = spawn_on(world, worker, |node, _| async move { node.recover(request).await });
        world.ticks(15_000)?;
        world.nodes[slow].gate().release_all();
        requests::wait_for(world, &mut answer)?.map_err(violation)?;
        match world.map().unwrap().shards.len() {
            2 => Ok(()),
            _ => Err(violation("a committed split was cut off")),
        }
    });
}

/// No coordinator is left. A revocation reaches the vacant one while the recovery calls the dead.
#[test]
fn a_map_that_reaches_the_vacant_coordinator_is_kept() {
    let spec = Spec { coordinators: 3, both_roles: true, replication: 5, ..one_shard(2) };
    play("late map, no coordinator", 2, &spec, |world, _| {
        let (vacant, asked, knows) = (2, GATEWAY, 4);
        let (name, secret) = ("leaked".to_owned(), SecretHash::new(&Digest::of("secret"), [1; 16]));
        change_tokens(
            world,
            Change::Create { name: name.clone(), rights: Rights::root(), ttl_ms: None, secret },
        )?;
        remove(world, asked, vacant)?;
        world.ticks(6_000)?;
        let map = |world: &World, place: NodeIndex| world.nodes[place].headless()?.router().map();
        let has_revoked =
            |world: &World, place| map(world, place).is_some_and(|map| map.auth.tokens.is_empty());
        cut(world, &[vacant, asked], &[0, 1]);
        let _revoked = spawn_on(world, knows, move |node, deadline| async move {
            node.router().coordinate(ChangeAuth { by: None, change: Change::Revoke { name } }, deadline).await
        });
        until(world, "one worker has the revocation", |world| has_revoked(world, knows))?;
        world.ticks(50)?;
        cut(world, &[knows], &[vacant, asked]);
        let request = Request { coordinators: true, ..kill(world, &[0, 1], Crash::Unpowered)? };
        world.ticks(1_000)?;
        let mut answer = spawn_on(world, asked, |node, _| async move { node.recover(request).await });
        until(world, "the dead are given up", |world| {
            world.nodes[asked].headless().unwrap().host().store().meta("given_up").unwrap().is_some()
        })?;
        world.ticks(150)?;
        let (to, late) = (Peer::Node(number(world, vacant)), (**map(world, knows).unwrap()).clone());
        let installed = run_on(world, asked, move |node, deadline| async move {
            node.router().call_node(&to, &InstallMap { map: late }, deadline).await
        })?;
        installed.map_err(violation)?;
        assert!(has_revoked(world, vacant) && !has_revoked(world, asked), "the map was to come late");
        world.ticks(15_000)?;
        requests::wait_for(world, &mut answer)?.map_err(violation)?;
        match has_revoked(world, asked) {
            true => Ok(()),
            false => Err(violation("the revoked token is back")),
        }
    });
}

/// A split is acknowledged. The surviving follower has its entry, but not its commit. The two workers that
/// have split are down during the recovery.
#[test]
fn a_split_that_a_follower_has_stored_is_kept() {
    play("stored split", 1, &spec(), |world, _| {
        world.ticks(4_000)?;
        let (lead, shard) = (leader(world, GroupId::COORDINATOR)?, only_shard(world));
        let ([kept, other], knows) = (other_coordinators(lead), leader(world, shard)?);
        let (second, behind) = (3 + (knows + 1) % 3, 3 + (knows + 2) % 3);
        let before = status(world, kept).last;
        cut(world, &[behind], &[lead, other, knows, second]);
        cut(world, &[kept], &[knows, second]);
        world.net.set_delay(lead, other, 20..=20);
        let _answer = spawn_on(world, lead, move |node, deadline| async move {
            node.router().coordinate(SplitShard { group: shard, at: None }, deadline).await
        });
        until(world, "the kept log has the split", |world| status(world, kept).last > before)?;
        cut(world, &[kept], &[lead, other]);
        until(world, "both have split", |world| {
            [knows, second].iter().all(|at| is_split(world, *at, shard))
        })?;
        world.ticks(2_000)?;
        (0..ROWS).try_for_each(|row| write(world, knows, &row.to_string(), 2))?;
        [knows, second].iter().try_for_each(|place| world.crash(*place, Crash::Killed, FOR_GOOD_MS))?;
        let request = Request { coordinators: true, ..kill(world, &[lead, other], Crash::Killed)? };
        assert_eq!((status(world, kept).commit, world.map().unwrap().shards.len()), (before, 5));
        recover(world, behind, &request)?;
        world.net.heal();
        world.start(knows).and_then(|()| world.start(second))?;
        world.ticks(15_000)?;
        has_rows(world, behind, 2)
    });
}

/// Two of five coordinators survive. The state of the one that is not kept has a bad block.
#[test]
fn a_rotten_coordinator_that_is_not_kept_blocks_nothing() {
    play("rotten survivor", 1, &Spec { coordinators: 5, ..one_shard(3) }, |world, _| {
        // Enough state for a block that nothing else reads.
        let pinged = run_on(world, 0, |node, deadline| async move {
            let ping = |n: usize| {
                let id = format!("id-{n}").parse().unwrap();
                node.router().coordinate(Ping { id, addr: format!("{n:a>200}:1") }, deadline)
            };
            futures_util::future::try_join_all((0..500).map(ping)).await
        })?;
        pinged.map_err(violation)?;
        world.ticks(1_000)?;
        let lead = leader(world, GroupId::COORDINATOR)?;
        let mut followers: Vec<NodeIndex> = (0..5).filter(|place| *place != lead).collect();
        // Of equal logs, that of the highest number is kept.
        followers.sort_by_key(|place| number(world, *place));
        let [one, other, rotten, _kept] = followers[..] else { unreachable!() };
        compact(world, rotten)?;
        let request = Request { coordinators: true, ..kill(world, &[lead, one, other], Crash::Killed)? };
        world.nodes[rotten].disk.rot().map_err(violation)?;
        recover(world, 5, &request).map(drop)
    });
}

/// The coordinators are lost, but that does not show while their survivor applies its log.
#[test]
fn no_worker_is_given_up_while_the_coordinators_may_be_lost() {
    play("shard first", 1, &Spec { coordinators: 3, ..one_shard(3) }, |world, _| {
        world.ticks(4_000)?;
        let lead = leader(world, GroupId::COORDINATOR)?;
        let [slow, other] = other_coordinators(lead);
        world.nodes[slow].gate().hold(Stage::Apply, GroupId::COORDINATOR.0);
        let pinged = run_on(world, lead, |node, deadline| async move {
            node.router().coordinate(Ping { id: "x".parse().unwrap(), addr: "x:1".into() }, deadline).await
        })?;
        pinged.map_err(violation)?;
        world.ticks(1_000)?;
        kill(world, &[lead, other], Crash::Killed)?;
        let request = kill(world, &[4, 5], Crash::Killed)?;
        let mut answer = spawn_on(world, GATEWAY, |node, _| async move { node.recover(request).await });
        world.ticks(8_000)?;
        world.nodes[slow].gate().release_all();
        match requests::wait_for(world, &mut answer)? {
            Err(Error::Refused(why)) if why.contains("recover coordinators first") => Ok(()),
            other => Err(violation(format!("{other:?}"))),
        }
    });
}
