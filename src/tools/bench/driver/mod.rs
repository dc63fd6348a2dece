//! A session's connection to the servers, independent of their protocol.

mod connection;
mod consul;
mod etcd;
mod function;
mod http1;
mod http1_txn;
mod rust_client;
mod stream;
mod zookeeper;
mod zookeeper_messages;

use std::{convert::Infallible, future::pending, sync::Arc, time::Duration};

use quoring_api::error::Outcome;
use quoring_client::{Client, Server};
use quoring_core::auth::Secret;
use rustls::ClientConfig;
use tokio::time::timeout;

use self::{consul::Consul, etcd::Etcd, http1::Http, zookeeper::ZooKeeper};
pub(crate) use self::{
    consul::{MAX_CONSUL_BYTES, MAX_CONSUL_TXN_OPS},
    zookeeper::MAX_ZNODE_BYTES,
};
pub(super) use self::{function::Function, rust_client::RustClients};
use super::{
    data::{FIRST_ACCOUNT, Layout},
    stats::{Cause, Failure, Success, Traffic},
};

/// A connection to the servers. An operation that exceeds the timeout is abandoned together with its
/// connection.
pub(super) struct Driver {
    protocol: Protocol,
    timeout: Duration,
    layout: Layout,
    /// Takes single gets and puts, transactions of two puts, and functions from the protocol.
    pub(super) rust_client: Option<Client>,
}

enum Protocol {
    Quoring(Box<Http>),
    Etcd(Box<Etcd>),
    ZooKeeper(Box<ZooKeeper>),
    Consul(Box<Consul>),
}

impl Driver {
    fn new(protocol: Protocol, timeout: Duration) -> Self {
        Self { protocol, timeout, layout: Layout::Flat, rust_client: None }
    }

    /// Creates a driver that tries `servers[at]` first. `tls` is for those that use it.
    pub(super) fn quoring(
        servers: Vec<Server>,
        at: usize,
        tls: Option<Arc<ClientConfig>>,
        token: Option<Secret>,
        prefers_timing: bool,
        has_own_keys: bool,
        timeout: Duration,
    ) -> Self {
        let mut http = Box::new(Http::new(servers, at, tls, token));
        (http.prefers_timing, http.has_own_keys) = (prefers_timing, has_own_keys);
        Self::new(Protocol::Quoring(http), timeout)
    }

    /// Creates the drivers of `sessions` sessions that share a connection, which tries `servers[at]` first.
    pub(super) fn etcd(servers: Vec<Server>, at: usize, sessions: usize, timeout: Duration) -> Vec<Self> {
        let shared = Arc::new(etcd::Shared::new(servers, at));
        let driver = || Self::new(Protocol::Etcd(Box::new(Etcd::new(shared.clone()))), timeout);
        std::iter::repeat_with(driver).take(sessions).collect()
    }

    /// Creates a driver that tries `servers[at]` first.
    pub(super) fn zookeeper(servers: Vec<Server>, at: usize, timeout: Duration) -> Self {
        Self::new(Protocol::ZooKeeper(Box::new(ZooKeeper::new(servers, at))), timeout)
    }

    /// Creates a driver that tries `servers[at]` first.
    pub(super) fn consul(servers: Vec<Server>, at: usize, timeout: Duration) -> Self {
        Self::new(Protocol::Consul(Box::new(Consul::new(servers, at))), timeout)
    }

    /// Sets how keys are named. ZooKeeper and Consul keep the flat names.
    pub(super) fn set_layout(&mut self, layout: Layout) {
        self.layout = layout;
        match &mut self.protocol {
            Protocol::Quoring(http) => http.layout = layout,
            Protocol::Etcd(etcd) => etcd.layout = layout,
            Protocol::ZooKeeper(_) | Protocol::Consul(_) => {}
        }
    }

    /// Connects in advance, so that the first operation does not have to.
    pub(super) async fn connect(&mut self) -> Result<(), Failure> {
        let connect = async {
            match &mut self.protocol {
                Protocol::Quoring(http) => http.connect().await,
                Protocol::Etcd(etcd) => etcd.connect().await,
                Protocol::ZooKeeper(zookeeper) => zookeeper.connect().await,
                Protocol::Consul(consul) => consul.http.connect().await,
            }
        };
        timeout(self.timeout, connect).await.unwrap_or_else(|_| Err(timed_out(self.timeout, Outcome::None)))
    }

