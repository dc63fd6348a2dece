//! Nodes that fall silent without notice: requests that wait for them go on elsewhere, and no silent node is
//! given the leadership.

use quoring::cluster::router::{Consistency, Target};
use quoring_api::error::{Error, Outcome};
use tokio::sync::oneshot::{Receiver, error::TryRecvError};

use super::{
    disk::Crash,
    last_copies::has_replica,
    net::NodeIndex,
    recovery::{cut, until},
    requests::{cell, command, drain, number, only_shard, put, run_on, spawn_on},
    scenario::{FOR_GOOD_MS, leader, one_shard, play, violation, write},
    world::{Failure, World},
};

/// Maximum time that a request waits for a key whose leader is cut off, ms.
const LONGEST_MS: u64 = 2_000;

/// Maximum time that a read waits for a key whose leader transfers its leadership, ms: some requests go to
/// the target meanwhile, and notice after a second that it is silent. A write cannot leave it that soon.
const HAND_OVER_MS: u64 = 1_300;

/// A stall that makes a node unresponsive, and is too short for an election, ms.
const STALL_MS: u64 = 1_200;

/// Interval of requests at each node, ms.
const EVERY_MS: u64 = 40;

/// A request, with its node, its start and the answer to come.
struct PendingRequest {
    what: &'static str,
    place: NodeIndex,
    at: u64,
    answer: Receiver<Result<(), Error>>,
}

/// Requests for one row at several nodes, sent without waiting for answers.
#[derive(Default)]
struct Requests {
    pending: Vec<PendingRequest>,
    /// Writes with an unknown outcome.
    unknown: usize,
    done: usize,
}

impl Requests {
    fn begin(&mut self, world: &World, place: NodeIndex) {
        let at = world.now;
        let answer = spawn_on(world, place, |headless, deadline| async move {
            headless
                .router()
                .query(Target::Row("row"), cell("row"), Consistency::Linearizable, deadline)
                .await
                .map(drop)
        });
        self.pending.push(PendingRequest { what: "read", place, at, answer });
        let answer = spawn_on(world, place, |headless, deadline| async move {
            headless.router().write(command("row", "1"), deadline).await.map(drop)
        });
        self.pending.push(PendingRequest { what: "write", place, at, answer });
    }

    /// Checks the answers that have arrived. None may be late, and only a write's outcome may be unknown.
    fn judge(&mut self, world: &World, longest_read_ms: u64) -> Result<(), Failure> {
        let mut wrong = None;
        self.pending.retain_mut(|pending| {
            let waited = world.now - pending.at;
            let who = format!("a {} at {} after {waited} ms", pending.what, world.nodes[pending.place].name);
            let longest_ms = if pending.what == "write" { LONGEST_MS } else { longest_read_ms };
            match pending.answer.try_recv() {
                Ok(Ok(())) => self.done += 1,
                Ok(Err(error)) if pending.what == "write" && error.outcome() == Outcome::Unknown => {
                    self.unknown += 1
                }
                Ok(Err(error)) => wrong = Some(format!("{who}: {error}")),
                Err(TryRecvError::Empty) if waited > longest_ms => wrong = Some(format!("{who}: no answer")),
                Err(TryRecvError::Empty) => return true,
                Err(TryRecvError::Closed) => wrong = Some(format!("{who}: lost")),
            }
            false
        });
        wrong.map_or(Ok(()), |why| Err(violation(why)))
    }
}

/// Returns whether a worker's own map gives it a replica of the only shard.
fn is_listed(world: &World, place: NodeIndex) -> bool {
    let row = world.nodes[place].headless().and_then(|node| node.router().locate("row"));
    row.is_some_and(|row| row.replicas.contains(&number(world, place)))
}

/// Sends requests to all workers but one for a while, and waits for all answers.
fn ask_for(world: &mut World, but: NodeIndex, ms: u64, longest_read_ms: u64) -> Result<Requests, Failure> {
    let mut requests = Requests::default();
    let end = world.now + ms;
    while world.now < end || !requests.pending.is_empty() {
        world.tick()?;
        if world.now < end && world.now.is_multiple_of(EVERY_MS) {
            let places = world.workers().into_iter().filter(|place| *place != but);
            places.for_each(|place| requests.begin(world, place));
        }
        requests.judge(world, longest_read_ms)?;
    }
    Ok(requests)
}

/// One of four workers has no replica of the shard, and does not learn of elections by itself.
#[test]
fn requests_give_up_on_an_isolated_leader_quickly() {
    play("a silent leader", 4, &one_shard(4), |world, _| {
        write(world, 1, "row", 0)?;
        let (leader, _) = world.leader(only_shard(world)).expect("it is led");
        ask_for(world, leader, 300, LONGEST_MS)?;
        for other in (0..world.nodes.len()).filter(|other| *other != leader) {
            world.net.set_cut(leader, other, true);
            world.net.set_cut(other, leader, true);
        }
        let requests = ask_for(world, leader, 4_000, LONGEST_MS)?;
        // Only requests sent before the silence was noticed may be unknown.
        if requests.unknown * 4 > requests.done {
            return Err(violation(format!("{} of {} unknown", requests.unknown, requests.done)));
        }
        Ok(())
    });
}

