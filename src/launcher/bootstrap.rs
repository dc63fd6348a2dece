//! A record of the settings and coordinators that the cluster of a `data_dir` was bootstrapped with, written
//! at its first start. It serves to warn a user who later changes `[cluster]` that this has no effect, and to
//! tell the initial coordinators from those added later. The settings in force are committed in the
//! coordinator group.

use std::{fs, io, path::Path};

use serde::{Deserialize, Serialize};

use super::{error::Error, spec::NodeRole};
use crate::{
    config::{Config, Settings},
    units,
};

/// The file with the record, in `data_dir`.
const RECORD_FILE: &str = "founding.json";

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct BootstrapRecord {
    settings: Settings,
    coordinators: Vec<u16>,
}

/// Returns the record of a `data_dir`, if there is one that can be read.
fn record(config: &Config) -> Result<Option<BootstrapRecord>, Error> {
    let path = config.data_dir.join(RECORD_FILE);
    match fs::read(&path) {
        // A record in another format is treated as missing.
        Ok(bytes) => Ok(serde_json::from_slice(&bytes).ok()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::io(format!("read {}", path.display()))(error)),
    }
}

/// Returns whether a coordinator with one of these ports has been started here.
fn is_bootstrapped(config: &Config, ports: &[u16]) -> bool {
    let roles = [NodeRole::Coordinator, NodeRole::Node];
    ports.iter().any(|port| roles.iter().any(|role| config.node_dir(role.as_str(), *port).exists()))
}

/// Returns the coordinators that the cluster was bootstrapped with; before that, those in the file.
pub(super) fn initial_coordinators(config: &Config) -> Result<Vec<u16>, Error> {
    let recorded = record(config)?.filter(|record| is_bootstrapped(config, &record.coordinators));
    Ok(recorded.map_or_else(|| config.initial_coordinators(), |record| record.coordinators))
}

/// Writes the record at the first start. Later, returns a warning for each difference from it; `file` is the
/// `cluster.toml` as the user named it.
pub(super) fn warnings(
    config: &Config,
    initial_coordinators: &[u16],
    file: &Path,
) -> Result<Vec<String>, Error> {
    let now =
        BootstrapRecord { settings: config.settings.clone(), coordinators: config.initial_coordinators() };
    let bootstrapped = is_bootstrapped(config, initial_coordinators);
    match record(config)? {
        Some(before) if bootstrapped => {
            let differences = differences(&before, &now).into_iter();
            let warning = |difference| format!("warning: {}: {difference}", file.display());
            Ok(differences.map(warning).collect())
        }
        // Bootstrapped by other means, so the original settings are unknown.
        None if bootstrapped => Ok(Vec::new()),
        _ => {
            let path = config.data_dir.join(RECORD_FILE);
            let record = serde_json::to_vec_pretty(&now).expect("numbers and texts");
            fs::write(&path, record).map_err(Error::io(format!("write {}", path.display())))?;
            Ok(Vec::new())
        }
    }
}

fn differences(before: &BootstrapRecord, now: &BootstrapRecord) -> Vec<String> {
    let (old, new) = (settings_as_typed(&before.settings), settings_as_typed(&now.settings));
    let mut lines: Vec<_> = old
        .into_iter()
        .zip(new)
        .filter(|(old, new)| old != new)
        .map(|((key, old), (_, new))| {
            let until = if key == "auth" { " until quoring auth enable or disable" } else { "" };
            format!(
                "cluster.{key} = {new} has no effect: the cluster was initialized with {old}, which stays{until}"
            )
        })
        .collect();
    for gone in before.coordinators.iter().filter(|port| !now.coordinators.contains(port)) {
        lines.push(format!(
            "coordinator {gone} is missing there, but may still be a member of the group: remove it with \
             quoring coordinators remove 127.0.0.1:{gone}"
        ));
    }
    lines
}

