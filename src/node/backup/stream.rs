//! A backup as one stream to a client. It is no job: it needs no coordinator, and ends with its connection.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use quoring_api::error::Error;
use quoring_core::auth::Auth;
use tokio::{sync::mpsc, task::JoinSet, time::Instant};

use super::{cut::Cut, job::new_id};
use crate::{
    cluster::{router::Router, rpc::auth::ConfirmMap},
    runtime::backup::{Head, Sink, Writer},
};

/// Time limit for the coordinators' confirmation of the tokens. An election fits into it.
const CONFIRM_TOKENS_TIMEOUT: Duration = Duration::from_secs(5);

/// Takes a cut, and returns its backup. A stream that is not whole ends with an error.
pub(in crate::node) async fn open(
    router: &Router,
    deadline: Instant,
) -> Result<BoxStream<'static, Result<Bytes, Error>>, Error> {
    let cut = Cut::take(router, deadline).await?;
    let (sender, pieces) = mpsc::channel(1);
    // The task ends when the set is dropped.
    let mut task = JoinSet::new();
    task.spawn(write(router.clone(), cut, Sink::stream(sender)));
    let next = |(mut pieces, mut task): (mpsc::Receiver<Bytes>, JoinSet<anyhow::Result<()>>)| async move {
        if let Some(piece) = pieces.recv().await {
            return Some((Ok(piece), (pieces, task)));
        }
        let error = task.join_next().await?.unwrap_or_else(|error| Err(error.into())).err()?;
        tracing::warn!(%error, "stream a backup");
        Some((Err(Error::Unavailable(error.to_string())), (pieces, task)))
    };
    Ok(stream::unfold((pieces, task), next).boxed())
}

async fn write(router: Router, mut cut: Cut, sink: Sink) -> anyhow::Result<()> {
    let mut head = Head::new(new_id(), cut.at, &cut.map);
    // The shards accept a map of any age, and it may have a token that was revoked long before the cut.
    match router
        .coordinate(ConfirmMap { epoch: cut.map.epoch }, Instant::now() + CONFIRM_TOKENS_TIMEOUT)
        .await
    {
        Ok(newer) => head.auth = newer.map_or(head.auth, |map| map.auth),
        Err(error) => {
            tracing::warn!(%error, "stream a backup without tokens: the coordinators do not confirm them");
            head.auth = Auth { tokens: Default::default(), ..head.auth };
        }
    }
    let mut writer =
        Writer::under(cut.map.partitioner(), sink, head, None, None)?.with_settings(cut.map.all_settings());
    while let Some(page) = cut.next_page().await? {
        if let Some(key_range) = page.begins {
            writer.begin_shard(key_range).await?;
        }
        writer.write(page.pairs).await?;
    }
    writer.finish().await?;
    Ok(())
}
