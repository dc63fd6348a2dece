//! The arguments of `quoring bench`, their defaults and limits, and the plan that results from them.

use std::{path::PathBuf, sync::Arc, time::Duration};

use clap::{Args, ValueEnum as _};
use quoring_api::{
    command::{MAX_BATCH_BYTES, MAX_BATCH_OPS},
    units,
};
use quoring_core::{auth::Secret, config::Config};

use crate::{
    cli::{
        data::{Among, Servers, TokenSource},
        exit::Failure,
    },
    runtime::tls::ClientFiles,
    tools::bench::{
        BenchPlan, ClientKind, Distribution, Layout, MAX_CONSUL_BYTES, MAX_CONSUL_TXN_OPS, MAX_KEYS,
        MAX_TIMEOUT, MAX_ZNODE_BYTES, Mix, Preset, Target, TlsClient, Workload,
    },
};

/// Maximum number of connections, and of operations in flight.
const MAX_SESSIONS: usize = 16_384;

/// Maximum number of threads.
const MAX_THREADS: usize = 256;

/// Maximum rate of an open loop, in operations per second.
const MAX_RATE: f64 = 1e6;

/// Maximum duration of each phase of a run.
const MAX_PHASE: Duration = Duration::from_secs(24 * 3600);

/// The default address of etcd.
const ETCD_SERVER: &str = "http://127.0.0.1:2379";
/// The default address of ZooKeeper.
const ZOOKEEPER_SERVER: &str = "http://127.0.0.1:2181";
/// The default address of Consul.
const CONSUL_SERVER: &str = "http://127.0.0.1:8500";

