//! A node: the only place that constructs the parts. It opens the store, starts the groups, the connections
//! and the HTTP gateway, plays its role, and stops all of it in order.

mod auth;
mod background;
pub mod backup;
mod certificates;
mod comparisons;
mod coordinator;
mod dispatch;
mod events;
mod forwarded;
pub mod headless;
mod identity;
mod monitoring;
mod node_info;
mod not_ready;
mod peers;
mod recovery;
mod restart;
mod roles;
mod start_check;
pub(crate) mod start_files;
mod state;
mod storage;
mod worker;

use std::{
    future::pending,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock, atomic::Ordering},
    time::Duration,
};

use anyhow::Context;
pub use quoring_api::secret::LOCAL_TOKEN_FILE;
use quoring_api::{format::SUPPORTED, ids::GroupId};
use quoring_core::config;
use raft_store::Store;
use tokio::{
    net::TcpListener,
    signal::unix::{Signal, SignalKind, signal},
    sync::{mpsc, watch},
    task::JoinHandle,
    time::{Instant, timeout},
};

pub use self::storage::corruption::RestartRequired;
use self::{
    coordinator::state::Coordinator,
    dispatch::Dispatcher,
    events::file::{EVENTS_FILE, EventFile, NEW_EVENTS_FILE},
    monitoring::state::Monitor,
    node_info::LocalNode,
    peers::{dns, foreign::ForeignCheck, rollback},
    roles::Roles,
    start_files::{Reconfigure, StartFiles},
    state::Node,
    storage::{corruption, custody, descriptors::Descriptors, maintenance, replacement},
    worker::state::Worker,
};
use crate::{
    cluster::{
        consensus::host::{Host, TimerKind},
        migrate,
        peer::{Identity, Links, Transport},
        replica::LocalShards,
        router::Router,
    },
    http::{self, NodeInfo},
    runtime::{
        authenticator::Authenticator,
        clock::Clock,
        key_files,
        memory::budgets,
        metrics::latency,
        tasks::{Tasks, spawn_blocking},
        tls::{SharedSecret, Tls},
        trace,
    },
};

/// Time limit for handing over leaderships when the node stops.
const STOP_TRANSFER_TIMEOUT: Duration = Duration::from_millis(800);

/// Time limit for telling the coordinators that this node is about to stop.
const STOP_NOTICE_TIMEOUT: Duration = Duration::from_millis(250);

/// Forwarded requests get twice this time to finish when the node stops; the streams to other nodes get half
/// of it.
const FORWARD_DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Time limit for cancelled tasks to end. Only one that is blocked in a system call takes any time.
const CANCEL_TIMEOUT: Duration = Duration::from_millis(250);

/// Time limit for sending the event that the node stops, and again for saving it.
const LAST_EVENT_TIMEOUT: Duration = Duration::from_millis(100);

/// Time limit for learning, before the groups start, whether the arguments lead to another cluster.
const FIRST_FOREIGN_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// RocksDB gets a thread for each core, up to this number.
const MAX_ROCKSDB_JOBS: usize = 16;

/// The files beside the store that a node replaces or removes. A new directory must have none of them.
const OWN_FILES: [&str; 11] = [
    "address",
    "address.new",
    "seeds",
    "seeds.new",
    "id.new",
    "audit.pending",
    "audit.pending.new",
    LOCAL_TOKEN_FILE,
    EVENTS_FILE,
    NEW_EVENTS_FILE,
    crate::runtime::backup::inventories::INVENTORIES_DIR,
];

/// What the command line knows about a node, and the released [`config::Node`] has no field for.
#[derive(Default)]
pub(crate) struct Extras {
    /// Further host names that the node answers to.
    pub(crate) allowed_hosts: Vec<String>,
    /// See [`config::ExtendedConfig::chosen`].
    pub(crate) chosen_settings: Vec<&'static str>,
    /// The options of a new cluster.
    pub(crate) options: config::ClusterOptions,
    /// `None` if the next start gets the same settings.
    pub(crate) reconfigure: Option<Reconfigure>,
    pub(crate) log_file: Option<PathBuf>,
    /// The zone of a node that is only a coordinator.
    pub(crate) coordinator_zone: Option<String>,
}

