//! All Raft groups of a node: starts, stops and wipes them, and fails over from dead leaders.

use std::{
    any::Any,
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    thread::available_parallelism,
    time::Duration,
};

use futures_util::future::join_all;
use openraft::SnapshotPolicy;
use parking_lot::Mutex;
use quoring_api::{
    error::Error,
    ids::{GroupId, NodeId},
};
use raft_store::{Chunk, Machine, Store, StoreError};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout_at},
};

pub use super::proposer::timer::TimerKind;
use super::{
    early::Announcer,
    election::{failover, heartbeat::Heartbeats, ticker},
    group::{Group, GroupContext, Groups, Liveness as _},
    leadership_check::LeadershipChecks,
    machine::{AnyMachine, Attachment, Rules},
    proposer::timer::TimerQueue,
    replication::{
        ahead::{Inbox, Outbox},
        pace::SentAppends,
        sender::Transport,
        signals::Signals,
    },
    room::Intake,
    snapshot::{incoming::IncomingSnapshots, served_states::ServedStates, throttle::SnapshotThrottle},
    types::Raft,
};
use crate::{
    cluster::peer::Links,
    runtime::{
        clock::Clock,
        distance::LONGEST_ROUND_TRIP,
        tasks::{spawn, spawn_blocking},
    },
};

/// The most reads of rows that wait for the disk at once. An SSD needs many to reach its rate.
const MAX_DISK_READS: usize = 16;

/// openraft's timeout for a vote request, and for a new leader's flush of its log, milliseconds. A voter
/// syncs its vote before it answers, so a group whose disks are slower than this elects nobody.
const VOTE_TIMEOUT_MS: u64 = 2_000;

/// Timeout of the append that a new leader sends to a replica that is not following it yet, milliseconds.
const FIRST_APPEND_TIMEOUT_MS: u64 = 200 + LONGEST_ROUND_TRIP.as_millis() as u64;

/// openraft's lease, milliseconds: effectively infinite. With a shorter one, openraft would reject the writes
/// of a leader that has sent nothing for that long, even if it is only idle. [`super::election`] decides when
/// a replica may campaign against a leader.
const OPENRAFT_LEASE_MS: u64 = 365 * 24 * 3600 * 1000;

/// openraft's timeout for sending and installing a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

/// Maximum number of groups that are remembered as missed; then all are forgotten, and noticed anew.
const MAX_MISSED_GROUPS: usize = 1024;

/// A replica and the number of its acknowledgements at some moment: see [`Host::wipe_target`].
pub struct WipeTarget {
    group: Arc<Group>,
    acks: u64,
}

/// Parts that groups need to run, and that exist only once the node is connected.
#[derive(Clone)]
struct Connected {
    links: Arc<Links>,
    leadership_checks: Arc<LeadershipChecks>,
    timers: Arc<TimerQueue>,
}

/// The groups of a node.
pub struct Host {
    store: Store,
    clock: Arc<Clock>,
    pub(super) heartbeats: Arc<Heartbeats>,
    connected: OnceLock<Connected>,
    pub(super) groups: Arc<Groups>,
    /// Held while a group starts, stops or is wiped: a group that is being removed must not start again.
    lifecycle: tokio::sync::Mutex<()>,
    pub(super) incoming_snapshots: IncomingSnapshots,
    /// The groups that have given up their states, and when a leader last offered a new one (`refill.rs`).
    pub(super) refills: Mutex<BTreeMap<GroupId, Instant>>,
    pub(crate) throttle: Arc<SnapshotThrottle>,
    /// Held while a copy is read as evidence (`copies.rs`).
    pub(super) copy_turn: tokio::sync::Mutex<()>,
    sent_appends: SentAppends,
    outbox: Outbox,
    pub(super) inbox: Inbox,
    pub(super) intake: Mutex<Intake>,
    pub(super) served_states: Arc<ServedStates>,
    attachment: OnceLock<Box<dyn Attachment>>,
    /// Groups that other members have called here in vain, up to [`MAX_MISSED_GROUPS`].
    missed: Mutex<BTreeSet<GroupId>>,
    /// Permits for [scans](Host::scan_permit).
    scan_permits: Arc<Semaphore>,
    /// Permits for [reads from the disk](Host::disk_read_permit).
    disk_read_permits: Arc<Semaphore>,
    /// The state is about to be discarded (`rebuild.rs`).
    pub(super) is_rebuilding: AtomicBool,
    /// No more groups may start.
    closed: AtomicBool,
}

