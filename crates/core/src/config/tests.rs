//! Tests the exact error line for every mistake in a `cluster.toml` and on a node's command line.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use super::{
    table::{SETTINGS, Scope, Setting, Unit},
    *,
};
use crate::fixed_bytes::check_variants;

fn parse(text: &str) -> Result<Config, String> {
    ExtendedConfig::parse(Path::new("some/cluster.toml"), text)
        .map(|config| config.released)
        .map_err(|error| error.to_string())
}

const COORDINATOR: &str = "[[coordinator]]\nport = 7001\n";

#[test]
fn a_small_file_gets_every_default() {
    let config = parse(COORDINATOR).unwrap();
    assert_eq!(config.settings, Settings::default());
    assert_eq!(config.data_dir, PathBuf::from("some/data"));
    assert_eq!((config.memory, config.stop_delay_ms), (Memory::default(), 0));
    assert_eq!((config.coordinators, config.workers), (vec![7001], vec![]));
}

#[test]
fn every_key_is_parsed() {
    let config = parse(
        "[cluster]\nname = \"x\"\nreplication = 1\nshards = 4096\npartitioner = \"ordered\"\ndata_dir = \"/d\"\n\
         ping_interval = \"100ms\"\ninactive_after = \"1s\"\nreplace_after = \"1h\"\nrequest_timeout = \"10m\"\n\
         max_value = \"32MiB\"\nsplit_size = \"1GiB\"\nidle_timeout = \"1s\"\n\
         allowed_hosts = [\"kv.example.com\"]\nallowed_origins = [\"https://a.example.com\"]\ncache = \"1GiB\"\nmemtables = \"12MiB\"\nqueues = \"1GiB\"\ndisk_reserve = \"2GiB\"\n\
         auth = true\nmetrics_auth = false\nverify_interval = \"0s\"\nversion = 1\n\
         stop_delay = \"20s\"\n[[coordinator]]\nport = 1\n[[worker]]\nport = 65535\nzone = \"a\"\n[[worker]]\nport = 2\n",
    )
    .unwrap();
    let settings = Settings {
        name: "x".into(),
        replication: 1,
        shards: 4096,
        auto_shards: false,
        partitioner: Partitioner::Ordered,
        ping_interval_ms: 100,
        inactive_after_ms: 1_000,
        replace_after_ms: 3_600_000,
        request_timeout_ms: 600_000,
        max_value_bytes: 32 << 20,
        split_size_bytes: 1 << 30,
        idle_timeout_ms: 1_000,
        allowed_hosts: vec!["kv.example.com".into()],
        allowed_origins: vec!["https://a.example.com".into()],
        auth: true,
        metrics_auth: false,
        verify_interval_ms: 0,
        version: ClusterVersion::FIRST,
    };
    assert_eq!(config.settings, settings);
    assert_eq!(config.data_dir, PathBuf::from("/d"));
    let memory = Memory {
        cache_bytes: 1 << 30,
        memtables_bytes: 12 << 20,
        queues_bytes: 1 << 30,
        disk_reserve_bytes: 2 << 30,
    };
    assert_eq!((config.memory, config.stop_delay_ms), (memory, 20_000));
    assert_eq!(config.node_dir("worker", 2), PathBuf::from("/d/worker-2"));
    let workers = vec![Worker { port: 65535, zone: Some("a".into()) }, Worker { port: 2, zone: None }];
    assert_eq!((config.coordinators, config.workers), (vec![1], workers));
}

#[test]
fn tls_files_are_relative_to_the_file() {
    let text = "[tls]\ncert = \"n.pem\"\nkey = \"/k\"\nca = \"tls/ca.pem\"\n";
    let parse_tls = |more: &str| parse(&format!("{COORDINATOR}{text}{more}")).unwrap().tls.unwrap();
    let (cert, key, ca) = ("some/n.pem".into(), "/k".into(), "some/tls/ca.pem".into());
    let tls = Tls { cert, key, ca, client_auth: ClientAuth::Off, mode: TlsMode::Required };
    assert_eq!(parse_tls(""), tls);
    let other = Tls { client_auth: ClientAuth::Optional, mode: TlsMode::Permissive, ..tls };
    assert_eq!(parse_tls("client_auth = \"optional\"\nmode = \"permissive\""), other);
}

