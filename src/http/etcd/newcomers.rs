//! Notices a certificate whose name selects a keyspace that nobody has created.
//!
//! The first write creates that keyspace, and nothing in it shows how it came about. A write therefore waits
//! until this node has looked. Other calls wait only where they may be refused, because some of them work
//! while the shard has no leader.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use quoring_api::format::ClusterVersion;
use quoring_core::{
    config::{
        ClusterSettings,
        keyspaces::{KeyspaceChoice, MAX_UNCONFIRMED_KEYSPACES},
    },
    shard::etcd::Phase,
};
use tokio::time::{Instant, sleep_until};

use super::{method::Method, share::Share, status::Status};
use crate::{
    http::{context::Gateway, keyspace_choice},
    runtime::tasks::spawn,
};

/// Time limit for telling the coordinators of a new keyspace, and the interval between the attempts.
const NEWCOMER_REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Admits a call whose keyspace was chosen by the name of its certificate alone.
pub(super) async fn admit(
    gateway: &Arc<Gateway>,
    settings: &ClusterSettings,
    share: &Arc<Share>,
    method: Method,
    timeout: Duration,
) -> Result<(), Status> {
    let (origin, may_arise) = (&share.origin, settings.keyspaces.creates_on_use);
    if origin.exists.load(Relaxed) || may_arise && origin.is_reported.load(Relaxed) {
        return Ok(());
    }
    let (gateway, share, deadline) = (gateway.clone(), share.clone(), Instant::now() + timeout);
    if !may_arise
        || matches!(
            method,
            Method::Put
                | Method::Txn
                | Method::DeleteRange
                | Method::Grant
                | Method::Compact
                | Method::Lock
                | Method::Campaign
        )
    {
        return Box::pin(check(gateway, &share, may_arise, deadline)).await;
    }
    if !origin.is_being_checked.swap(true, Relaxed) {
        spawn(async move {
            // After a failure, the next call checks again.
            let _ = check(gateway, &share, may_arise, deadline).await;
            share.origin.is_being_checked.store(false, Relaxed);
        });
    }
    Ok(())
}

async fn check(
    gateway: Arc<Gateway>,
    share: &Arc<Share>,
    may_arise: bool,
    deadline: Instant,
) -> Result<(), Status> {
    let _turn = share.calls.take(1)?;
    if share.keyspace.status(deadline).await?.phase != Phase::Unused {
        share.origin.exists.store(true, Relaxed);
    } else if !may_arise {
        return Err(Status::DENIED.because(format!(
            "no keyspace belongs to the certificate '{}', and keyspace_auto_create is off; see `quoring keyspace \
             assign`",
            share.name()
        )));
    } else if !share.origin.is_reported.swap(true, Relaxed) {
        tracing::warn!(
            certificate = share.name(),
            "a certificate's name opens a new, empty keyspace; to share another one, see `quoring keyspace assign`"
        );
        spawn(report(gateway, share.clone()));
    }
    Ok(())
}

/// Has the coordinators remember a keyspace as unconfirmed, as soon as they can.
async fn report(gateway: Arc<Gateway>, share: Arc<Share>) {
    let note = |choice: &mut KeyspaceChoice| {
        if choice.unconfirmed.len() < MAX_UNCONFIRMED_KEYSPACES {
            choice.unconfirmed.insert(share.name().to_owned());
        }
    };
    while !*gateway.shutting_down.borrow() {
        let deadline = Instant::now() + NEWCOMER_REPORT_TIMEOUT;
        if gateway.backend.require_version(ClusterVersion::BIRTHS).is_ok()
            && keyspace_choice::commit(&gateway.backend, deadline, note).await.is_ok()
        {
            return;
        }
        sleep_until(deadline).await;
    }
}
