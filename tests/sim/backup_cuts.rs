//! The cut of a backup: it is a linearizable read of all shards, or it is void. It has all of a
//! transaction or nothing.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use quoring::{
    cluster::{
        peer::Peer,
        replica::LocalShards,
        router::{Consistency, Router, Target},
        rpc::{
            Rpc,
            backup::{ChangeBackup, EndHolds, GetBackups, Mark, ReadPin},
            coordinator::SplitShard,
            shard::TransferLeadership,
        },
    },
    node::backup::cut::Cut,
};
use quoring_api::{
    command::{Condition, Query},
    error::Error,
    ids::{KeyRange, PinId},
    names::NameRange,
    update::parse_number,
};
use quoring_core::shard::ranges::{Purpose, Range};
use quoring_core::{
    coordinator::backups::{Change, Job, JobState},
    shard::{cell, keys},
};
use raft_store::Chunk;
use rand::{RngExt as _, rngs::StdRng, seq::IteratorRandom as _};
use tokio::time::Instant;

use super::{
    disk::Crash,
    fault_kinds::{Fault, with_changes},
    faults::Faults,
    net::NodeIndex,
    requests::{self, only_shard, run_on, spawn_on, wait_for},
    scenario::{compact, leader, one_shard, play, violation, write},
    transactions::requests::{add, transact_ranges},
    world::{Failure, Spec, World},
};

/// Time for an election, a split or a move, ms.
const CHANGE_MS: u64 = 60_000;

/// The rows that a cut has. Each write makes a row of its own, whose name is its number.
type Rows = BTreeSet<u64>;

/// The table of the accounts. They begin at 0, and transfers keep their total.
const BANK: &str = "bank";
const ACCOUNTS: u32 = 12;

/// What a cut has.
#[derive(Debug, Default)]
struct Contents {
    rows: Rows,
    balances: Vec<i64>,
}

/// What clients do and learn, in the order of real time.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Event {
    Sent(u64),
    /// The write was acknowledged, or a linearizable read has shown it.
    Known(u64),
}

/// Checks that an instant after the event `began` lies after the sending of every row that the cut has, and
/// before any other row was known.
fn judge(events: &[Event], began: usize, rows: &Rows) -> Result<(), Failure> {
    let last_sent = events.iter().rposition(|event| matches!(event, Event::Sent(row) if rows.contains(row)));
    let before = &events[..began.max(last_sent.unwrap_or(0))];
    match before.iter().find(|event| matches!(event, Event::Known(row) if !rows.contains(row))) {
        Some(event) => {
            Err(Failure::NotLinearizable(format!("a cut up to {:?} lacks {event:?}", rows.last())))
        }
        None => Ok(()),
    }
}

fn add_rows(rows: &mut Rows, pairs: &[(Bytes, Bytes)]) {
    for name in pairs.iter().filter_map(|(key, _)| keys::read_cell(key).ok()) {
        // Some faults write rows of their own.
        assert!(name.row.parse().map_or(true, |row| rows.insert(row)), "{name:?} is in two shards");
    }
}

async fn contents_of(mut cut: Cut) -> Option<Contents> {
    let mut contents = Contents::default();
    while let Some(page) = cut.next_page().await.ok()? {
        add_rows(&mut contents.rows, &page.pairs);
        let accounts =
            page.pairs.iter().filter(|(key, _)| keys::read_cell(key).is_ok_and(|name| name.table == BANK));
        contents
            .balances
            .extend(accounts.map(|(_, value)| parse_number(cell::read(value).unwrap().1).unwrap()));
    }
    Some(contents)
}

/// Begins a transfer from one account to one or two others, at any node.
fn transfer(world: &World, rng: &mut StdRng) {
    let (count, amount) = (rng.random_range(2..=3), rng.random_range(1..=1_000));
    let amounts = [-amount * (count as i64 - 1), amount, amount];
    let accounts = (0..ACCOUNTS).sample(rng, count).into_iter().zip(amounts);
    let writes = accounts.map(|(account, by)| add(BANK, &format!("account-{account}"), by)).collect();
    let bank = vec![Range::new(BANK.into(), None, NameRange::of_prefix("account-1"), Purpose::Values)];
    // A cut also meets the range intents of writers and of readers.
    let (writes, ranges) = match amount % 8 {
        0 => (Vec::new(), bank),
        1 => (writes, bank),
        _ => (writes, Vec::new()),
    };
    if let Some(at) = world.any_up(rng) {
        drop(spawn_on(world, at, |node, deadline| async move {
            transact_ranges(node.router(), writes, ranges, None, deadline).await
        }));
    }
}