/// Measure a cluster's throughput and latency
///
/// The workload is one of YCSB's A to F, a single kind of operation, or a custom mix. It uses the flat keys
/// from k000000000000 on. Write those keys with --load, in this run or an earlier one.
///
/// The connections are spread over the servers, by default without regard to leaders. Without --rate, each
/// connection sends its next operation as soon as the last one is answered (closed loop). With --rate,
/// operations are due at that rate whether or not the servers keep up, and latency counts from when an
/// operation was due (open loop). Failed operations are counted by cause and outcome, and are left out of the
/// latencies.
#[derive(Debug, Args)]
#[command(after_help = "\
Workload E scans with `GET /data/kv?from=KEY&limit=ROWS`. The ordered partitioner returns rows by name. \
The other partitioners return them in ring order, and skip the rows before KEY.\n\n\
Examples:\n  \
quoring bench put --load --connections 64\n  \
quoring bench a --duration 30s --server http://127.0.0.1:8001,http://127.0.0.1:8002 --json a.json\n  \
quoring bench --read 80 --update 15 --insert 5 --distribution zipfian\n  \
quoring bench put --rate 5000 --connections 256\n  \
quoring bench get --target etcd --server http://127.0.0.1:2379 --connections 16 --multiplex 16\n  \
quoring bench put --load --target zookeeper --server 127.0.0.1:2181,127.0.0.1:2182")]
pub(in crate::cli) struct Bench {
    /// The workload; omit it for a mix (--read and so on), or to only --load
    #[arg(value_enum, ignore_case = true)]
    workload: Option<Preset>,
    /// Share of reads in a custom mix
    #[arg(long, value_name = "SHARE", conflicts_with = "workload")]
    read: Option<u32>,
    /// Share of writes over existing keys
    #[arg(long, value_name = "SHARE", conflicts_with = "workload")]
    update: Option<u32>,
    /// Share of writes of new keys
    #[arg(long, value_name = "SHARE", conflicts_with = "workload")]
    insert: Option<u32>,
    /// Share of scans, of 1 to 100 rows
    #[arg(long, value_name = "SHARE", conflicts_with = "workload")]
    scan: Option<u32>,
    /// Share of reads followed by a write of the same key, as one operation
    #[arg(long, value_name = "SHARE", conflicts_with = "workload")]
    rmw: Option<u32>,
    /// How keys are chosen [default: the workload's; uniform for a mix]
    #[arg(long, value_enum)]
    distribution: Option<Distribution>,
    /// The API of the servers
    #[arg(long, value_enum, default_value = "quoring")]
    target: Target,
    /// The servers; connections are spread over all of them [default: $QUORING_SERVER, the running nodes of
    /// --config, http://127.0.0.1:7001, or else http://127.0.0.1:8080; of etcd: http://127.0.0.1:2379; of
    /// ZooKeeper: http://127.0.0.1:2181; of Consul: http://127.0.0.1:8500]
    #[arg(long, value_name = "URL,…", value_delimiter = ',', help_heading = "Connection options")]
    server: Vec<String>,
    /// The CA certificates that verify https servers, in PEM format
    #[arg(long, value_name = "FILE", env = "QUORING_CA", help_heading = "Connection options")]
    ca: Option<PathBuf>,
    #[command(flatten)]
    token: TokenSource,
    /// Send 'Prefer: timing' with each request to Quoring, to measure what that costs
    #[arg(long)]
    prefer_timing: bool,
    /// Send transactions to Quoring without 'Prefer: random-key', as a program with its own idempotency keys
    /// does
    #[arg(long, conflicts_with = "client")]
    own_keys: bool,
    /// The client that sends single gets and puts, the txn workload and functions to Quoring
    #[arg(long, value_enum, default_value = "plain", conflicts_with = "prefer_timing")]
    client: ClientKind,
    /// Number of connections in total
    #[arg(long, value_name = "COUNT", default_value_t = 64)]
    connections: usize,
    /// Operations in flight on each connection; more than 1 only for etcd
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    multiplex: usize,
    /// Threads of the load generator [default: one per four CPUs, at least one]
    #[arg(long, value_name = "COUNT")]
    threads: Option<usize>,
    /// Operations per second, in an open loop
    #[arg(long, value_name = "OPS_PER_S")]
    rate: Option<f64>,
    /// Number of keys
    #[arg(long, value_name = "COUNT", default_value_t = 100_000)]
    keys: u64,
    /// How keys are named; ZooKeeper and Consul support only flat
    #[arg(long, value_enum, default_value = "flat")]
    layout: Layout,
    /// Length of each value, in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 256)]
    value_bytes: usize,
    /// Writes per operation of the batch workload; a value above 100 also applies to --load
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    batch_ops: usize,
    /// Keys per operation of the txn workload; with --layout folders, only the first two share a folder
    #[arg(long, value_name = "COUNT", default_value_t = 2)]
    txn_keys: usize,
    /// Write all keys first
    #[arg(long)]
    load: bool,
    /// How long to measure
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration)]
    duration: Duration,
    /// How long to warm up before measuring
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = duration)]
    warmup: Duration,
    /// Measure at most this many operations
    #[arg(long, value_name = "COUNT")]
    ops: Option<u64>,
    /// How long to wait for a response
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration)]
    timeout: Duration,
    /// The random seed: the same seed gives the same operations
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Also write the result to this file, as JSON
    #[arg(long, value_name = "FILE")]
    pub(super) json: Option<PathBuf>,
    /// The processes of the servers, whose CPU time is measured [default: all nodes of --config, if
    /// the servers are among them]
    #[arg(long, value_name = "PID,…", value_delimiter = ',')]
    pub(super) pids: Vec<u32>,
    /// The cluster.toml of the cluster, if it runs on this machine
    #[arg(long, value_name = "FILE", default_value = Config::DEFAULT_PATH)]
    pub(super) config: PathBuf,
}

fn duration(text: &str) -> Result<Duration, units::InvalidUnit> {
    units::parse_duration_ms(text).map(Duration::from_millis)
}

