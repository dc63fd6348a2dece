//! Dispatches the calls of other nodes: Raft's messages go to their groups, all other calls are answered
//! here.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quoring_api::{error::Error, format::SUPPORTED};
use quoring_core::{config::WithOptions, coordinator::recovery::steps::Force, ring::map::ClusterMap};
use tokio::time::{Instant, timeout_at};

use super::{
    auth, backup,
    coordinator::{bootstrap, membership, service},
    monitoring::{load, reports},
    peers::{clones, dns, fitness},
    recovery::survivor,
    roles::Roles,
    state::Node,
    storage::custody,
    worker::{
        digests, full_disk,
        jobs::{names, preparation},
        merges,
        replicas::{any_replica, replica, transfer_leadership},
    },
};
use crate::{
    cluster::{
        consensus::{
            early::{NOTICE, Notice},
            host::Host,
        },
        peer::{Conn, ConnectionClass, Handler, Identity, Peer, Reply},
        replica::{describe_copy, local, news},
        router::LocalService,
        rpc::{
            self, EncodedCall, Rpc as _,
            auth::PrepareAuth,
            backup::{
                ComparePin, EndHolds, Mark, ReadPin, ReadPinPart, ReleasePins, RenewPins, TryDestination,
                TryWithoutPruning,
            },
            coordinator::{Admit, GetBootstrapState, RequestPromise},
            deltas::{GetPinned, MarkChanges, ReadInheritance, SummarizePin},
            load::{ReadBusyTime, ReadCounters, SampleRequests},
            merge::{FillTarget, FreezeSource, FreezeWithFloor, StartTarget, WeighSource},
            monitoring::{AddEvents, ListEvents, ReadDebugReport, ReadHistory, ReadReport, ReadRoundTrips},
            names::{PrepareIndex, ReadIndexes},
            node::{
                AnnounceUrl, ClockReading, FindOriginal, GetMap, InstallMap, Introduce, ReadClock,
                ReadFitness, Relay, RequestJoin,
            },
            recovery::{DiscardLog, GiveUp, Inspect, Reach},
            settings::GetSupported,
            shard::{
                self, FindSplitPoint, MeasureShard, NeedsReplica, ReportFullReplicas, ResetTime, ShardQuery,
                TransferLeadership,
            },
            verify::{DescribeCopy, FenceReplica, HashReplica, PinReplicas, ReadCopy},
            watch::AwaitNews,
        },
    },
    runtime::trace::{Phase, Scope, Timeline, Timer},
};

/// Connects incoming calls to the node. The node needs the connections, so they are made first and the node
/// is set later; calls before that are rejected without effect. Holds weak references: the host and the node
/// own the connections, which own this.
#[derive(Default)]
pub(super) struct Dispatcher {
    host: OnceLock<Weak<Host>>,
    roles: OnceLock<Weak<Roles>>,
}

impl Dispatcher {
    pub(super) fn connect(&self, roles: &Arc<Roles>) {
        // Set once, right after the node is made.
        let _ = self.host.set(Arc::downgrade(&roles.node.host));
        let _ = self.roles.set(Arc::downgrade(roles));
    }

    fn roles(&self) -> Option<Arc<Roles>> {
        self.roles.get().and_then(Weak::upgrade)
    }
}

impl Handler for Dispatcher {
    fn dispatch(&self, from: &Arc<Conn>, method: u8, body: Bytes, mut reply: Reply) {
        if Host::handles(method) {
            match self.host.get().and_then(Weak::upgrade) {
                Some(host) => host.dispatch(from, method, body, reply),
                None => reply.busy(),
            }
            return;
        }
        let Some(roles) = self.roles() else { return reply.busy() };
        if method == NOTICE {
            let Some(notice) = Notice::decode(&body) else { return };
            let leader = from.clone();
            tokio::spawn(async move { roles.node.router.answer_early(leader, notice).await });
            reply.send(Bytes::new());
        } else if matches!(method, shard::TIMED_WRITE | shard::TIMED_RELAYED_WRITE | shard::TIMED_QUERY) {
            tokio::spawn(async move {
                let answer = handle_timed(&roles, method, body, &mut reply).await;
                reply.send(answer);
            });
        } else {
            tokio::spawn(async move {
                let result = handle(&roles, method, body, &mut reply).await;
                reply.send(rpc::encode_result(result));
            });
        }
    }

    fn is_clone(&self, peer: &Identity, is_at_home: bool) -> BoxFuture<'static, bool> {
        let roles = self.roles();
        let request = FindOriginal { store: peer.store, incarnation: peer.incarnation, is_at_home };
        Box::pin(async move {
            match roles {
                Some(roles) => clones::is_clone(&roles.node, request).await,
                None => false,
            }
        })
    }
}

async fn handle_timed(roles: &Roles, method: u8, body: Bytes, reply: &mut Reply) -> Bytes {
    let timer = Timer::new(Timeline::new(Phase::Hop, Instant::now(), false).into());
    let result = Scope::forwarded(timer.clone()).run(handle(roles, method, body, reply)).await;
    let mut timeline = timer.lock();
    timeline.enter(Phase::Hop, Instant::now());
    shard::encode_timed(timeline.totals(), result)
}