#[test]
fn the_sample_file_is_the_demo_of_the_contract() {
    let sample = include_str!("../../../../cluster.toml");
    let config = ExtendedConfig::parse(Path::new("cluster.toml"), sample).unwrap();
    assert_eq!(config.settings, Settings { name: "demo".into(), ..Settings::default() });
    assert_eq!(config.data_dir, PathBuf::from("data"));
    assert_eq!(config.memory, Memory::default());
    assert_eq!(config.coordinators, [7001, 7002, 7003]);
    assert_eq!(config.coordinator_zones, [(7001, "a".into()), (7002, "b".into()), (7003, "c".into())].into());
    let zones: Vec<_> = config.workers.iter().map(|worker| (worker.port, worker.zone.as_deref())).collect();
    assert_eq!(zones, [(8001, Some("a")), (8002, Some("b")), (8003, Some("c"))]);
}

/// Returns the keys of a section, such as `tls.cert`, from the error for an unknown one.
fn accepted_keys(header: &str) -> Vec<String> {
    let error = parse(&format!("{header}\nunknown = 1")).unwrap_err();
    let names = error.split_once(" accepts ").unwrap().1.split([',', ' ']);
    let names = names.filter(|name| !["", "and"].contains(name));
    names.map(|name| format!("{}.{name}", header.trim_matches(['[', ']']))).collect()
}

fn all_keys() -> BTreeSet<String> {
    let others = ["[tls]", "[backup]", "[[coordinator]]", "[[worker]]", "[[node]]"]
        .into_iter()
        .flat_map(accepted_keys);
    SETTINGS.iter().map(|setting| setting.key.to_owned()).chain(others).collect()
}

#[test]
fn the_sample_file_names_every_key() {
    let (mut section, mut keys) = ("", BTreeSet::new());
    for line in include_str!("../../../../cluster.toml").lines().map(|line| line.trim_start_matches("# ")) {
        if line.starts_with('[') {
            section = line.trim_matches(['[', ']']);
        } else if let Some((name, _)) = line.split_once(" = ") {
            keys.insert(format!("{section}.{name}"));
        }
    }
    assert_eq!(keys, all_keys());
}

#[test]
fn the_reference_has_every_key_with_its_scope_default_and_range() {
    let (mut heading, mut keys) = ("", BTreeSet::new());
    for line in include_str!("../../../../docs/reference/configuration.md").lines() {
        heading = line.strip_prefix("## ").unwrap_or(heading);
        let Some((name, row)) = line.strip_prefix("| `").and_then(|row| row.split_once('`')) else {
            continue;
        };
        if name.starts_with("--") {
            continue;
        }
        let Some(setting) = Setting::named(name) else {
            keys.insert(name.to_owned());
            continue;
        };
        keys.insert(setting.key.to_owned());
        assert_eq!(heading == "Settings of the cluster", setting.scope != Scope::Node, "{name}");
        let (default, row) = (setting.default_value(), row.replace(',', ""));
        let cell = row.rsplit('|').nth(2).unwrap().trim();
        let has_default = match &setting.unit {
            Unit::Quantity { measure, default, .. } => {
                measure.parse(cell.split('"').nth(1).unwrap()) == Ok(*default)
            }
            Unit::Version => cell == "the newest",
            Unit::Directory { .. } => row.contains(&format!("default `{default}`")),
            _ if default.is_null() => cell == "none",
            _ => cell.trim_matches('`').parse::<serde_json::Value>().unwrap() == default,
        };
        assert!(has_default, "{name} has the default {default}");
        let bounds = match &setting.unit {
            Unit::Name { max_chars, .. } => format!("1 to {max_chars}"),
            Unit::Count { max, .. } => format!("1 to {max}"),
            Unit::List { max, .. } => format!("up to {max}"),
            Unit::Quantity { measure, range, .. } if *range.end() < u64::MAX => {
                // The lower bound may be that of another setting.
                let is_open = row.contains("above `") || (*range.start() == 0 && row.contains("up to"));
                let min = if is_open { "up".to_owned() } else { measure.format(*range.start()) };
                format!("{min} to {}", measure.format(*range.end()))
            }
            _ => continue,
        };
        assert!(format!("{} ", row.replace(';', " ")).contains(&format!(" {bounds} ")), "{name} is {bounds}");
    }
    assert_eq!(keys, all_keys());
}

