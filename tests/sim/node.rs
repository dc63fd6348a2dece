//! One simulated node: a whole node of the program without its front-end, in a runtime of its own with a
//! paused clock, so that it can lose all its tasks at once.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use quoring::{
    cluster::peer::Network,
    node::{RestartRequired, headless::HeadlessNode},
    runtime::clock,
};
use quoring_api::ids::NodeId;
use quoring_core::config;
use raft_store::{Gate, Stats, Store, random::Seeded};
use tokio::{
    runtime::Handle,
    task::AbortHandle,
    time::{Instant, advance, sleep_until},
};

use super::{
    clock::Clock,
    disk::{Crash, Disk},
    net::{Net, NodeIndex, NodeNetwork},
    panics,
    scheduler::Scheduler,
};

pub(crate) struct Node {
    pub(crate) place: NodeIndex,
    pub(crate) name: String,
    config: config::Node,
    pub(crate) disk: Disk,
    net: Arc<Net>,
    /// The node's clocks; `clock.step(ms)` sets the wall clock wrong.
    pub(crate) clock: Arc<Clock>,
    /// The source of all its random choices, in every incarnation.
    random: Seeded,
    process: Option<Process>,
    was_started: bool,
    /// The name and the settings of the node that this one is a clone of.
    original: Option<(String, config::Node)>,
    /// The number that its last process had, and the store behind it.
    last_member: Option<(NodeId, uuid::Uuid)>,
    /// End of the current pause (SIGSTOP), ms.
    pub(crate) paused_until: u64,
    /// Start and end of each freeze of the machine, ms.
    pub(crate) freezes: Vec<(u64, u64)>,
}

/// A process, from its start to a crash or a stop.
struct Process {
    scheduler: Scheduler,
    origin: Instant,
    began: u64,
    store: Store,
    headless: Arc<HeadlessNode>,
    exit_reason: Arc<Mutex<Option<ExitReason>>>,
    /// Aborts the task that runs the node's role.
    role: AbortHandle,
    /// Start of the current freeze of the machine, ms.
    frozen_since: Option<u64>,
}

/// How an incarnation ended by itself.
#[derive(Debug, Clone)]
pub(crate) enum ExitReason {
    Stopped,
    Failed(String),
}