async fn handle(roles: &Roles, method: u8, body: Bytes, reply: &mut Reply) -> Result<Bytes, Error> {
    let node = &roles.node;
    match method {
        shard::WRITE | shard::TIMED_WRITE => {
            let _forwarded = node.forwarded.begin()?;
            let (group, deadline, command) = shard::decode_write(body)?;
            let caller = || node.router.has_early_answers().then(|| reply.call());
            local::write_for(node.router.replica(group, node.epoch())?, command, caller, deadline).await
        }
        shard::RELAYED_WRITE | shard::TIMED_RELAYED_WRITE => {
            let _forwarded = node.forwarded.begin()?;
            let (leader, write) = shard::decode_relayed(body)?;
            let (group, deadline, command) = shard::decode_write(write)?;
            Box::pin(node.router.relay_write((group, leader), &command, deadline)).await
        }
        shard::QUERY | shard::TIMED_QUERY => {
            let _forwarded = node.forwarded.begin()?;
            let (group, deadline, query) = shard::ShardQuery::decode(body)?;
            let ShardQuery { consistency, key_range, query, confirmation } = query;
            loop {
                let replica = node.router.replica_to_read(group, node.epoch(), consistency)?;
                let query = ShardQuery { consistency, key_range, query: &query, confirmation };
                let (served, covered) = local::answer(&node.host, replica, query, deadline).await?;
                let answer = served.encode(covered, node.host.clock());
                let (bytes, memory) = (answer.len(), &node.forwarded.reply_memory);
                if reply.try_reserve(bytes, memory) {
                    return Ok(answer);
                }
                // Only a read tells the size. The query waits with nothing in memory, and then reads again.
                // The quarter is for a value that grows meanwhile.
                drop((served, answer));
                Box::pin(reply.reserve(bytes + bytes / 4, memory, deadline)).await?;
            }
        }
        _ => {
            let (deadline, call) = EncodedCall::receive(method, body)?;
            let late = |_| Err(Error::Unknown("the coordinator did not finish in time".into()));
            // Boxed, or the task of every forwarded request would have room for the largest call.
            timeout_at(deadline, Box::pin(handle_call(roles, &call, deadline))).await.unwrap_or_else(late)
        }
    }
}

