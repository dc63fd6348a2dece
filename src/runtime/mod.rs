//! What a node needs from its surroundings: time, memory, tasks, metrics, TLS, traces, and places for
//! backups.
//!
//! The groups below are layers, lowest first.

pub(crate) mod build;
pub mod clock;
pub(crate) mod deadline;
pub(crate) mod distance;
pub(crate) mod durable;
pub(crate) mod etcd_file;
pub(crate) mod json_line;
pub(crate) mod json_size;
pub(crate) mod key_files;
pub(crate) mod machine;
pub(crate) mod memory;
pub mod metrics;
pub(crate) mod patience;
pub(crate) mod phrases;
pub(crate) mod queue;
pub(crate) mod read_cell;
pub(crate) mod recent_log;
pub(crate) mod shell;
pub mod tasks;
pub mod throttle;

pub mod authenticator;
pub mod tls;
pub mod trace;

pub mod backup;