impl Bench {
    /// Resolves the plan for a machine with `cpus` CPUs, where `$QUORING_SERVER` is `server`.
    pub(super) fn plan(&self, cpus: usize, server: Option<String>) -> Result<BenchPlan, Failure> {
        let (name, workload) = self.workload()?;
        let run = workload.mix.total() > 0;
        if !run && !self.load {
            let how = "specify a workload (a to f, put, get, …), a mix such as --read 50 --update 50, \
                or --load";
            return Err(Failure::Usage(format!("there is nothing to do: {how}")));
        }
        check_range("--connections", self.connections, 1, MAX_SESSIONS)?;
        check_range("--multiplex", self.multiplex, 1, MAX_SESSIONS)?;
        check_range("--connections times --multiplex", self.connections * self.multiplex, 1, MAX_SESSIONS)?;
        check_range("--txn-keys", self.txn_keys, 2, MAX_CONSUL_TXN_OPS)?;
        check_range(
            "--keys",
            self.keys,
            if workload.mix.txn > 0 { self.txn_keys as u64 } else { 1 },
            MAX_KEYS,
        )?;
        check_range("--value-bytes", self.value_bytes, 0, MAX_BATCH_BYTES)?;
        check_range("--batch-ops", self.batch_ops, 1, MAX_BATCH_OPS)?;
        let threads = self.threads.unwrap_or((cpus / 4).max(1));
        check_range("--threads", threads, 1, MAX_THREADS)?;
        check_range("--ops", self.ops.unwrap_or(1), 1, u64::MAX - 1)?;
        if let Some(rate) = self.rate
            && !(rate > 0.0 && rate <= MAX_RATE)
        {
            return Err(Failure::Usage(format!("--rate must be more than 0 and at most {MAX_RATE}")));
        }
        let shortest = Duration::from_millis(1);
        let parts = [
            ("--duration", self.duration, shortest, MAX_PHASE),
            ("--warmup", self.warmup, Duration::ZERO, MAX_PHASE),
            ("--timeout", self.timeout, shortest, MAX_TIMEOUT),
        ];
        for (flag, length, least, most) in parts {
            if length < least || length > most {
                return Err(Failure::Usage(format!("{flag} must be {least:?} to {most:?}")));
            }
        }
        if workload.mix.batch > 0 && self.batch_ops * self.value_bytes > MAX_BATCH_BYTES / 2 {
            let most = MAX_BATCH_BYTES / 2;
            return Err(Failure::Usage(format!(
                "--batch-ops times --value-bytes must be at most {most} bytes"
            )));
        }
        if self.multiplex > 1 && self.target != Target::Etcd {
            let why = "the others have one operation in flight on each connection";
            return Err(Failure::Usage(format!("--multiplex works only with --target etcd: {why}")));
        }
        if self.client != ClientKind::Plain && self.target != Target::Quoring {
            return Err(Failure::Usage("--client works only with --target quoring".to_owned()));
        }
        if self.target == Target::Consul && workload.mix.batch > 0 {
            check_range("--batch-ops of Consul", self.batch_ops, 1, MAX_CONSUL_TXN_OPS)?;
        }
        let limited = match self.target {
            Target::ZooKeeper => Some(("ZooKeeper", MAX_ZNODE_BYTES)),
            Target::Consul => Some(("Consul", MAX_CONSUL_BYTES)),
            Target::Quoring | Target::Etcd => None,
        };
        if let Some((target, value_bytes)) = limited {
            check_range(&format!("--value-bytes of {target}"), self.value_bytes, 0, value_bytes)?;
            if self.layout != Layout::Flat {
                return Err(Failure::Usage(format!("{target} takes only --layout flat")));
            }
            if workload.mix.accounts().is_some() {
                return Err(Failure::Usage(
                    "transfer and counter work only with Quoring and etcd".to_owned(),
                ));
            }
            if workload.mix.reads_ranges() {
                return Err(Failure::Usage(format!(
                    "{target} cannot read a range of keys: leave out scans and lists"
                )));
            }
        }
        let token = self.token.secret()?;
        let Servers { list: servers, tls } = self.servers(server, token.as_ref())?;
        Ok(BenchPlan {
            name,
            workload,
            run,
            target: self.target,
            servers,
            tls: tls.map(|tls| TlsClient(Arc::new(tls))),
            token,
            prefers_timing: self.prefer_timing,
            has_own_keys: self.own_keys,
            client: self.client,
            connections: self.connections,
            multiplex: self.multiplex,
            threads: threads.min(self.connections),
            rate: self.rate,
            keys: self.keys,
            layout: self.layout,
            value_bytes: self.value_bytes,
            batch_ops: self.batch_ops,
            txn_keys: self.txn_keys,
            load: self.load,
            duration: self.duration,
            warmup: self.warmup,
            ops: self.ops,
            timeout: self.timeout,
            seed: self.seed,
        })
    }

