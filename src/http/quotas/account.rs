//! What each token with limits has used at this node.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use axum::body::{Body, HttpBody as _};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, future::join_all, stream};
use http_body_util::BodyExt as _;
use parking_lot::{Mutex, RwLock};
use quoring_api::{
    command::{Action, Command, Condition, Names, Reply, RowOp, RowSet, Write, WriteResult},
    error::{Error, Outcome},
};
use quoring_core::{
    auth::{Caller, Token, TokenId},
    shard::usage::put_bytes,
};
use tokio::time::{Instant, sleep};

use super::{
    rate::Rates,
    saved::SavedUsage,
    stored::{Grant, Meter},
};
use crate::runtime::deadline::{Deadline as _, HALF};
use crate::{
    cluster::router::across::{
        Shards as _,
        batch::WriteError,
        txn::{ExtendedDecision, ExtendedTransaction},
    },
    http::{backend::Backend, error::Problem},
    runtime::trace::{self, Phase},
};

/// The accounts of a node; at most one for each token in the map.
pub(crate) struct Accounts {
    by_token: RwLock<HashMap<TokenId, Arc<Account>>>,
    saved: Arc<SavedUsage>,
}

/// The account of a token. It begins anew when the token's limits or rights change.
pub(crate) struct Account {
    token: Arc<Token>,
    rates: Mutex<Rates>,
    total: Option<Arc<Meter>>,
    tables: BTreeMap<String, Arc<Meter>>,
}

impl Accounts {
    pub(crate) fn new(backend: &Backend) -> Self {
        Self {
            by_token: RwLock::default(),
            saved: backend.router().map(SavedUsage::load).unwrap_or_default().into(),
        }
    }

    /// Returns the account of a caller that has limits.
    pub(crate) fn of(&self, caller: &Caller, backend: &Backend) -> Option<Arc<Account>> {
        let token = caller.token().filter(|token| !token.limits.is_empty())?;
        let find = |accounts: &HashMap<TokenId, Arc<Account>>| {
            let account = accounts.get(&token.id)?;
            let is_current = account.token.limits == token.limits && account.token.rights == token.rights;
            is_current.then(|| Arc::clone(account))
        };
        if let Some(account) = find(&self.by_token.read()) {
            return Some(account);
        }
        let mut accounts = self.by_token.write();
        if let Some(map) = backend.map() {
            let id_of = |name: &str| map.auth.tokens.get(name).map(|token| token.id);
            accounts.retain(|id, account| id_of(&account.token.name) == Some(*id));
        }
        let account = find(&accounts).unwrap_or_else(|| Arc::new(Account::new(token, &self.saved)));
        accounts.insert(token.id, Arc::clone(&account));
        Some(account)
    }
}

impl Account {
    fn new(token: &Arc<Token>, saved: &Arc<SavedUsage>) -> Self {
        let limits = &token.limits;
        let meter =
            |table: &str, bytes| Meter::new(vec![RowSet::all(Names::One(table.into()))], bytes, saved);
        Self {
            token: Arc::clone(token),
            rates: Mutex::new(Rates::new(
                limits.requests_per_second,
                limits.bytes_per_second,
                Instant::now(),
            )),
            total: limits.stored_bytes.map(|bytes| Meter::new(token.rights.writable_rows(), bytes, saved)),
            tables: limits
                .tables
                .iter()
                .map(|(table, bytes)| (table.clone(), meter(table, *bytes)))
                .collect(),
        }
    }

    /// Counts a request, or refuses it.
    pub(crate) fn admit(&self) -> Result<(), Problem> {
        self.rates.lock().admit(Instant::now())
    }

    /// Counts the bytes of a body.
    pub(crate) fn charge(&self, bytes: usize) {
        self.rates.lock().charge(bytes, Instant::now());
    }

    /// Counts the bytes of a stream. Returns the time until they are paid for.
    pub(crate) fn charge_stream(&self, bytes: usize) -> Duration {
        self.rates.lock().charge_stream(bytes, Instant::now())
    }

    /// Counts an upload, also one that fails: at once if its length is known, else as it arrives.
    pub(crate) fn charge_upload(self: Arc<Self>, body: Body) -> Body {
        if let Some(length) = body.size_hint().exact() {
            self.charge(usize::try_from(length).unwrap_or(usize::MAX));
            return body;
        }
        Body::new(body.map_frame(move |frame| {
            self.charge(frame.data_ref().map_or(0, Bytes::len));
            frame
        }))
    }

    /// Slows a stream down to the token's rate. It sends something every second, and so notices a client that
    /// has gone.
    pub(crate) fn pace(self: Arc<Self>, pieces: impl Stream<Item = Bytes>) -> impl Stream<Item = Bytes> {
        let rate = self.token.limits.bytes_per_second;
        let most = rate.and_then(|rate| usize::try_from(rate.get()).ok()).unwrap_or(usize::MAX);
        let slices = move |mut rest: Bytes| {
            std::iter::from_fn(move || (!rest.is_empty()).then(|| rest.split_to(rest.len().min(most))))
        };
        pieces.map(slices).flat_map(stream::iter).then(move |slice| {
            let wait = self.charge_stream(slice.len());
            async move {
                if !wait.is_zero() {
                    sleep(wait).await;
                }
                slice
            }
        })
    }

