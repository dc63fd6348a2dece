//! Waits for the changes of many shards and scopes in one call, for a gateway whose feeds are quiet.
//!
//! The answer has no changes. It says who must ask for them, so an error here costs only a query.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use quoring_api::{changes::Scope, ids::GroupId};
use quoring_core::shard::changes;
use tokio::{
    task::coop::consume_budget,
    time::{Instant, timeout_at},
};

use super::{
    queries::WAIT_CHECK_INTERVAL,
    shard::{LocalShards, ShardReplica},
    signals::Alarm,
};
use crate::cluster::{
    consensus::host::Host,
    rpc::watch::{AwaitNews, Finding, News, QuietShard},
};

/// How long the read barriers may take. A shard without a majority delays the news of the others that long.
pub(crate) const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);

/// A shard that this node answers for.
struct Asked<'r> {
    group: ShardReplica,
    request: &'r QuietShard,
    scopes: &'r [Scope],
    finding: Finding,
}

impl Asked<'_> {
    fn serves(&self) -> bool {
        self.group.is_leader() && !self.group.has_lost_quorum() && self.group.holds().frozen().is_none()
    }

    /// Reads the shard, unless nothing was applied since the last time; `None` if that fails.
    fn examine(mut self) -> Option<Self> {
        // The index is read first, so the view is at least that new.
        let applied = self.group.reader().applied().map(|id| id.index);
        if applied.is_none() || applied != self.finding.examined {
            let readers = self.request.readers.iter().map(|(scope, after)| (&self.scopes[*scope], *after));
            let (view, shard) = (self.group.applied_view().ok()?, self.group.any_shard());
            let (reached, with_news) =
                changes::readers_with_news(&view, shard, self.request.key_range, readers).ok()??;
            self.finding = Finding { examined: applied, reached, with_news };
        }
        Some(self)
    }

    /// Examines the shard after a read barrier: a leader that is cut off must not look idle.
    async fn confirm(self, deadline: Instant) -> Option<Self> {
        self.group.read_barrier(deadline).await.ok()?;
        let mut tables: Vec<_> =
            self.request.readers.iter().map(|(scope, _)| &self.scopes[*scope].table).collect();
        tables.dedup();
        tables.into_iter().for_each(|table| self.group.watched_tables().note(table, None));
        self.examine()
    }
}

/// Answers [`AwaitNews`]. `replica` returns the replicas that may serve.
pub(crate) async fn await_news(
    host: &Host,
    replica: impl Fn(GroupId) -> Option<ShardReplica>,
    AwaitNews { scopes, shards, wait_ms }: &AwaitNews,
) -> News {
    let (until, alarm) =
        (Instant::now() + Duration::from_millis((*wait_ms).into()), Arc::new(Alarm::default()));
    let classes: Vec<u64> =
        scopes.iter().map(|scope| 1 << changes::scope_class(&scope.table, &scope.prefix)).collect();
    let begin = |index: usize| {
        let request = &shards[index];
        let classes =
            request.readers.iter().try_fold(0, |all, (scope, _)| Some(all | classes.get(*scope)?))?;
        let group = replica(request.group)?;
        group.signals().ring_on(classes, &alarm, index);
        Some(Asked {
            group,
            request,
            scopes,
            finding: Finding { examined: request.examined, ..Finding::default() },
        })
    };
    let mut asked: Vec<Option<Asked<'_>>> = (0..shards.len()).map(begin).collect();
    let mut due: Vec<usize> = (0..shards.len()).collect();
    let is_confirmed = loop {
        for index in due {
            asked[index] = asked[index].take().and_then(Asked::examine);
            consume_budget().await;
        }
        let is_stopping = LocalShards::of(host).stopping.is_cancelled();
        asked.iter_mut().for_each(|asked| drop(asked.take_if(|asked| is_stopping || !asked.serves())));
        // This comes before any news, or steady news would put the proof off for ever.
        if Instant::now() >= until {
            let deadline = Instant::now() + CONFIRM_TIMEOUT + host.clock().distance();
            asked =
                join_all(asked.into_iter().map(|asked| async move { asked?.confirm(deadline).await })).await;
            break true;
        }
        if asked.iter().any(|asked| asked.as_ref().is_none_or(|asked| !asked.finding.with_news.is_empty())) {
            break false;
        }
        due = timeout_at(until.min(Instant::now() + WAIT_CHECK_INTERVAL), alarm.rung())
            .await
            .unwrap_or_default();
        // The alarm may ring before the applied index has moved.
        due.iter().for_each(|index| asked[*index].iter_mut().for_each(|asked| asked.finding.examined = None));
    };
    News { is_confirmed, findings: asked.into_iter().map(|asked| Some(asked?.finding)).collect() }
}
