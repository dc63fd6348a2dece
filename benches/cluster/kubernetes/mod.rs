//! The calls of Kubernetes beside etcd: `cargo bench --bench cluster -- --kubernetes`.
//!
//! Both systems get the same gRPC calls, and every answer is checked. They take turns as in
//! [`crate::watches`].

mod disk;
mod flood;
mod idle;
mod objects;
mod pause;
mod rates;
mod storage;
mod watchers;

use std::path::Path;

use serde_json::Value;

use crate::{
    Error, Options,
    watches::{Row, cluster::Cluster, measure_rows},
};

const ROWS: [Row; 8] = [
    ("updates", rates::updates),
    ("gets", rates::gets),
    ("lists", rates::lists),
    ("watchers", watchers::measure),
    ("pause", pause::measure),
    ("flood", flood::measure),
    ("idle", idle::measure),
    ("disk", disk::measure),
];

pub(crate) fn measure(options: &Options, etcd: &Path, versions: &Value) -> Result<(), Error> {
    let start = |row: &str| match row {
        "idle" => Cluster::secure_pair(etcd, &options.dir, false),
        "flood" => Cluster::secure_pair(etcd, &options.dir, true),
        _ => Ok([Cluster::etcd(etcd, &options.dir)?, Cluster::quoring(&options.dir)?]),
    };
    measure_rows(options, &ROWS, start, versions)
}
