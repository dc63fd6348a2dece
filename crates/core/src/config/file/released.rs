//! The released form of a file as written, which has a field for each key of its time.

use super::{Error, Field, Node, Tls, Written, read};

/// The content of a `cluster.toml`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct File {
    /// The section `[cluster]`.
    pub cluster: Cluster,
    /// The section `[tls]`.
    pub tls: Option<Tls>,
    /// Each `[[coordinator]]`.
    pub coordinators: Vec<Node>,
    /// Each `[[worker]]`.
    pub workers: Vec<Node>,
    /// Each `[[node]]`.
    pub nodes: Vec<Node>,
}

/// The section `[cluster]`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cluster {
    pub name: Option<Field<String>>,
    pub replication: Option<Field<i64>>,
    pub shards: Option<Field<i64>>,
    pub auto_shards: Option<bool>,
    pub partitioner: Option<Field<String>>,
    pub data_dir: Option<Field<String>>,
    pub audit: Option<Field<String>>,
    pub ping_interval: Option<Field<String>>,
    pub inactive_after: Option<Field<String>>,
    pub replace_after: Option<Field<String>>,
    pub request_timeout: Option<Field<String>>,
    pub max_value: Option<Field<String>>,
    pub split_size: Option<Field<String>>,
    pub idle_timeout: Option<Field<String>>,
    pub allowed_hosts: Option<Field<Vec<String>>>,
    pub allowed_origins: Option<Field<Vec<String>>>,
    pub auth: Option<bool>,
    pub metrics_auth: Option<bool>,
    pub verify_interval: Option<Field<String>>,
    pub version: Option<Field<i64>>,
    pub cache: Option<Field<String>>,
    pub memtables: Option<Field<String>>,
    pub queues: Option<Field<String>>,
    pub disk_reserve: Option<Field<String>>,
    pub secret_file: Option<Field<String>>,
    pub secret_mode: Option<Field<String>>,
    pub stop_delay: Option<Field<String>>,
    pub slow_request: Option<Field<String>>,
}

/// Parses a `cluster.toml`. `name` is the file's name, for errors.
#[deprecated(since = "0.3.0", note = "use ExtendedConfig::parse")]
pub fn parse(name: &str, text: &str) -> Result<File, Error> {
    let Written { mut texts, mut integers, mut lists, mut flags, tls, coordinators, workers, nodes, .. } =
        read(name, text)?;
    let cluster = Cluster {
        name: texts.remove("name"),
        replication: integers.remove("replication"),
        shards: integers.remove("shards"),
        auto_shards: flags.remove("auto_shards"),
        partitioner: texts.remove("partitioner"),
        data_dir: texts.remove("data_dir"),
        audit: texts.remove("audit"),
        ping_interval: texts.remove("ping_interval"),
        inactive_after: texts.remove("inactive_after"),
        replace_after: texts.remove("replace_after"),
        request_timeout: texts.remove("request_timeout"),
        max_value: texts.remove("max_value"),
        split_size: texts.remove("split_size"),
        idle_timeout: texts.remove("idle_timeout"),
        allowed_hosts: lists.remove("allowed_hosts"),
        allowed_origins: lists.remove("allowed_origins"),
        auth: flags.remove("auth"),
        metrics_auth: flags.remove("metrics_auth"),
        verify_interval: texts.remove("verify_interval"),
        version: integers.remove("version"),
        cache: texts.remove("cache"),
        memtables: texts.remove("memtables"),
        queues: texts.remove("queues"),
        disk_reserve: texts.remove("disk_reserve"),
        secret_file: texts.remove("secret_file"),
        secret_mode: texts.remove("secret_mode"),
        stop_delay: texts.remove("stop_delay"),
        slow_request: texts.remove("slow_request"),
    };
    Ok(File { cluster, tls, coordinators, workers, nodes })
}