impl Host {
    /// Creates a host without groups. Its groups take their timestamps from `clock`.
    pub fn new(store: Store, clock: Arc<Clock>) -> Arc<Self> {
        let incoming_snapshots = IncomingSnapshots::new(store.clone());
        Arc::new(Self {
            store,
            clock,
            heartbeats: Arc::default(),
            connected: OnceLock::new(),
            groups: Arc::default(),
            lifecycle: tokio::sync::Mutex::default(),
            incoming_snapshots,
            refills: Mutex::default(),
            throttle: Arc::default(),
            copy_turn: tokio::sync::Mutex::default(),
            sent_appends: SentAppends::default(),
            outbox: Outbox::default(),
            inbox: Inbox::default(),
            intake: Mutex::default(),
            served_states: Arc::default(),
            attachment: OnceLock::new(),
            missed: Mutex::default(),
            disk_read_permits: Arc::new(Semaphore::new(MAX_DISK_READS)),
            scan_permits: Arc::new(Semaphore::new(available_parallelism().map_or(2, usize::from).max(2))),
            is_rebuilding: AtomicBool::new(false),
            closed: AtomicBool::new(false),
        })
    }

    /// Sets the connections over which the groups communicate, and the kind of their timer. Call it once,
    /// before the first group starts.
    pub fn connect(self: &Arc<Self>, links: Arc<Links>, timer: TimerKind) {
        // Set after `new`, because the links' handler needs the host, and the host needs the links.
        let leadership_checks = LeadershipChecks::new(self.store.clone(), links.clone());
        let timers = Arc::new(TimerQueue::start(timer));
        let connected = Connected { links: links.clone(), leadership_checks, timers };
        assert!(self.connected.set(connected).is_ok(), "connected once");
        spawn(ticker::run(Arc::downgrade(&self.groups), links, self.heartbeats.clone()));
    }

    pub(super) fn links(&self) -> Option<&Arc<Links>> {
        self.connected.get().map(|connected| &connected.links)
    }

    /// Returns the store of the groups.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns what the layer above keeps for all groups here. The first call creates it.
    pub(crate) fn attachment<A: Attachment + Default>(&self) -> &A {
        let attachment: &dyn Any = &**self.attachment.get_or_init(|| Box::new(A::default()));
        attachment.downcast_ref().expect("only one type is ever attached to a host")
    }

    /// Starts the read of a chunk once this node's rate for all snapshots allows it.
    pub(crate) async fn throttled(
        &self,
        read: impl Future<Output = Result<Chunk, StoreError>>,
    ) -> Result<Chunk, StoreError> {
        self.throttle.wait().await;
        self.charged(read).await
    }

    /// Reads a chunk whose turn has come, and charges it to that rate.
    pub(super) async fn charged(
        &self,
        read: impl Future<Output = Result<Chunk, StoreError>>,
    ) -> Result<Chunk, StoreError> {
        let began = Instant::now();
        let chunk = read.await?;
        self.throttle.charge(chunk.body.len());
        self.throttle.sent(began.elapsed());
        Ok(chunk)
    }

    /// Returns whether a majority of a group waits for the replica on this node.
    pub(crate) fn is_awaited_here(&self, group: GroupId) -> bool {
        let me = self.links().and_then(|links| links.identity().node);
        me.is_some_and(|me| self.throttle.is_awaited(group, me))
    }

    /// Returns whether the disk of another member of a group here is full.
    pub(crate) fn is_disk_full(&self, node: NodeId) -> bool {
        self.heartbeats.is_disk_full(node)
    }

    /// Returns the most room beyond the reserve that was not enough for a snapshot.
    pub(crate) fn needed_bytes(&self) -> u64 {
        self.incoming_snapshots.needed_bytes()
    }

    /// Returns the clock of the node.
    pub fn clock(&self) -> &Arc<Clock> {
        &self.clock
    }

    /// Returns a group that runs on this node.
    pub fn get(&self, id: GroupId) -> Option<Arc<Group>> {
        self.groups.read().get(&id).cloned()
    }

