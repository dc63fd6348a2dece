//! The objects of a load, with the state in which the store must have them.

use std::{cell::Cell, sync::LazyLock};

use bytes::Bytes;
use quoring_etcd::{KeyValue, PutRequest, RangeRequest, Request, RequestOp};
use rand::{RngExt as _, SeedableRng as _, rngs::Xoshiro256PlusPlus};

use crate::Error;

pub(super) const OBJECT_BYTES: usize = 2 << 10;

/// The resource of the rows that need only one.
pub(super) const PODS: &str = "pods";

/// The random text that values are cut from, so that compression gains little.
static POOL: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(0);
    (0..1 << 20).map(|_| rng.random_range(b'a'..=b'z')).collect()
});

pub(super) struct Object {
    pub(super) key: Bytes,
    /// The revision of the last write, or 0 before the first.
    pub(super) revision: Cell<i64>,
    pub(super) lease: i64,
    value: Cell<&'static [u8]>,
}

impl Object {
    /// Returns objects in the order of their keys.
    pub(super) fn many(resource: &str, count: usize) -> Vec<Self> {
        let key = |number| format!("/registry/{resource}/default/object-{number:08}").into();
        (0..count)
            .map(|number| Self { key: key(number), revision: 0.into(), lease: 0, value: Cell::default() })
            .collect()
    }

    /// Gives the object a new value, and returns the put of it.
    pub(super) fn change(&self) -> RequestOp {
        self.value.set(&POOL[rand::random_range(0..POOL.len() - OBJECT_BYTES)..][..OBJECT_BYTES]);
        let (key, value) = (self.key.clone(), self.value.get().into());
        let put = PutRequest { key, value, lease: self.lease, ..Default::default() };
        RequestOp { request: Some(Request::Put(put)) }
    }

    pub(super) fn range(&self) -> RangeRequest {
        RangeRequest { key: self.key.clone(), ..Default::default() }
    }

    /// Fails unless a record is that of the last write.
    pub(super) fn check(&self, found: Option<&KeyValue>) -> Result<(), Error> {
        let (key, revision) = (&self.key, self.revision.get());
        match found {
            Some(it) if it.key == key && it.mod_revision == revision && it.value == self.value.get() => {
                Ok(())
            }
            _ => Err(format!("{key:?} was written at {revision}, but the answer is {found:?}").into()),
        }
    }
}

/// Returns the first key of a resource, and the end of its range.
pub(super) fn bounds(resource: &str) -> (Bytes, Bytes) {
    // The digit 0 is the character after the slash.
    (format!("/registry/{resource}/").into(), format!("/registry/{resource}0").into())
}
