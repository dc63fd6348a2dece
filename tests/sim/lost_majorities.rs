//! A run in which random nodes are lost for good, in the middle of other faults and changes. An operator
//! recovers whatever has lost its majority, and replaces the dead.

use std::collections::BTreeSet;

use quoring_api::{
    error::Error,
    ids::{GroupId, NodeId},
};
use quoring_core::coordinator::recovery::plan::Request;
use rand::{RngExt as _, rngs::StdRng, seq::SliceRandom as _};

use super::{
    clients::{Clients, Reads},
    disk::Crash,
    fault_kinds::{self, Fault},
    faults::Faults,
    invariants::Invariants,
    net::NodeIndex,
    operator,
    recovery::{WITHIN_MS, attempt, until},
    requests::{self, number},
    rng,
    row_writers::{self, RowWriters},
    run::{ANSWER_MS, BOOTSTRAP_MS, HEAL_MS, RIGHT_OFF_MS},
    scenario::{FOR_GOOD_MS, finish, violation, write},
    transactions::{self, Load, Transactions, leftovers::shards_are_at_rest},
    watches::{
        self, Watches,
        bookmark::Bookmark,
        etcd::{Keyspaces, RAISED},
    },
    world::{Failure, World},
};

/// Number of rows that are written before any fault. A survivor with a copy of their shard has them.
const ROWS: usize = 16;

/// Time with faults after the recovery, ms.
const AFTER_MS: u64 = 4_000;

/// What the operator has done.
#[derive(Debug, Default)]
pub(crate) struct Recoveries {
    /// Number of groups that were forced.
    pub(crate) groups: usize,
    /// Whether a keyspace has lost its history.
    pub(crate) has_raised_keyspaces: bool,
    given_up: BTreeSet<NodeId>,
    has_accepted_loss: bool,
    has_forced_shards: bool,
}

pub(crate) fn play(world: &mut World, seed: u64, has_keyspaces: bool) -> Result<Recoveries, Failure> {
    let mut rng = rng(seed, "losses", 0);
    world.until("the cluster is founded", BOOTSTRAP_MS, |_| Ok(()), World::is_healthy)?;
    let numbers: Vec<NodeId> = (0..world.nodes.len()).map(|place| number(world, place)).collect();
    (0..ROWS).try_for_each(|row| write(world, 0, &format!("kept-{row}"), 1))?;
    let bookmark = Bookmark::take(world, seed, row_writers::TABLE)?;
    world.ticks(500)?;

    let kinds = [fault_kinds::with_changes(), vec![Fault::SplitShard; 4]].concat();
    let (mut faults, mut owners) = (Faults::new(seed, kinds), RowWriters::new(seed, 3, RIGHT_OFF_MS));
    // A recovery may keep a part of these transactions, but must leave none of their rows locked.
    let mut interrupted = Transactions::new(seed, "interrupted", Load { beat_ms: 200, ..Load::LIGHT });
    let mut keyspaces = has_keyspaces.then(|| Keyspaces::new(seed));
    for _ in 0..rng.random_range(1_000..8_000) {
        world.tick()?;
        faults.step(world)?;
        owners.step(world)?;
        interrupted.step(world)?;
        keyspaces.iter_mut().try_for_each(|keyspaces| keyspaces.step(world, false))?;
    }
    faults.end(world)?;
    let (dead, asked) = lose_nodes(world, &mut rng)?;

    let mut done = Recoveries::default();
    for coordinators in [true, false] {
        recover(world, asked, coordinators, &mut done)?;
    }
    // Those that were not abandoned return as they are. The others may try to.
    world.invariants.exempt =
        dead.iter().copied().filter(|place| done.given_up.contains(&numbers[*place])).collect();
    dead.iter().try_for_each(|place| world.start(*place))?;
    for place in world.invariants.exempt.clone() {
        until(world, "a node knows that it was given up", |world| {
            world.nodes[place]
                .headless()
                .is_some_and(|node| node.ready().is_err_and(|why| why.contains("given up")))
        })?;
        operator::lose(place, 0, world)?;
    }
    world.invariants.exempt.clear();
    world.until("the cluster is whole again", HEAL_MS, |world| faults.repair(world), World::is_healthy)?;
    // A recovery of the coordinators alone may or may not undo a change of the shards.
    let is_lost = bookmark.resume_finds_reset(world)?;
    if (done.has_forced_shards && !is_lost) || (done.groups == 0 && is_lost) {
        return Err(violation(format!("a watcher is reset: {is_lost}, after {done:?}")));
    }
    if let Some(keyspaces) = keyspaces {
        done.has_raised_keyspaces = keyspaces.finish(world, done.groups > 0)?.contains_key(RAISED);
    }

    let mut clients = Clients::new(seed, 4, 8, Reads::Linearizable);
    let mut transactions = Transactions::new(seed, transactions::TABLE, Load::LIGHT);
    let mut watches = Watches::new(seed, watches::Load::LIGHT);
    let mut keyspaces = has_keyspaces.then(|| Keyspaces::new(seed));
    for _ in 0..AFTER_MS {
        world.tick()?;
        faults.step(world)?;
        clients.step(world)?;
        transactions.step(world)?;
        watches.step(world, false)?;
        keyspaces.iter_mut().try_for_each(|keyspaces| keyspaces.step(world, false))?;
    }
    faults.end(world)?;
    world.until(
        "the cluster is whole in the end",
        HEAL_MS,
        |world| faults.repair(world),
        World::is_healthy,
    )?;
    finish(world, &mut clients)?;
    transactions.finish(world)?;
    watches.finish(world)?;
    keyspaces.map(|keyspaces| keyspaces.finish(world, false)).transpose()?;
    world.until("the shards come to rest", ANSWER_MS, |_| Ok(()), shards_are_at_rest)?;
    world.until("the replicas agree", ANSWER_MS, |_| Ok(()), World::replicas_agree)?;
    for row in 0..ROWS {
        match requests::get(world, asked, &format!("kept-{row}"))? {
            Ok(1) => {}
            Ok(0) if done.has_accepted_loss => {}
            read => return Err(violation(format!("row {row} is {read:?}, and no loss was accepted"))),
        }
    }
    Ok(done)
}

