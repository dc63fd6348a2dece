//! Merges that meet a fault at a chosen step.

use std::ops::Range;

use quoring::cluster::{
    router::Consistency,
    rpc::{
        backup::{EndHolds, Mark},
        coordinator::SplitShard,
        merge::Merged,
    },
};
use quoring_api::{
    command::MergeStep,
    error::Error,
    ids::{GroupId, PinId},
};
use raft_store::Stage;
use tokio::sync::oneshot::{Receiver, error::TryRecvError};

use super::{
    backup_cuts::succeeds,
    clients::{Clients, Reads},
    coordinator_changes::request_until_accepted,
    disk::Crash,
    merger::{frozen, nothing_is_left, propose, request_merge},
    net::NodeIndex,
    recovery::{cut, until},
    requests::{self, only_shard, run_on, wait_for},
    scenario::{FOR_GOOD_MS, finish, leader, one_shard, play, violation, write},
    world::{Failure, Spec, World},
};

/// Time for the cluster to settle, ms.
const SETTLE_MS: u64 = 30_000;

/// The shards of [`two_shards`], and the target of their first merge.
const LOWER: GroupId = GroupId(1);
const UPPER: GroupId = GroupId(2);
const TARGET: GroupId = GroupId(3);

/// The nodes that lose their power together: the coordinator, a worker, and all nodes.
const VICTIMS: [Range<NodeIndex>; 3] = [0..1, 1..2, 0..4];

type Answer = Receiver<Result<Merged, Error>>;

fn two_shards() -> Spec {
    Spec { shards: 2, ..one_shard(3) }
}

fn settle(world: &mut World) -> Result<(), Failure> {
    world.until("the merge leaves nothing behind", SETTLE_MS, |_| Ok(()), nothing_is_left)
}

fn work(world: &mut World, clients: &mut Clients, ms: u64) -> Result<(), Failure> {
    (0..ms).try_for_each(|_| world.tick().and_then(|()| clients.step(world)))
}

/// Requests a merge, and returns in the ms in which the first replica freezes.
fn freeze(world: &mut World, clients: &mut Clients) -> Result<Answer, Failure> {
    let (mut answer, mut refusal) = (request_merge(world, 0, LOWER), None);
    for _ in 0..SETTLE_MS {
        work(world, clients, 1)?;
        if !frozen(world).is_empty() {
            return Ok(answer);
        }
        // After a restart, the coordinator refuses merges until the workers have reported their leaders.
        if let Ok(Err(error)) = answer.try_recv() {
            (answer, refusal) = (request_merge(world, 0, LOWER), Some(error));
        }
    }
    Err(Failure::TimedOut(format!("a shard is frozen: {refusal:?}")))
}

/// Cuts the power during a merge. Returns whether the merge came through, which its answer must not deny.
fn cut_power(
    world: &mut World,
    clients: &mut Clients,
    mut victims: Range<NodeIndex>,
    mut answer: Answer,
) -> Result<bool, Failure> {
    victims.try_for_each(|victim| world.crash(victim, Crash::Unpowered, 20))?;
    // A request that outlives the crash may still merge the shards, however settled the cluster looks.
    let mut told = None;
    let has_ended = |_: &World| match answer.try_recv() {
        Err(TryRecvError::Empty) => Err("it has no answer".to_owned()),
        ended => {
            told = ended.ok();
            Ok(())
        }
    };
    world.until("the request ends", SETTLE_MS, |_| Ok(()), has_ended)?;
    settle(world)?;
    work(world, clients, 600)?;
    settle(world)?;
    let is_merged = only_shard(world) != LOWER;
    match (is_merged, &told) {
        (true, Some(Err(Error::Refused(_)))) | (false, Some(Ok(_))) => {
            Err(violation(format!("merged: {is_merged}, but the answer is {told:?}")))
        }
        _ => Ok(is_merged),
    }
}

/// Each round cuts the power a little later after the request, until the merge gets as far as the freeze.
#[test]
fn power_fails_at_every_step_before_the_freeze() {
    const STEP_MS: usize = 25;
    for victims in VICTIMS {
        play("power before the freeze", 1, &two_shards(), |world, seed| {
            let clients = &mut Clients::new(seed, 4, 6, Reads::Linearizable);
            work(world, clients, 600)?;
            for delay_ms in (seed % STEP_MS as u64..1_000).step_by(STEP_MS) {
                let answer = request_merge(world, 0, LOWER);
                work(world, clients, delay_ms)?;
                let was_frozen = !frozen(world).is_empty();
                if cut_power(world, clients, victims.clone(), answer)? || was_frozen {
                    println!("{victims:?}: the last cut was {delay_ms} ms after the request");
                    return finish(world, clients);
                }
            }
            Err(violation("no merge got as far as the freeze"))
        });
    }
}

