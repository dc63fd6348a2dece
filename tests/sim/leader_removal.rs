//! Leaders that are being removed from their shard: whichever node dies meanwhile, the others can go on.

use super::{
    disk::Crash,
    requests,
    scenario::{leader, one_shard, play, violation, write},
    world::{Failure, Spec, World},
};

/// Time for the shard to move, and to be led again after a crash, ms.
const MOVED_MS: u64 = 30_000;

/// Time for an entry to be synced, ms.
const SYNCED_MS: u64 = 100;

/// Returns the number of voters of the shard, by the latest entry of its leader's log.
fn voters(world: &World) -> Option<usize> {
    let group = requests::only_shard(world);
    let replicas = world.nodes.iter().filter_map(|node| node.headless()?.host().get(group));
    replicas.filter(|group| group.is_leader()).map(|group| group.status().voters.len()).min()
}

/// The leader of two copies is being removed while the other one is briefly away. All machines die as soon as
/// the entry that leaves one voter is in any log, before another node has it.
///
/// If the leader had removed itself, the shard could never elect a leader again.
#[test]
fn leader_being_removed_may_crash_at_any_time() {
    let spec = Spec { coordinators: 1, workers: 2, spares: 0, shards: 1, replication: 2, ..Spec::default() };
    play("leaving", 3, &spec, |world, _| {
        let group = requests::only_shard(world);
        let leader = leader(world, group)?;
        let workers = world.workers();
        let other = workers.iter().copied().find(|place| *place != leader).unwrap();
        write(world, leader, "row", 1)?;
        // A worker counts as active for longer than this.
        world.crash(other, Crash::Killed, 700)?;
        requests::drain(world, leader, leader, true)?;
        let mut waited = 0;
        while voters(world) != Some(1) {
            world.tick()?;
            waited += 1;
            if waited == MOVED_MS {
                return Err(Failure::TimedOut("one voter is left".into()));
            }
        }
        // The entry reaches the disk of its leader, and no other one.
        world.net.set_cut(leader, other, true);
        world.net.set_cut(other, leader, true);
        world.ticks(SYNCED_MS)?;
        for place in workers {
            world.crash(place, Crash::Killed, 100)?;
        }
        world.net.heal();
        let led = |world: &World| world.leader(group).map(drop).ok_or_else(|| "no leader".to_owned());
        world.until("the shard is led again", MOVED_MS, |_| Ok(()), led)?;
        match requests::get(world, other, "row")? {
            Ok(1) => Ok(()),
            told => Err(Failure::NotLinearizable(format!("1 was written, and read is {told:?}"))),
        }
    });
}

/// The leader hears its followers late, so a write is in flight when the transferee has agreed to lead. Once
/// that node leads, the old leader hears nothing more, as after its removal. It must have answered by then.
#[test]
fn leader_answers_its_writes_before_it_hands_over() {
    const LATE_MS: u64 = 200;
    play("draining", 3, &one_shard(3), |world, _| {
        let shard = requests::only_shard(world);
        let (old, group) = world.leader(shard).ok_or_else(|| violation("no leader"))?;
        write(world, old, "row", 1)?;
        world.ticks(SYNCED_MS)?;
        let others: Vec<_> = world.workers().into_iter().filter(|place| *place != old).collect();
        others.iter().for_each(|other| world.net.set_delay(*other, old, LATE_MS..=LATE_MS));
        let to = requests::number(world, others[0]);
        requests::spawn_on(world, old, move |_, _| async move { group.transfer_leadership_to(to).await });
        world.ticks(LATE_MS * 3 / 4)?;
        let mut answer = requests::spawn_on(world, old, |headless, deadline| async move {
            headless.router().write(requests::command("row", "2"), deadline).await
        });
        let deadline = world.now + requests::ANSWER_MS;
        while world.leader(shard).is_none_or(|(new, _)| new != others[0]) {
            if world.now > deadline {
                return Err(violation("the transferee does not lead"));
            }
            world.tick()?;
        }
        others.iter().for_each(|other| world.net.set_cut(*other, old, true));
        requests::wait_for(world, &mut answer)?.map(drop).map_err(violation)
    });
}
