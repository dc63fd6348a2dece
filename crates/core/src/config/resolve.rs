//! Resolves a `cluster.toml`: fills in defaults and validates values.

use std::{
    collections::BTreeMap,
    ops::RangeInclusive,
    path::{Path, PathBuf},
};

use quoring_api::{
    bodies::backups::BackupSchedule,
    format::{ClusterVersion, SUPPORTED},
    partitioner::AnyPartitioner,
    units,
};

use super::{
    BackupPolicy, ClientAuth, ClusterSettings, Config, ExtendedConfig, Schedule, Secret, Settings, Tls,
    TlsMode, Worker,
    file::{self, Error, Field, Written, listed},
    table::{self, Measure, Place, SETTINGS, Scope, Setting, Unit},
};

impl ExtendedConfig {
    /// Parses the text of a `cluster.toml`. `path` is the file's path: errors name it, and a relative
    /// `data_dir` is resolved against its directory.
    pub fn parse(path: &Path, text: &str) -> Result<Self, Error> {
        let config = Self::parse_for_node(path, text)?;
        if config.initial_coordinators().is_empty() {
            return Err(
                Resolver { file: &path.display().to_string(), folder: Path::new("") }.no_coordinator()
            );
        }
        Ok(config)
    }

    /// Parses a `cluster.toml` that gives one node its settings, and so needs to list no nodes.
    pub fn parse_for_node(path: &Path, text: &str) -> Result<Self, Error> {
        let name = path.display().to_string();
        let raw = file::read(&name, text)?;
        let resolver = Resolver { file: &name, folder: path.parent().unwrap_or(Path::new("")) };
        let config = resolver.config(&raw)?;
        match config.cluster.too_new() {
            // The value is not the default, so the file has it.
            Some((setting, why)) => Err(resolver.error(raw.lines[setting.name()], setting.key, why)),
            None => Ok(config),
        }
    }
}

/// Parses a text that has only the section `[cluster]`. The caller checks [`ClusterSettings::too_new`].
pub(super) fn settings(text: &str) -> Result<ClusterSettings, Error> {
    Ok(Resolver { file: "", folder: Path::new("") }.config(&file::read("", text)?)?.cluster)
}

