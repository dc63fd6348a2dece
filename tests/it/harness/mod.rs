//! The test harness: clusters of real processes, their faults, and clients for them.
//!
//! Nothing here sleeps in place of a condition: all waiting goes through [`eventually`].
//!
//! `crates/short-tests` shares the harness, which therefore uses neither the server's library nor RocksDB.

mod cgroup;
mod clock;
mod cluster;
mod command;
mod disk;
mod events;
pub(crate) mod findings;
mod http;
mod keep_alive;
mod leases;
mod lists;
mod load;
mod map;
mod merges;
mod network;
mod node;
mod ports;
mod preload;
mod process;
mod prometheus;
mod proxy;
mod raw;
mod rest;
mod s3;
mod secure;
mod spec;
mod threads;
mod tools;
mod wait;
mod waiting;
mod workdir;

pub(crate) use self::{
    cgroup::Cgroup,
    clock::WallClock,
    cluster::{Cluster, private_cluster_permit},
    command::{Output, finish, quoring, quoring_with_stdin, spawn_quoring, spawn_with},
    disk::Disk,
    events::{Event, Stream, by_row},
    findings::{check_named, until_event, until_named, until_recorded_as},
    http::{Call, Failure, Http, Response, check_times, decided, names},
    keep_alive::KeepAliveClients,
    leases::{granted, new_lease, run_out, token_of, until_gone},
    lists::{all_applied, check_by_name, counted, listed, names_in, pages, put_rows, statuses, sum_of},
    load::Load,
    map::{incarnation, map_of},
    merges::merge_down_to,
    network::{Network, in_network},
    node::{Node, Role},
    ports::{free_port, host_of},
    preload::with_slow_names,
    process::{Process, own_memory, plain_curl},
    prometheus::Prometheus,
    proxy::{Fate, Proxy},
    raw::Raw,
    s3::S3,
    secure::{Boxed, set_authority},
    spec::Spec,
    threads::with_few_threads,
    tools::{can_mount, earlier_binary, find_tool, not_run, start_tool},
    wait::{HEAL, START, eventually},
    waiting::{begin_wait, series, until_waiting},
    workdir::Workdir,
};
pub(crate) use crate::{QUORING, ROOT};