    fn workload(&self) -> Result<(String, Workload), Failure> {
        let (name, mut workload) = match self.workload {
            Some(name) => {
                let value = name.to_possible_value();
                let name = value.map(|value| value.get_name().to_owned()).unwrap_or_default();
                let given = self.workload.map(Workload::from);
                (name, given.unwrap_or(Workload { mix: Mix::default(), distribution: Distribution::Uniform }))
            }
            None => {
                let share = |share: Option<u32>| share.unwrap_or(0);
                let mix = Mix {
                    read: share(self.read),
                    update: share(self.update),
                    insert: share(self.insert),
                    scan: share(self.scan),
                    read_modify_write: share(self.rmw),
                    ..Mix::default()
                };
                let given = [self.read, self.update, self.insert, self.scan, self.rmw];
                if given.iter().any(Option::is_some) && mix.total() == 0 {
                    return Err(Failure::Usage("the shares of the mix add up to 0".to_owned()));
                }
                let name = if mix.total() == 0 { "load" } else { "mix" };
                (name.to_owned(), Workload { mix, distribution: Distribution::Uniform })
            }
        };
        workload.distribution = self.distribution.unwrap_or(workload.distribution);
        Ok((name, workload))
    }

    fn servers(&self, environment: Option<String>, token: Option<&Secret>) -> Result<Servers, Failure> {
        let files = ClientFiles { ca: self.ca.as_deref(), identity: None };
        let given = match self.target {
            _ if !self.server.is_empty() => self.server.clone(),
            Target::Etcd => vec![ETCD_SERVER.to_owned()],
            Target::ZooKeeper => vec![ZOOKEEPER_SERVER.to_owned()],
            Target::Consul => vec![CONSUL_SERVER.to_owned()],
            Target::Quoring => match environment {
                Some(servers) => servers.split(',').map(str::to_owned).collect(),
                None => return Servers::find(&self.config, Among::All, files, token),
            },
        };
        Servers::named(&given, files)
    }
}

