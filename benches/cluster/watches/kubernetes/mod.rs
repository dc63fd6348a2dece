//! The rows of `--kubernetes`. Both systems get the same gRPC calls, and every answer is checked.

pub(super) mod disk;
pub(super) mod flood;
pub(super) mod idle;
mod objects;
pub(super) mod pause;
pub(super) mod rates;
mod storage;
pub(super) mod watchers;