/// Runs a node until it fails or is ordered to stop. `Ok` means a graceful stop. A second order ends the
/// `stop_delay` early. The channel is closed once the shutdown has begun.
pub(crate) async fn run_node(
    config: config::Node,
    mut extras: Extras,
    mut stop_orders: mpsc::Receiver<()>,
) -> anyhow::Result<()> {
    let memory = quoring_api::units::display_size_bytes(budgets::init(None));
    auth::check_config(&config)?;
    // Bind the port first: a node that cannot be reached must not touch its directory.
    let address = SocketAddr::new(config.listen, config.port);
    let listener = TcpListener::bind(address).await.with_context(|| format!("cannot listen on {address}"))?;
    let descriptors = Descriptors::claim()?;
    let prometheus = crate::runtime::metrics::install()?;
    let exporter = trace::export::start(&config.advertise.to_string())?;
    let tls = config.tls.clone().map(|settings| Tls::open(settings, config.advertise.clone())).transpose()?;
    let tasks = Tasks::new("node");
    if let Some(tls) = &tls {
        // Before the store is opened, which may take long: without a listener, SIGHUP ends the process.
        tasks.spawn("reload certificates", certificates::monitor(tls.clone(), signal(SignalKind::hangup())?));
    }
    let secret = config.secret.as_ref().map(SharedSecret::open).transpose()?;
    let hangups = config.audit.as_ref().map(|_| signal(SignalKind::hangup())).transpose()?;
    let store = open_store(&config, &descriptors).await?;
    check_settings(&config, &extras, &store)?;
    check_roles(&config, &store)?;
    // After the store, whose lock also guards the log's journal.
    let audit = open_audit_log(&config, hangups, &tasks)?;
    let name = match &config.worker {
        Some(worker) => identity::worker_id(config.dir.as_deref(), worker.id.as_ref())?.to_string(),
        None => format!("coordinator-{}", config.port),
    };
    let files =
        StartFiles::new(&config, &name, secret.as_ref(), extras.reconfigure.take(), extras.log_file.take());
    let transport = Transport::Tcp { tls: tls.clone(), secret };
    let roles = build(config.clone(), &extras, store, &name, transport, Clock::system(), tasks)?;
    let node = &roles.node;
    auth::start(node, &config)?;
    files.monitor(node);
    let events = config.dir.as_deref().map(|dir| Arc::new(EventFile::open(dir, node.events.clone())));
    events::own::record_start(node, &name);
    let monitor = Monitor::new(config.clone(), tls.clone(), prometheus.clone());
    let (stop_http, http_stopped) = watch::channel(false);
    let info = Arc::new(LocalNode {
        roles: roles.clone(),
        name,
        tls: tls.clone(),
        public_url: config.public_url.clone(),
        allowed_hosts: extras.allowed_hosts,
        caught_up: restart::monitor_catch_up(node.clone()),
        wants_auth: config.settings.auth,
    });
    let observer = http::Observer::new(config.slow_request, exporter.clone());
    let context = http::Context::new(node.router.clone(), info.clone(), prometheus, audit, observer);
    let server = node.tasks.spawn(
        "gateway",
        http::serve(listener, descriptors.connections, tls, context.clone(), stop_requested(http_stopped)),
    );
    tracing::info!(role = ?info.identity().role, name = info.name, %address, %memory, "listening");
    background::start_reports(&roles, &config, monitor, events.clone());

    let failure = tokio::select! {
        error = run_until_failure(&roles) => Some(error),
        () = wait_for_stop(node, &mut stop_orders, config.stop_delay) => None,
    };
    if failure.is_none() {
        stop_orders.close();
    }
    context.begin_shutdown();
    events::own::record_end(node, &info.name, failure.as_ref());
    events::spread::flush(&node.router, &node.events, tokio::time::Instant::now() + LAST_EVENT_TIMEOUT).await;
    if let Some(events) = events {
        // The next start tells a crash by the lack of this event. A disk that has failed must not delay the
        // end.
        let _ = timeout(LAST_EVENT_TIMEOUT, spawn_blocking(move || events.save())).await;
    }
    stop(&roles, stop_http, server).await;
    if let Some(exporter) = exporter {
        exporter.stop().await;
    }
    match failure {
        Some(error) => Err(error),
        None => Ok(()),
    }
}

