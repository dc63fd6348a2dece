//! A run. The cluster is bootstrapped, then clients work under faults. Then all faults end and the cluster
//! must become healthy again. At the end the clients' histories are judged.

use std::{cell::RefCell, fmt};

use quoring_api::ids::Epoch;

use super::{
    clients::{Clients, Reads},
    clones::clone_a_node,
    damage::{Damage, Harm},
    duplicates::Duplicates,
    fault_kinds::{FAULTS, Fault},
    faults::Faults,
    increments::Increments,
    merger::{Merger, nothing_is_left},
    preparer, rng,
    row_writers::RowWriters,
    transactions::{self, Load, Transactions, leftovers::shards_are_at_rest},
    verifier::Verifier,
    watches::{
        self, Watches,
        etcd::{Cases, Keyspaces},
    },
    world::{Failure, Spec, Tally, World},
};

/// Time for the cluster to be bootstrapped and to have all its shards, ms.
pub(crate) const BOOTSTRAP_MS: u64 = 30_000;

const SECOND_MS: u64 = 1_000;

/// Time for the cluster to become healthy again once all faults have ended, ms: replicas may have to be
/// rebuilt one after the other.
pub(crate) const HEAL_MS: u64 = 60_000;

/// The same where every node may have to rebuild its state, or to return as a new member, ms.
const REPAIR_MS: u64 = 120_000;

/// Time for every client to get its answer then, ms.
pub(crate) const ANSWER_MS: u64 = 20_000;

/// Answers that each run must reach at the end, without faults.
const ANSWERS_AFTER: u64 = 60;

/// Maximum difference between the times of two leaders while all clocks are right, ms. The clocks differ by
/// 0.4 s, and a node learns another's time up to half a second late.
pub(crate) const RIGHT_OFF_MS: u64 = 1_500;

/// The same while one clock at a time is wrong (docs/internals/decisions/0020-clock-agreement.md).
pub(crate) const WRONG_OFF_MS: u64 = 60_000;

/// The fixed settings of a run; the seed decides everything else.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub(crate) spec: Spec,
    pub(crate) faults: Vec<Fault>,
    pub(crate) faults_ms: u64,
    pub(crate) clients: u64,
    pub(crate) keys: usize,
    pub(crate) reads: Reads,
    pub(crate) writes_large_values: bool,
    /// Whether the replicas are compared all the time.
    pub(crate) verifies: bool,
    /// Whether shards are merged and split all the time.
    pub(crate) merges: bool,
    /// Whether frozen shards thaw at once: an injected bug.
    pub(crate) thaws_early: bool,
    /// The kinds of damage beside the faults.
    pub(crate) damage: Vec<Harm>,
    /// Number of nodes that are cloned after the faults, one after the other.
    pub(crate) clones: u64,
    /// Number of clients with rows of their own.
    pub(crate) owners: u64,
    /// Maximum difference between the times of two leaders, ms.
    pub(crate) off_ms: u64,
    pub(crate) transactions: Load,
    pub(crate) watches: watches::Load,
    /// Whether etcd keyspaces have clients.
    pub(crate) has_keyspaces: bool,
    /// Whether shards keep hardly any idempotency records, while writes are repeated late.
    pub(crate) has_duplicates: bool,
    pub(crate) prepares_splits: bool,
    pub(crate) takes_increments: bool,
}

impl Default for Plan {
    fn default() -> Self {
        Self {
            spec: Spec::default(),
            faults: FAULTS.to_vec(),
            faults_ms: 20_000,
            clients: 6,
            keys: 8,
            reads: Reads::Linearizable,
            writes_large_values: false,
            verifies: false,
            merges: false,
            thaws_early: false,
            damage: Vec::new(),
            clones: 0,
            owners: 2,
            off_ms: RIGHT_OFF_MS,
            transactions: Load::LIGHT,
            watches: watches::Load::LIGHT,
            has_keyspaces: false,
            has_duplicates: false,
            prepares_splits: false,
            takes_increments: false,
        }
    }
}

