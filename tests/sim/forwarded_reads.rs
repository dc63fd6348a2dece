//! Linearizable reads that carry the vote of their gateway, the replica that forwards them.

use quoring::cluster::router::Consistency;
use quoring_api::error::Error;

use super::{
    net::NodeIndex,
    requests::{self, run_on},
    scenario::{leader, one_shard, play, violation, write},
    world::{Failure, Spec, World},
};

/// Time for the majority to elect another leader, ms.
const ELECTION_MS: u64 = 20_000;

const ROW: &str = "row";

/// Writes 1 through a follower. Returns the leader and that follower.
fn leader_and_gateway(world: &mut World) -> Result<(NodeIndex, NodeIndex), Failure> {
    let lead = leader(world, requests::only_shard(world))?;
    let gateway = world.workers().into_iter().find(|place| *place != lead).unwrap();
    write(world, gateway, ROW, 1)?;
    Ok((lead, gateway))
}

/// Cuts these nodes off from all others.
fn isolate(world: &World, nodes: &[NodeIndex]) {
    for other in (0..world.nodes.len()).filter(|other| !nodes.contains(other)) {
        for node in nodes {
            world.net.set_cut(*node, other, true);
            world.net.set_cut(other, *node, true);
        }
    }
}

/// Cuts off a minority that includes the leader, and writes 2 at the next leader.
fn depose(world: &mut World, minority: &[NodeIndex]) -> Result<(), Failure> {
    let shard = requests::only_shard(world);
    isolate(world, minority);
    let is_led = |world: &World| match world.leader(shard) {
        Some((place, _)) if !minority.contains(&place) => Ok(()),
        _ => Err("it has none".to_owned()),
    };
    world.until("the majority elects a leader", ELECTION_MS, |_| Ok(()), is_led)?;
    write(world, leader(world, shard)?, ROW, 2)
}

/// The leader of three replicas hears nothing more once the read has arrived, and still answers it.
#[test]
fn forwarded_read_needs_no_further_message() {
    const WAY_BACK_MS: u64 = 40;
    play("no further message", 2, &one_shard(3), |world, _| {
        let (lead, gateway) = leader_and_gateway(world)?;
        isolate(world, &[lead, gateway]);
        world.net.set_delay(lead, gateway, WAY_BACK_MS..=WAY_BACK_MS);
        let mut told = requests::spawn_on(world, gateway, |headless, deadline| {
            requests::read(headless, ROW.into(), Consistency::Linearizable, deadline)
        });
        // The read has arrived by then, and a leadership check would still be on its way.
        world.ticks(WAY_BACK_MS / 2)?;
        world.net.set_cut(gateway, lead, true);
        match requests::wait_for(world, &mut told)? {
            Ok((1, _)) => Ok(()),
            other => Err(violation(format!("1 was written, and told is {other:?}"))),
        }
    });
}

/// A gateway that has voted for a newer leader tries the old one, which knows of no election.
#[test]
fn newer_vote_confirms_no_deposed_leader() {
    play("newer vote", 2, &one_shard(3), |world, _| {
        let shard = requests::only_shard(world);
        let (lead, gateway) = leader_and_gateway(world)?;
        depose(world, &[lead])?;
        // The test carries the vote across the cut: a healed link would also bring news of the election.
        let vote = world.nodes[gateway].headless().unwrap().host().confirmation(shard).unwrap();
        let told = run_on(world, lead, move |headless, deadline| async move {
            headless.host().get(shard).unwrap().read_barrier_with(Some(vote), deadline).await
        })?;
        match told {
            Err(Error::Unavailable(_)) => Ok(()),
            Err(other) => Err(violation(format!("the old leader did not wait for a majority: {other}"))),
            Ok(()) => Err(Failure::NotLinearizable(format!("{vote:?} confirms the old leader"))),
        }
    });
}

/// A gateway is cut off together with its leader, and still follows it.
#[test]
fn two_of_five_replicas_confirm_no_leader() {
    play("two of five", 2, &Spec { replication: 5, ..one_shard(5) }, |world, _| {
        let (lead, gateway) = leader_and_gateway(world)?;
        depose(world, &[lead, gateway])?;
        match requests::get(world, gateway, ROW)? {
            Err(_) => Ok(()),
            Ok(old) => Err(Failure::NotLinearizable(format!("2 was acknowledged, and read is {old}"))),
        }
    });
}