/// Waits until the shutdown should begin. Load balancers keep sending requests for a while, so the node first
/// reports that it is not ready and keeps serving. It keeps its leaderships meanwhile: without them every
/// request here would take another hop, and they are handed over within a second when the shutdown begins.
async fn wait_for_stop(node: &Node, orders: &mut mpsc::Receiver<()>, delay: Duration) {
    // `None` means that the channel is closed, so no order can come any more.
    if orders.recv().await.is_none() {
        return pending().await;
    }
    if !delay.is_zero() {
        node.lame_duck.store(true, Ordering::Relaxed);
        tracing::info!(?delay, "stop requested: not ready, but serving until the delay ends");
        // Another order ends the wait as well.
        let _ = timeout(delay, orders.recv()).await;
    }
}

async fn stop_requested(mut stop: watch::Receiver<bool>) {
    // An error means that the sender is gone, and the node with it.
    let _ = stop.wait_for(|stop| *stop).await;
}

/// Opens the audit log, if there is one, and again at each SIGHUP.
fn open_audit_log(
    config: &config::Node,
    hangups: Option<Signal>,
    tasks: &Tasks,
) -> anyhow::Result<Option<http::AuditLog>> {
    let (Some(path), Some(mut hangups)) = (&config.audit, hangups) else { return Ok(None) };
    key_files::refuse(path).with_context(|| format!("cannot write the audit log {}", path.display()))?;
    let log = http::AuditLog::open(path, config.dir.as_deref(), config.advertise.to_string()).with_context(
        || format!("the audit log {} must be a writable file in an existing directory", path.display()),
    )?;
    let rotated = log.clone();
    tasks.spawn("reopen the audit log", async move {
        while hangups.recv().await.is_some() {
            rotated.reopen();
        }
    });
    Ok(Some(log))
}

async fn open_store(config: &config::Node, descriptors: &Descriptors) -> anyhow::Result<Store> {
    let bytes = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
    let memory = &config.memory;
    let options = raft_store::Options {
        dir: config.dir.clone(),
        block_cache_bytes: bytes(memory.cache_bytes),
        memtable_bytes: bytes(memory.memtables_bytes - memory.log_memtables_bytes()),
        log_memtable_bytes: bytes(memory.log_memtables_bytes()),
        log_tail_bytes: bytes(memory.queues_bytes - memory.waiting_bytes()),
        queue_bytes: bytes(memory.waiting_bytes()),
        open_files: descriptors.store_files,
        background_jobs: std::thread::available_parallelism().map_or(1, usize::from).min(MAX_ROCKSDB_JOBS),
        reserve_bytes: memory.disk_reserve_bytes,
        on_sync: |time| latency::SYNC.record(time),
        on_apply: |time| latency::APPLY.record(time),
        ..raft_store::Options::default()
    };
    let me = config.advertise.clone();
    let open = move || {
        if let Some(dir) = options.dir.as_deref().filter(|dir| migrate::is_old(dir)) {
            anyhow::bail!("{} {}", dir.display(), migrate::NEEDS_MIGRATION);
        }
        if let Some(dir) = &options.dir {
            raft_store::check_directory(dir, &OWN_FILES)?;
        }
        Ok(replacement::open(options, Some(&me))?)
    };
    spawn_blocking(open).await?
}

/// Refuses a directory that this binary does not support. Tells a coordinator's operator which settings hold.
fn check_settings(config: &config::Node, extras: &Extras, store: &Store) -> anyhow::Result<()> {
    let Some(dir) = &config.dir else { return Ok(()) };
    let refused = || format!("cannot use {}", dir.display());
    let Some(map) = identity::map(store).with_context(refused)? else { return Ok(()) };
    SUPPORTED.check(map.settings.version).with_context(refused)?;
    if config.coordinator.is_some() {
        let own = config::ClusterSettings::from_stored(&config.settings, &extras.options);
        let schedule = map.all_settings().backup_schedule.as_ref().map(|it| it.policy.document());
        if let Some(warning) = crate::runtime::backup::unapplied_schedule(&own, schedule) {
            tracing::warn!("{warning}");
        }
        for difference in own.overridden_by(&map.all_settings().document()) {
            tracing::info!("{difference}");
        }
    }
    Ok(())
}

