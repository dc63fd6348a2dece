//! What a load does: its workload, its servers and its pace.

use std::{sync::Arc, time::Duration};

use clap::ValueEnum;
use quoring_client::Server;
use quoring_core::auth::Secret;
use rustls::ClientConfig;
use serde::Serialize;

use super::{data::Layout, workload::Workload};

/// The system under load.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
#[value(rename_all = "lowercase")]
pub(crate) enum Target {
    /// HTTP/1.1, as docs/reference/data-api.md has it
    Quoring,
    /// gRPC, etcd's API v3
    Etcd,
    /// ZooKeeper's binary protocol
    ZooKeeper,
    /// HTTP/1.1, Consul's key-value store with consistent reads
    Consul,
}

/// The code that sends single gets and puts, transactions of two puts, and functions to Quoring.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ClientKind {
    /// The load's own, which costs the least
    Plain,
    /// The Rust client; its bytes are not counted
    Rust,
    /// The Rust client, straight to the leaders
    Leaders,
}

/// What connections to servers with TLS need.
#[derive(Debug, Clone)]
pub(crate) struct TlsClient(pub(crate) Arc<ClientConfig>);

impl PartialEq for TlsClient {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// A load with all settings resolved.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct BenchPlan {
    /// The name of the load, for display.
    pub(crate) name: String,
    pub(crate) workload: Workload,
    /// Whether to run the workload; otherwise only the keys are loaded.
    pub(crate) run: bool,
    pub(crate) target: Target,
    pub(crate) servers: Vec<Server>,
    pub(crate) tls: Option<TlsClient>,
    /// Sent to Quoring only.
    pub(crate) token: Option<Secret>,
    /// Whether requests to Quoring have `Prefer: timing`.
    pub(crate) prefers_timing: bool,
    /// Whether transactions lack `Prefer: random-key`.
    pub(crate) has_own_keys: bool,
    pub(crate) client: ClientKind,
    pub(crate) connections: usize,
    /// Operations in flight on each connection.
    pub(crate) multiplex: usize,
    /// At most the number of connections.
    pub(crate) threads: usize,
    /// Operations per second; `None` in a closed loop.
    pub(crate) rate: Option<f64>,
    pub(crate) keys: u64,
    /// Only Quoring and etcd have other layouts than the flat one.
    pub(crate) layout: Layout,
    pub(crate) value_bytes: usize,
    pub(crate) batch_ops: usize,
    pub(crate) txn_keys: usize,
    pub(crate) load: bool,
    pub(crate) duration: Duration,
    pub(crate) warmup: Duration,
    pub(crate) ops: Option<u64>,
    pub(crate) timeout: Duration,
    pub(crate) seed: u64,
}

impl BenchPlan {
    /// Returns what connections to servers with TLS need.
    pub(crate) fn tls(&self) -> Option<Arc<ClientConfig>> {
        self.tls.as_ref().map(|tls| Arc::clone(&tls.0))
    }
}
