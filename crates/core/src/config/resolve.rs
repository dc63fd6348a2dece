//! Resolves a `cluster.toml`: fills in defaults and validates values.

use std::{
    collections::BTreeMap,
    ops::RangeInclusive,
    path::{Path, PathBuf},
};

use quoring_api::{
    format::{ClusterVersion, SUPPORTED},
    units,
};

use super::{
    Address, ClientAuth, Config, Memory, Origin, Partitioner, Secret, Settings, Tls, TlsMode, Worker,
    file::{self, Error, Field},
};

impl Config {
    /// Parses the text of a `cluster.toml`. `path` is the file's path: errors name it, and a relative
    /// `data_dir` is resolved against its directory.
    pub fn parse(path: &Path, text: &str) -> Result<Config, Error> {
        let config = Self::parse_for_node(path, text)?;
        if config.initial_coordinators().is_empty() {
            return Err(Resolver { file: &path.display().to_string() }.no_coordinator());
        }
        Ok(config)
    }

    /// Parses a `cluster.toml` that gives one node its settings, and so needs to list no nodes.
    pub fn parse_for_node(path: &Path, text: &str) -> Result<Config, Error> {
        let name = path.display().to_string();
        let raw = file::parse(&name, text)?;
        Resolver { file: &name }.config(&raw, path.parent().unwrap_or(Path::new("")))
    }
}

/// Parses a text that has only the section `[cluster]`.
pub(super) fn settings(text: &str) -> Result<Settings, Error> {
    Resolver { file: "" }.settings(&file::parse("", text)?.cluster)
}

struct Resolver<'a> {
    file: &'a str,
}