/// Refuses to start without a role that the directory has replicas for: they are counted on.
fn check_roles(config: &config::Node, store: &Store) -> anyhow::Result<()> {
    let map = identity::map(store)?;
    // A group that never began, and was replaced by another one, has no data.
    let may_have_data = |group: &GroupId| {
        map.as_ref().is_none_or(|map| map.shard(*group).is_some() || map.may_serve(*group, None))
    };
    let (coordinators, mut shards): (Vec<_>, Vec<_>) =
        store.groups().into_iter().map(GroupId).partition(|group| *group == GroupId::COORDINATOR);
    shards.retain(may_have_data);
    let missing = match (&config.coordinator, &config.worker) {
        (None, _) if !coordinators.is_empty() => "coordinator",
        (_, None) if !shards.is_empty() => "worker",
        _ => return Ok(()),
    };
    let dir = config.dir.as_deref().unwrap_or(Path::new("its directory")).display();
    anyhow::bail!(
        "{dir} has the data of a {missing}: start it as one, with quoring {missing} or quoring serve; if it was \
         removed from the cluster as a {missing}, quoring serve discards that data within seconds"
    )
}

/// Constructs a node and starts the tasks that do not depend on its role. `name` is a worker's id.
fn build(
    mut config: config::Node,
    extras: &Extras,
    store: Store,
    name: &str,
    transport: Transport,
    clock: Arc<Clock>,
    tasks: Tasks,
) -> anyhow::Result<Arc<Roles>> {
    let successor_seeds = replacement::prepare(&mut config, &store)?;
    let (own, incarnation) = (identity::store_id(&store), rollback::incarnation(&store));
    let me = Identity { cluster: None, node: None, store: own, incarnation };
    let measured = store.clone();
    let authenticator = Authenticator::new(clock.clone(), config.admits_only_proven_peers());
    let host = Host::new(store, clock);
    let dispatcher = Arc::new(Dispatcher::default());
    let own_durable_seq = Arc::new(move || measured.durable_seq());
    let is_simulated = matches!(transport, Transport::Simulated(_));
    let timer = if is_simulated { TimerKind::Tokio } else { TimerKind::Kernel };
    let own_addr = config.advertise.to_string();
    let (links, gone) = Links::over(transport, own_addr, me, dispatcher.clone(), own_durable_seq);
    host.connect(links.clone(), timer);
    let router = Router::new(host.clone(), links.clone(), dispatcher.clone());
    let node = Arc::new(Node::new(
        host,
        links,
        router,
        authenticator,
        config.advertise.clone(),
        config.dir.clone(),
        tasks,
    ));
    let coordinator = config.coordinator.as_ref();
    let coordinator = coordinator
        .map(|role| {
            let peers = config.dns.is_none().then(|| role.peers.clone());
            let settings = config::ClusterSettings::from_stored(&config.settings, &extras.options);
            Coordinator::new(node.clone(), settings, extras.chosen_settings.clone(), config.restore, peers)
        })
        .transpose()?;
    let worker = config.worker.as_ref().map(|role| {
        let id = name.parse().context("the worker's id")?;
        anyhow::Ok(Worker::new(node.clone(), id, role.clone(), coordinator.clone()))
    });
    let (worker, dns) = (worker.transpose()?, config.dns.clone());
    let roles = Arc::new(Roles { node: node.clone(), coordinator, worker, dns, monitor: OnceLock::new() });
    rollback::restore(&node)?;
    custody::guard_snapshots(&node);
    dispatcher.connect(&roles);
    background::start(&roles, &config, gone, successor_seeds);
    if let Some(role) = &roles.coordinator {
        let zone = config.worker.as_ref().map_or(&extras.coordinator_zone, |worker| &worker.zone);
        role.tasks.spawn("announce the zone", coordinator::zone::announce(node, zone.clone()));
    }
    Ok(roles)
}

/// Runs the node's roles. Returns why the node cannot continue.
async fn run_until_failure(roles: &Arc<Roles>) -> anyhow::Error {
    let node = &roles.node;
    tokio::select! {
        result = run_roles(roles) => result.err().unwrap_or_else(|| anyhow::anyhow!("the node's role ended")),
        why = maintenance::wait_for_failure(node) => why,
        why = node.links.unsupported() => why.into(),
        why = auth::renew_token_ttl(node) => why,
        restart = corruption::wait_until_discarded(node) => restart.into(),
    }
}

