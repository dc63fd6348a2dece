//! The content of `cluster.toml` as written: keys, types and line numbers. `resolve` fills in defaults and
//! validates values.

use std::fmt;

use quoring_api::text::printable::shortened;
use toml::{
    Spanned,
    de::{DeArray, DeTable, DeValue},
};

/// A one-line error about a `cluster.toml`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    /// The file, as the user named it.
    pub file: String,
    /// The line, from 1.
    pub line: usize,
    /// The key, such as `cluster.replication`; empty if the file is not valid TOML.
    pub key: String,
    /// A sentence about the fault.
    pub message: String,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: ", self.file, self.line)?;
        if !self.key.is_empty() {
            write!(f, "{}: ", self.key)?;
        }
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

/// A value and its place in the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Field<T> {
    /// The value as written.
    pub value: T,
    /// The key's full name.
    pub key: &'static str,
    /// The value's line, from 1.
    pub line: usize,
}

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
    /// `name`
    pub name: Option<Field<String>>,
    /// `replication`
    pub replication: Option<Field<i64>>,
    /// `shards`
    pub shards: Option<Field<i64>>,
    /// `partitioner`
    pub partitioner: Option<Field<String>>,
    /// `data_dir`
    pub data_dir: Option<Field<String>>,
    /// `audit`
    pub audit: Option<Field<String>>,
    /// `ping_interval`
    pub ping_interval: Option<Field<String>>,
    /// `inactive_after`
    pub inactive_after: Option<Field<String>>,
    /// `replace_after`
    pub replace_after: Option<Field<String>>,
    /// `request_timeout`
    pub request_timeout: Option<Field<String>>,
    /// `max_value`
    pub max_value: Option<Field<String>>,
    /// `split_size`
    pub split_size: Option<Field<String>>,
    /// `idle_timeout`
    pub idle_timeout: Option<Field<String>>,
    /// `allowed_hosts`
    pub allowed_hosts: Option<Field<Vec<String>>>,
    /// `allowed_origins`
    pub allowed_origins: Option<Field<Vec<String>>>,
    /// `auth`
    pub auth: Option<bool>,
    /// `metrics_auth`
    pub metrics_auth: Option<bool>,
    /// `verify_interval`
    pub verify_interval: Option<Field<String>>,
    /// `version`
    pub version: Option<Field<i64>>,
    /// `cache`
    pub cache: Option<Field<String>>,
    /// `memtables`
    pub memtables: Option<Field<String>>,
    /// `queues`
    pub queues: Option<Field<String>>,
    /// `disk_reserve`
    pub disk_reserve: Option<Field<String>>,
    /// `secret_file`
    pub secret_file: Option<Field<String>>,
    /// `secret_mode`
    pub secret_mode: Option<Field<String>>,
    /// `stop_delay`
    pub stop_delay: Option<Field<String>>,
    /// `slow_request`
    pub slow_request: Option<Field<String>>,
}

/// The section `[tls]`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tls {
    /// The line of its header.
    pub line: usize,
    /// `cert`
    pub cert: Option<Field<String>>,
    /// `key`
    pub key: Option<Field<String>>,
    /// `ca`
    pub ca: Option<Field<String>>,
    /// `client_auth`
    pub client_auth: Option<Field<String>>,
    /// `mode`
    pub mode: Option<Field<String>>,
}

/// A `[[coordinator]]`, `[[worker]]` or `[[node]]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// The line of its header.
    pub line: usize,
    /// `port`
    pub port: Option<Field<i64>>,
    /// `zone`; coordinators have none.
    pub zone: Option<Field<String>>,
}

/// Parses a `cluster.toml`. `name` is the file's name, for errors.
pub fn parse(name: &str, text: &str) -> Result<File, Error> {
    let line_ends: Vec<_> = text.match_indices('\n').map(|(offset, _)| offset).collect();
    let source = Source { name, line_ends: &line_ends };
    let document = DeTable::parse(text).map_err(|error| {
        let at = error.span().map_or(text.len(), |span| span.start);
        // The parser's messages may span several lines; ours are one line.
        let message = error.message().split_whitespace().collect::<Vec<_>>().join(" ");
        // Text from a web page or a word processor has these, and they look like the right ones.
        let line = text.split('\n').nth(source.line(at) - 1).unwrap_or_default();
        let hint = match line.contains(['\u{a0}', '“', '”', '‘', '’']) {
            true => "; the line has a no-break space or a curly quote",
            false => "",
        };
        source.error(at, "", format!("not valid TOML: {}{hint}", shortened(&message)))
    })?;
    let mut file = File::default();
    for entry in source.entries("", document.get_ref()) {
        match entry.name {
            "cluster" => file.cluster = cluster(source, entry.table("[cluster]")?)?,
            "tls" => file.tls = Some(tls(source, &entry)?),
            "coordinator" => file.coordinators = nodes(source, "coordinator", &entry)?,
            "worker" => file.workers = nodes(source, "worker", &entry)?,
            "node" => file.nodes = nodes(source, "node", &entry)?,
            _ => {
                let sections = "the sections are [cluster], [tls], [[node]], [[coordinator]] and [[worker]]";
                return Err(entry.unknown(sections));
            }
        }
    }
    Ok(file)
}

