//! What a node needs from its surroundings: time, metrics, TLS, traces, and places for backups.
//!
//! The groups below are layers, lowest first.

pub mod clock;
pub mod metrics;
pub mod throttle;

pub mod authenticator;
pub mod tls;
pub mod trace;

pub mod backup;