struct Resolver<'a> {
    file: &'a str,
    /// The directory that relative paths begin at.
    folder: &'a Path,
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

    /// The order of the checks decides which of several mistakes is reported.
    fn config(&self, raw: &Written) -> Result<ExtendedConfig, Error> {
        let mut config = ExtendedConfig { chosen: raw.lines.keys().copied().collect(), ..table::defaults() };
        for setting in SETTINGS.iter().filter(|setting| setting.scope != Scope::Node) {
            self.setting(setting, raw, &mut config)?;
        }
        self.scaling(raw, &mut config.cluster)?;
        let settings = &config.cluster;
        self.check_partitioner(raw, settings)?;
        self.check_datacenters(raw)?;
        let inactive = ("inactive_after", raw.texts.get("inactive_after"), settings.inactive_after_ms);
        self.check_order(
            ("ping_interval", raw.texts.get("ping_interval"), settings.ping_interval_ms),
            inactive,
        )?;
        self.check_order(
            inactive,
            ("replace_after", raw.texts.get("replace_after"), settings.replace_after_ms),
        )?;
        self.node_settings(raw, &mut config, |unit| matches!(unit, Unit::Directory { .. } | Unit::File(_)))?;
        if raw.coordinators.is_empty() && raw.nodes.is_empty() && !raw.workers.is_empty() {
            return Err(self.no_coordinator());
        }
        let mut ports = BTreeMap::new();
        let mut coordinators = Vec::new();
        for node in &raw.coordinators {
            let port = self.port(node, "coordinator.port", &mut ports)?;
            coordinators.push(port);
            if let Some(zone) = &node.zone {
                config.coordinator_zones.insert(port, self.zone(zone)?);
            }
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
        let is_size = |unit: &Unit| matches!(unit, Unit::Quantity { measure: Measure::Bytes, .. });
        self.node_settings(raw, &mut config, is_size)?;
        let tls = raw.tls.as_ref().map(|tls| self.tls(tls)).transpose()?;
        self.node_settings(raw, &mut config, |_| true)?;
        config.cluster.backup_schedule =
            raw.backup.as_ref().map(|raw| self.schedule(raw, &config.cluster)).transpose()?;
        config.released = Config {
            settings: config.cluster.fixed_part(),
            tls,
            coordinators,
            workers,
            nodes,
            ..config.released
        };
        Ok(config)
    }

    /// Resolves the defaults that depend on other settings: `auto_shards` on the version, and `split_size` on
    /// `auto_shards`.
    fn scaling(&self, raw: &Written, settings: &mut ClusterSettings) -> Result<(), Error> {
        let needed = ClusterVersion::SCALING;
        if let Some(version) = raw.integers.get("version").filter(|_| settings.version < needed) {
            if raw.flags.get("auto_shards") == Some(&true) {
                return Err(self.error(version.line, "cluster.auto_shards", settings.needs_version(needed)));
            }
            settings.auto_shards = false;
        }
        if !settings.auto_shards && !raw.texts.contains_key("split_size") {
            settings.split_size_bytes = Settings::PLAIN_SPLIT_SIZE_BYTES;
        }
        Ok(())
    }

    /// Checks that the cluster version has the partitioner.
    fn check_partitioner(&self, raw: &Written, settings: &ClusterSettings) -> Result<(), Error> {
        let needed = ClusterVersion::FOLDERS;
        match (settings.partitioner, raw.texts.get("partitioner")) {
            (AnyPartitioner::Folders, Some(field)) if settings.version < needed => {
                Err(self.invalid(field, settings.needs_version(needed)))
            }
            _ => Ok(()),
        }
    }

    fn check_datacenters(&self, raw: &Written) -> Result<(), Error> {
        let Some(field @ Field { value: names, .. }) = raw.lists.get("consul_datacenters") else {
            return Ok(());
        };
        match (0..names.len()).find(|at| names[..*at].contains(&names[*at])) {
            Some(twice) => Err(self.invalid(field, format!("names {} twice", names[twice]))),
            None => Ok(()),
        }
    }

    /// Resolves those settings of a node whose unit is selected. Resolving one twice does no harm.
    fn node_settings(
        &self,
        raw: &Written,
        config: &mut ExtendedConfig,
        select: fn(&Unit) -> bool,
    ) -> Result<(), Error> {
        let mut selected =
            SETTINGS.iter().filter(|setting| setting.scope == Scope::Node && select(&setting.unit));
        selected.try_for_each(|setting| self.setting(setting, raw, config))
    }

    /// Checks a setting that the file has, and puts it in place of its default.
    fn setting(&self, setting: &Setting, raw: &Written, config: &mut ExtendedConfig) -> Result<(), Error> {
        let name = setting.name();
        let (text, integer) = (raw.texts.get(name), raw.integers.get(name));
        match &setting.unit {
            Unit::Name { max_chars, place, .. } => {
                resolve(place, text, config, |field| self.name(field, *max_chars))?;
            }
            Unit::Count { max, place, .. } => {
                resolve(place, integer, config, |field| self.count(field, *max))?
            }
            Unit::Quantity { measure, range, or_never, place, .. } => {
                resolve(place, text, config, |field| self.quantity(field, *measure, range, *or_never))?;
            }
            Unit::List { max, is_item, item, place } => {
                resolve(place, raw.lists.get(name), config, |field| self.list(field, *max, *is_item, item))?;
            }
            Unit::Flag { place, .. } => resolve(place, raw.flags.get(name), config, |flag| Ok(*flag))?,
            // The place of this released variant cannot hold `folders`.
            Unit::Partitioner(_) => config.cluster.partitioner = self.choice(text, AnyPartitioner::NAMES)?,
            Unit::Directory { default, place } => {
                *(place.resolved)(config) = self.folder.join(default);
                resolve(place, text, config, |field| self.path(field, "directory"))?;
            }
            Unit::File(place) => resolve(place, text, config, |field| self.path(field, "file").map(Some))?,
            Unit::Version => {
                if let Some(field) = integer {
                    config.cluster.version = self.version(field)?;
                }
            }
            Unit::SecretFile => config.secret = self.secret(raw)?,
            // The mode is a part of the secret.
            Unit::SecretMode => {}
        }
        Ok(())
    }

    fn path(&self, field: &Field<String>, what: &str) -> Result<PathBuf, Error> {
        if field.value.is_empty() {
            return Err(self.invalid(field, format!("must name a {what}, is empty")));
        }
        Ok(self.folder.join(&field.value))
    }

    fn tls(&self, raw: &file::Tls) -> Result<Tls, Error> {
        let file = |field: &Option<Field<String>>, key| match field {
            None => Err(self.error(raw.line, key, "is missing; quoring cert makes all three files")),
            Some(path) => self.path(path, "file"),
        };
        Ok(Tls {
            cert: file(&raw.cert, "tls.cert")?,
            key: file(&raw.key, "tls.key")?,
            ca: file(&raw.ca, "tls.ca")?,
            client_auth: self.choice(raw.client_auth.as_ref(), &ClientAuth::NAMES)?,
            mode: self.choice(raw.mode.as_ref(), &TlsMode::NAMES)?,
        })
    }

    /// Returns a paused schedule. The bootstrap starts it, unless the cluster awaits a restore.
    fn schedule(&self, raw: &file::Backup, settings: &ClusterSettings) -> Result<Schedule, Error> {
        let needed =
            if raw.prune == Some(false) { ClusterVersion::BIRTHS } else { ClusterVersion::SCHEDULES };
        if settings.version < needed {
            return Err(self.error(raw.line, "backup", settings.needs_version(needed)));
        }
        let path = |field, what| self.path(field, what).map(|path| path.display().to_string());
        let to = raw.texts.get("to").ok_or_else(|| self.error(raw.line, "backup.to", "is missing"))?;
        let mut written = BackupSchedule::new(&to.value);
        let text = |name: &str| raw.texts.get(name).map(|field| field.value.clone());
        written.every = text("every").unwrap_or(written.every);
        written.keep = text("keep").unwrap_or(written.keep);
        written.prune = raw.prune;
        written.key_file = raw.texts.get("key_file").map(|field| path(field, "file")).transpose()?;
        if let Some(rate) = raw.texts.get("bytes_per_second") {
            written.bytes_per_second =
                self.quantity(rate, Measure::Bytes, &(0..=u64::MAX), false)?.try_into().ok();
        }
        let mut policy = BackupPolicy::parse(&written).map_err(|error| {
            let line = raw.texts.get(error.key).map_or(raw.line, |field| field.line);
            self.error(line, &format!("backup.{}", error.key), error.why)
        })?;
        if !policy.to.contains("://") {
            policy.to = path(to, "directory")?;
        }
        Ok(Schedule::new(policy, None))
    }

    fn secret(&self, raw: &Written) -> Result<Option<Secret>, Error> {
        let mode = self.choice(raw.texts.get("secret_mode"), &TlsMode::NAMES)?;
        match (raw.texts.get("secret_file"), raw.texts.get("secret_mode")) {
            (None, None) => Ok(None),
            (None, Some(mode)) => Err(self.invalid(mode, "needs a secret_file")),
            (Some(path), _) => Ok(Some(Secret { file: self.path(path, "file")?, mode })),
        }
    }

    /// Returns the value with this name; the default if there is none.
    fn choice<T: Copy + Default>(
        &self,
        raw: Option<&Field<String>>,
        names: &[(&str, T)],
    ) -> Result<T, Error> {
        let Some(field) = raw else { return Ok(T::default()) };
        let found = names.iter().find(|(name, _)| *name == field.value).map(|(_, value)| *value);
        found.ok_or_else(|| {
            let known = listed(&names.iter().map(|(name, _)| *name).collect::<Vec<_>>(), "or");
            self.invalid(field, format!("must be {known}, is \"{}\"", excerpt(&field.value)))
        })
    }

    /// Checks that a timeout for missed events is longer than the interval between the events.
    fn check_order(
        &self,
        (shorter, shorter_raw, shorter_ms): (&str, Option<&Field<String>>, u64),
        (longer, longer_raw, longer_ms): (&str, Option<&Field<String>>, u64),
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

    fn count(&self, field: &Field<i64>, max: u32) -> Result<u32, Error> {
        u32::try_from(field.value)
            .ok()
            .filter(|value| (1..=max).contains(value))
            .ok_or_else(|| self.invalid(field, format!("must be 1 to {max}, is {}", field.value)))
    }

    fn quantity(
        &self,
        field: &Field<String>,
        measure: Measure,
        range: &RangeInclusive<u64>,
        or_never: bool,
    ) -> Result<u64, Error> {
        let amount = measure.parse(&field.value).map_err(|error| self.invalid(field, error.to_string()))?;
        if range.contains(&amount) || (or_never && amount == 0) {
            return Ok(amount);
        }
        let (min, max) = (measure.format(*range.start()), measure.format(*range.end()));
        let never = if or_never && measure == Measure::Bytes { ", or 0B for never" } else { "" };
        Err(self.invalid(field, format!("must be {min} to {max}{never}, is {}", excerpt(&field.value))))
    }

    fn list(
        &self,
        field: &Field<Vec<String>>,
        max: usize,
        is_item: fn(&str) -> bool,
        item: &str,
    ) -> Result<Vec<String>, Error> {
        if field.value.len() > max {
            return Err(self.invalid(field, format!("must have at most {max} items")));
        }
        match field.value.iter().find(|text| !is_item(text)) {
            Some(wrong) => Err(self.invalid(field, format!("\"{}\" is not {item}", excerpt(wrong)))),
            None => Ok(field.value.clone()),
        }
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

/// Stores what `check` makes of a written value. The default stays if there is none.
fn resolve<W, R>(
    place: &Place<W, R>,
    written: Option<&W>,
    config: &mut ExtendedConfig,
    check: impl FnOnce(&W) -> Result<R, Error>,
) -> Result<(), Error> {
    if let Some(written) = written {
        *(place.resolved)(config) = check(written)?;
    }
    Ok(())
}

/// Returns the part of a text that an error quotes, on one line.
pub(super) fn excerpt(text: &str) -> String {
    const MAX_EXCERPT_CHARS: usize = 40;
    text.chars().filter(|c| !c.is_control()).take(MAX_EXCERPT_CHARS).collect()
}
