//! A split makes no copy: until the child has replicas of its own, those that have applied the split may be
//! the only ones with the upper half.

use std::time::Duration;

use quoring::cluster::{replica::ShardReplica, rpc::coordinator::SplitShard};
use quoring_api::ids::GroupId;
use raft_store::Stage;
use tokio::time::{Instant, sleep_until};

use super::{
    disk::Crash,
    net::NodeIndex,
    requests::{self, run_on},
    scenario::{FOR_GOOD_MS, compact, leader, one_shard, play, violation, write},
    world::{Failure, Spec, World},
};

/// Time in which two of three replicas must recover, ms.
const HEAL_MS: u64 = 30_000;

/// Returns whether a replica has applied a split.
pub(crate) fn is_split(world: &World, place: NodeIndex, group: GroupId) -> bool {
    let replica =
        world.nodes[place].headless().and_then(|headless| ShardReplica::get(headless.host(), group));
    replica.is_some_and(|replica| replica.key_range().is_ok_and(|key_range| key_range.is_some()))
}

/// The initial state of a scenario: a shard on all workers, and a row in either half of it.
struct Halves {
    shard: GroupId,
    /// The shard's leader.
    one: NodeIndex,
    others: Vec<NodeIndex>,
    lower: String,
    upper: String,
}

impl Halves {
    fn of(world: &mut World) -> Result<Halves, Failure> {
        world.ticks(3_000)?;
        let shard = requests::only_shard(world);
        let one = leader(world, shard)?;
        let others = world.workers().into_iter().filter(|place| *place != one).collect();
        let router = world.nodes[one].headless().unwrap().router().clone();
        let position = |row: &String| router.locate(row).unwrap().position.0;
        let rows = || (0..).map(|n| format!("row-{n}"));
        let upper = rows().find(|row| position(row) > u64::MAX / 4 * 3).unwrap();
        let lower = rows().find(|row| position(row) < u64::MAX / 4).unwrap();
        Ok(Halves { shard, one, others, lower, upper })
    }

    fn write(&self, world: &mut World, value: u64) -> Result<(), Failure> {
        write(world, self.one, &self.upper, value)?;
        write(world, self.one, &self.lower, value)
    }

    /// Splits the shard while the replicas in `held` have the split in their logs and do not apply it.
    fn split(&self, world: &mut World, held: &[NodeIndex]) -> Result<GroupId, Failure> {
        for place in held {
            world.nodes[*place].gate().hold(Stage::Apply, self.shard.0);
        }
        let shard = self.shard;
        let split = run_on(world, 0, move |headless, deadline| async move {
            headless.router().coordinate(SplitShard { group: shard, at: None }, deadline).await
        })?;
        let (child, _) = split.map_err(|error| violation(format!("split: {error}")))?;
        let applied = |world: &World| {
            let has =
                is_split(world, self.one, shard) && !held.iter().any(|place| is_split(world, *place, shard));
            if has { Ok(()) } else { Err("not so yet".to_owned()) }
        };
        world.until("one has split and the others have not", HEAL_MS, |_| Ok(()), applied)?;
        Ok(child)
    }

    /// Checks that both halves have leaders and these values.
    fn are_whole(
        &self,
        world: &mut World,
        at: NodeIndex,
        child: GroupId,
        lower: u64,
        upper: u64,
    ) -> Result<(), Failure> {
        let led = |world: &World| {
            let led = |group| world.leader(group).map(drop).ok_or_else(|| format!("{group} has no leader"));
            led(self.shard).and_then(|()| led(child))
        };
        world.until("both halves are led", HEAL_MS, |_| Ok(()), led)?;
        for (row, value) in [(&self.lower, lower), (&self.upper, upper)] {
            match requests::get(world, at, row)? {
                Ok(told) if told == value => {}
                other => {
                    return Err(Failure::NotLinearizable(format!(
                        "{value} was written, and read is {other:?}"
                    )));
                }
            }
        }
        Ok(())
    }
}

/// When the shard is split, two of three replicas have the upper half. One of them goes down with the split
/// in its log but not applied; the third returns and lacks it. Then the other one is lost. Two of three are
/// left, one of which had acknowledged everything: nothing may be lost.
fn three_copies(world: &mut World) -> Result<(), Failure> {
    let halves = Halves::of(world)?;
    let (one, &[two, three]) = (halves.one, &halves.others[..]) else { panic!("three workers") };
    halves.write(world, 1)?;
    world.ticks(1_000)?;
    world.crash(three, Crash::Killed, FOR_GOOD_MS)?;
    halves.write(world, 2)?;
    let child = halves.split(world, &[two])?;
    world.crash(two, Crash::Killed, FOR_GOOD_MS)?;
    world.nodes[two].gate().release_all();
    world.ticks(2_000)?;
    compact(world, one)?;
    // A copy of the child, were one sent, would take long.
    world.nodes[three].gate().hold(Stage::Receive, child.0);
    world.start(three)?;
    world.ticks(4_000)?;
    write(world, one, &halves.lower, 3)?;
    for place in [one, three, one, three] {
        compact(world, place)?;
    }
    world.crash(one, Crash::Killed, FOR_GOOD_MS)?;
    world.nodes[three].gate().release_all();
    world.start(two)?;
    halves.are_whole(world, two, child, 3, 2)
}