fn check_range<T: PartialOrd + std::fmt::Display>(
    flag: &str,
    value: T,
    least: T,
    most: T,
) -> Result<(), Failure> {
    if value < least || value > most {
        return Err(Failure::Usage(format!("{flag} must be {least} to {most}, not {value}")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Words {
        #[command(flatten)]
        bench: Bench,
    }

    fn plan(line: &str) -> Result<BenchPlan, String> {
        let words = std::iter::once("bench").chain(line.split_whitespace());
        let words = Words::try_parse_from(words).map_err(|error| error.to_string())?;
        words.bench.plan(8, Some("h:1,h:2".to_owned())).map_err(|failure| {
            assert_eq!(failure.code(), 2);
            failure.to_string()
        })
    }

    #[test]
    fn defaults_are_those_of_the_help() {
        let plan = plan("A").unwrap();
        assert_eq!((&*plan.name, plan.workload), ("a", Workload::from(Preset::A)));
        assert_eq!((plan.connections, plan.multiplex, plan.threads, plan.rate), (64, 1, 2, None));
        assert_eq!((plan.keys, plan.value_bytes, plan.load, plan.run), (100_000, 256, false, true));
        assert_eq!((plan.warmup, plan.duration), (Duration::from_secs(2), Duration::from_secs(10)));
        let servers: Vec<_> = plan.servers.iter().map(quoring_client::Server::host_port).collect();
        assert_eq!(servers, ["h:1", "h:2"]);
    }

    #[test]
    fn a_mix_a_load_and_an_etcd_can_be_asked_for() {
        let mix = plan("--read 3 --rmw 1 --distribution zipfian --connections 1").unwrap();
        assert_eq!((mix.workload.mix.read, mix.workload.mix.read_modify_write), (3, 1));
        assert_eq!((mix.workload.distribution, mix.threads), (Distribution::Zipfian, 1));
        let load = plan("--load").unwrap();
        assert_eq!((&*load.name, load.load, load.run), ("load", true, false));
        let etcd = plan("put --target etcd --multiplex 16 --connections 16").unwrap();
        assert_eq!(etcd.servers[0].host_port(), "127.0.0.1:2379");
        assert_eq!(plan("put --target zookeeper").unwrap().servers[0].host_port(), "127.0.0.1:2181");
    }

    #[test]
    fn the_layout_is_flat_unless_another_is_given() {
        assert_eq!(plan("put").unwrap().layout, Layout::Flat);
        assert_eq!(plan("put --layout one-folder --client rust").unwrap().layout, Layout::OneFolder);
        assert_eq!(plan("list --layout folders --target etcd").unwrap().layout, Layout::Folders);
    }

    #[test]
    fn invalid_plans_are_rejected_in_one_sentence() {
        for (line, part) in [
            ("", "there is nothing to do"),
            ("--read 0 --update 0", "add up to 0"),
            ("put --connections 0", "--connections must be 1 to 16384, not 0"),
            ("put --target etcd --connections 1000 --multiplex 1000", "times --multiplex must be 1 to 16384"),
            ("put --keys 0", "--keys must be 1 to"),
            ("txn --keys 1", "--keys must be 2 to"),
            ("counter --target zookeeper", "work only with Quoring and etcd"),
            ("transfer-function --target consul", "work only with Quoring and etcd"),
            ("range-function --target consul", "Consul cannot read a range of keys"),
            ("list --target zookeeper", "ZooKeeper cannot read a range of keys"),
            ("put --value-bytes 33554433", "--value-bytes must be 0 to 33554432"),
            ("batch --batch-ops 10001", "--batch-ops must be 1 to 10000"),
            ("batch --batch-ops 10000 --value-bytes 10000", "--batch-ops times --value-bytes"),
            ("put --rate 0", "--rate must be more than 0"),
            ("put --rate NaN", "--rate must be more than 0"),
            ("put --duration 0s", "--duration must be"),
            ("put --timeout 2h", "--timeout must be"),
            ("put --ops 0", "--ops must be 1 to"),
            ("put --multiplex 2", "--multiplex works only with --target etcd"),
            ("put --multiplex 2 --target zookeeper", "--multiplex works only with --target etcd"),
            ("put --client leaders --target etcd", "--client works only with --target quoring"),
            ("e --target zookeeper", "ZooKeeper cannot read a range of keys"),
            ("put --target zookeeper --value-bytes 1048576", "of ZooKeeper must be 0 to 1047552"),
            ("put --target consul --value-bytes 524289", "of Consul must be 0 to 524288"),
            ("batch --target consul", "--batch-ops of Consul must be 1 to 64, not 100"),
            ("e --target consul", "Consul cannot read a range of keys"),
            ("put --layout folders --target zookeeper", "ZooKeeper takes only --layout flat"),
            ("put --layout one-folder --target consul", "Consul takes only --layout flat"),
            ("put --server nowhere", "'nowhere' is not a server URL"),
            ("put --read 1", "cannot be used with"),
            ("g", "invalid value 'g'"),
        ] {
            let error = plan(line).unwrap_err();
            assert!(error.contains(part), "{line}: {error}");
        }
    }
}