/// Summary of a run.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) simulated_ms: u64,
    pub(crate) answers: u64,
    pub(crate) entries: usize,
    pub(crate) leaderships: usize,
    pub(crate) shards: usize,
    pub(crate) epoch: Epoch,
    /// See [`Merger::counts`].
    pub(crate) merges: (usize, usize),
    pub(crate) tally: Tally,
    /// The summary of the transactions' history.
    pub(crate) transactions: String,
    /// The same for watches and locks.
    pub(crate) watches: String,
    pub(crate) keyspaces: Option<Cases>,
    pub(crate) prepared_shards: usize,
    pub(crate) increments: usize,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report {
            simulated_ms,
            answers,
            entries,
            leaderships,
            shards,
            epoch,
            merges: (frozen, merged),
            tally,
            transactions,
            watches,
            keyspaces,
            prepared_shards,
            increments,
        } = self;
        write!(
            f,
            "{simulated_ms} ms, {answers} answers, {entries} entries, {leaderships} leaderships, {shards} shards, "
        )?;
        write!(f, "{prepared_shards} of them prepared, {increments} increments, ")?;
        write!(f, "epoch {epoch}, {merged} of {frozen} merges, {tally:?}, {transactions}, {watches}")?;
        keyspaces.iter().try_for_each(|cases| write!(f, ", {cases:?}"))
    }
}

/// Runs a seed. A failure comes with the last events.
pub(crate) fn run(seed: u64, plan: &Plan) -> Result<Report, (Failure, String)> {
    let mut world = World::new(seed, plan.spec.clone()).map_err(|failure| (failure, String::new()))?;
    let result = play(&mut world, seed, plan);
    result.map_err(|failure| (failure, world.events() + &replicas(&world)))
}

/// Describes the newest map, and the group status of every replica.
pub(crate) fn replicas(world: &World) -> String {
    let mut lines = format!("the replicas:\n  map {:?}\n", world.map());
    for node in &world.nodes {
        let Some(headless) = node.headless() else { continue };
        let me = headless.links().identity().node;
        lines += &format!("  {} {me:?}: {:?}\n", node.name, headless.ready());
        for group in headless.host().all() {
            lines += &format!("  {} {me:?}, group {}: {:?}\n", node.name, group.id(), group.status());
        }
    }
    lines
}