    /// Returns all groups that run on this node.
    pub fn all(&self) -> Vec<Arc<Group>> {
        self.groups.read().values().cloned().collect()
    }

    /// Waits for a permit to scan a group's state on a thread for blocking work. There are as many permits as
    /// processors, and at least two: with more, scans would take processor time from heartbeats, and be no
    /// faster.
    pub async fn scan_permit(&self, deadline: Instant) -> Result<OwnedSemaphorePermit, Error> {
        match timeout_at(deadline, self.scan_permits.clone().acquire_owned()).await {
            Ok(Ok(place)) => Ok(place),
            _ => Err(Error::Busy("scans of this node".into())),
        }
    }

    /// Waits for a permit to read one row from the disk on a thread for blocking work.
    pub(crate) async fn disk_read_permit(&self, deadline: Instant) -> Result<OwnedSemaphorePermit, Error> {
        match timeout_at(deadline, self.disk_read_permits.clone().acquire_owned()).await {
            Ok(Ok(place)) => Ok(place),
            _ => Err(Error::Busy("reads from the disk of this node".into())),
        }
    }

    /// Returns whether another member has called a group since it was last started here, or before.
    pub fn is_missed(&self, id: GroupId) -> bool {
        self.missed.lock().contains(&id)
    }

    pub(super) fn record_missed(&self, id: GroupId) {
        let mut missed = self.missed.lock();
        if missed.len() >= MAX_MISSED_GROUPS {
            missed.clear();
        }
        missed.insert(id);
    }

    /// Starts a group, or returns it if it is running already.
    pub(crate) async fn start_group(
        &self,
        id: GroupId,
        me: NodeId,
        machine: Box<dyn Machine>,
        rules: Box<dyn Rules>,
    ) -> Result<Arc<Group>, Error> {
        let _guard = self.lifecycle.lock().await;
        if let Some(group) = self.get(id) {
            return Ok(group);
        }
        let failed = |error: &dyn std::fmt::Display| Error::Unavailable(format!("start group {id}: {error}"));
        if self.closed.load(Ordering::Relaxed) {
            return Err(failed(&"all groups here are stopped"));
        }
        if self.store.needs_snapshot(id.0) {
            return Err(failed(&"its state has not arrived from another replica yet"));
        }
        let connected = self.connected.get().ok_or_else(|| failed(&"the node is not connected yet"))?;
        let Connected { links, leadership_checks, timers } = connected.clone();
        let signals = Signals {
            sent_appends: self.sent_appends.clone(),
            outbox: self.outbox.clone(),
            ..Signals::default()
        };
        let throttle = self.throttle.clone();
        let transport = Transport { group: id, links: links.clone(), throttle, signals: signals.clone() };
        let machine = AnyMachine(machine);
        let machine = self.store.machine(id.0, machine).map_err(|error| failed(&error))?;
        let config = Arc::new(config(id).validate().map_err(|error| failed(&error))?);
        let rules: Arc<dyn Rules> = rules.into();
        let announcer = Announcer::new(id, me, self.store.reader(id.0), rules.clone());
        let log = announcer.observe(self.store.log(id.0).deferring_commands());
        let raft = Raft::new(me.0, config, transport, log, machine).await.map_err(|error| failed(&error))?;
        self.heartbeats.set_me(me);
        let (store, clock, liveness) = (self.store.clone(), self.clock.clone(), self.heartbeats.clone());
        let context = GroupContext { store, clock, links, leadership_checks, liveness, timers, announcer };
        let group = Arc::new(Group::new(id, me, raft, rules, context, signals));
        {
            // Checked under the lock that `shutdown` holds while it takes out the groups to stop.
            let mut groups = self.groups.write();
            if !self.closed.load(Ordering::Relaxed) {
                groups.insert(id, group.clone());
                self.missed.lock().remove(&id);
                self.refills.lock().remove(&id);
                return Ok(group);
            }
        }
        group.stop().await;
        Err(failed(&"all groups here are stopped"))
    }

    /// Stops a group; its data stays on disk. On return, it can be started again.
    pub async fn stop(&self, id: GroupId) {
        self.while_stopped(id, async {}).await;
    }