async fn real_cut(router: Router) -> Option<Contents> {
    contents_of(Cut::take(&router, Instant::now()).await.ok()?).await
}

/// The injected bug: each shard lets its answers go before the next one marks. It reads no accounts.
async fn hasty_cut(router: Router) -> Option<Contents> {
    let (map, pin, mut rows) = (router.map()?, PinId(rand::random()), Rows::new());
    let shards: Vec<_> = map.arcs().map(|(key_range, shard)| (shard.group, key_range)).collect();
    for (group, key_range) in shards {
        let (leader, deadline) =
            (Peer::Node(router.leader_of(group)?), Instant::now() + Duration::from_secs(1));
        let marked = router
            .call_node(&leader, &Mark { pin, shards: vec![(group, key_range)] }, deadline)
            .await
            .ok()?;
        router.call_node(&leader, &EndHolds { pin, groups: vec![group] }, deadline).await.ok()?;
        let read = ReadPin { pin, group, index: marked[0].index, after: None };
        let chunk = router.call_node(&leader, &read, deadline).await.ok()?;
        add_rows(&mut rows, &Chunk::decode(chunk).unwrap().cells(None).unwrap());
    }
    Some(Contents { rows, balances: Vec::new() })
}

/// Takes overlapping cuts at random nodes, among writes, reads, transfers and faults, and judges each that is
/// not void.
fn cut_under_faults<F>(world: &mut World, seed: u64, take: fn(Router) -> F) -> Result<(), Failure>
where
    F: Future<Output = Option<Contents>> + Send + 'static,
{
    const FAULTS_MS: u64 = 15_000;
    const MIN_CUTS: usize = 10;
    // Few cuts would be left to judge if most nodes were down most of the time.
    let kinds = with_changes().into_iter().filter(|fault| !matches!(fault, Fault::CrashMany(_))).collect();
    let (mut rng, mut faults) = (super::rng(seed, "cuts", 0), Faults::new(seed, kinds));
    let (events, mut cuts) = (Arc::new(Mutex::new(Vec::new())), Vec::new());
    let (mut row, mut judged, mut has_seen_transfers) = (0_u64, 0, false);
    let mut transfers = super::rng(seed, "transfers", 0);
    for ms in 0..FAULTS_MS + CHANGE_MS {
        world.tick()?;
        match ms {
            ..FAULTS_MS => faults.step(world)?,
            FAULTS_MS => faults.end(world)?,
            _ if judged < MIN_CUTS || !has_seen_transfers => faults.repair(world)?,
            _ => {
                println!("seed {seed}: {judged} of {} cuts, {row} writes, {:?}", cuts.len(), world.tally());
                return Ok(());
            }
        }
        for (began, cut) in &mut cuts {
            if let Ok(Some(Contents { rows, balances })) = tokio::sync::oneshot::Receiver::try_recv(cut) {
                judge(&events.lock(), *began, &rows)?;
                if balances.iter().sum::<i64>() != 0 {
                    return Err(violation(format!("a cut has a part of a transfer: {balances:?}")));
                }
                has_seen_transfers |= !balances.is_empty();
                judged += 1;
            }
        }
        if transfers.random_ratio(1, 60) {
            transfer(world, &mut transfers);
        }
        let (Some(at), events) = (world.any_up(&mut rng), events.clone()) else { continue };
        match rng.random_range(0..150) {
            0 => cuts
                .push((events.lock().len(), spawn_on(world, at, move |node, _| take(node.router().clone())))),
            1..=10 => {
                row += 1;
                events.lock().push(Event::Sent(row));
                drop(spawn_on(world, at, move |node, deadline| async move {
                    let written =
                        node.router().write(requests::command(&row.to_string(), "1"), deadline).await;
                    events.lock().extend(written.map(|_| Event::Known(row)));
                }));
            }
            11..=20 => drop(spawn_on(world, at, move |node, deadline| async move {
                if let Ok((1, _)) =
                    requests::read(node, row.to_string(), Consistency::Linearizable, deadline).await
                {
                    events.lock().push(Event::Known(row));
                }
            })),
            _ => {}
        }
    }
    Err(Failure::TimedOut("cuts succeed without faults".into()))
}