/// When the shard is split, three of five replicas have the upper half, and one of them has applied the
/// split. The other two receive the split with a snapshot of the parent; the later one has a log that begins
/// behind the end of the third's. That one leads when the first two are lost.
fn five_copies(world: &mut World) -> Result<(), Failure> {
    let halves = Halves::of(world)?;
    let (one, &[two, three, four, five]) = (halves.one, &halves.others[..]) else { panic!("five workers") };
    halves.write(world, 1)?;
    world.ticks(1_000)?;
    for place in [four, five] {
        world.crash(place, Crash::Killed, FOR_GOOD_MS)?;
    }
    halves.write(world, 2)?;
    let child = halves.split(world, &[two, three])?;
    world.crash(three, Crash::Killed, FOR_GOOD_MS)?;
    world.nodes[three].gate().release_all();
    world.ticks(2_000)?;
    compact(world, one)?;
    for (place, value) in [(four, 3), (five, 4)] {
        // A copy of the child, were one sent, would take long.
        world.nodes[place].gate().hold(Stage::Receive, child.0);
        world.start(place)?;
        world.ticks(4_000)?;
        write(world, one, &halves.lower, value)?;
        compact(world, one)?;
        compact(world, place)?;
    }
    // This replica has less of the log than the other, which will lead.
    world.crash(four, Crash::Killed, FOR_GOOD_MS)?;
    // The node may have led: then the outcome is unknown, and the same value is written again.
    let deadline = world.now + HEAL_MS;
    while let Err(error) = requests::put(world, one, &halves.lower, 5)? {
        if world.now > deadline {
            return Err(violation(format!("write 5: {error}")));
        }
        // The second is still kept from applying anything, so as the leader it can confirm no write.
        let replica = world.nodes[two].headless().and_then(|headless| headless.host().get(halves.shard));
        if let Some(group) = replica.filter(|group| group.is_leader()) {
            let to = requests::number(world, one);
            // Tried again after the next write, if it fails.
            let _ = run_on(world, two, move |_, _| async move { group.transfer_leadership_to(to).await })?;
        }
    }
    compact(world, five)?;
    for place in [one, two] {
        world.crash(place, Crash::Killed, FOR_GOOD_MS)?;
    }
    world.nodes[four].gate().release_all();
    world.nodes[five].gate().release_all();
    world.start(four)?;
    world.start(three)?;
    halves.are_whole(world, three, child, 5, 2)
}

/// The installation of a parent's snapshot must not delete the last copy of its child.
#[test]
fn last_copy_of_a_child_outlives_the_log_of_its_parent() {
    play("split copies", 3, &one_shard(3), |world, _| three_copies(world));
}

/// A parent's snapshot must not delete the last of five copies of its child either. Leadership must not go to
/// a replica that is stuck applying.
#[test]
fn last_of_five_copies_of_a_child_outlives_the_log_of_its_parent() {
    let spec = Spec { replication: 5, ..one_shard(5) };
    play("split copies of five", 3, &spec, |world, _| five_copies(world));
}

/// Loading a split shard signals a fork. If that ended the pause, a start that fails after the load would
/// wake its own retry for ever.
#[test]
fn a_fork_does_not_end_the_pause_after_a_failed_start() {
    play("a failed start", 1, &one_shard(3), |world, _| {
        let halves = Halves::of(world)?;
        halves.write(world, 1)?;
        let child = halves.split(world, &[])?;
        world.ticks(3_000)?;
        let (id, place) = (halves.shard, halves.others[0]);
        assert!(is_split(world, place, id));
        let runs = run_on(world, place, move |node, _| async move {
            let host = node.host();
            let shard = ShardReplica::get(host, id).unwrap().shard();
            let load = || host.store().machine(id.0, host.shard(shard)).unwrap();
            host.stop(id).await;
            let stopped = Instant::now();
            let at_simulated_ms = |ms| sleep_until(stopped + Duration::from_millis(ms));
            // This wakes the worker, whose start fails: a group has one state machine at a time.
            let held = load();
            at_simulated_ms(10).await;
            drop(held);
            // The same signal comes again, and now a start would succeed.
            drop(load());
            at_simulated_ms(160).await;
            let early = host.get(id).is_some();
            at_simulated_ms(1_160).await;
            (early, host.get(id).is_some())
        })?;
        if runs != (false, true) {
            return Err(violation(format!("the replica runs during and after the pause: {runs:?}")));
        }
        halves.are_whole(world, halves.one, child, 1, 1)
    });
}