    pub(super) async fn get(&mut self, key: u64) -> Result<Success, Failure> {
        if let Some(client) = &self.rust_client {
            return Box::pin(rust_client::get(client, &self.layout.key_name(key))).await;
        }
        let get = async {
            match &mut self.protocol {
                Protocol::Quoring(http) => http.get(key).await,
                Protocol::Etcd(etcd) => etcd.get(key).await,
                Protocol::ZooKeeper(zookeeper) => zookeeper.get(key).await,
                Protocol::Consul(consul) => consul.get(key).await,
            }
        };
        timeout(self.timeout, get).await.unwrap_or_else(|_| Err(timed_out(self.timeout, Outcome::None)))
    }

    pub(super) async fn put(&mut self, key: u64, value: &str) -> Result<Success, Failure> {
        if let Some(client) = &self.rust_client {
            return Box::pin(rust_client::put(client, &self.layout.key_name(key), value)).await;
        }
        let put = async {
            match &mut self.protocol {
                Protocol::Quoring(http) => http.put(key, value.as_bytes()).await,
                Protocol::Etcd(etcd) => etcd.put(key, value.as_bytes()).await,
                Protocol::ZooKeeper(zookeeper) => zookeeper.put(key, value.as_bytes()).await,
                Protocol::Consul(consul) => consul.put(key, value.as_bytes()).await,
            }
        };
        timeout(self.timeout, put).await.unwrap_or_else(|_| Err(timed_out(self.timeout, Outcome::Unknown)))
    }

    pub(super) async fn scan(&mut self, from: u64, rows: u32) -> Result<Success, Failure> {
        let scan = async {
            match &mut self.protocol {
                Protocol::Quoring(http) => http.scan(from, rows).await,
                Protocol::Etcd(etcd) => etcd.scan(from, rows).await,
                Protocol::ZooKeeper(_) => ZooKeeper::unsupported(),
                Protocol::Consul(_) => Consul::unsupported(),
            }
        };
        timeout(self.timeout, scan).await.unwrap_or_else(|_| Err(timed_out(self.timeout, Outcome::None)))
    }

    /// Writes the values of several distinct keys in one operation.
    pub(super) async fn batch<'v>(
        &mut self,
        cells: impl Iterator<Item = (u64, &'v str)>,
    ) -> Result<Success, Failure> {
        let limit = self.timeout;
        let batch = async {
            match &mut self.protocol {
                Protocol::Quoring(http) => http.batch(cells).await,
                Protocol::Etcd(etcd) => etcd.batch(cells).await,
                Protocol::ZooKeeper(zookeeper) => zookeeper.batch(cells).await,
                Protocol::Consul(consul) => consul.batch(cells).await,
            }
        };
        timeout(limit, batch).await.unwrap_or_else(|_| Err(timed_out(limit, Outcome::Unknown)))
    }

    /// Lists the keys that share a prefix with `key`, without their values. etcd ignores the `order`.
    pub(super) async fn list(&mut self, key: u64, order: &str) -> Result<Success, Failure> {
        let list = async {
            match &mut self.protocol {
                Protocol::Quoring(http) => http.list(key, order).await,
                Protocol::Etcd(etcd) => etcd.list(key).await,
                Protocol::ZooKeeper(_) => ZooKeeper::unsupported(),
                Protocol::Consul(_) => Consul::unsupported(),
            }
        };
        timeout(self.timeout, list).await.unwrap_or_else(|_| Err(timed_out(self.timeout, Outcome::None)))
    }

    /// Writes different keys in one transaction.
    pub(super) async fn put_all(&mut self, cells: &[(u64, &str)]) -> Result<Success, Failure> {
        if let Some(client) = &self.rust_client {
            return Box::pin(rust_client::put_all(client, self.layout, cells)).await;
        }
        let txn = async {
            match &mut self.protocol {
                Protocol::Quoring(http) => http.put_all(cells).await,
                Protocol::Etcd(etcd) => etcd.put_all(cells).await,
                Protocol::ZooKeeper(zookeeper) => zookeeper.batch(cells.iter().copied()).await,
                Protocol::Consul(consul) => consul.batch(cells.iter().copied()).await,
            }
        };
        timeout(self.timeout, txn).await.unwrap_or_else(|_| Err(timed_out(self.timeout, Outcome::Unknown)))
    }