fn changing() -> Spec {
    Spec { coordinators: 1, workers: 4, spares: 1, shards: 3, ..Spec::default() }
}

#[test]
fn cuts_are_linearizable() {
    play("cuts", 2, &changing(), |world, seed| cut_under_faults(world, seed, real_cut));
}

#[test]
fn hold_that_ends_too_early_is_found() {
    play("hasty cuts", 1, &changing(), |world, seed| match cut_under_faults(world, seed, hasty_cut) {
        Err(Failure::NotLinearizable(_)) => Ok(()),
        other => Err(violation(format!("the bug was not found: {other:?}"))),
    });
}

/// Has a node call itself, and returns whether that succeeded.
pub(crate) fn succeeds(
    world: &mut World,
    at: NodeIndex,
    request: impl Rpc + Send + Sync + 'static,
) -> Result<bool, Failure> {
    let me = Peer::Node(requests::number(world, at));
    run_on(world, at, |node, deadline| async move {
        node.router().call_node(&me, &request, deadline).await.is_ok()
    })
}

/// Marks the only shard, lets something happen to its leader and a follower, and returns whether it has held.
fn holds_during(
    world: &mut World,
    meanwhile: impl FnOnce(&mut World, NodeIndex, NodeIndex) -> Result<(), Failure>,
) -> Result<bool, Failure> {
    world.heal()?;
    // The primary leads in the end.
    world.ticks(5_000)?;
    world.until("the cluster is whole", CHANGE_MS, |_| Ok(()), World::is_healthy)?;
    let (group, pin) = (only_shard(world), PinId(world.now));
    let lead = leader(world, group)?;
    assert!(succeeds(world, lead, Mark { pin, shards: vec![(group, KeyRange::FULL)] })?);
    meanwhile(world, lead, world.workers().into_iter().find(|other| *other != lead).unwrap())?;
    succeeds(world, lead, EndHolds { pin, groups: vec![group] })
}

fn until(world: &mut World, what: &str, holds: impl Fn(&World) -> bool) -> Result<(), Failure> {
    world.until(what, CHANGE_MS, |_| Ok(()), |world| holds(world).then_some(()).ok_or_else(String::new))
}

fn leads(world: &World, at: NodeIndex) -> bool {
    let group = world.nodes[at].headless().and_then(|node| node.host().get(only_shard(world)));
    group.is_some_and(|group| group.status().committed_in_current_term)
}

#[test]
fn answers_wait_and_proposals_do_not() {
    play("held answers", 1, &one_shard(3), |world, _| {
        let (group, mut answers) = (only_shard(world), Vec::new());
        assert!(holds_during(world, |world, lead, follower| {
            for at in [lead, follower, 0] {
                for condition in [Condition::Always, Condition::VersionIn(Vec::new())] {
                    let mut command = requests::command("row", "1");
                    command.writes[0].ops[0].condition = condition;
                    answers.push(spawn_on(world, at, |node, deadline| async move {
                        node.router().write(command, deadline).await.map(drop)
                    }));
                }
                for query in [requests::cell("row"), Query::Tables { after: None, limit: 1 }] {
                    answers.push(spawn_on(world, at, move |node, deadline| async move {
                        let target = Target::Shard(group, KeyRange::FULL);
                        node.router()
                            .query(target, query, Consistency::Linearizable, deadline)
                            .await
                            .map(drop)
                    }));
                }
            }
            world.ticks(500)?;
            let stale = |node, deadline| requests::read(node, "row".into(), Consistency::Stale, deadline);
            assert_eq!(run_on(world, lead, stale)?.unwrap().0, 1);
            assert!(answers.iter().all(|answer| answer.is_empty()));
            Ok(())
        })?);
        for answer in &mut answers {
            assert_eq!(wait_for(world, answer)?, Ok::<_, Error>(()));
        }
        Ok(())
    });
}

