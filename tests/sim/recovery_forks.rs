//! Recoveries of the coordinators from a log whose end is not known to be committed.

use quoring::{
    auth::{Change, Digest, Rights, SecretHash},
    coordinator::{
        command::{Command, Order},
        orders::preview::fingerprint,
        recovery::{plan::Request, steps::Force},
    },
    ids::{Epoch, GroupId},
    rpc::{
        self,
        auth::ChangeAuth,
        plans::{ApplyPlan, Approval, MakePlan},
    },
};

use super::{
    disk::Crash,
    merger::order_merge,
    net::NodeIndex,
    recovery::{cut, kill, recover, until},
    requests::{self, only_shard, run_on, spawn_on},
    scenario::{FOR_GOOD_MS, leader, one_shard, play, violation, write},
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

/// The coordinators' leader writes a plan of three splits to its own log only, and loses its power. That
/// one entry raises the epoch three times. Returns the leader.
fn depose_with_a_plan(world: &mut World) -> Result<NodeIndex, Failure> {
    world.ticks(4_000)?;
    let (old, map) = (leader(world, GroupId::COORDINATOR)?, world.map().unwrap());
    let orders = map.shards.values().skip(2).map(|shard| Order::Split(shard.group, None)).collect();
    let made = run_on(world, old, move |node, deadline| async move {
        node.router().coordinate(MakePlan { orders, newcomers: None }, deadline).await
    })?;
    let (preview, orders) = made.map_err(violation)?;
    let risks = preview.risks.iter().map(|risk| fingerprint(risk)).collect();
    let approval = Approval { epoch: preview.epoch, orders, risks };
    let others = other_coordinators(old);
    others.iter().for_each(|other| world.net.set_delay(old, *other, 20..=20));
    let last = |world: &World| {
        world.nodes[old].headless().unwrap().host().get(GroupId::COORDINATOR).unwrap().status().last
    };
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

fn recover_from(world: &mut World, old: NodeIndex) -> Result<(), Failure> {
    let request = Request { coordinators: true, ..kill(world, &other_coordinators(old), Crash::Killed)? };
    world.start(old)?;
    world.ticks(1_000)?;
    recover(world, GATEWAY, &request)?;
    world.ticks(10_000)
}

fn write_rows(world: &mut World, value: u64) -> Result<(), Failure> {
    (0..ROWS).try_for_each(|row| write(world, GATEWAY, &row.to_string(), value))
}

#[test]
fn a_deposed_leader_undoes_no_merge() {
    play("fork and merge", 2, &spec(), |world, _| {
        write_rows(world, 1)?;
        let old = depose_with_a_plan(world)?;
        let mut answer = order_merge(world, GATEWAY, only_shard(world));
        requests::wait_for(world, &mut answer)?.map_err(violation)?;
        write_rows(world, 2)?;
        world.ticks(5_000)?;
        recover_from(world, old)?;
        (0..ROWS).try_for_each(|row| match requests::get(world, GATEWAY, &row.to_string())? {
            Ok(2) => Ok(()),
            read => Err(violation(format!("2 was acknowledged, but row {row} is {read:?}"))),
        })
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
        let old = depose_with_a_plan(world)?;
        recover_from(world, old)?;
        match world.map().unwrap().shards.len() {
            8 => Ok(()),
            count => Err(violation(format!("three of five shards were split into {count}"))),
        }
    });
}

/// A silent worker may return between the last survey and the order, and bring a newer map.
#[test]
fn an_order_for_an_older_map_is_refused() {
    play("late map", 1, &spec(), |world, _| {
        let old = depose_with_a_plan(world)?;
        world.start(old)?;
        world.ticks(1_000)?;
        let known = world.map().unwrap();
        let refound = Command::Refound { base: Epoch(known.epoch.0 - 1), map: Box::new(known.clone()) };
        let forced = run_on(world, old, move |node, _| async move {
            let group = node.host().get(GroupId::COORDINATOR).unwrap();
            let (last, commands) = (group.describe_log().await.unwrap().last(), vec![rpc::encode(&refound)]);
            group.force(&Force { group: group.id(), last, term: 1_000, commands }, String::new(), known).await
        })?;
        match forced {
            Err(error) if error.to_string().contains("since the survey") => Ok(()),
            other => Err(violation(format!("{other:?}"))),
        }
    });
}
