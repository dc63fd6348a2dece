//! The paths and methods of releases in which a group knew what it replicates. Programs that were written
//! against those keep compiling. Each item only forwards to [`crate::cluster::replica`].

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::Either;
use quoring_api::{
    error::Error,
    ids::{GroupId, KeyRange, NodeId, PinId, Position},
};
use quoring_core::{
    coordinator::{
        load::Reading,
        recovery::{steps::Force, survey::Log},
        state::State,
    },
    ring::map::ClusterMap,
    shard::{IdempotencyUsage, Shard},
};
use raft_store::{Chunk, Fatal, OwnedKeys, SnapshotSource, StoreError, Txn, View, types::Replies};
use tokio::{sync::Notify, time::Instant};

use crate::cluster::{
    consensus::{group::Group, host::Host, machine::Rules},
    replica::{
        self, CoordinatorReplica, LocalShards, ShardReplica, Shared, Size,
        coordinator::{CoordinatorMachine, CoordinatorRules},
        holds::Holds,
        pins::{Pin, Pins},
        recovery,
        shard::{ShardPart, no_cells},
        shard_machine::ShardMachine,
    },
};

pub mod consensus {
    pub use crate::cluster::consensus::{Confirmation, copies, host, log_compaction, membership, rebuild};

    pub mod group {
        pub use crate::cluster::{
            consensus::group::{Group, Status},
            replica::Size,
        };
    }

    pub mod machine {
        pub use crate::{
            cluster::{
                consensus::entry,
                replica::{ShardView, Shared, holds, pins, pins::Pin},
            },
            released::groups::Machine,
        };
    }

    pub mod types {
        pub use crate::cluster::consensus::types::*;

        pub type Raft = openraft::Raft<raft_store::types::TypeConfig, StateMachine>;
        pub type StateMachine = raft_store::StateMachine<crate::released::groups::Machine>;
    }
}

pub mod router {
    pub use crate::cluster::router::*;

    pub mod local {
        use std::{borrow::Borrow, sync::Arc};

        use bytes::Bytes;
        use quoring_api::{
            command::Query,
            error::Error,
            ids::{Epoch, GroupId},
        };
        use quoring_core::ring::map::IndexedMap;
        use tokio::time::Instant;

        use crate::cluster::{
            consensus::{group::Group, host::Host},
            replica::{ShardReplica, local, shard::no_cells},
            rpc::shard::{QueryResponse, ShardQuery},
        };

        pub fn local_replica(
            host: &Host,
            map: Option<&IndexedMap>,
            group: GroupId,
            epoch: Epoch,
        ) -> Result<(Arc<Group>, Epoch), Error> {
            local::local_replica(host, map, group, epoch).map(|(replica, _)| (replica.group().clone(), epoch))
        }

        pub async fn write(
            (group, epoch): (Arc<Group>, Epoch),
            command: Bytes,
            deadline: Instant,
        ) -> Result<Bytes, Error> {
            local::write((ShardReplica::of(group).ok_or_else(no_cells)?, epoch), command, deadline).await
        }

        pub async fn query(
            host: &Host,
            (group, epoch): (Arc<Group>, Epoch),
            request: ShardQuery<impl Borrow<Query>>,
            deadline: Instant,
        ) -> Result<QueryResponse, Error> {
            local::query(host, (ShardReplica::of(group).ok_or_else(no_cells)?, epoch), request, deadline)
                .await
        }
    }
}

#[doc(hidden)]
impl Host {
    pub fn pins(&self) -> &Pins<Pin> {
        LocalShards::of(self).pins()
    }

    pub async fn read_pin(&self, pin: &Pin, after: Option<Bytes>) -> Result<Chunk, StoreError> {
        pin.read(self, after).await
    }

    pub fn shard(&self, shard: Shard) -> Machine {
        let LocalShards { pins, forked, .. } = LocalShards::of(self);
        Machine::shard(shard, forked.clone(), pins.clone())
    }

    pub async fn forked(&self) {
        LocalShards::of(self).forked().await;
    }

    pub async fn start(&self, id: GroupId, me: NodeId, machine: Machine) -> Result<Arc<Group>, Error> {
        let rules: Box<dyn Rules> = match &machine {
            Machine::Shard { shard, holds, .. } => {
                Box::new(ShardPart::new(self, (*shard).into(), holds.clone()))
            }
            Machine::Coordinator(_) => Box::new(CoordinatorRules),
        };
        self.start_group(id, me, machine.current(), rules).await
    }
}

#[doc(hidden)]
impl Group {
    fn as_shard(&self) -> Result<ShardReplica<&Self>, Error> {
        ShardReplica::of(self).ok_or_else(no_cells)
    }

    pub fn shard(&self) -> Option<Shard> {
        Some(ShardReplica::of(self)?.shard())
    }

    pub fn key_range(&self) -> Result<Option<KeyRange>, Error> {
        self.as_shard().map_or(Ok(None), |shard| shard.key_range())
    }

    pub fn size(&self) -> Size {
        self.as_shard().map(|shard| shard.size()).unwrap_or_default()
    }

    pub fn measure(&self) -> Result<(), Error> {
        self.as_shard().map_or(Ok(()), |shard| shard.measure())
    }

    pub fn split_point(
        &self,
        key_range: KeyRange,
        flush: impl FnOnce() -> Result<(), StoreError>,
    ) -> Result<Option<Position>, Error> {
        self.as_shard()?.split_point(key_range, flush)
    }

