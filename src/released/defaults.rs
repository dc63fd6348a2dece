//! Released functions that only call a live one, with a default argument or for a part of its result.

use std::{collections::BTreeSet, net::IpAddr, ops::Deref, sync::Arc};

use quoring_api::{
    command::IdempotencyKey,
    error::Error,
    ids::{GroupId, NodeId, StoreId},
};
use quoring_client::{self as client, Target};
use quoring_core::{
    auth::{Auth, Caller},
    shard::{Shard, request::Claim},
};
use tokio::{
    sync::{mpsc, watch},
    time::Instant,
};

use crate::{
    cluster::{
        consensus::{group::Group, host::Host},
        peer::{Handler, Identity, Links, Peer, Transport, rollback::OwnDurableSeq},
        replica::ShardReplica,
        router::across::{
            Shards,
            batch::{WriteError, make_claim},
        },
    },
    runtime::{
        authenticator::{Authenticator, Denied},
        backup::{self, Backup, Head, Key, Sink, Writer},
    },
    tools::{
        check::{Drill, Report},
        import_export::{self, Export},
        launcher,
        restore::{self, undo},
    },
};

#[doc(hidden)]
impl Host {
    pub async fn rebuild(&self, group: GroupId, peer: &Peer) -> Result<(), Error> {
        self.rebuild_if(group, peer, async { false }).await
    }
}

#[doc(hidden)]
impl ShardReplica {
    pub async fn start(host: &Host, shard: Shard, me: NodeId) -> Result<Self, Error> {
        Self::open(host, shard.into(), me).await
    }
}

#[doc(hidden)]
impl<G: Deref<Target = Group>> ShardReplica<G> {
    pub fn shard(&self) -> Shard {
        self.any_shard().stand_in()
    }
}

pub async fn claim_key(
    shards: &impl Shards,
    key: IdempotencyKey,
    deadline: Instant,
) -> Result<(), WriteError> {
    make_claim(shards, Claim::new("", key), deadline).await
}

#[doc(hidden)]
impl Authenticator {
    pub async fn by_secret(&self, auth: &Auth, secret: &str, from: IpAddr) -> Result<Caller, Denied> {
        self.by_secret_if(self.check_token_ttl(), auth, secret, from).await
    }

    pub fn by_subject(&self, auth: &Auth, name: &str) -> Result<Caller, Denied> {
        self.check_token_ttl().and_then(|()| self.by_known_subject(auth, name))
    }

    pub fn check_lease(&self) -> Result<(), Denied> {
        self.check_token_ttl()
    }
}

#[doc(hidden)]
impl Writer {
    pub fn new(
        sink: Sink,
        head: Head,
        key: Option<&Key>,
        base: Option<Backup>,
    ) -> Result<Self, backup::Error> {
        Self::under(head.partitioner.into(), sink, head, key, base)
    }
}

#[doc(hidden)]
impl Export {
    pub async fn run(self, report: impl Fn(u64)) -> Result<u64, import_export::Error> {
        Ok(self.run_counting(report).await?.0)
    }
}

pub async fn restore_table(
    backup: &mut Backup,
    from: &str,
    into: &str,
    target: &Target,
    report: impl Fn(u64),
) -> Result<u64, restore::Error> {
    let [from, into] = [from, into].map(|table| undo::Namespace::Table(table.to_owned()));
    let job = undo::Job { target: target.clone(), into, policy: undo::Policy::Blind, is_dry_run: false };
    let (all, mut written) = (undo::Selection::default(), 0);
    let count = |_: &undo::Item, outcome| written += u64::from(outcome == undo::Outcome::Written);
    undo::run(job, &mut undo::Items::new(backup, &from, &all), count, report).await?;
    Ok(written)
}

#[doc(hidden)]
impl Drill {
    pub async fn run(
        self,
        interrupt: watch::Receiver<()>,
        say: launcher::Report<'_>,
    ) -> Result<Report, client::Error> {
        let (run, workload) = self.prepare().await?;
        Ok(self.work(run, workload, async {}, interrupt, say).await)
    }
}

#[doc(hidden)]
impl Links {
    pub fn new(
        me: Identity,
        handler: Arc<dyn Handler>,
        own_durable_seq: OwnDurableSeq,
    ) -> (Arc<Self>, mpsc::Receiver<NodeId>) {
        Self::over(Transport::Tcp { tls: None, secret: None }, String::new(), me, handler, own_durable_seq)
    }

    pub fn give_up(&self, stores: &BTreeSet<StoreId>) -> BTreeSet<StoreId> {
        self.abandon(stores)
    }
}
