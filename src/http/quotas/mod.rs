//! The limits of tokens: requests and bytes per second (`rate`), and stored bytes (`stored`).
//!
//! Each node enforces them for its own clients, from memory. A caller without limits has no `account`, and
//! costs nothing here. docs/reference/cluster-api.md says how exact the limits are.

pub(super) mod account;
mod rate;
mod saved;
mod stored;
