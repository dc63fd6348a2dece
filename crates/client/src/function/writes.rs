//! The buffered writes to one cell: the operations that commit them, and what the function reads meanwhile.

use bytes::Bytes;
use quoring_api::update::Refusal;

use crate::{
    BatchOp, BatchReply, Key,
    value::{now_ms, number},
};

/// The options of [`Tx::put_with`](crate::Tx::put_with). Of a TTL, a lease and permanence, the last counts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[must_use]
pub struct TxPutOptions {
    content_type: Option<String>,
    life: Option<Life>,
}

impl TxPutOptions {
    /// Gives the value a `Content-Type`.
    pub fn content_type(self, content_type: impl Into<String>) -> Self {
        Self { content_type: Some(content_type.into()), ..self }
    }

    /// Gives the cell a TTL in milliseconds, and no lease.
    pub fn ttl_ms(self, ttl_ms: u64) -> Self {
        Self { life: Some(Life::TtlMs(ttl_ms)), ..self }
    }

    /// Gives the cell to a lease, without a TTL of its own.
    pub fn lease(self, lease: impl Into<String>) -> Self {
        Self { life: Some(Life::Lease(lease.into())), ..self }
    }

    /// Removes the cell's TTL and lease.
    pub fn permanent(self) -> Self {
        Self { life: Some(Life::Permanent), ..self }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Life {
    /// The TTL and the lease from before the transaction.
    Kept,
    Permanent,
    TtlMs(u64),
    Lease(String),
}

/// What the updates of a cell start from.
#[derive(Debug, Default)]
enum Base {
    #[default]
    Stored,
    Deleted,
    Put {
        bytes: Bytes,
        content_type: Option<String>,
        life: Life,
    },
}

#[derive(Debug)]
pub(super) enum Update {
    Add(i64),
    Append(Bytes),
}

/// The writes to a cell, which take effect in the order of the fields.
#[derive(Debug, Default)]
pub(super) struct Pending {
    base: Base,
    pub(super) updates: Vec<Update>,
    /// The new TTL, or `Some(None)` for its removal. Only a cell that exists has one.
    pub(super) touch: Option<Option<u64>>,
}

impl Pending {
    pub(super) fn put(&mut self, bytes: Bytes, options: &TxPutOptions, is_read_as_present: bool) {
        let life = match (&options.life, &self.base) {
            (Some(life), _) | (None, Base::Put { life, .. }) => life.clone(),
            (None, Base::Stored) if is_read_as_present => Life::Kept,
            (None, _) => Life::Permanent,
        };
        let base = Base::Put { bytes, content_type: options.content_type.clone(), life };
        *self = Self { base, updates: Vec::new(), touch: self.touch.filter(|_| options.life.is_none()) };
    }

    pub(super) fn delete(&mut self) {
        *self = Self { base: Base::Deleted, ..Self::default() };
    }

    pub(super) fn is_deleted(&self) -> bool {
        matches!(self.base, Base::Deleted) && self.updates.is_empty()
    }

    pub(super) fn needs_stored_value(&self) -> bool {
        matches!(self.base, Base::Stored)
    }

    /// Returns what the commit will make of the stored cell.
    pub(super) fn applied_to(&self, stored: Option<&BatchReply>) -> Result<Option<BatchReply>, Refusal> {
        let expiry = |ttl_ms: u64| now_ms().saturating_add(ttl_ms);
        let mut cell = match &self.base {
            Base::Stored => stored.cloned(),
            Base::Deleted => None,
            Base::Put { bytes, content_type, life } => {
                let expires_at_ms = match life {
                    Life::Kept => stored.and_then(|stored| stored.expires_at_ms),
                    Life::TtlMs(ttl_ms) => Some(expiry(*ttl_ms)),
                    Life::Permanent | Life::Lease(_) => None,
                };
                Some(BatchReply::new(0, Some(bytes.clone()), content_type.clone(), expires_at_ms))
            }
        };
        for update in &self.updates {
            let cell = cell.get_or_insert_with(|| match update {
                Update::Add(_) => BatchReply::new(0, Some("0".into()), Some("text/plain".into()), None),
                Update::Append(_) => BatchReply::new(0, Some(Bytes::new()), None, None),
            });
            cell.version = 0;
            let Some(bytes) = &mut cell.bytes else { continue };
            *bytes = match update {
                Update::Add(by) => {
                    let sum = number(bytes).ok_or(Refusal::NotANumber)?.checked_add(*by);
                    sum.ok_or(Refusal::Overflow)?.to_string().into()
                }
                Update::Append(more) => [&bytes[..], &more[..]].concat().into(),
            };
        }
        if let (Some(cell), Some(ttl_ms)) = (&mut cell, self.touch) {
            cell.expires_at_ms = ttl_ms.map(expiry);
        }
        Ok(cell)
    }

    pub(super) fn into_operations(self, key: Key<'_>) -> impl Iterator<Item = BatchOp> {
        let base = match self.base {
            Base::Stored => None,
            Base::Deleted => Some(BatchOp::delete(key)),
            Base::Put { bytes, content_type, life } => {
                let put = content_type.into_iter().fold(BatchOp::put(key, bytes), BatchOp::content_type);
                Some(match life {
                    Life::Kept => put.keep_ttl().keep_lease(),
                    Life::Permanent => put,
                    Life::TtlMs(ttl_ms) => put.ttl_ms(ttl_ms),
                    Life::Lease(lease) => put.lease(lease),
                })
            }
        };
        let updates = self.updates.into_iter().map(move |update| match update {
            Update::Add(by) => BatchOp::add(key, by),
            Update::Append(bytes) => BatchOp::append(key, bytes),
        });
        base.into_iter().chain(updates).chain(self.touch.map(|ttl_ms| BatchOp::touch(key, ttl_ms)))
    }
}
