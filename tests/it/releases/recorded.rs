//! The recordings in `tests/releases/`, and the checks that hold for those of every release.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::Value;

use crate::{
    cli::down::Local,
    harness::{Http, ROOT, check_by_name, decided},
    settings::gains,
};

/// The ports that the fixtures were recorded with: three coordinators, and three workers.
const RECORDED: [(&str, u16); 6] = [
    ("coordinator", 1701),
    ("coordinator", 1702),
    ("coordinator", 1703),
    ("worker", 1801),
    ("worker", 1802),
    ("worker", 1803),
];

/// The table whose values are too large for `cells.json`.
pub(super) const LARGE: &str = "large";

pub(super) fn fixture(release: &str, name: &str) -> PathBuf {
    Path::new(ROOT).join("tests/releases").join(release).join(name)
}

/// Extracts the named members of a release's archive, or all if none is named.
pub(super) fn extract(release: &str, dir: &Path, members: &[&str]) {
    let mut tar = Command::new("tar");
    tar.args(["--no-same-owner", "-xzf"]).arg(fixture(release, "cluster.tar.gz")).args(members);
    assert!(tar.current_dir(dir).status().unwrap().success());
}

/// Returns the killed cluster of a release, with free ports in its file and in the names of its directories.
pub(super) async fn unpack(release: &str) -> Local {
    let local = Local::new(&release.replace('/', "-"), 3, 3).await;
    let dir = local.dir.path();
    extract(release, dir, &[]);
    let recorded = regex::Regex::new(r"\b1[78]0[123]\b").unwrap();
    for file in ["cluster.toml", "data/founding.json"].map(|name| dir.join(name)) {
        let text = fs::read_to_string(&file).unwrap();
        let port = |found: &regex::Captures<'_>| {
            local.ports[RECORDED.iter().position(|(_, port)| port.to_string() == found[0]).unwrap()]
                .to_string()
        };
        fs::write(file, &*recorded.replace_all(&text, port)).unwrap();
    }
    for ((role, old), new) in RECORDED.iter().zip(&local.ports) {
        fs::rename(dir.join(format!("data/{role}-{old}")), dir.join(format!("data/{role}-{new}"))).unwrap();
    }
    local
}

pub(super) fn recorded_cells(release: &str) -> Value {
    let mut tables: Value =
        serde_json::from_slice(&fs::read(fixture(release, "cells.json")).unwrap()).unwrap();
    tables.as_object_mut().unwrap().values_mut().for_each(|rows| make_comparable(release, rows));
    tables
}

/// Returns the rows of a table in the form of [`recorded_cells`].
pub(super) async fn rows_of(release: &str, node: Http, table: &str) -> Value {
    let list = node.get(format!("/data/{table}?limit=1000&values={}", table != LARGE));
    let mut rows = decided(list).await.is(200).json()["rows"].take();
    make_comparable(release, &mut rows);
    rows
}

/// Keeps only the id of each cell's lease, because an outage extends a lease. `c27f913` showed no lease.
fn make_comparable(release: &str, rows: &mut Value) {
    let columns = rows.as_array_mut().unwrap().iter_mut().filter_map(|row| row.get_mut("columns"));
    for cell in columns.filter_map(Value::as_object_mut).flat_map(|columns| columns.values_mut()) {
        if let Some(lease) = cell.as_object_mut().unwrap().remove("lease").filter(|_| release != "c27f913") {
            cell["lease"] = lease["id"].clone();
        }
    }
}

/// Asserts that the rows of a release are listed by name, with and without an index, and take a transaction.
pub(super) async fn check_gains(release: &str, node: Http) {
    let recorded = recorded_cells(release);
    let names = |rows: &Value| -> Vec<_> {
        rows.as_array().unwrap().iter().map(|row| row["row"].as_str().unwrap().to_owned()).collect()
    };
    for _ in 0..2 {
        for (table, rows) in recorded.as_object().unwrap() {
            check_by_name(node.get(format!("/data/{table}")), names(rows)).await;
        }
        gains::until_indexed(node).await;
    }
    let keys: Vec<_> = names(&recorded["kv"]).into_iter().step_by(5).collect();
    gains::check_transaction(node, "kv", &keys, "value").await;
}

/// Asserts that a cluster has exactly the cells that the release had, and that versions go on above theirs.
pub(super) async fn check_cells(release: &str, node: Http) {
    let recorded = recorded_cells(release);
    let tables: Vec<_> = recorded.as_object().unwrap().keys().cloned().collect();
    assert_eq!(decided(node.get("/data")).await.is(200).json()["tables"], Value::from(tables.clone()));
    for table in tables {
        assert_eq!(rows_of(release, node, &table).await, recorded[&table], "table {table}");
    }
    let keys = recorded["kv"].as_array().unwrap();
    assert!(keys.len() > 50 && keys.iter().any(|row| row["columns"]["value"]["expires_at"].is_string()));
    for row in keys.iter().step_by(3) {
        let old = row["columns"]["value"]["version"].as_u64().unwrap();
        let put = node.put(format!("/kv/{}", row["row"].as_str().unwrap()), "later");
        let put = put.header("if-match", format!("\"{old}\"")).header("idempotency-key", "later");
        assert!(decided(put).await.is(200).version() > old, "{row}");
    }
}