    /// Reads the keys that share a prefix with `key`, with their values, and writes that key, in one request.
    pub(super) async fn list_and_put(&mut self, key: u64, value: &str) -> Result<Success, Failure> {
        let txn = async {
            match &mut self.protocol {
                Protocol::Quoring(http) => http.list_and_put(key, value).await,
                Protocol::Etcd(etcd) => etcd.list_and_put(key, value).await,
                Protocol::ZooKeeper(_) => ZooKeeper::unsupported(),
                Protocol::Consul(_) => Consul::unsupported(),
            }
        };
        timeout(self.timeout, txn).await.unwrap_or_else(|_| Err(timed_out(self.timeout, Outcome::Unknown)))
    }

    /// Runs a function until it commits.
    pub(super) async fn run(&mut self, function: Function<'_>) -> Result<Success, Failure> {
        if let Some(client) = &self.rust_client {
            return Box::pin(rust_client::run(client, self.layout, function)).await;
        }
        let (limit, protocol) = (self.timeout, &mut self.protocol);
        let run = function::until_committed(async || match protocol {
            Protocol::Quoring(http) => http.attempt(function).await,
            Protocol::Etcd(etcd) => etcd.attempt(function).await,
            Protocol::ZooKeeper(_) => ZooKeeper::unsupported().map(Some),
            Protocol::Consul(_) => Consul::unsupported().map(Some),
        });
        timeout(limit, run).await.unwrap_or_else(|_| Err(timed_out(limit, Outcome::Unknown)))
    }

    /// Adds amounts to different accounts atomically.
    pub(super) async fn add(&mut self, changes: &[(u64, i64)]) -> Result<Success, Failure> {
        let changes: Vec<_> = changes.iter().map(|(account, by)| (FIRST_ACCOUNT + account, *by)).collect();
        let add = async {
            match &mut self.protocol {
                Protocol::Quoring(http) => http.add(&changes).await,
                Protocol::Etcd(etcd) => etcd.add(&changes).await,
                Protocol::ZooKeeper(_) => ZooKeeper::unsupported(),
                Protocol::Consul(_) => Consul::unsupported(),
            }
        };
        timeout(self.timeout, add).await.unwrap_or_else(|_| Err(timed_out(self.timeout, Outcome::Unknown)))
    }

    /// Reads the balances of the accounts with these keys at one instant.
    pub(super) async fn balances(&mut self, keys: &[u64]) -> Result<Vec<i64>, Failure> {
        let read = async {
            match &mut self.protocol {
                Protocol::Quoring(http) => http.balances(keys).await,
                Protocol::Etcd(etcd) => etcd.balances(keys).await,
                Protocol::ZooKeeper(_) => ZooKeeper::unsupported().map(|_| Vec::new()),
                Protocol::Consul(_) => Consul::unsupported().map(|_| Vec::new()),
            }
        };
        timeout(self.timeout, read).await.unwrap_or_else(|_| Err(timed_out(self.timeout, Outcome::None)))
    }

    /// Returns the traffic so far.
    pub(super) fn traffic(&self) -> Traffic {
        match &self.protocol {
            Protocol::Quoring(http) => http.traffic,
            Protocol::Etcd(etcd) => etcd.traffic,
            Protocol::ZooKeeper(zookeeper) => zookeeper.traffic,
            Protocol::Consul(consul) => consul.http.traffic,
        }
    }

    /// Keeps an idle connection from being closed, until this is cancelled.
    pub(super) async fn keep_alive(&mut self) -> Infallible {
        match &mut self.protocol {
            Protocol::Quoring(_) | Protocol::Etcd(_) | Protocol::Consul(_) => pending().await,
            Protocol::ZooKeeper(zookeeper) => zookeeper.keep_alive().await,
        }
    }
}

fn timed_out(limit: Duration, outcome: Outcome) -> Failure {
    Failure { cause: Cause::TimedOut, outcome, detail: format!("no response within {limit:?}") }
}