impl Node {
    pub(crate) fn new(
        place: NodeIndex,
        name: String,
        config: config::Node,
        disk: Disk,
        net: Arc<Net>,
        clock: Arc<Clock>,
        random: Seeded,
    ) -> Self {
        let freezes = Vec::new();
        Self {
            place,
            name,
            config,
            disk,
            net,
            clock,
            random,
            process: None,
            was_started: false,
            original: None,
            last_member: None,
            paused_until: 0,
            freezes,
        }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Returns whether the node was never started.
    pub(crate) fn is_spare(&self) -> bool {
        !self.was_started
    }

    /// Returns the running node without its front-end; `None` while it is down.
    pub(crate) fn headless(&self) -> Option<&Arc<HeadlessNode>> {
        self.process.as_ref().map(|process| &process.headless)
    }

    /// Returns the counters of the node's store; `None` while it is down.
    pub(crate) fn stats(&self) -> Option<Stats> {
        self.process.as_ref().map(|process| process.store.stats())
    }

    /// Returns the gate that blocks work of the store, in this incarnation and the next ones. A test uses it
    /// to delay applying committed entries or receiving a snapshot, while votes, heartbeats and syncs go on.
    pub(crate) fn gate(&self) -> &Gate {
        self.disk.gate()
    }

    /// Returns the runtime that tests spawn tasks on; `None` while the node is down.
    pub(crate) fn handle(&self) -> Option<&Handle> {
        self.process.as_ref().map(|process| process.scheduler.runtime.handle())
    }

    /// Gives a spare a copy of the disk of a running node, and its settings but for the address.
    pub(crate) fn become_clone(&mut self, of: &Node) -> Result<(), String> {
        self.disk.copy_from(&of.disk).map_err(|error| format!("copy the disk of {}: {error}", of.name))?;
        let advertise = self.config.advertise.clone();
        self.original = Some((of.name.clone(), config::Node { advertise, ..of.config.clone() }));
        Ok(())
    }

    /// Undoes that, while the node is down.
    pub(crate) fn become_spare(&mut self) {
        self.disk.lose();
        (self.original, self.last_member, self.was_started) = (None, None, false);
    }

    /// Starts the process with the contents of its disk. Returns its former number, if it has set the store
    /// of that aside.
    pub(crate) fn start(&mut self, now: u64) -> Result<Option<NodeId>, String> {
        assert!(self.process.is_none(), "{} is up", self.name);
        self.random.use_on_this_thread();
        let store = self.disk.open(now)?;
        let scheduler = Scheduler::new(&self.random).map_err(|error| error.to_string())?;
        let runtime = &scheduler.runtime;
        self.net.start(self.place);
        let network: Arc<dyn Network> = Arc::new(NodeNetwork(self.net.clone(), self.place));
        let _entered = runtime.enter();
        let origin = Instant::now();
        self.clock.advance_to(now);
        let clock = clock::Clock::of(self.clock.clone());
        let (name, config) =
            self.original.clone().unwrap_or_else(|| (self.name.clone(), self.config.clone()));
        let config = config::Node { dir: Some(self.disk.dir()), ..config };
        let headless = HeadlessNode::new(config, store.clone(), name, network, clock);
        let headless = Arc::new(headless.map_err(|error| format!("{error:#}"))?);
        let is_successor = store.is_successor().map_err(|error| error.to_string())?;
        let abandoned = self.last_member.take_if(|(_, old)| is_successor && *old != store.id());
        let exit_reason = Arc::<Mutex<Option<ExitReason>>>::default();
        let (running, told) = (headless.clone(), exit_reason.clone());
        let role = runtime.spawn(async move {
            let why = running.run_until_failure().await;
            let exit_reason = if why.is::<RestartRequired>() {
                // As in `node::run`; the program then starts again.
                running.stop().await;
                ExitReason::Stopped
            } else {
                ExitReason::Failed(format!("{why:#}"))
            };
            told.lock().get_or_insert(exit_reason);
        });
        let role = role.abort_handle();
        let (links, net, place) = (headless.links().clone(), self.net.clone(), self.place);
        runtime.spawn(async move {
            loop {
                let socket = net.clone().accept(place).await;
                let links = links.clone();
                tokio::spawn(async move { links.accept(socket).await });
            }
        });
        drop(_entered);
        (self.was_started, self.paused_until) = (true, 0);
        self.process = Some(Process {
            scheduler,
            origin,
            began: now,
            store,
            headless,
            exit_reason,
            role,
            frozen_since: None,
        });
        Ok(abandoned.map(|(number, _)| number))
    }

    /// Suspends the machine: the process does not run for `ms`, and its monotonic clock stops.
    pub(crate) fn suspend(&mut self, now: u64, ms: u64) {
        self.paused_until = now + ms;
        if let Some(process) = &mut self.process {
            process.began += ms;
        }
    }

    /// Runs the node and its disk until `now`. Returns how the incarnation ended, if it did.
    pub(crate) fn advance_to(&mut self, now: u64) -> Option<ExitReason> {
        self.clock.advance_to(now);
        let process = self.process.as_mut()?;
        if now < self.paused_until {
            return None;
        }
        if let Some(since) = process.frozen_since.take() {
            process.began += now - since;
            self.clock.freeze(now - since);
            self.freezes.push((since, now));
        }
        self.random.use_on_this_thread();
        let until = process.origin + Duration::from_millis(now - process.began);
        let _span = tracing::info_span!("node", name = self.name, now).entered();
        process.scheduler.runtime.block_on(async {
            let behind = until.saturating_duration_since(Instant::now());
            if behind > Duration::from_millis(1) {
                // The node was paused: all its timers are late at once.
                advance(behind - Duration::from_millis(1)).await;
            }
            sleep_until(until).await;
        });
        let _entered = process.scheduler.runtime.enter();
        self.disk.work(now, &process.store);
        // As in the release build, a panic in any task ends the process.
        panics::take().map(ExitReason::Failed).or_else(|| process.exit_reason.lock().clone())
    }

    /// Freezes the machine until then, as in a live migration of a virtual one: for the node no time passes.
    pub(crate) fn freeze(&mut self, now: u64, until: u64) {
        if let Some(process) = &mut self.process {
            process.frozen_since.get_or_insert(now);
            self.paused_until = until.max(self.paused_until);
        }
    }

    /// Asks the node to stop; it runs until it has stopped.
    pub(crate) fn request_stop(&self) {
        let Some(process) = &self.process else { return };
        let (headless, exit_reason) = (process.headless.clone(), process.exit_reason.clone());
        // As in `node::run`: a stopping node has no role.
        process.role.abort();
        process.scheduler.runtime.spawn(async move {
            headless.stop().await;
            *exit_reason.lock() = Some(ExitReason::Stopped);
        });
    }

    /// Ends the incarnation: all tasks are gone at once, and the disk keeps what survives the crash.
    pub(crate) fn crash(&mut self, now: u64, crash: Crash) -> Result<(), String> {
        let Some(process) = self.process.take() else { return Ok(()) };
        self.net.stop(self.place, crash == Crash::Unpowered);
        let Process { scheduler, store, headless, .. } = process;
        self.last_member =
            headless.links().identity().node.map(|number| (number, store.id())).or(self.last_member);
        self.random.use_on_this_thread();
        drop(headless);
        scheduler.shut_down();
        self.disk
            .crash(now, &store, crash)
            .map_err(|error| format!("copy the disk of {}: {error}", self.name))?;
        drop(store);
        self.disk.remove_old_incarnations();
        Ok(())
    }
}