fn cluster(source: Source<'_>, table: &DeTable<'_>) -> Result<Cluster, Error> {
    let mut cluster = Cluster::default();
    for entry in source.entries("cluster.", table) {
        match entry.name {
            "name" => cluster.name = Some(entry.text("cluster.name")?),
            "replication" => cluster.replication = Some(entry.integer("cluster.replication")?),
            "shards" => cluster.shards = Some(entry.integer("cluster.shards")?),
            "partitioner" => cluster.partitioner = Some(entry.text("cluster.partitioner")?),
            "data_dir" => cluster.data_dir = Some(entry.text("cluster.data_dir")?),
            "audit" => cluster.audit = Some(entry.text("cluster.audit")?),
            "ping_interval" => cluster.ping_interval = Some(entry.text("cluster.ping_interval")?),
            "inactive_after" => cluster.inactive_after = Some(entry.text("cluster.inactive_after")?),
            "replace_after" => cluster.replace_after = Some(entry.text("cluster.replace_after")?),
            "request_timeout" => cluster.request_timeout = Some(entry.text("cluster.request_timeout")?),
            "max_value" => cluster.max_value = Some(entry.text("cluster.max_value")?),
            "split_size" => cluster.split_size = Some(entry.text("cluster.split_size")?),
            "idle_timeout" => cluster.idle_timeout = Some(entry.text("cluster.idle_timeout")?),
            "allowed_hosts" => cluster.allowed_hosts = Some(entry.texts("cluster.allowed_hosts")?),
            "allowed_origins" => cluster.allowed_origins = Some(entry.texts("cluster.allowed_origins")?),
            "auth" => cluster.auth = Some(entry.flag()?),
            "metrics_auth" => cluster.metrics_auth = Some(entry.flag()?),
            "verify_interval" => cluster.verify_interval = Some(entry.text("cluster.verify_interval")?),
            "version" => cluster.version = Some(entry.integer("cluster.version")?),
            "cache" => cluster.cache = Some(entry.text("cluster.cache")?),
            "memtables" => cluster.memtables = Some(entry.text("cluster.memtables")?),
            "queues" => cluster.queues = Some(entry.text("cluster.queues")?),
            "disk_reserve" => cluster.disk_reserve = Some(entry.text("cluster.disk_reserve")?),
            "secret_file" => cluster.secret_file = Some(entry.text("cluster.secret_file")?),
            "secret_mode" => cluster.secret_mode = Some(entry.text("cluster.secret_mode")?),
            "slow_request" => cluster.slow_request = Some(entry.text("cluster.slow_request")?),
            "stop_delay" => cluster.stop_delay = Some(entry.text("cluster.stop_delay")?),
            _ => {
                return Err(entry.unknown(
                    "[cluster] accepts name, replication, shards, partitioner, data_dir, audit, ping_interval, \
                     inactive_after, replace_after, request_timeout, max_value, split_size, idle_timeout, \
                     allowed_hosts, allowed_origins, cache, memtables, queues, disk_reserve, secret_file, \
                     secret_mode, stop_delay, slow_request, verify_interval, version, auth and metrics_auth",
                ));
            }
        }
    }
    Ok(cluster)
}

fn tls(source: Source<'_>, section: &Entry<'_>) -> Result<Tls, Error> {
    let mut tls = Tls { line: source.line(section.at), ..Tls::default() };
    for entry in source.entries("tls.", section.table("[tls]")?) {
        match entry.name {
            "cert" => tls.cert = Some(entry.text("tls.cert")?),
            "key" => tls.key = Some(entry.text("tls.key")?),
            "ca" => tls.ca = Some(entry.text("tls.ca")?),
            "client_auth" => tls.client_auth = Some(entry.text("tls.client_auth")?),
            "mode" => tls.mode = Some(entry.text("tls.mode")?),
            _ => return Err(entry.unknown("[tls] accepts cert, key, ca, client_auth and mode")),
        }
    }
    Ok(tls)
}

