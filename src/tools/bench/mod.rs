//! A load generator: puts load on a running cluster, etcd, ZooKeeper or Consul, and measures what it does.
//!
//! `workload` and `zipf` choose the operations, `pacer` their times; `driver` sends them, over HTTP/1.1,
//! gRPC or ZooKeeper's protocol. `session` and `runner` run the load, `stats` and `cpu` measure, and
//! `ledger` checks the balances that transfers and counters leave.
//! docs/reference/benchmarks.md describes the method.
//!
//! Not here: the arguments of `quoring bench`, and its report (`cli`).

mod cpu;
mod data;
mod driver;
mod ledger;
mod pacer;
mod plan;
mod runner;
mod session;
mod stats;
mod workload;
mod zipf;

pub(crate) use self::{
    cpu::{Processes, ResourceUsage},
    data::{Layout, MAX_KEYS},
    driver::{MAX_CONSUL_BYTES, MAX_CONSUL_TXN_OPS, MAX_ZNODE_BYTES},
    plan::{BenchPlan, ClientKind, Target, TlsClient},
    runner::{BenchResult, Progress, RunResult, run},
    stats::{MAX_TIMEOUT, Stats, histogram},
    workload::{Distribution, Kind, Mix, Preset, Workload},
};
