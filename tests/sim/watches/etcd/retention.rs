//! The client of a keyspace that compacts by itself. The keyspace must keep the history of its retention, and
//! must give up all older history, whichever node leads.

use std::collections::BTreeMap;

use quoring::cluster::router::Consistency::Linearizable;
use quoring_api::error::Error;
use quoring_core::shard::etcd::{Answer, Change, Revision, Status, Txn};
use rand::{RngExt as _, rngs::StdRng};

use super::{
    clients::put,
    journal::{Cases, Request, Tenant},
};
use crate::{scenario::violation, watches::script::Caller, world::Failure};

const RETENTION_MS: u64 = 3_000;

/// `off_ms` is the largest difference between the times of two leaders.
pub(super) async fn play(caller: &Caller, off_ms: u64, mut rng: StdRng) -> Result<Cases, Failure> {
    let tenant = Tenant { caller, name: "grey", journal: Default::default() };
    let retain = async || tenant.ask(Request::Write(Change::Retain(Some(RETENTION_MS)))).await;
    // When each acknowledged write was sent.
    let (mut sent, mut is_on) = (BTreeMap::<Revision, u64>::new(), false);
    while caller.next_turn(rng.random_range(1..400)).await {
        is_on = is_on || retain().await.is_ok();
        let (now, write) = (caller.now(), Txn::of(put(&mut rng, "k".into(), 0)));
        if let Ok(Answer::Txn(revision, _)) = tenant.ask(Request::Txn(write, Linearizable)).await {
            sent.insert(revision, now);
        }
        if let Ok(Status { compacted, .. }) = tenant.status().await
            && let Some((revision, at)) = sent.range(..=compacted).next_back()
        {
            let age_ms = caller.now() - at;
            if age_ms + off_ms < RETENTION_MS {
                return Err(violation(format!("the state before {revision} is compacted after {age_ms} ms")));
            }
            tenant.count("automatic compactions");
        }
    }
    caller.insist("a keyspace gets its retention", &retain).await?;
    let is_compacted = async || match tenant.status().await? {
        status if sent.is_empty() || status.compacted == status.revision => Ok(()),
        status => Err(Error::Unavailable(format!("{status:?}"))),
    };
    caller.insist("a keyspace compacts by itself", is_compacted).await?;
    let is_swept = async || match tenant.ask(Request::Write(Change::Sweep)).await? {
        Answer::Status(Status { is_sweeping: false, .. }) => Ok(()),
        answer => Err(Error::Unavailable(format!("{answer:?}"))),
    };
    caller.insist("the sweep of an automatic compaction ends", is_swept).await?;
    Ok(tenant.journal.take().cases)
}