/// Returns the settings under their names in `cluster.toml`, in the notation used there.
fn settings_as_typed(settings: &Settings) -> Vec<(&'static str, String)> {
    // Destructured by name, so that a setting added later cannot be forgotten here.
    let Settings {
        name,
        replication,
        shards,
        partitioner,
        ping_interval_ms,
        inactive_after_ms,
        replace_after_ms,
        request_timeout_ms,
        max_value_bytes,
        split_size_bytes,
        idle_timeout_ms,
        allowed_hosts,
        allowed_origins,
        auth,
        metrics_auth,
    } = settings;
    let quoted = |text: String| format!("\"{text}\"");
    let duration = |ms: &u64| quoted(units::format_duration_ms(*ms));
    vec![
        ("name", quoted(name.clone())),
        ("replication", replication.to_string()),
        ("shards", shards.to_string()),
        ("partitioner", quoted(format!("{partitioner:?}").to_lowercase())),
        ("ping_interval", duration(ping_interval_ms)),
        ("inactive_after", duration(inactive_after_ms)),
        ("replace_after", duration(replace_after_ms)),
        ("request_timeout", duration(request_timeout_ms)),
        ("max_value", quoted(units::format_size_bytes(*max_value_bytes))),
        ("split_size", quoted(units::format_size_bytes(*split_size_bytes))),
        ("idle_timeout", duration(idle_timeout_ms)),
        ("allowed_hosts", format!("{allowed_hosts:?}")),
        ("allowed_origins", format!("{allowed_origins:?}")),
        ("auth", auth.to_string()),
        ("metrics_auth", metrics_auth.to_string()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::launcher::Launcher;

    #[test]
    fn the_note_has_fixed_names() {
        let text = r#"{"settings":{"name":"quoring","replication":3,"shards":3,"partitioner":"xxh3",
            "ping_interval_ms":5000,"inactive_after_ms":15000,"replace_after_ms":60000,
            "request_timeout_ms":5000,"max_value_bytes":8388608,"split_size_bytes":536870912,
            "idle_timeout_ms":75000,"allowed_hosts":[],"allowed_origins":[],
            "auth":false,"metrics_auth":true},"coordinators":[7001]}"#;
        let record = BootstrapRecord { settings: Settings::default(), coordinators: vec![7001] };
        assert_eq!(serde_json::from_str::<BootstrapRecord>(text).unwrap(), record);
        let value: serde_json::Value = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_value(&record).unwrap(), value);
    }

    #[test]
    fn settings_changed_after_bootstrap_are_reported_by_key() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cluster.toml");
        fs::create_dir(dir.path().join("data")).unwrap();
        let warnings = |text: &str| {
            fs::write(&path, text).unwrap();
            Launcher::open(&path, "quoring".into()).unwrap().bootstrap_warnings().unwrap()
        };
        let first = "[[coordinator]]\nport = 1\n";
        assert!(warnings("[cluster]\nshards = 1\n[[coordinator]]\nport = 1\n").is_empty());
        assert!(warnings(first).is_empty(), "nothing was started yet: this is noted instead");
        fs::create_dir_all(dir.path().join("data/coordinator-1")).unwrap();
        assert!(warnings(first).is_empty());
        let changed =
            "[cluster]\nshards = 8\nmax_value = \"1MiB\"\npartitioner = \"md5\"\n[[coordinator]]\nport = 2\n";
        let display_path = path.display();
        let expected = [
            "cluster.shards = 8 has no effect: the cluster was initialized with 3, which stays",
            "cluster.partitioner = \"md5\" has no effect: the cluster was initialized with \"xxh3\", which stays",
            "cluster.max_value = \"1MiB\" has no effect: the cluster was initialized with \"8MiB\", which stays",
            "coordinator 1 is missing there, but may still be a member of the group: remove it with quoring \
             coordinators remove 127.0.0.1:1",
        ]
        .map(|line| format!("warning: {display_path}: {line}"));
        assert_eq!(warnings(changed), expected);
        fs::remove_file(dir.path().join("data/founding.json")).unwrap();
        assert!(warnings(changed).is_empty(), "nobody knows what it was made with");
    }
}