#[test]
fn each_mistake_is_one_line_that_names_key_and_line() {
    let names: Vec<_> = SETTINGS.iter().map(Setting::name).collect();
    let unknown_key =
        format!("5: cluster.replicas: unknown key; [cluster] accepts {}", file::listed(&names, "and"));
    // Each snippet starts on line 3, below a valid coordinator.
    let cases = [
        ("[cluster]\nreplication = 0", "4: cluster.replication: must be 1 to 7, is 0"),
        ("[cluster]\nreplication = 8", "4: cluster.replication: must be 1 to 7, is 8"),
        ("[cluster]\nreplication = -1", "4: cluster.replication: must be 1 to 7, is -1"),
        ("[cluster]\nreplication = \"3\"", "4: cluster.replication: must be an integer, is a string"),
        ("[cluster]\nreplication = 3.0", "4: cluster.replication: must be an integer, is a float"),
        (
            "[cluster]\nreplication = 99999999999999999999",
            "4: cluster.replication: 99999999999999999999 is out of range",
        ),
        ("[cluster]\n\nshards = 0", "5: cluster.shards: must be 1 to 4096, is 0"),
        ("[cluster]\nshards = 4097", "4: cluster.shards: must be 1 to 4096, is 4097"),
        ("cluster.shards = 0", "3: coordinator.cluster: unknown key; [[coordinator]] accepts port and zone"),
        (
            "[cluster]\npartitioner = \"sha1\"",
            "4: cluster.partitioner: must be xxh3, md5, crc32, ordered or folders, is \"sha1\"",
        ),
        ("[tls]\ncert = \"c\"\nkey = \"k\"", "3: tls.ca: is missing; quoring cert makes all three files"),
        ("[tls]\npem = \"c\"", "4: tls.pem: unknown key; [tls] accepts cert, key, ca, client_auth and mode"),
        (
            "[tls]\ncert = \"c\"\nkey = \"k\"\nca = \"a\"\nmode = \"on\"",
            "7: tls.mode: must be required or permissive, is \"on\"",
        ),
        ("[cluster]\npartitioner = 5", "4: cluster.partitioner: must be a string in quotes, is an integer"),
        (
            "[cluster]\nping_interval = \"5\"",
            "4: cluster.ping_interval: '5' is not a valid duration: use an integer and ms, s, m, h, d or w, such \
             as 30s",
        ),
        (
            "[cluster]\nping_interval = 5",
            "4: cluster.ping_interval: must be a string in quotes, is an integer",
        ),
        ("[cluster]\nping_interval = \"0s\"", "4: cluster.ping_interval: must be 10ms to 24h, is 0s"),
        (
            "[cluster]\nping_interval = \"15s\"",
            "4: cluster.ping_interval: must be shorter than inactive_after (15s), is 15s",
        ),
        (
            "[cluster]\nping_interval = \"1s\"\ninactive_after = \"500ms\"",
            "5: cluster.inactive_after: must be longer than ping_interval (1s), is 500ms",
        ),
        (
            "[cluster]\nreplace_after = \"10s\"",
            "4: cluster.replace_after: must be longer than inactive_after (15s), is 10s",
        ),
        ("[cluster]\nsecret_mode = \"required\"", "4: cluster.secret_mode: needs a secret_file"),
        ("[cluster]\nauth = \"yes\"", "4: cluster.auth: must be true or false, is a string"),
        ("[cluster]\naudit = \"\"", "4: cluster.audit: must name a file, is empty"),
        ("[cluster]\nstop_delay = \"2h\"", "4: cluster.stop_delay: must be 0ms to 1h, is 2h"),
        ("[cluster]\nrequest_timeout = \"11m\"", "4: cluster.request_timeout: must be 10ms to 10m, is 11m"),
        (
            "[cluster]\nmax_value = \"8M\"",
            "4: cluster.max_value: '8M' is not a valid size: use an integer and B, KiB, MiB or GiB, such as \
             8MiB",
        ),
        ("[cluster]\nmax_value = \"0B\"", "4: cluster.max_value: must be 1B to 32MiB, is 0B"),
        (
            "[cluster]\nsplit_size = \"1KiB\"",
            "4: cluster.split_size: must be 1MiB to 1024GiB, or 0B for never, is 1KiB",
        ),
        ("[cluster]\nidle_timeout = \"999ms\"", "4: cluster.idle_timeout: must be 1s to 24h, is 999ms"),
        (
            "[cluster]\nallowed_hosts = \"a\"",
            "4: cluster.allowed_hosts: must be a list of strings: [\"…\", \"…\"]",
        ),
        (
            "[cluster]\nallowed_hosts = [\"a\", 1]",
            "4: cluster.allowed_hosts: must be a list of strings: [\"…\", \"…\"]",
        ),
        (
            "[cluster]\nallowed_hosts = [\"a:80\"]",
            "4: cluster.allowed_hosts: \"a:80\" is not a host without a port, such as kv.example.com",
        ),
        (
            "[cluster]\nallowed_origins = [\"https://a\", \"https://a/\"]",
            "4: cluster.allowed_origins: \"https://a/\" is not an origin as browsers send it, such as \
             https://admin.example.com",
        ),
        ("[cluster]\nmax_value = \"1GiB\"", "4: cluster.max_value: must be 1B to 32MiB, is 1GiB"),
        ("[cluster]\ncache = \"1023KiB\"", "4: cluster.cache: must be 1MiB to 1024GiB, is 1023KiB"),
        ("[cluster]\nmemtables = \"11MiB\"", "4: cluster.memtables: must be 12MiB to 64GiB, is 11MiB"),
        ("[cluster]\nmemtables = 64", "4: cluster.memtables: must be a string in quotes, is an integer"),
        ("[cluster]\nqueues = \"3GiB\"", "4: cluster.queues: must be 2MiB to 1GiB, is 3GiB"),
        (
            "[cluster]\nqueues = \"64M\"",
            "4: cluster.queues: '64M' is not a valid size: use an integer and B, KiB, MiB or GiB, such as 8MiB",
        ),
        ("[cluster]\nname = \"\"", "4: cluster.name: must be 1 to 64 printable characters"),
        ("[cluster]\nname = \"a\\nb\"", "4: cluster.name: must be 1 to 64 printable characters"),
        ("[cluster]\ndata_dir = \"\"", "4: cluster.data_dir: must name a directory, is empty"),
        ("[cluster]\nname = \"x\"\nreplicas = 3", unknown_key.as_str()),
        (
            "[workers]\n",
            "3: workers: unknown key; the sections are [cluster], [tls], [backup], [[node]], [[coordinator]] and [[worker]]",
        ),
        ("[worker]\nport = 8001", "3: worker: must be a section in double brackets: [[worker]]"),
        ("[[cluster]]\n", "3: cluster: must be a section [cluster]"),
        ("[[worker]]\nzone = \"a\"", "3: worker.port: is missing"),
        ("[[worker]]\nport = 7001", "4: worker.port: 7001 is used twice, first on line 2"),
        ("[[worker]]\nport = 0", "4: worker.port: must be 1 to 65535, is 0"),
        ("[[worker]]\nport = 65536", "4: worker.port: must be 1 to 65535, is 65536"),
        ("[[worker]]\nport = \"8001\"", "4: worker.port: must be an integer, is a string"),
        ("[[worker]]\nport = 8001\nzone = \"\"", "5: worker.zone: must be 1 to 64 printable characters"),
        (
            "[[worker]]\nport = 8001\nid = \"x\"",
            "5: worker.id: unknown key; [[worker]] accepts port and zone",
        ),
        (
            "[[coordinator]]\nport = 1\nzone = \"\"",
            "5: coordinator.zone: must be 1 to 64 printable characters",
        ),
    ];
    for (snippet, line) in cases {
        let error = parse(&format!("{COORDINATOR}{snippet}\n")).expect_err(snippet);
        assert_eq!(error, format!("some/cluster.toml:{line}"), "{snippet}");
    }
}