/// Ends most nodes, but for a coordinator and a worker. Returns them, and a survivor.
fn lose_nodes(world: &mut World, rng: &mut StdRng) -> Result<(Vec<NodeIndex>, NodeIndex), Failure> {
    let mut places: Vec<NodeIndex> = (0..world.nodes.len()).collect();
    places.shuffle(rng);
    let first =
        |has_role: &dyn Fn(&NodeIndex) -> bool| places.iter().copied().find(has_role).expect("it has one");
    let kept =
        [first(&|place| world.is_coordinator(*place)), first(&|place| world.workers().contains(place))];
    places.retain(|place| !kept.contains(place) && rng.random_bool(0.75));
    for place in &places {
        let crash = if rng.random_bool(0.5) { Crash::Killed } else { Crash::Unpowered };
        world.crash(*place, crash, FOR_GOOD_MS)?;
    }
    // What only they have applied is lost. The survivors are compared from their first entries on.
    world.invariants = Invariants::default();
    // Survivors that were stopping start again.
    world.ticks(3_000)?;
    Ok((places, kept[0]))
}

/// Recovers the coordinators, or all shards, as the dry run proposes. Accepts a loss only if that is
/// demanded.
fn recover(
    world: &mut World,
    at: NodeIndex,
    coordinators: bool,
    done: &mut Recoveries,
) -> Result<(), Failure> {
    let mut request = Request { coordinators, ..Request::default() };
    loop {
        let plan = match attempt(world, at, &request, WITHIN_MS)?.ok_or_else(|| violation("no answer"))? {
            Err(Error::Refused(why)) if why.contains("nothing to recover") => return Ok(()),
            Err(Error::Refused(why) | Error::Unknown(why))
                if why.contains("--allow-empty") && !request.allow_empty =>
            {
                world.log_event(format!("the loss is accepted: {why}"));
                (request.allow_empty, done.has_accepted_loss) = (true, true);
                continue;
            }
            // The plan has grown by what a step has found.
            Err(Error::Unknown(why)) if why.contains("plan again") && request.give_up.take().is_some() => {
                continue;
            }
            answer => answer.map_err(violation)?,
        };
        done.given_up.extend(plan.give_up.keys());
        if plan.done {
            world.log_event(format!(
                "groups {:?} were recovered",
                plan.groups.iter().map(|group| group.id).collect::<Vec<_>>()
            ));
            done.groups += plan.groups.len();
            done.has_forced_shards |= plan.groups.iter().any(|group| group.id != GroupId::COORDINATOR);
            return Ok(());
        }
        request.give_up = Some(plan.give_up.into_keys().collect());
    }
}