impl Resolver<'_> {
    fn no_coordinator(&self) -> Error {
        self.error(1, "coordinator", "a cluster needs at least one [[coordinator]] or [[node]]")
    }

    fn error(&self, line: usize, key: &str, message: impl Into<String>) -> Error {
        Error { file: self.file.to_owned(), line, key: key.to_owned(), message: message.into() }
    }

    fn invalid<T>(&self, field: &Field<T>, message: impl Into<String>) -> Error {
        self.error(field.line, field.key, message)
    }

    fn config(&self, raw: &file::File, folder: &Path) -> Result<Config, Error> {
        let settings = self.settings(&raw.cluster)?;
        let data_dir = match &raw.cluster.data_dir {
            None => folder.join(Config::DEFAULT_DATA_DIR),
            Some(dir) if dir.value.is_empty() => {
                return Err(self.invalid(dir, "must name a directory, is empty"));
            }
            Some(dir) => folder.join(PathBuf::from(&dir.value)),
        };
        let audit = match &raw.cluster.audit {
            Some(file) if file.value.is_empty() => {
                return Err(self.invalid(file, "must name a file, is empty"));
            }
            file => file.as_ref().map(|file| folder.join(&file.value)),
        };
        if raw.coordinators.is_empty() && raw.nodes.is_empty() && !raw.workers.is_empty() {
            return Err(self.no_coordinator());
        }
        let mut ports = BTreeMap::new();
        let mut coordinators = Vec::new();
        for node in &raw.coordinators {
            coordinators.push(self.port(node, "coordinator.port", &mut ports)?);
        }
        let mut worker = |node: &file::Node, key| -> Result<Worker, Error> {
            let port = self.port(node, key, &mut ports)?;
            let zone = node.zone.as_ref().map(|zone| self.zone(zone)).transpose()?;
            Ok(Worker { port, zone })
        };
        let workers: Result<Vec<_>, _> = raw.workers.iter().map(|node| worker(node, "worker.port")).collect();
        let workers = workers?;
        let nodes: Result<Vec<_>, _> = raw.nodes.iter().map(|node| worker(node, "node.port")).collect();
        let nodes = nodes?;
        let mut all = raw.coordinators.iter().chain(&raw.workers).chain(&raw.nodes);
        if let Some(surplus) = all.nth(Config::MAX_NODES) {
            let message = format!("at most {} nodes can run on one machine", Config::MAX_NODES);
            return Err(self.error(surplus.line, "worker", message));
        }
        let memory = self.memory(&raw.cluster)?;
        let tls = raw.tls.as_ref().map(|tls| self.tls(tls, folder)).transpose()?;
        let secret = self.secret(&raw.cluster, folder)?;
        let delays = 0..=Config::MAX_STOP_DELAY_MS;
        let stop_delay_ms = self.duration_ms(&raw.cluster.stop_delay, 0, &delays)?;
        Ok(Config {
            settings,
            data_dir,
            audit,
            memory,
            tls,
            secret,
            stop_delay_ms,
            slow_request_ms: self.duration_ms(&raw.cluster.slow_request, 0, &(0..=u64::MAX))?,
            coordinators,
            workers,
            nodes,
        })
    }

    fn memory(&self, raw: &file::Cluster) -> Result<Memory, Error> {
        let default = Memory::default();
        Ok(Memory {
            cache_bytes: self.size_bytes(&raw.cache, default.cache_bytes, &Memory::CACHE_BYTES)?,
            memtables_bytes: self.size_bytes(
                &raw.memtables,
                default.memtables_bytes,
                &Memory::MEMTABLES_BYTES,
            )?,
            queues_bytes: self.size_bytes(&raw.queues, default.queues_bytes, &Memory::QUEUES_BYTES)?,
            disk_reserve_bytes: self.size_bytes(
                &raw.disk_reserve,
                default.disk_reserve_bytes,
                &Memory::DISK_RESERVE_BYTES,
            )?,
        })
    }

    fn tls(&self, raw: &file::Tls, folder: &Path) -> Result<Tls, Error> {
        let file = |field: &Option<Field<String>>, key| match field {
            None => Err(self.error(raw.line, key, "is missing; quoring cert makes all three files")),
            Some(path) if path.value.is_empty() => Err(self.invalid(path, "must name a file, is empty")),
            Some(path) => Ok(folder.join(&path.value)),
        };
        Ok(Tls {
            cert: file(&raw.cert, "tls.cert")?,
            key: file(&raw.key, "tls.key")?,
            ca: file(&raw.ca, "tls.ca")?,
            client_auth: self.choice(&raw.client_auth, &ClientAuth::NAMES, "off, optional or required")?,
            mode: self.choice(&raw.mode, &TlsMode::NAMES, "required or permissive")?,
        })
    }

    fn secret(&self, raw: &file::Cluster, folder: &Path) -> Result<Option<Secret>, Error> {
        let mode = self.choice(&raw.secret_mode, &TlsMode::NAMES, "required or permissive")?;
        match (&raw.secret_file, &raw.secret_mode) {
            (None, None) => Ok(None),
            (None, Some(mode)) => Err(self.invalid(mode, "needs a secret_file")),
            (Some(path), _) if path.value.is_empty() => Err(self.invalid(path, "must name a file, is empty")),
            (Some(path), _) => Ok(Some(Secret { file: folder.join(&path.value), mode })),
        }
    }

    /// Returns the value with this name; the default if there is none. `known` lists the names for the error.
    fn choice<T: Copy + Default>(
        &self,
        raw: &Option<Field<String>>,
        names: &[(&str, T)],
        known: &str,
    ) -> Result<T, Error> {
        let Some(field) = raw else { return Ok(T::default()) };
        let found = names.iter().find(|(name, _)| *name == field.value).map(|(_, value)| *value);
        found.ok_or_else(|| self.invalid(field, format!("must be {known}, is \"{}\"", excerpt(&field.value))))
    }

    fn settings(&self, raw: &file::Cluster) -> Result<Settings, Error> {
        let default = Settings::default();
        let durations = Settings::MIN_DURATION_MS..=Settings::MAX_DURATION_MS;
        let requests = Settings::MIN_DURATION_MS..=Settings::MAX_REQUEST_TIMEOUT_MS;
        let settings = Settings {
            name: match &raw.name {
                None => default.name,
                Some(name) => self.name(name, Settings::MAX_NAME_CHARS)?,
            },
            replication: self.count(&raw.replication, default.replication, Settings::MAX_REPLICATION)?,
            shards: self.count(&raw.shards, default.shards, Settings::MAX_SHARDS)?,
            partitioner: self.choice(&raw.partitioner, &Partitioner::NAMES, "xxh3, md5, crc32 or ordered")?,
            ping_interval_ms: self.duration_ms(&raw.ping_interval, default.ping_interval_ms, &durations)?,
            inactive_after_ms: self.duration_ms(
                &raw.inactive_after,
                default.inactive_after_ms,
                &durations,
            )?,
            replace_after_ms: self.duration_ms(&raw.replace_after, default.replace_after_ms, &durations)?,
            request_timeout_ms: self.duration_ms(
                &raw.request_timeout,
                default.request_timeout_ms,
                &requests,
            )?,
            max_value_bytes: self.size_bytes(
                &raw.max_value,
                default.max_value_bytes,
                &(1..=Settings::MAX_VALUE_BYTES),
            )?,
            split_size_bytes: self.split_size_bytes(&raw.split_size, default.split_size_bytes)?,
            idle_timeout_ms: self.duration_ms(
                &raw.idle_timeout,
                default.idle_timeout_ms,
                &(Settings::MIN_IDLE_TIMEOUT_MS..=Settings::MAX_DURATION_MS),
            )?,
            allowed_hosts: self.allowed(
                &raw.allowed_hosts,
                Address::is_host,
                "a host without a port, such as kv.example.com",
            )?,
            allowed_origins: self.allowed(
                &raw.allowed_origins,
                |origin| Origin::parse(origin).is_some(),
                "an origin as browsers send it, such as https://admin.example.com",
            )?,
            auth: raw.auth.unwrap_or(default.auth),
            metrics_auth: raw.metrics_auth.unwrap_or(default.metrics_auth),
            verify_interval_ms: match &raw.verify_interval {
                Some(never) if units::parse_duration_ms(&never.value) == Ok(0) => 0,
                interval => self.duration_ms(
                    interval,
                    default.verify_interval_ms,
                    &(Settings::MIN_VERIFY_INTERVAL_MS..=Settings::MAX_VERIFY_INTERVAL_MS),
                )?,
            },
            version: raw.version.as_ref().map_or(Ok(default.version), |version| self.version(version))?,
        };
        self.check_order(
            ("ping_interval", &raw.ping_interval, settings.ping_interval_ms),
            ("inactive_after", &raw.inactive_after, settings.inactive_after_ms),
        )?;
        self.check_order(
            ("inactive_after", &raw.inactive_after, settings.inactive_after_ms),
            ("replace_after", &raw.replace_after, settings.replace_after_ms),
        )?;
        Ok(settings)
    }

    /// Checks that a timeout for missed events is longer than the interval between the events.
    fn check_order(
        &self,
        (shorter, shorter_raw, shorter_ms): (&str, &Option<Field<String>>, u64),
        (longer, longer_raw, longer_ms): (&str, &Option<Field<String>>, u64),
    ) -> Result<(), Error> {
        if shorter_ms < longer_ms {
            return Ok(());
        }
        let (short, long) = (units::format_duration_ms(shorter_ms), units::format_duration_ms(longer_ms));
        match (longer_raw, shorter_raw) {
            (Some(field), _) => {
                Err(self.invalid(field, format!("must be longer than {shorter} ({short}), is {long}")))
            }
            (None, Some(field)) => {
                Err(self.invalid(field, format!("must be shorter than {longer} ({long}), is {short}")))
            }
            (None, None) => Ok(()),
        }
    }

    fn version(&self, field: &Field<i64>) -> Result<ClusterVersion, Error> {
        let version = u32::try_from(field.value).ok().map(ClusterVersion);
        version
            .filter(|version| SUPPORTED.check(*version).is_ok())
            .ok_or_else(|| self.invalid(field, format!("must be {SUPPORTED}, is {}", field.value)))
    }

    fn count(&self, raw: &Option<Field<i64>>, default: u32, max: u32) -> Result<u32, Error> {
        let Some(field) = raw else { return Ok(default) };
        u32::try_from(field.value)
            .ok()
            .filter(|value| (1..=max).contains(value))
            .ok_or_else(|| self.invalid(field, format!("must be 1 to {max}, is {}", field.value)))
    }

    fn duration_ms(
        &self,
        raw: &Option<Field<String>>,
        default: u64,
        allowed: &RangeInclusive<u64>,
    ) -> Result<u64, Error> {
        let Some(field) = raw else { return Ok(default) };
        let ms =
            units::parse_duration_ms(&field.value).map_err(|error| self.invalid(field, error.to_string()))?;
        if allowed.contains(&ms) {
            return Ok(ms);
        }
        let (min, max) =
            (units::format_duration_ms(*allowed.start()), units::format_duration_ms(*allowed.end()));
        Err(self.invalid(field, format!("must be {min} to {max}, is {}", excerpt(&field.value))))
    }

    /// Checks that all texts of a list are `valid`; `what` describes them in the error.
    fn allowed(
        &self,
        raw: &Option<Field<Vec<String>>>,
        valid: impl Fn(&str) -> bool,
        what: &str,
    ) -> Result<Vec<String>, Error> {
        let Some(field) = raw else { return Ok(Vec::new()) };
        if field.value.len() > Settings::MAX_ALLOWED {
            return Err(self.invalid(field, format!("must be at most {}", Settings::MAX_ALLOWED)));
        }
        match field.value.iter().find(|text| !valid(text)) {
            Some(wrong) => Err(self.invalid(field, format!("\"{}\" is not {what}", excerpt(wrong)))),
            None => Ok(field.value.clone()),
        }
    }

    /// Parses `split_size`: a size, or `0B` for never.
    fn split_size_bytes(&self, raw: &Option<Field<String>>, default: u64) -> Result<u64, Error> {
        let sizes = Settings::MIN_SPLIT_SIZE_BYTES..=Settings::MAX_SPLIT_SIZE_BYTES;
        self.size_bytes_or(raw, default, &sizes, Some(0), ", or 0B for never")
    }

    fn size_bytes(
        &self,
        raw: &Option<Field<String>>,
        default: u64,
        allowed: &RangeInclusive<u64>,
    ) -> Result<u64, Error> {
        self.size_bytes_or(raw, default, allowed, None, "")
    }

    /// Parses a size within a range, or one other size that has a special meaning, which `alternative`
    /// appends to the range in the error.
    fn size_bytes_or(
        &self,
        raw: &Option<Field<String>>,
        default: u64,
        allowed: &RangeInclusive<u64>,
        other: Option<u64>,
        alternative: &str,
    ) -> Result<u64, Error> {
        let Some(field) = raw else { return Ok(default) };
        let bytes =
            units::parse_size_bytes(&field.value).map_err(|error| self.invalid(field, error.to_string()))?;
        if allowed.contains(&bytes) || other == Some(bytes) {
            return Ok(bytes);
        }
        let (min, max) =
            (units::format_size_bytes(*allowed.start()), units::format_size_bytes(*allowed.end()));
        Err(self.invalid(field, format!("must be {min} to {max}{alternative}, is {}", excerpt(&field.value))))
    }

    fn name(&self, field: &Field<String>, max_chars: usize) -> Result<String, Error> {
        let chars = field.value.chars().count();
        if (1..=max_chars).contains(&chars) && !field.value.chars().any(char::is_control) {
            Ok(field.value.clone())
        } else {
            Err(self.invalid(field, format!("must be 1 to {max_chars} printable characters")))
        }
    }

    fn zone(&self, field: &Field<String>) -> Result<String, Error> {
        self.name(field, Config::MAX_ZONE_CHARS)
    }

    /// Returns the node's port, which must differ from those of the nodes above it in `used` (port → line).
    fn port(&self, node: &file::Node, key: &str, used: &mut BTreeMap<u16, usize>) -> Result<u16, Error> {
        let Some(field) = &node.port else {
            return Err(self.error(node.line, key, "is missing"));
        };
        let port = u16::try_from(field.value)
            .ok()
            .filter(|port| *port != 0)
            .ok_or_else(|| self.invalid(field, format!("must be 1 to 65535, is {}", field.value)))?;
        match used.insert(port, field.line) {
            None => Ok(port),
            Some(line) => Err(self.invalid(field, format!("{port} is used twice, first on line {line}"))),
        }
    }
}

/// Returns the part of a text that an error quotes, on one line.
pub(super) fn excerpt(text: &str) -> String {
    const MAX_EXCERPT_CHARS: usize = 40;
    text.chars().filter(|c| !c.is_control()).take(MAX_EXCERPT_CHARS).collect()
}