#[test]
fn missing_sections_and_invalid_toml_are_one_line() {
    for (text, line) in [
        ("", "1: coordinator: a cluster needs at least one [[coordinator]] or [[node]]"),
        (
            "[[worker]]\nport = 1\n",
            "1: coordinator: a cluster needs at least one [[coordinator]] or [[node]]",
        ),
    ] {
        assert_eq!(parse(text), Err(format!("some/cluster.toml:{line}")));
    }
    for text in ["[cluster", "a = ", "[cluster]\nname = \"x\"\nname = \"y\"", "\u{0}"] {
        let error = parse(text).unwrap_err();
        assert!(error.starts_with("some/cluster.toml:"), "{error}");
        assert!(error.contains(": not valid TOML: "), "{error}");
        assert!(!error.contains('\n'), "{error}");
    }
    assert!(parse("[cluster]\nname\u{a0}= \"x\"").unwrap_err().contains("no-break space"));
    assert!(parse("[cluster]\nname = \"x\"\nname = \"y\"").unwrap_err().starts_with("some/cluster.toml:3: "));
}

fn args(port: u16, listen: Option<&str>, advertise: Option<&str>) -> NodeArgs {
    NodeArgs {
        public_url: None,
        port,
        listen: listen.map(|ip| ip.parse().unwrap()),
        advertise: advertise.map(|addr| addr.parse().unwrap()),
        cache_bytes: None,
        memtables_bytes: None,
        queues_bytes: None,
        disk_reserve_bytes: None,
        stop_delay: None,
        slow_request: None,
        audit: None,
        tls: None,
        secret: None,
    }
}