/// Runs the node's roles. Returns only if one of them fails.
async fn run_roles(roles: &Arc<Roles>) -> anyhow::Result<()> {
    let node = &roles.node;
    node.router.set_seeds(roles.seeds());
    let mut foreign = ForeignCheck::default();
    resume(roles, &mut foreign).await?;
    node.tasks.spawn("check for another cluster", foreign.run(roles.clone()));
    if node.links.rolled_back_from().is_some() {
        return pending().await;
    }
    dns::find_peers(roles).await?;
    let coordinator = async {
        match &roles.coordinator {
            Some(coordinator) => coordinator::run(coordinator.clone()).await,
            None => Ok(()),
        }
    };
    let worker = async {
        if let Some(worker) = &roles.worker {
            worker::run(worker.clone()).await;
        }
        Ok(())
    };
    tokio::try_join!(coordinator, worker)?;
    pending().await
}

/// Restores what a member of a cluster knew before its restart, and has its store checked by its peers.
async fn resume(roles: &Roles, foreign: &mut ForeignCheck) -> anyhow::Result<()> {
    let node = &roles.node;
    let Some(member) = identity::member(node.host.store())? else { return Ok(()) };
    node.is_greeting.store(true, Ordering::Relaxed);
    node.set_member(member.node, member.cluster)?;
    node.restore_map()?;
    // A member does not wait for DNS, so the check may not end.
    let foreign = timeout(FIRST_FOREIGN_CHECK_TIMEOUT, foreign.once(roles));
    let _ = tokio::join!(rollback::check_with_peers(node, roles.seeds()), foreign);
    node.is_greeting.store(false, Ordering::Relaxed);
    Ok(())
}

/// Stops the node in order:
/// 1. hand over leaderships while requests still arrive and are forwarded in both directions, and while the
///    HTTP gateway sends its clients elsewhere;
/// 2. accept no more connections, and answer the requests on the open ones;
/// 3. stop the groups, then close the store;
/// 4. cancel the tasks that are left.
async fn stop(roles: &Roles, stop_http: watch::Sender<bool>, server: JoinHandle<Option<()>>) {
    let node = &roles.node;
    node.stopping.store(true, Ordering::Relaxed);
    if let Some(group) = node.coordinator_group().filter(|_| roles.worker.is_some()) {
        // First, because the next leader of the coordinators is the one to notify.
        let lives = |peer| !node.links.is_down(peer);
        group.transfer_leadership(lives, Instant::now() + STOP_TRANSFER_TIMEOUT).await;
    }
    // Before the shards' leaderships, so that the coordinators order none back to this node.
    if roles.worker.is_some() {
        let _ = timeout(STOP_NOTICE_TIMEOUT, worker::heartbeat::send_heartbeat(node)).await;
    }
    node.host.transfer_leaderships(Instant::now() + STOP_TRANSFER_TIMEOUT).await;
    stop_http.send_replace(true);
    // The gateway ends within its own time limit. A panic in it must not keep the store from closing.
    let _ = timeout(http::DRAIN_TIMEOUT + FORWARD_DRAIN_TIMEOUT, server).await;
    // Hand over the leaderships that this node has gained since.
    node.host.transfer_leaderships(Instant::now() + STOP_TRANSFER_TIMEOUT).await;
    // A node that still takes this one for a leader tries another one, provided the request cannot have had
    // any effect.
    node.forwarded.reject_new();
    LocalShards::of(&node.host).stopping.cancel();
    node.forwarded.drained(Instant::now() + FORWARD_DRAIN_TIMEOUT * 2).await;
    node.host.shutdown().await;
    node.links.drain(Instant::now() + FORWARD_DRAIN_TIMEOUT / 2).await;
    node.links.close();
    let (store, heard) = (node.host.store().clone(), node.links.reported_seqs());
    let closed = spawn_blocking(move || {
        // A store that has failed stores nothing any more.
        let _ = identity::set_reported_seqs(&store, &heard);
        store.shutdown()
    });
    if let Ok(Err(error)) = closed.await {
        tracing::error!(%error, "close the store");
    }
    // Tasks are cancelled last. The steps above need them: the gateway answers, maps are installed, and
    // leaders are replaced meanwhile. Some must also not be dropped in mid-step while the store is open. A
    // wipe stops a group and then drops its data, a fence stops all groups and then records why, and a map is
    // stored under a lock that keeps an older one from overtaking it. Now no group runs, no peer is
    // connected, and the store takes no write, so no such step could go on. Files are replaced on blocking
    // threads, which are not cancelled, and another node takes over a backup.
    let _ = timeout(CANCEL_TIMEOUT, roles.cancel_tasks()).await;
    tracing::info!("stopped");
}

#[cfg(not(test))]
pub use crate::released::settings::run;