#[test]
fn hold_is_void_if_any_node_may_have_answered() {
    play("void holds", 1, &one_shard(3), |world, _| {
        let group = only_shard(world);
        assert!(holds_during(world, |world, _, _| world.ticks(5_000))?, "time alone voids nothing");
        assert!(!holds_during(world, |world, lead, _| write(world, lead, "row", 1))?, "timed out");

        let deposed = holds_during(world, |world, lead, _| {
            for other in 0..world.nodes.len() {
                world.net.set_cut(lead, other, true);
                world.net.set_cut(other, lead, true);
            }
            until(world, "another leads", |world| {
                world.workers().iter().any(|at| *at != lead && leads(world, *at))
            })
        });
        assert!(!deposed?, "deposed unawares");

        let reelected = holds_during(world, |world, lead, follower| {
            for (from, to) in [(lead, follower), (follower, lead)] {
                succeeds(world, from, TransferLeadership { group, to: requests::number(world, to) })?;
                until(world, "the transfer ends", |world| leads(world, to))?;
            }
            Ok(())
        });
        assert!(!reelected?, "elected again");

        let restarted = holds_during(world, |world, lead, _| {
            world.crash(lead, Crash::Killed, 10)?;
            until(world, "it leads again", |world| leads(world, lead))
        });
        assert!(!restarted?, "restarted");

        let split = holds_during(world, |world, _, _| {
            let split = run_on(world, 0, move |node, deadline| async move {
                node.router().coordinate(SplitShard { group, at: None }, deadline).await
            });
            let (child, _) = split?.map_err(violation)?;
            until(world, "the child is led", |world| world.leader(child).is_some())
        });
        assert!(!split?, "split");
        let by_old_map = Mark { pin: PinId(0), shards: vec![(group, KeyRange::FULL)] };
        assert!(!succeeds(world, leader(world, group)?, by_old_map)?, "half of the ring would be missing");
        Ok(())
    });
}

#[test]
fn cut_outlives_its_first_lease_and_the_move_of_the_only_replica() {
    play("moved pin", 1, &Spec { replication: 1, ..one_shard(2) }, |world, _| {
        let group = only_shard(world);
        let old = leader(world, group)?;
        let host = world.nodes[old].headless().unwrap().host().clone();
        write(world, 0, "1", 1)?;
        let cut = run_on(world, 0, |node, deadline| async move { Cut::take(node.router(), deadline).await })?;
        let cut = cut.map_err(violation)?;
        write(world, 0, "2", 1)?;
        requests::drain(world, 0, old, true)?;
        until(world, "the replica is wiped", |_| host.get(group).is_none())?;
        world.ticks(65_000)?;
        assert_eq!(
            run_on(world, 0, |_, _| contents_of(cut))?.map(|contents| contents.rows),
            Some([1].into())
        );
        world.ticks(1_000)?;
        assert_eq!(LocalShards::of(&host).pins().count(), 0);
        Ok(())
    });
}

#[test]
fn job_takes_a_new_cut_when_all_pins_are_lost() {
    play("lost pins", 1, &Spec { replication: 1, shards: 2, ..one_shard(1) }, |world, _| {
        let (dir, worker) = (tempfile::tempdir().unwrap(), world.workers()[0]);
        let to = dir.path().display().to_string();
        std::fs::write(dir.path().join("a.job"), "").unwrap();
        // No node runs the first attempt. The second takes seconds for the counters of one shard.
        let begin = Change::Begin(
            Job { id: "a".into(), to, bytes_per_second: 10.try_into().ok(), ..Job::default() }.into(),
        );
        assert!(succeeds(world, 0, ChangeBackup(begin))?);
        until(world, "it is cut", |world| {
            LocalShards::of(world.nodes[worker].headless().unwrap().host()).pins().count() == 2
        })?;
        // A restart would otherwise replay the marks.
        compact(world, worker)?;
        world.stop(worker, 100);
        world.ticks(40_000)?;
        let jobs =
            run_on(
                world,
                0,
                |node, deadline| async move { node.router().coordinate(GetBackups, deadline).await },
            );
        let job = jobs?.map_err(violation)?.remove(0);
        assert_eq!((job.state, job.attempt), (JobState::Done, 3), "{job:?}");
        Ok(())
    });
}