fn addresses(texts: &[&str]) -> Vec<Address> {
    texts.iter().map(|text| text.parse().unwrap()).collect()
}

#[test]
fn a_coordinator_finds_itself_among_its_peers() {
    let found = |port, listen, advertise, peers: &[&str]| {
        let bootstrap_peers =
            if peers.is_empty() { BootstrapPeers::Default } else { BootstrapPeers::Peers(addresses(peers)) };
        Node::coordinator(&args(port, listen, advertise), None, bootstrap_peers, None)
            .map(|node| node.advertise.to_string())
            .map_err(|error| error.to_string())
    };
    assert_eq!(found(7001, None, None, &[]), Ok("127.0.0.1:7001".into()));
    assert_eq!(found(7001, None, None, &["127.0.0.1:7001", "127.0.0.1:7002"]), Ok("127.0.0.1:7001".into()));
    assert_eq!(found(7002, None, None, &["localhost:7001", "localhost:7002"]), Ok("localhost:7002".into()));
    assert_eq!(found(1, Some("0.0.0.0"), Some("b:1"), &["a:1", "b:1"]), Ok("b:1".into()));
    assert_eq!(found(1, Some("10.0.0.2"), None, &["10.0.0.1:1", "10.0.0.2:1"]), Ok("10.0.0.2:1".into()));
    assert_eq!(found(1, Some("::1"), None, &[]), Ok("[::1]:1".into()));
    for (result, part) in [
        (found(7001, None, None, &["127.0.0.1:7002"]), "none of them has port 7001"),
        (
            found(1, Some("0.0.0.0"), None, &["a:1", "b:1"]),
            "set --advertise HOST:PORT to the one of this node",
        ),
        (
            found(1, Some("0.0.0.0"), None, &[]),
            "--advertise HOST:PORT to an address that other nodes can reach",
        ),
        (found(1, None, Some("c:1"), &["a:1", "b:1"]), "including this one (c:1)"),
        (found(1, None, Some("a:1"), &["a:1", "a:1"]), "lists a:1 twice"),
    ] {
        let error = result.unwrap_err();
        assert!(error.contains(part), "{error}");
    }
}

