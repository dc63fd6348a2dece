//! A record of the coordinators that the cluster of a `data_dir` was bootstrapped with, written at its first
//! start. It tells the initial coordinators from those added later.

use std::{fs, io, path::Path};

use quoring_core::config::Config;
use serde::{Deserialize, Serialize};

use super::{error::Error, spec::NodeRole};
use crate::runtime::durable::{self, Readers};

/// The file with the record, in `data_dir`.
pub(super) const RECORD_FILE: &str = "founding.json";

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct BootstrapRecord {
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
pub(super) fn is_bootstrapped(config: &Config, ports: &[u16]) -> bool {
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
    let now = BootstrapRecord { coordinators: config.initial_coordinators() };
    let bootstrapped = is_bootstrapped(config, initial_coordinators);
    match record(config)? {
        Some(before) if bootstrapped => {
            let differences = differences(&before, &now).into_iter();
            let warning = |difference| format!("warning: {}: {difference}", file.display());
            Ok(differences.map(warning).collect())
        }
        // Bootstrapped by other means, so the initial coordinators are unknown.
        None if bootstrapped => Ok(Vec::new()),
        _ => {
            let path = config.data_dir.join(RECORD_FILE);
            let record = serde_json::to_vec_pretty(&now).expect("numbers and texts");
            durable::replace(&path, record, Readers::All)
                .map_err(Error::io(format!("write {}", path.display())))?;
            Ok(Vec::new())
        }
    }
}

fn differences(before: &BootstrapRecord, now: &BootstrapRecord) -> Vec<String> {
    let mut lines = Vec::new();
    for gone in before.coordinators.iter().filter(|port| !now.coordinators.contains(port)) {
        lines.push(format!(
            "coordinator {gone} is missing there, but may still be a member of the group: remove it with \
             `quoring coordinators remove 127.0.0.1:{gone}`"
        ));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tools::launcher::Launcher;

    #[test]
    fn the_note_has_fixed_names() {
        let text = r#"{"coordinators":[7001]}"#;
        let record = BootstrapRecord { coordinators: vec![7001] };
        assert_eq!(serde_json::from_str::<BootstrapRecord>(text).unwrap(), record);
        let value: serde_json::Value = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_value(&record).unwrap(), value);
    }

    #[test]
    fn a_missing_initial_coordinator_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cluster.toml");
        fs::create_dir(dir.path().join("data")).unwrap();
        let warnings = |text: &str| {
            fs::write(&path, text).unwrap();
            Launcher::open(&path, "quoring".into()).unwrap().bootstrap_warnings().unwrap()
        };
        let first = "[[coordinator]]\nport = 1\n";
        assert!(warnings("[[coordinator]]\nport = 3\n").is_empty());
        assert!(warnings(first).is_empty(), "nothing was started yet: this is noted instead");
        fs::create_dir_all(dir.path().join("data/coordinator-1")).unwrap();
        assert!(warnings(first).is_empty());
        let changed = "[[coordinator]]\nport = 2\n";
        let display_path = path.display();
        let expected = [
            "coordinator 1 is missing there, but may still be a member of the group: remove it with `quoring \
             coordinators remove 127.0.0.1:1`",
        ]
        .map(|line| format!("warning: {display_path}: {line}"));
        assert_eq!(warnings(changed), expected);
        fs::remove_file(dir.path().join("data/founding.json")).unwrap();
        assert!(warnings(changed).is_empty(), "nobody knows what it was made with");
    }
}