    pub async fn commit_time(&self, deadline: Instant) -> Result<(), Error> {
        self.as_shard()?.commit_time(deadline).await
    }

    pub async fn maintain(&self, deadline: Instant) -> Result<(), Error> {
        self.as_shard()?.maintain(deadline).await
    }

    pub async fn pin(&self, id: PinId, deadline: Instant) -> Result<Pin, Error> {
        self.as_shard()?.pin(id, deadline).await
    }

    pub async fn mark(&self, id: PinId, deadline: Instant) -> Result<Pin, Error> {
        self.as_shard()?.mark(id, deadline).await
    }

    pub async fn end_hold(&self, id: PinId, deadline: Instant) -> Result<Duration, Error> {
        self.as_shard()?.end_hold(id, deadline).await
    }

    pub fn holds(&self) -> &Holds {
        static NO_HOLDS: LazyLock<Holds> = LazyLock::new(Holds::default);
        self.rules::<ShardPart>().map_or(&*NO_HOLDS, |part| &*part.holds)
    }

    pub async fn reset_time(&self, deadline: Instant) -> Result<u64, Error> {
        self.as_shard()?.reset_time(deadline).await
    }

    pub fn remembered(&self) -> Option<IdempotencyUsage> {
        ShardReplica::of(self)?.idempotency_usage()
    }

    pub fn time_ahead_ms(&self) -> u64 {
        self.as_shard().map_or(0, |shard| shard.time_ahead_ms())
    }

    pub fn reading(&self) -> Reading {
        replica::reading(self)
    }

    pub async fn describe_log(&self) -> Option<Log> {
        recovery::describe_log(self).await
    }

    pub async fn force(&self, order: &Force, addr: String, known: ClusterMap) -> Result<(), Error> {
        recovery::force(self, order, addr, known).await
    }

    pub async fn committed_state(&self) -> anyhow::Result<Option<State>> {
        let replica = CoordinatorReplica::of(self).ok_or_else(|| anyhow::anyhow!("this group is a shard"))?;
        replica.committed_state().await
    }
}

/// Either state machine. The fields of a shard's are those of `ShardMachine`.
pub enum Machine {
    Shard {
        shard: Shard,
        key_range: Option<KeyRange>,
        committed_key_range: Option<KeyRange>,
        counters: Option<Bytes>,
        forked: Arc<Notify>,
        pinning: Vec<PinId>,
        pins: Arc<Pins<Pin>>,
        holds: Arc<Holds>,
    },
    Coordinator(Arc<Shared>),
}

impl Machine {
    pub fn shard(shard: Shard, forked: Arc<Notify>, pins: Arc<Pins<Pin>>) -> Self {
        Self::of(ShardMachine::new(shard.into(), forked, pins))
    }

    pub fn coordinator(shared: Arc<Shared>) -> Self {
        Self::Coordinator(shared)
    }

    fn of(machine: ShardMachine) -> Self {
        let ShardMachine {
            shard,
            key_range,
            committed_key_range,
            counters,
            forked,
            pinning,
            pins,
            holds,
            ..
        } = machine;
        let shard = shard.stand_in();
        Self::Shard { shard, key_range, committed_key_range, counters, forked, pinning, pins, holds }
    }

    /// Returns a copy of this as the machine of its kind.
    fn copy(&self) -> Either<ShardMachine, CoordinatorMachine> {
        match self {
            Self::Shard { shard, key_range, committed_key_range, counters, forked, pinning, pins, holds } => {
                Either::Left(ShardMachine {
                    key_range: *key_range,
                    committed_key_range: *committed_key_range,
                    counters: counters.clone(),
                    forked: forked.clone(),
                    pinning: pinning.clone(),
                    pins: pins.clone(),
                    holds: holds.clone(),
                    ..ShardMachine::new((*shard).into(), forked.clone(), pins.clone())
                })
            }
            Self::Coordinator(shared) => Either::Right(CoordinatorMachine(shared.clone())),
        }
    }

    fn current(&self) -> Box<dyn raft_store::Machine> {
        match self.copy() {
            Either::Left(machine) => Box::new(machine),
            Either::Right(machine) => Box::new(machine),
        }
    }

    fn change<T>(&mut self, step: impl FnOnce(&mut dyn raft_store::Machine) -> T) -> T {
        match self.copy() {
            Either::Left(mut machine) => {
                let result = step(&mut machine);
                *self = Self::of(machine);
                result
            }
            Either::Right(mut machine) => step(&mut machine),
        }
    }
}

impl raft_store::Machine for Machine {
    fn apply(&mut self, txn: &mut Txn<'_>, entry: &Bytes, want_replies: bool) -> Result<Replies, Fatal> {
        self.change(|machine| machine.apply(txn, entry, want_replies))
    }

    fn reload(&mut self, view: &View) -> Result<(), Fatal> {
        self.change(|machine| machine.reload(view))
    }

    fn committed(&mut self) {
        self.change(|machine| machine.committed());
    }

    fn pinned(&mut self, state: SnapshotSource) {
        self.change(|machine| machine.pinned(state));
    }

    fn owned_keys(&self) -> OwnedKeys {
        self.current().owned_keys()
    }

    fn owned_keys_of(&self, fork: u64, view: &View) -> Result<OwnedKeys, Fatal> {
        self.current().owned_keys_of(fork, view)
    }
}