#[test]
fn a_coordinator_of_the_file_needs_no_more_than_its_port() {
    let config =
        parse("[cluster]\nreplication = 1\n[[coordinator]]\nport = 1\n[[coordinator]]\nport = 2\n").unwrap();
    let listed =
        Node::coordinator(&args(2, None, None), None, BootstrapPeers::Default, Some(&config)).unwrap();
    let peers = addresses(&["127.0.0.1:1", "127.0.0.1:2"]);
    assert_eq!(listed.coordinator, Some(CoordinatorRole { peers }));
    assert_eq!(listed.dir, Some("some/data/coordinator-2".into()));
    assert_eq!(listed.settings.replication, 1);
    let other =
        Node::coordinator(&args(3, None, None), Some("d".into()), BootstrapPeers::Default, Some(&config))
            .unwrap();
    assert_eq!(other.coordinator, Some(CoordinatorRole { peers: addresses(&["127.0.0.1:3"]) }));
    assert_eq!(other.dir, Some("d".into()));
    // A coordinator that joins bootstraps nothing, even if the file lists it.
    let joins = Node::coordinator(&args(2, None, None), None, BootstrapPeers::None, Some(&config)).unwrap();
    assert_eq!(joins.coordinator, Some(CoordinatorRole::default()));
    assert_eq!(joins.advertise.as_str(), "127.0.0.1:2");
    let everywhere = Node::coordinator(&args(2, Some("::"), None), None, BootstrapPeers::None, None);
    assert!(everywhere.unwrap_err().to_string().contains("--advertise"));
}

#[test]
fn worker_on_all_addresses_needs_an_advertised_one() {
    let worker =
        |listen, advertise| Node::worker(&args(8001, listen, advertise), None, WorkerRole::default());
    assert_eq!(worker(None, None).unwrap().advertise.as_str(), "127.0.0.1:8001");
    assert_eq!(worker(Some("0.0.0.0"), Some("w1:80")).unwrap().advertise.as_str(), "w1:80");
    assert!(worker(Some("::"), None).unwrap_err().to_string().contains("--advertise"));
    let role = WorkerRole { zone: Some(String::new()), ..WorkerRole::default() };
    let error = Node::worker(&args(1, None, None), None, role).unwrap_err();
    assert_eq!(error.to_string(), "--zone must be 1 to 64 printable characters");
}

#[test]
fn addresses_are_host_and_port() {
    for text in ["127.0.0.1:7001", "localhost:1", "[::1]:65535", "a-b.c_d:80"] {
        assert_eq!(text.parse::<Address>().unwrap().to_string(), text);
    }
    let bad = [
        "",
        "7001",
        ":7001",
        "host",
        "host:",
        "host:0",
        "host:65536",
        "host:+80",
        "::1:80",
        "[::1]",
        "http://h:80",
        "h h:1",
    ];
    for text in bad {
        assert_eq!(text.parse::<Address>(), Err(InvalidAddress), "{text}");
    }
}

#[test]
fn partitioners_have_fixed_numbers() {
    check_variants(&[
        (Partitioner::Xxh3, "00"),
        (Partitioner::Md5, "01"),
        (Partitioner::Crc32, "02"),
        (Partitioner::Ordered, "03"),
    ]);
}