async fn handle_call(roles: &Roles, call: &EncodedCall, deadline: Instant) -> Result<Bytes, Error> {
    let node = &roles.node;
    rpc::dispatch!(call, {
        Relay(relayed) => relay(roles, relayed, deadline).await,
        WithOptions<GetMap>(_) => {
            Ok(node.router.map().map_or(WithOptions::bare(None), |map| map.with_options().map(Some)))
        },
        WithOptions<InstallMap>(request) => {
            install_map(node, request.map(|request| request.map)).await.map(WithOptions::bare)
        },
        ReadClock(_) => {
            let clock = node.host.clock();
            Ok(ClockReading { wall: clock.wall(), stamp: clock.stamp() })
        },
        ReadFitness(_) => Ok(fitness::own(node)),
        GetSupported(_) => Ok(SUPPORTED),
        Introduce(_) => Ok(dns::introduce(roles)),
        AnnounceUrl(announced) => node.public_urls.record(&node.router, announced),
        FindOriginal(request) => Ok(clones::look(node, request).await == clones::Found::Original),
        ReadBusyTime(_) => Ok(load::busy_ms(node)),
        ReadCounters(_) => Ok(load::readings(node)),
        SampleRequests(SampleRequests { group }) => replica(node, group)?.sample_requests().await,
        AwaitNews(request) => {
            let replica = |group| Some(node.router.replica(group, node.epoch()).ok()?.0);
            Ok(news::await_news(&node.host, replica, &request).await)
        },
        ReadIndexes(_) => Ok(names::report(node)),
        PrepareIndex(PrepareIndex { group, at }) => preparation::ask(node, group, at).await,
        PrepareAuth(_) => auth::prepare(node),
        RequestJoin(RequestJoin { coordinators }) => roles.require_worker()?.request_join(&coordinators),

        ReadReport(_) => reports::report(roles).await,
        ReadHistory(_) => reports::history(roles),
        ReadRoundTrips(_) => Ok(node.contacts.lock().round_trip_micros(Instant::now())),
        ReadDebugReport(_) => reports::debug_report(roles),
        AddEvents(AddEvents(events)) => {
            node.events.add(events);
            Ok(node.events.run)
        },
        ListEvents(ListEvents { limit, kind }) => {
            Ok(node.events.newest(limit, |event| kind.as_ref().is_none_or(|kind| *kind == event.kind)))
        },

        Mark(request) => backup::replica::mark(node, request, None, deadline).await,
        MarkChanges(MarkChanges(request, marking)) => {
            backup::replica::mark(node, request, Some(marking), deadline).await
        },
        SummarizePin(request) => backup::replica::summarize(node, request).await,
        GetPinned(request) => backup::replica::get_pinned(node, request).await,
        EndHolds(request) => backup::replica::end_holds(node, request, deadline).await,
        ReadPin(read) => {
            let whole = ReadPinPart { read, end: None, chunk_bytes: 0, only_changes: false };
            backup::replica::read_pin(node, whole).await
        },
        ReadPinPart(request) => backup::replica::read_pin(node, request).await,
        ComparePin(request) => backup::replica::compare_pin(node, request).await,
        TryDestination(trial) => Ok(roles.require_coordinator()?.destinations.try_here(trial, deadline).await),
        TryWithoutPruning(TryWithoutPruning(mut trial)) => {
            trial.policy.never_prunes = true;
            Ok(roles.require_coordinator()?.destinations.try_here(trial, deadline).await)
        },
        RenewPins(RenewPins(pin)) => {
            node.pins().renew(pin);
            node.comparisons.renew(pin);
            Ok(())
        },
        ReleasePins(ReleasePins(pin)) => {
            node.pins().release(pin);
            node.comparisons.release(pin);
            Ok(())
        },

        GetBootstrapState(_) => bootstrap::bootstrap_state(roles.require_coordinator()?).await,
        RequestPromise(request) => bootstrap::handle_promise(roles.require_coordinator()?, &request).await,
        WithOptions<Admit>(request) => {
            membership::admit(roles.require_coordinator()?, request).await.map(WithOptions::bare)
        },

        PinReplicas(PinReplicas { group }) => digests::pin(node, group, deadline).await,
        HashReplica(request) => digests::hash(node, request).await,
        FenceReplica(request) => digests::fence(node, request).await,
        DescribeCopy(DescribeCopy { group, durable }) => describe_copy(&node.host, group, durable).await,
        ReadCopy(ReadCopy { group, after }) => node.host.read_copy(group, after).await,

        TransferLeadership(TransferLeadership { group, to }) => transfer_leadership(node, group, to).await,
        NeedsReplica(NeedsReplica { group, node: other, epoch }) => {
            if node.epoch() < epoch {
                return Err(Error::Unavailable("this node has an older map".into()));
            }
            any_replica(node, group)?.needs_replica(other, deadline).await
        },
        ResetTime(ResetTime { group }) => replica(node, group)?.reset_time(deadline).await,
        FindSplitPoint(FindSplitPoint { group, key_range }) => preparation::middle(node, group, key_range).await,
        ReportFullReplicas(report) => full_disk::compare_sizes(node, report).await,
        MeasureShard(MeasureShard(group)) => full_disk::size_of(node, replica(node, group)?).await,

        WeighSource(WeighSource(source)) => merges::measure(node, source, deadline).await,
        StartTarget(order) => merges::start(&roles.require_worker()?.node, order).await,
        FillTarget(order) => merges::fill(node, order, deadline).await,
        FreezeSource(order) => merges::freeze_without_floor(node, order, deadline).await,
        ReadInheritance(ReadInheritance(group)) => merges::inheritance(node, group).await,
        FreezeWithFloor(order) => merges::freeze(node, order.0, deadline).await,

        WithOptions<Inspect>(_) => survivor::inspect(node).await,
        Reach(Reach(others)) => Ok(survivor::reach(node, others, deadline).await),
        GiveUp(GiveUp(stores)) => survivor::abandon(node, stores).await,
        DiscardLog(DiscardLog(group)) => custody::discard_log(node, group).await,
        Force(order) => survivor::force(node, order).await,

        _ => call_leader(roles, call, deadline).await,
    })
}

/// Answers a call for the coordinators' leader, if this node is the leader.
async fn call_leader(roles: &Roles, call: &EncodedCall, deadline: Instant) -> Result<Bytes, Error> {
    match &roles.coordinator {
        Some(coordinator) => service::handle(coordinator, call, deadline).await,
        None => Err(Error::NotLeader { leader: None }),
    }
}

async fn relay(roles: &Roles, Relay { to, call }: Relay, deadline: Instant) -> Result<Bytes, Error> {
    if call.method <= Relay::METHOD {
        return Err(Error::Invalid("a call is forwarded only once".into()));
    }
    if Some(to) == roles.node.id() {
        return call_leader(roles, &call, deadline).await;
    }
    roles.node.router.call_encoded(&Peer::Node(to), ConnectionClass::Main, &call, deadline).await
}

async fn install_map(node: &Node, map: WithOptions<ClusterMap>) -> Result<(), Error> {
    let mine = node.member().and_then(|member| member.cluster);
    if mine.is_some_and(|mine| mine != map.value.cluster) {
        return Err(Error::Refused("this node belongs to another cluster".into()));
    }
    node.install_map(map).await;
    Ok(())
}

impl LocalService for Dispatcher {
    fn handle<'a>(&'a self, call: &'a EncodedCall, deadline: Instant) -> BoxFuture<'a, Result<Bytes, Error>> {
        Box::pin(async move {
            match self.roles() {
                Some(roles) => handle_call(&roles, call, deadline).await,
                None => Err(Error::NotLeader { leader: None }),
            }
        })
    }
}