    /// Like [`Backend::write`], within the quotas.
    pub(crate) async fn write(
        &self,
        backend: &Backend,
        mut command: Command,
        deadline: Instant,
    ) -> Result<Reply, Error> {
        let grants = self.grant(backend, &mut command.writes, deadline).await;
        let reply = backend.write_covered(command, deadline).await.map(|(reply, _)| reply);
        for (index, grant) in grants {
            let may_be_applied = match &reply {
                Ok(Reply::Done(results)) => results.get(index).is_some_and(is_applied),
                Ok(_) => false,
                Err(error) => error.outcome() == Outcome::Unknown,
            };
            if !may_be_applied {
                grant.refund();
            }
        }
        reply
    }

    /// Like [`Backend::transact`], within the quotas.
    pub(crate) async fn transact(
        &self,
        backend: &Backend,
        mut transaction: ExtendedTransaction,
        deadline: Instant,
    ) -> Result<ExtendedDecision, WriteError> {
        let grants = self.grant(backend, &mut transaction.rows.writes, deadline).await;
        let decision = backend.transact(transaction, deadline).await;
        let may_be_applied = match &decision {
            Ok(decision) => decision.is_applied(),
            Err(WriteError::KeyReused) => false,
            Err(WriteError::UnexpectedReply) => true,
            Err(WriteError::Failed(error)) => error.outcome() == Outcome::Unknown,
        };
        if !may_be_applied {
            grants.into_iter().for_each(|(_, grant)| grant.refund());
        }
        decision
    }

    /// Takes room for writes, and returns it with the index of each. A write that may not fit is limited to
    /// the room that is left. Its shard decides, because only that knows what the write replaces.
    async fn grant(
        &self,
        backend: &Backend,
        writes: &mut [Write],
        deadline: Instant,
    ) -> Vec<(usize, Grant<'_>)> {
        if !self.token.limits.has_quota() {
            return Vec::new();
        }
        self.refresh(&backend.without_session(), &put_bytes_by_table(writes), deadline).await;
        let mut grants = Vec::new();
        // Small writes go first: one that does not fit takes all the room that is left.
        let mut writes: Vec<_> = writes.iter_mut().enumerate().collect();
        writes.sort_by_cached_key(|(_, write)| {
            write.ops.iter().map(|op| put_bytes(&write.row, op)).sum::<u64>()
        });
        for (index, write) in writes {
            for (table, wanted) in put_bytes_by_table(std::slice::from_ref(write)) {
                let mut bytes = wanted;
                for meter in self.tables.get(&table).into_iter().chain(&self.total) {
                    let grant = meter.grant(bytes);
                    bytes = grant.bytes;
                    grants.push((index, grant));
                }
                if bytes < wanted {
                    write.ops.push(RowOp {
                        table,
                        action: Action::LimitGrowth { bytes },
                        condition: Condition::Always,
                    });
                }
            }
        }
        grants
    }

    /// Brings the meters of some tables up to date, within half of the time that is left.
    async fn refresh(&self, backend: &Backend, wanted: &BTreeMap<String, u64>, deadline: Instant) {
        let patience = deadline.keeping(HALF).saturating_duration_since(Instant::now());
        let mut refreshes = Vec::new();
        for (table, bytes) in wanted {
            refreshes.extend(self.tables.get(table).map(|meter| meter.refresh(backend, *bytes, patience)));
        }
        if let Some(meter) = self.total.as_ref().filter(|_| !wanted.is_empty()) {
            refreshes.push(meter.refresh(backend, wanted.values().sum(), patience));
        }
        trace::opaque(Phase::Quota, join_all(refreshes)).await;
    }
}

fn is_applied(result: &WriteResult) -> bool {
    matches!(result, WriteResult::Applied { .. })
}

fn put_bytes_by_table(writes: &[Write]) -> BTreeMap<String, u64> {
    let mut tables = BTreeMap::new();
    for Write { row, ops } in writes {
        for op in ops.iter().filter(|op| matches!(op.action, Action::Put { .. } | Action::Update { .. })) {
            *tables.entry(op.table.clone()).or_default() += put_bytes(row, op);
        }
    }
    tables
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use super::*;
    use quoring_core::auth::{Limits, sample};

    #[tokio::test(start_paused = true)]
    async fn a_stream_keeps_to_the_rate() {
        let limits = Limits { bytes_per_second: NonZeroU64::new(4), ..Limits::default() };
        let account = Arc::new(Account::new(&Arc::new(Token { limits, ..sample::token() }), &Arc::default()));
        let began = Instant::now();
        let paced = account.pace(stream::iter(["abcdefghij", "kl"].map(Bytes::from)));
        let sent: Vec<_> = paced.map(|slice| (began.elapsed().as_millis(), slice)).collect().await;
        let expected = [(0, "abcd"), (1_000, "efgh"), (1_500, "ij"), (2_000, "kl")];
        assert_eq!(sent, expected.map(|(ms, text)| (ms, Bytes::from(text))));
    }
}