/// The transfer's target is stalled just before it is asked, while it is, just after it has agreed, or just
/// after it was elected.
#[test]
fn leadership_is_not_transferred_to_a_stalled_node() {
    play("a frozen favourite", 1, &one_shard(3), |world, _| {
        write(world, 1, "row", 0)?;
        let shard = only_shard(world);
        for after_ms in 0..12 {
            let (leader, group) = world.leader(shard).expect("it is led");
            let favourite = world.workers().into_iter().find(|place| *place != leader);
            let favourite = favourite.expect("three workers");
            let to = number(world, favourite);
            let transferred =
                spawn_on(world, leader, move |_, _| async move { group.transfer_leadership_to(to).await });
            world.ticks(after_ms)?;
            // If it leads by now, this is a leader that falls silent.
            let replica = world.nodes[favourite].headless().and_then(|headless| headless.host().get(shard));
            let leads = replica.is_some_and(|replica| replica.is_leader());
            world.pause(favourite, 2_500);
            ask_for(world, favourite, 1_500, if leads { LONGEST_MS } else { HAND_OVER_MS })?;
            drop(transferred);
            world.ticks(3_000)?;
        }
        Ok(())
    });
}

/// The fourth worker has no replica, so it sends the write to the node that has just handed the shard over.
#[test]
fn a_write_that_cannot_be_repeated_outlasts_a_stall_of_the_former_leader() {
    play("a busy former leader", 2, &one_shard(4), |world, _| {
        let shard = only_shard(world);
        let (members, others): (Vec<_>, Vec<_>) =
            world.workers().into_iter().partition(|place| has_replica(world, *place, shard));
        write(world, others[0], "row", 0)?;
        let (former, group) = world.leader(shard).expect("it is led");
        let to = number(world, members.into_iter().find(|place| *place != former).expect("three members"));
        run_on(world, former, move |_, _| async move { group.transfer_leadership_to(to).await })?
            .map_err(violation)?;
        world.pause(former, STALL_MS);
        write(world, others[0], "row", 1)
    });
}

/// The order to wipe the replica does not arrive, so the replica stays, and never hears of the next election.
#[test]
fn a_replica_that_has_left_its_shard_does_not_hide_the_leader() {
    play("a former member", 2, &one_shard(4), |world, _| {
        let shard = only_shard(world);
        write(world, 1, "row", 0)?;
        let first = leader(world, shard)?;
        let follows = |place: &NodeIndex| *place != first && has_replica(world, *place, shard);
        let gateway = world.workers().into_iter().find(follows).expect("three members");
        let id = number(world, gateway);
        drain(world, 0, gateway, true)?;
        until(world, "its map has the move", |world| !is_listed(world, gateway))?;
        cut(world, &[gateway], &[0]);
        until(world, "it has left", |world| {
            world.leader(shard).is_some_and(|(_, group)| !group.status().committed_voters.contains(&id))
        })?;
        let last = leader(world, shard)?;
        world.crash(last, Crash::Killed, FOR_GOOD_MS)?;
        until(world, "another member leads", |world| world.leader(shard).is_some_and(|(at, _)| at != last))?;
        world.ticks(STALL_MS)?;
        write(world, gateway, "row", 1)?;
        assert!(has_replica(world, gateway, shard));
        let believed = run_on(world, gateway, move |node, _| async move { node.router().leader_of(shard) })?;
        assert_eq!(believed, Some(number(world, leader(world, shard)?)));
        Ok(())
    });
}

/// The move cannot end, as its target is frozen. The coordinator has never had a replica.
#[test]
fn writes_find_an_outgoing_replica_that_leads() {
    play("an outgoing leader", 2, &one_shard(4), |world, _| {
        let shard = only_shard(world);
        let (former, group) = world.leader(shard).expect("it is led");
        let (members, others): (Vec<_>, Vec<_>) =
            world.workers().into_iter().partition(|place| has_replica(world, *place, shard));
        let outgoing = members.into_iter().find(|place| *place != former).expect("three members");
        let id = number(world, outgoing);
        world.pause(others[0], FOR_GOOD_MS);
        drain(world, 0, outgoing, true)?;
        until(world, "its map has the move", |world| !is_listed(world, outgoing))?;
        [0, outgoing].into_iter().try_for_each(|gateway| write(world, gateway, "row", 0))?;
        run_on(world, former, move |_, _| async move { group.transfer_leadership_to(id).await })?
            .map_err(violation)?;
        until(world, "it leads", |world| world.leader(shard).is_some_and(|(at, _)| at == outgoing))?;
        world.pause(former, FOR_GOOD_MS);
        write(world, outgoing, "row", 1)?;

        let began = world.now;
        let told = put(world, 0, "row", 2)?;
        assert!(told.is_err_and(|error| error.to_string().contains("leads the shard now")));
        assert!(world.now - began <= LONGEST_MS);
        write(world, 0, "row", 3)
    });
}

/// No request passes the members after the election, so their hints still name the dead leader.
#[test]
fn a_member_names_its_stalled_leader_and_no_earlier_one() {
    play("an old hint", 2, &one_shard(3), |world, _| {
        let shard = only_shard(world);
        world.workers().into_iter().try_for_each(|gateway| write(world, gateway, "row", 0))?;
        let first = leader(world, shard)?;
        world.crash(first, Crash::Killed, FOR_GOOD_MS)?;
        until(world, "another member leads", |world| world.leader(shard).is_some())?;
        let second = leader(world, shard)?;
        let member = world.workers().into_iter().find(|at| ![first, second].contains(at)).expect("three");
        world.pause(second, 2 * STALL_MS);
        world.ticks(STALL_MS)?;
        let believed = run_on(world, member, move |node, _| async move { node.router().leader_of(shard) })?;
        assert_eq!(believed, Some(number(world, second)));
        write(world, member, "row", 1)
    });
}
