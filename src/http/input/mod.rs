//! Parses and checks the parts of a request: its head, its body, and the names, parameters and headers that
//! several operations have in common. Nothing here knows an operation.

pub(crate) mod accept;
pub(super) mod after;
pub(super) mod birth;
pub(super) mod body;
pub(super) mod conditions;
pub(super) mod cursor;
pub(super) mod head;
pub(super) mod idempotency;
pub(super) mod json;
pub(super) mod names;
pub(super) mod operand;
pub(super) mod params;
pub(crate) mod position;
pub(super) mod prefer;
pub(super) mod session;
pub(super) mod slot;