    /// Stops a group, and does some work before any group can start again.
    pub(crate) async fn while_stopped<T>(&self, id: GroupId, work: impl Future<Output = T>) -> T {
        let _guard = self.lifecycle.lock().await;
        self.stop_raft(id).await;
        // Also if the group did not run: an earlier call may have been cancelled here.
        self.store.machine_dropped(id.0).await;
        work.await
    }

    /// The group's state machine may still apply entries afterwards.
    async fn stop_raft(&self, id: GroupId) {
        let group = self.groups.write().remove(&id);
        if let Some(group) = group {
            group.stop().await;
        }
    }

    /// Records how much a replica on this node has acknowledged so far, for [`Host::wipe`].
    pub fn wipe_target(&self, id: GroupId) -> Option<WipeTarget> {
        let group = self.get(id)?;
        let acks = group.follower.acks.count();
        Some(WipeTarget { group, acks })
    }

    /// Stops a group and removes its data, except its vote and the id of its last log entry: a replica that
    /// comes back here later is the same voter (`consensus::election::votes`). Returns whether it did. If the
    /// replica has acknowledged anything to a leader since `target` was taken, the group may need it, and the
    /// replica keeps running.
    ///
    /// What counts is the number of acknowledgements, not the log's last index: an acknowledgement that adds
    /// no entry (a probe that finds what the replica has) also tells a leader that the replica has all
    /// entries up to there.
    pub async fn wipe(&self, target: &WipeTarget) -> Result<bool, Error> {
        let id = target.group.id;
        let _guard = self.lifecycle.lock().await;
        let runs = self.get(id).is_some_and(|group| Arc::ptr_eq(&group, &target.group));
        // From here on the replica acknowledges nothing.
        if !runs || !target.group.follower.acks.close(target.acks) {
            return Ok(false);
        }
        self.remove(id).await.map(|()| true)
    }

    /// Like [`Host::wipe`], for a group that will never serve again. It need not run.
    pub async fn discard(&self, id: GroupId) -> Result<(), Error> {
        let _guard = self.lifecycle.lock().await;
        self.remove(id).await
    }

    async fn remove(&self, id: GroupId) -> Result<(), Error> {
        // The store rejects the state machine of a dropped replica, so there is no need to wait for it.
        self.stop_raft(id).await;
        let store = self.store.clone();
        let wiped = spawn_blocking(move || store.drop_group(id.0)).await;
        wiped
            .map_err(|error| Error::Unavailable(error.to_string()))?
            .map_err(|error| Error::Unavailable(error.to_string()))
    }

    /// Refreshes a replica's staleness in the background, after a stale read.
    pub fn refresh_staleness(&self, group: &Arc<Group>) {
        let Some(leader) = group.leader() else { return };
        let asked = self.clock.moment();
        if group.staleness.begin(Instant::now()) {
            let group = group.clone();
            spawn(async move {
                group.staleness.answered(asked, group.request_read_index(leader).await);
            });
        }
    }

    /// Campaigns at once in every group that a dead process led. This is called only for processes that are
    /// known to be gone; silent nodes are left to `consensus::election`.
    pub fn fail_over_from(&self, dead_leader: NodeId) {
        for group in self.all() {
            let status = group.status();
            if status.leader == Some(dead_leader) && status.voters.contains(&group.me) {
                spawn(failover::run(group, dead_leader));
            }
        }
    }

    /// Campaigns in a group that was created by a split, or forced, until it has a leader.
    pub fn campaign(&self, group: Arc<Group>) {
        spawn(failover::campaign_until_led(group));
    }

    /// Transfers every leadership to another node, waiting at most until the deadline.
    pub async fn transfer_leaderships(&self, deadline: Instant) {
        let lives = |node| self.links().is_some_and(|links| !links.is_down(node));
        join_all(self.all().iter().map(|group| group.transfer_leadership(lives, deadline))).await;
    }

    /// Stops every group, and lets no more start.
    pub async fn shutdown(&self) {
        let groups: Vec<_> = {
            let mut groups = self.groups.write();
            self.closed.store(true, Ordering::Relaxed);
            std::mem::take(&mut *groups).into_values().collect()
        };
        join_all(groups.iter().map(|group| group.stop())).await;
        if let Some(attachment) = self.attachment.get() {
            attachment.release();
        }
    }
}