pub(crate) fn play(world: &mut World, seed: u64, plan: &Plan) -> Result<Report, Failure> {
    world.until("the cluster is founded", BOOTSTRAP_MS, |_| Ok(()), World::is_healthy)?;
    let damage = (!plan.damage.is_empty()).then(|| Damage::new(world, seed, plan.damage.clone()));
    let mut damage = damage.transpose()?;
    // Start at a full second: however long the bootstrap took, the rest is drawn for the same times.
    while !world.now.is_multiple_of(SECOND_MS) {
        world.tick()?;
    }
    world.log_event("the cluster is whole, and clients come");
    let mut clients = Clients::new(seed, plan.clients, plan.keys, plan.reads);
    clients.retries = !plan.has_duplicates;
    clients.writes_large_values = plan.writes_large_values;
    let mut owners = RowWriters::new(seed, plan.owners, plan.off_ms);
    let mut transactions = Transactions::new(seed, transactions::TABLE, plan.transactions);
    let mut watches = Watches::new(seed, plan.watches);
    let mut keyspaces = plan.has_keyspaces.then(|| Keyspaces::with_retention(seed, plan.off_ms));
    let mut duplicates = plan.has_duplicates.then(|| Duplicates::new(seed));
    let mut faults = Faults::new(seed, plan.faults.clone());
    let mut verifier = plan.verifies.then(Verifier::default);
    let mut merger = plan.merges.then(|| Merger::new(seed, plan.thaws_early));
    let mut preparer = plan.prepares_splits.then(|| rng(seed, "preparer", 0));
    let mut increments = plan.takes_increments.then(Increments::new);
    let calm = world.now + plan.faults_ms;
    while world.now < calm {
        world.tick()?;
        faults.step(world)?;
        damage.iter_mut().try_for_each(|damage| damage.step(world))?;
        duplicates.iter_mut().for_each(|duplicates| duplicates.step(world));
        preparer.iter_mut().for_each(|rng| preparer::step(world, rng));
        increments.iter_mut().for_each(|increments| increments.step(world));
        merger.iter_mut().for_each(|merger| merger.step(world, &mut faults));
        verifier.iter_mut().try_for_each(|verifier| verifier.step(world))?;
        clients.step(world)?;
        owners.step(world)?;
        transactions.step(world)?;
        watches.step(world, false)?;
        keyspaces.iter_mut().try_for_each(|keyspaces| keyspaces.step(world, false))?;
    }

    faults.end(world)?;
    damage.iter_mut().for_each(|damage| damage.end(world));
    let damage = damage.map(RefCell::new);
    let mut step = |world: &mut World, is_quiet: bool| {
        (clients.paused, owners.paused, transactions.paused) = (is_quiet, is_quiet, is_quiet);
        faults.repair(world)?;
        damage.iter().try_for_each(|damage| damage.borrow_mut().monitor(world))?;
        verifier.iter_mut().try_for_each(|verifier| verifier.step(world))?;
        clients.step(world)?;
        transactions.step(world)?;
        watches.step(world, is_quiet)?;
        keyspaces.iter_mut().try_for_each(|keyspaces| keyspaces.step(world, is_quiet))?;
        owners.step(world)
    };
    let is_whole = |world: &World| match &damage {
        Some(damage) => damage.borrow_mut().is_repaired(world),
        None => world.is_healthy(),
    };
    let within_ms = if damage.is_some() { REPAIR_MS } else { HEAL_MS };
    world.until("the cluster is whole again", within_ms, |world| step(world, false), is_whole)?;
    world.log_event("the cluster is whole again");
    for number in 0..plan.clones {
        clone_a_node(world, &mut rng(seed, "clones", number), &mut step)?;
        world.until(
            "the cluster is whole after a clone",
            HEAL_MS,
            |world| step(world, false),
            World::is_healthy,
        )?;
    }

    watches.wind_down();
    let wanted = clients.completed() + ANSWERS_AFTER;
    let wanted_of_owners = owners.completed() + ANSWERS_AFTER * plan.owners / plan.clients;
    let deadline = world.now + ANSWER_MS;
    while !clients.paused || !clients.are_idle() || !owners.paused || !owners.are_idle() {
        clients.paused = clients.completed() >= wanted;
        owners.paused = owners.completed() >= wanted_of_owners;
        world.tick()?;
        clients.step(world)?;
        owners.step(world)?;
        transactions.step(world)?;
        watches.step(world, false)?;
        if world.now >= deadline {
            return Err(Failure::TimedOut("clients are answered at the end".into()));
        }
    }
    let transactions = transactions.finish(world)?;
    duplicates.map(|duplicates| duplicates.finish(world)).transpose()?;
    let watches = watches.finish(world)?;
    let keyspaces = keyspaces.map(|keyspaces| keyspaces.finish(world, false)).transpose()?;
    if plan.merges {
        world.until("merges leave nothing behind", ANSWER_MS, |_| Ok(()), nothing_is_left)?;
    }
    world.until("the shards come to rest", ANSWER_MS, |_| Ok(()), shards_are_at_rest)?;
    world.until("the replicas agree", ANSWER_MS, |_| Ok(()), World::replicas_agree)?;
    verifier.map(|verifier| verifier.finish(world)).transpose()?;
    let increments = increments.map_or(Ok(0), |increments| increments.finish(world))?;
    world.check_invariants()?;
    clients.judge()?;
    Ok(Report {
        prepared_shards: preparer.map_or(0, |_| preparer::prepared_shards(world)),
        increments,
        simulated_ms: world.now,
        answers: clients.completed() + owners.completed(),
        entries: world.invariants.entries(),
        leaderships: world.invariants.leaderships(),
        shards: world.map().map_or(0, |map| map.shards.len()),
        epoch: world.map().map_or(Epoch(0), |map| map.epoch),
        merges: merger.map_or((0, 0), Merger::counts),
        tally: world.tally(),
        transactions,
        watches,
        keyspaces,
    })
}
