//! Transactions: conditions and operations on any rows, of which all are applied or none.

use bytes::Bytes;
use quoring_api::{command::Version, error::Outcome};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    BatchOp, BatchReply, Client, Error, FailedItem, IDEMPOTENCY_KEY, Key, LockGuard, Lost, Names, Request,
    batch::{CellJson, parse_result},
    listing::{Extent, RangeCondition, RowName},
    message::unique_number,
    value::ValueJson,
};

/// The conditions and operations of [`Client::transact`], up to 1,000 together.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[must_use = "a transaction does nothing until a client sends it"]
pub struct Transaction {
    #[serde(rename = "if", skip_serializing_if = "Vec::is_empty")]
    conditions: Vec<Check>,
    #[serde(rename = "then", skip_serializing_if = "Vec::is_empty")]
    operations: Vec<BatchOp>,
    #[serde(skip)]
    idempotency_key: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
enum Check {
    Cell {
        #[serde(flatten)]
        cell: CellJson,
        #[serde(flatten)]
        expected: Expected,
    },
    Extent {
        #[serde(flatten)]
        extent: Extent,
        #[serde(flatten)]
        expected: Expected,
    },
    Lease {
        lease: String,
    },
    Lock {
        lock: String,
        lease: String,
        token: u64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
enum Expected {
    Version { version: Version },
    Existence { exists: bool },
    Value(ValueJson),
    Digest { digest: String },
}

impl Transaction {
    /// Begins an empty transaction.
    pub fn new() -> Self {
        Self::default()
    }

    fn check(mut self, key: Key<'_>, expected: Expected) -> Self {
        self.conditions.push(Check::Cell { cell: CellJson::of(key), expected });
        self
    }

    /// Adds the condition that a cell is at this version; 0 means that it does not exist.
    pub fn if_version(self, key: Key<'_>, version: Version) -> Self {
        self.check(key, Expected::Version { version })
    }

    /// Adds the condition that a cell exists.
    pub fn if_exists(self, key: Key<'_>) -> Self {
        self.check(key, Expected::Existence { exists: true })
    }

    /// Adds the condition that a cell does not exist.
    pub fn if_absent(self, key: Key<'_>) -> Self {
        self.check(key, Expected::Existence { exists: false })
    }

    /// Adds the condition that a cell has this value.
    pub fn if_value(self, key: Key<'_>, value: impl AsRef<[u8]>) -> Self {
        self.check(key, Expected::Value(ValueJson::of(value.as_ref())))
    }

    /// Adds a condition on a range of flat keys.
    pub fn if_keys(self, names: &Names, condition: RangeCondition) -> Self {
        self.if_extent(Extent::Range(names.clone().in_transaction(None)), condition)
    }

    /// Adds a condition on a range of the rows of a table.
    pub fn if_rows(self, table: &str, names: &Names, condition: RangeCondition) -> Self {
        self.if_extent(Extent::Range(names.clone().in_transaction(Some(table))), condition)
    }

    /// Adds a condition on a whole row, which involves only that row's shard. An empty row is a missing one.
    pub fn if_row(self, table: &str, row: &str, condition: RangeCondition) -> Self {
        self.if_extent(Extent::Row(RowName::new(table, row)), condition)
    }

    pub(super) fn if_extent(mut self, extent: Extent, condition: RangeCondition) -> Self {
        let expected = match condition {
            RangeCondition::Empty => Expected::Existence { exists: false },
            RangeCondition::NotEmpty => Expected::Existence { exists: true },
            RangeCondition::Digest(digest) => Expected::Digest { digest },
        };
        self.conditions.push(Check::Extent { extent, expected });
        self
    }

    /// Adds the condition that a lease has not ended.
    pub fn if_lease(mut self, lease: impl Into<String>) -> Self {
        self.conditions.push(Check::Lease { lease: lease.into() });
        self
    }

    /// Adds the condition that a lease still holds the lock that it was granted with this token.
    pub fn if_lock(mut self, name: impl Into<String>, lease: impl Into<String>, token: u64) -> Self {
        self.conditions.push(Check::Lock { lock: name.into(), lease: lease.into(), token });
        self
    }

    /// Adds the condition that a guard still holds its lock.
    pub fn if_held(self, guard: &LockGuard) -> Self {
        self.if_lock(guard.name(), guard.lease().own_id(), guard.token())
    }

    /// Adds an operation. Writes happen in order, and a get or a list sees the state before the transaction.
    pub fn then(mut self, operation: BatchOp) -> Self {
        self.operations.push(operation);
        self
    }

    /// Names the transaction, so that the caller may repeat it for ten minutes and get the first answer. By
    /// default the client makes up a key for one call.
    pub fn idempotency_key(self, key: impl Into<String>) -> Self {
        Self { idempotency_key: Some(key.into()), ..self }
    }
}

/// The body of a request, as far as it tells whether the transaction writes.
#[derive(Deserialize)]
struct Outline {
    #[serde(default)]
    then: Vec<OperationName>,
}

#[derive(Deserialize)]
struct OperationName {
    op: String,
}

#[derive(Deserialize)]
struct Results {
    results: Vec<Value>,
}

/// # Transactions
impl Client {
    /// Applies all operations if all conditions hold, at one instant. Returns a result for each operation,
    /// which is `None` if its cell or row is missing. Without writes, the results are a snapshot.
    ///
    /// After a failed condition ([`Error::is_precondition_failed`]) or a refused update
    /// ([`Error::is_refused`]), [`Error::failed`] names the item. [`Error::may_have_been_applied`] means that
    /// all was applied or nothing, and that it is not known which.
    ///
    /// ```no_run
    /// # use quoring_client::{BatchOp, Client, FailedItem, Key, Transaction};
    /// # async fn example(client: Client) {
    /// let transfer = Transaction::new()
    ///     .if_absent(Key::Flat("frozen"))
    ///     .then(BatchOp::add(Key::Flat("ann"), -30).min(0))
    ///     .then(BatchOp::add(Key::Flat("bob"), 30));
    /// match client.transact(&transfer).await {
    ///     Ok(_) => println!("paid"),
    ///     Err(error) if error.may_have_been_applied() => println!("paid or not: {error}"),
    ///     Err(error) if error.failed() == Some(FailedItem::Operation(0)) => println!("Ann cannot pay"),
    ///     Err(error) => println!("not paid: {error}"),
    /// }
    /// # }
    /// ```
    pub async fn transact(&self, transaction: &Transaction) -> Result<Vec<Option<BatchReply>>, Error> {
        let Transaction { operations, idempotency_key, .. } = transaction;
        let body = serde_json::to_vec(transaction).expect("a transaction is texts, numbers and JSON").into();
        let is_write = operations.iter().any(BatchOp::is_write);
        let read = |body: Bytes| {
            let Results { results } = serde_json::from_slice(&body).ok()?;
            let reply = |result: &Value| match result["status"].as_u64()? {
                404 => Some(None),
                _ => parse_result(self.server(), result)?.ok().map(Some),
            };
            (results.len() == operations.len()).then(|| results.iter().map(reply).collect())?
        };
        self.send_transaction(body, is_write, idempotency_key.as_deref(), read).await
    }

    /// Works as [`Client::transact`] for the JSON of `POST /txn`, and returns the JSON of the response.
    pub async fn transact_json(&self, body: Bytes, idempotency_key: Option<&str>) -> Result<Bytes, Error> {
        let only_reads =
            |outline: Outline| outline.then.iter().all(|operation| matches!(&*operation.op, "get" | "list"));
        let is_write = !serde_json::from_slice(&body).is_ok_and(only_reads);
        let read = |body: Bytes| serde_json::from_slice::<Results>(&body).is_ok().then_some(body);
        self.send_transaction(body, is_write, idempotency_key, read).await
    }

    async fn send_transaction<T>(
        &self,
        body: Bytes,
        is_write: bool,
        idempotency_key: Option<&str>,
        read: impl FnOnce(Bytes) -> Option<T>,
    ) -> Result<T, Error> {
        // A key would make a snapshot leave a record.
        let random_key = (is_write && idempotency_key.is_none()).then(unique_number);
        let mut request = Request { body, ..Request::of_operations("/txn", random_key) };
        if let Some(key) = idempotency_key {
            let key = key.parse().map_err(|_| Error::invalid_header(self.server(), IDEMPOTENCY_KEY))?;
            request.headers.insert(IDEMPOTENCY_KEY, key);
        }
        let results = self.send_judged(request, is_write, |_, result| result).await.and_then(|response| {
            read(response.body).ok_or_else(|| {
                Error::unexpected_response(
                    self.server(),
                    "a transaction without its results",
                    Outcome::Unknown,
                )
            })
        });
        results.map_err(|error| if is_write { error } else { error.with_outcome(Outcome::None) })
    }
}

impl LockGuard {
    /// Works as [`Client::transact`], with the further condition that the lock is still held. If it is not,
    /// nothing is applied, and the error is [`Error::is_gone`].
    pub async fn transact(&self, transaction: &Transaction) -> Result<Vec<Option<BatchReply>>, Error> {
        self.lease().check_process()?;
        let fence = FailedItem::Condition(transaction.conditions.len());
        self.client.transact(&transaction.clone().if_held(self)).await.map_err(|error| {
            if error.failed() != Some(fence) {
                return error;
            }
            Error::lease_lost(error.server(), Lost::Released).with_outcome(error.outcome())
        })
    }
}