fn config(id: GroupId) -> openraft::Config {
    openraft::Config {
        cluster_name: format!("group-{id}"),
        // Liveness and elections are handled per pair of nodes, not per group (`super::election`).
        enable_tick: false,
        enable_heartbeat: false,
        enable_elect: false,
        enable_pre_vote: Some(false),
        heartbeat_interval: FIRST_APPEND_TIMEOUT_MS,
        election_timeout_min: VOTE_TIMEOUT_MS,
        election_timeout_max: OPENRAFT_LEASE_MS,
        max_payload_entries: 256,
        // Logs are compacted by `Host::compact`, which flushes once for all groups.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        install_snapshot_timeout: u64::try_from(SNAPSHOT_TIMEOUT.as_millis()).unwrap_or(u64::MAX),
        // A restarted replica's applied state may be older than the state it served before.
        enable_leader_restore: Some(false),
        backoff: raft_store::version::backoff("50ms 100ms 200ms ...1s"),
        ..openraft::Config::default()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quoring_api::{
        format::ClusterVersion,
        ids::{Incarnation, StoreId},
    };
    use raft_store::{
        Fatal, Gate, Options, Stage, Txn, View,
        types::{Node, Replies},
    };
    use tokio::time::timeout;

    use super::*;
    use crate::cluster::peer::{Conn, Handler, Identity, Reply};

    struct Alone;

    impl Handler for Alone {
        fn dispatch(&self, _: &Arc<Conn>, _: u8, _: Bytes, _: Reply) {}
    }

    /// A machine without a state, and its rules.
    struct Idle;

    impl Machine for Idle {
        fn apply(&mut self, _: &mut Txn<'_>, _: &Bytes, _: bool) -> Result<Replies, Fatal> {
            Ok(Replies(Vec::new()))
        }

        fn reload(&mut self, _: &View) -> Result<(), Fatal> {
            Ok(())
        }
    }

    impl Rules for Idle {
        fn admit(&self, _: &[u8], _: ClusterVersion) -> Result<(), Error> {
            Ok(())
        }

        fn confirm_every_ms(&self) -> Option<u64> {
            None
        }
    }

    impl Host {
        /// Starts a group whose machine has no state.
        pub(in crate::cluster::consensus) async fn start_idle(&self, me: u64) -> Arc<Group> {
            self.start_group(GroupId::COORDINATOR, NodeId(me), Box::new(Idle), Box::new(Idle)).await.unwrap()
        }

        /// Returns the host of node 1, which has no peers.
        pub(in crate::cluster) fn alone(options: Options) -> Arc<Self> {
            let store = Store::open(options).unwrap();
            let (id, incarnation) = (StoreId(store.id()), Incarnation { id: 1, durable_seq: 1 });
            let me = Identity { cluster: None, node: Some(NodeId(1)), store: id, incarnation };
            let host = Host::new(store, Clock::system());
            host.connect(
                Links::over(
                    crate::cluster::peer::Transport::Tcp { tls: None, secret: None },
                    String::new(),
                    me,
                    Arc::new(Alone),
                    Arc::new(|| 0),
                )
                .0,
                TimerKind::Tokio,
            );
            host
        }
    }

    /// Otherwise a coordinator that is restarted before the bootstrap could exit.
    #[tokio::test]
    async fn a_stopped_group_starts_again_although_its_machine_was_busy() {
        let (id, gate) = (GroupId::COORDINATOR, Gate::default());
        let host = Host::alone(Options { gate: Some(gate.clone()), ..Options::in_memory() });
        let start = || host.start_group(id, NodeId(1), Box::new(Idle), Box::new(Idle));
        let group = start().await.unwrap();
        gate.hold(Stage::Apply, id.0);
        let me = Node { addr: "h:1".into(), store: host.store().id() };
        group.initialize([(NodeId(1), me)].into()).await.unwrap();
        let wait = group.raft.wait(Some(Duration::from_secs(60)));
        wait.metrics(|metrics| metrics.local_committed.is_some(), "it commits").await.unwrap();

        let restart = async || {
            host.stop(id).await;
            start().await.map(drop)
        };
        // The second attempt follows a cancelled one.
        for _ in 0..2 {
            let early = timeout(Duration::from_millis(200), restart()).await;
            assert!(early.is_err(), "{early:?}");
        }
        gate.release_all();
        restart().await.unwrap();
    }
}