/// Each round cuts the power a little later after the freeze, until the merge is through before that. The
/// time until the freeze varies so much that delays which count from the request can miss the frozen shards.
#[test]
fn power_fails_at_every_step_after_the_freeze() {
    const STEP_MS: usize = 10;
    for victims in VICTIMS {
        play("power after the freeze", 1, &two_shards(), |world, seed| {
            let clients = &mut Clients::new(seed, 4, 6, Reads::Linearizable);
            work(world, clients, 600)?;
            for delay_ms in (0..1_000).step_by(STEP_MS) {
                let answer = freeze(world, clients)?;
                work(world, clients, delay_ms)?;
                if cut_power(world, clients, victims.clone(), answer)? {
                    println!("{victims:?}: the last cut was {delay_ms} ms after the freeze");
                    assert!(delay_ms > 0, "{victims:?}: a crash before the copy did not end the merge");
                    return finish(world, clients);
                }
            }
            Err(violation("no merge came through"))
        });
    }
}

#[test]
fn shards_thaw_after_a_split_a_late_freeze_and_the_loss_of_the_coordinator() {
    play("thaws", 1, &Spec { coordinators: 3, ..two_shards() }, |world, _| {
        world.ticks(1_000)?;
        let (lead, worker) = (leader(world, GroupId::COORDINATOR)?, world.workers()[0]);
        let mut answer = request_merge(world, lead, LOWER);
        until(world, "a shard is frozen", |world| !frozen(world).is_empty())?;
        let epoch = frozen(world)[0].2;
        world.nodes.iter().for_each(|node| node.gate().hold(Stage::Apply, TARGET.0));
        request_until_accepted(world, lead, "a split", |node, deadline| async move {
            node.router().coordinate(SplitShard { group: UPPER, at: None }, deadline).await
        })?;
        world.heal()?;
        assert!(matches!(wait_for(world, &mut answer)?, Err(Error::Refused(_))));
        settle(world)?;

        let (at, group) = world.leader(LOWER).unwrap();
        propose(world, at, group, MergeStep::Freeze(epoch));
        until(world, "it is frozen again", |world| !frozen(world).is_empty())?;
        settle(world)?;

        world.ticks(2_000)?;
        drop(request_merge(world, lead, LOWER));
        until(world, "the next merge freezes", |world| !frozen(world).is_empty())?;
        world.crash(lead, Crash::Unpowered, FOR_GOOD_MS)?;
        until(world, "the next leader calls it off", |world| frozen(world).is_empty())?;
        assert_eq!(only_shard(world), LOWER);
        (0..8).try_for_each(|row| write(world, worker, &row.to_string(), 1))
    });
}

#[test]
fn replica_without_the_whole_copy_answers_no_stale_read() {
    play("unfilled", 1, &two_shards(), |world, _| {
        write(world, 0, "row", 1)?;
        world.ticks(1_000)?;
        let mut answer = request_merge(world, 0, LOWER);
        until(world, "a shard is frozen", |world| !frozen(world).is_empty())?;
        let slow = leader(world, TARGET)? % 3 + 1;
        world.nodes[slow].gate().hold(Stage::Apply, TARGET.0);
        wait_for(world, &mut answer)?.map_err(violation)?;
        world.ticks(200)?;
        assert!(world.nodes[slow].headless().unwrap().host().get(TARGET).unwrap().is_populated());
        let stale = |node, deadline| requests::read(node, "row".into(), Consistency::Stale, deadline);
        assert_eq!(run_on(world, slow, stale)?.map_err(violation)?.0, 1);
        world.heal()
    });
}

/// Each shard has one copy, so the upper one keeps its leader, which never hears of the commit.
#[test]
fn source_with_an_old_map_serves_nothing_and_voids_its_cut() {
    play("old map", 1, &Spec { workers: 2, replication: 1, shards: 6, ..two_shards() }, |world, _| {
        world.ticks(4_000)?;
        let map = world.map().unwrap();
        let shards: Vec<_> = map.arcs().collect();
        let apart = shards.windows(2).find(|pair| pair[0].1.replicas != pair[1].1.replicas).unwrap();
        let (lower, upper, arc) = (apart[0].1.group, apart[1].1.group, apart[1].0);
        let (old, new, pin) = (leader(world, upper)?, leader(world, lower)?, PinId(1));
        let router = world.nodes[old].headless().unwrap().router().clone();
        let row = (0..99)
            .map(|row| row.to_string())
            .find(|row| router.locate(row).unwrap().group == upper)
            .unwrap();
        write(world, old, &row, 1)?;
        assert!(succeeds(world, old, Mark { pin, shards: vec![(upper, arc)] })?);
        let mut answer = request_merge(world, 0, lower);
        until(world, "both are frozen", |world| frozen(world).len() == 2)?;
        cut(world, &[old], &[0]);
        wait_for(world, &mut answer)?.map_err(violation)?;
        cut(world, &[old], &[new]);
        until(world, "the target has the map", |world| {
            world.nodes[new].headless().unwrap().router().locate(&row).unwrap().group != upper
        })?;
        write(world, new, &row, 2)?;

        assert!(!succeeds(world, old, EndHolds { pin, groups: vec![upper] })?);
        assert!(matches!(requests::put(world, old, &row, 3)?, Err(Error::Unavailable(_))));
        for consistency in [Consistency::Linearizable, Consistency::Stale] {
            let row = row.clone();
            assert!(
                run_on(world, old, move |node, until| requests::read(node, row, consistency, until))?
                    .is_err()
            );
        }
        world.heal()?;
        settle(world)?;
        assert_eq!(requests::get(world, old, &row)?, Ok(2));
        Ok(())
    });
}