fn nodes(source: Source<'_>, role: &'static str, entry: &Entry<'_>) -> Result<Vec<Node>, Error> {
    let mut nodes = Vec::new();
    let (port, zone, prefix) = match role {
        "coordinator" => ("coordinator.port", None, "coordinator."),
        "node" => ("node.port", Some("node.zone"), "node."),
        _ => ("worker.port", Some("worker.zone"), "worker."),
    };
    for table in entry.tables(role)? {
        let mut node = Node { line: source.line(table.span().start), port: None, zone: None };
        let DeValue::Table(fields) = table.get_ref() else {
            return Err(source.error(table.span().start, role, format!("must be a section [[{role}]]")));
        };
        for entry in source.entries(prefix, fields) {
            match (entry.name, zone) {
                ("port", _) => node.port = Some(entry.integer(port)?),
                ("zone", Some(zone)) => node.zone = Some(entry.text(zone)?),
                (_, Some(_)) => return Err(entry.unknown(&format!("[[{role}]] accepts port and zone"))),
                (_, None) => return Err(entry.unknown(&format!("[[{role}]] accepts port"))),
            }
        }
        nodes.push(node);
    }
    Ok(nodes)
}

/// The file, for converting byte offsets into lines.
#[derive(Clone, Copy)]
struct Source<'a> {
    name: &'a str,
    /// The offsets of its line ends, in order.
    line_ends: &'a [usize],
}

impl<'a> Source<'a> {
    fn line(&self, offset: usize) -> usize {
        1 + self.line_ends.partition_point(|end| *end < offset)
    }

    fn error(&self, offset: usize, key: &str, message: String) -> Error {
        Error { file: self.name.to_owned(), line: self.line(offset), key: shortened(&key), message }
    }

    /// Returns the entries of a table in file order, so that the first mistake is the one reported.
    fn entries(self, prefix: &'static str, table: &'a DeTable<'a>) -> Vec<Entry<'a>> {
        let mut entries: Vec<_> = table
            .iter()
            .map(|(key, value)| Entry {
                source: self,
                prefix,
                name: key.get_ref(),
                at: key.span().start,
                value,
            })
            .collect();
        entries.sort_by_key(|entry| entry.at);
        entries
    }
}

/// A key and its value.
struct Entry<'a> {
    source: Source<'a>,
    prefix: &'static str,
    name: &'a str,
    at: usize,
    value: &'a Spanned<DeValue<'a>>,
}

impl<'a> Entry<'a> {
    fn error(&self, message: String) -> Error {
        self.source.error(self.at, &format!("{}{}", self.prefix, self.name), message)
    }

    fn unknown(&self, known: &str) -> Error {
        self.error(format!("unknown key; {known}"))
    }

    fn expected(&self, what: &str) -> Error {
        self.error(format!("must be {what}, is {}", an(self.value.get_ref().type_str())))
    }

    fn field<T>(&self, key: &'static str, value: T) -> Field<T> {
        Field { value, key, line: self.source.line(self.value.span().start) }
    }

    fn text(&self, key: &'static str) -> Result<Field<String>, Error> {
        match self.value.get_ref() {
            DeValue::String(text) => Ok(self.field(key, text.clone().into_owned())),
            _ => Err(self.expected("a string in quotes")),
        }
    }

    fn texts(&self, key: &'static str) -> Result<Field<Vec<String>>, Error> {
        let text = |value: &Spanned<DeValue<'_>>| match value.get_ref() {
            DeValue::String(text) => Some(text.clone().into_owned()),
            _ => None,
        };
        let texts = match self.value.get_ref() {
            DeValue::Array(values) => values.iter().map(text).collect::<Option<Vec<_>>>(),
            _ => None,
        };
        let texts = texts.ok_or_else(|| self.error("must be a list of strings: [\"…\", \"…\"]".into()))?;
        Ok(self.field(key, texts))
    }

    fn flag(&self) -> Result<bool, Error> {
        match self.value.get_ref() {
            DeValue::Boolean(flag) => Ok(*flag),
            _ => Err(self.expected("true or false")),
        }
    }

    fn integer(&self, key: &'static str) -> Result<Field<i64>, Error> {
        let DeValue::Integer(number) = self.value.get_ref() else {
            return Err(self.expected("an integer"));
        };
        match i64::from_str_radix(number.as_str(), number.radix()) {
            Ok(value) => Ok(self.field(key, value)),
            Err(_) => Err(self.error(format!("{} is out of range", shortened(&number.as_str())))),
        }
    }

    fn table(&self, what: &str) -> Result<&'a DeTable<'a>, Error> {
        match self.value.get_ref() {
            DeValue::Table(table) => Ok(table),
            _ => Err(self.error(format!("must be a section {what}"))),
        }
    }

    fn tables(&self, role: &str) -> Result<&'a DeArray<'a>, Error> {
        match self.value.get_ref() {
            DeValue::Array(tables) => Ok(tables),
            _ => Err(self.error(format!("must be a section in double brackets: [[{role}]]"))),
        }
    }
}

fn an(noun: &str) -> String {
    let article = if noun.starts_with(['a', 'e', 'i', 'o', 'u']) { "an" } else { "a" };
    format!("{article} {noun}")
}
