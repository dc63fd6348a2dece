//! A Prometheus server with the rules of `docs/alerts.yaml`. Only their times are changed.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use regex::Regex;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{Http, Process, ROOT, find_tool, free_port};

const ALERTS: &str = "docs/alerts.yaml";

/// Interval between scrapes, and between evaluations.
const INTERVAL: &str = "500ms";

/// A running server.
pub(crate) struct Prometheus {
    programs: PathBuf,
    dir: PathBuf,
    port: u16,
    process: Process,
}

impl Prometheus {
    /// Starts a server that scrapes these ports over TLS, with `dir/tls/ca.pem`. Returns `None` on a system
    /// that cannot get Prometheus.
    pub(crate) fn start(dir: &Path, jobs: &[(&str, &[u16])]) -> Option<Self> {
        let job = |(name, ports): &(&str, &[u16])| {
            let targets: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
            json!({
                "job_name": name,
                "scheme": "https",
                "tls_config": { "ca_file": "tls/ca.pem" },
                "static_configs": [{ "targets": targets }],
            })
        };
        Self::with_jobs(dir, jobs.iter().map(job).collect())
    }

    /// Does the same with these `scrape_configs`.
    pub(crate) fn with_jobs(dir: &Path, jobs: Value) -> Option<Self> {
        let programs = PathBuf::from(find_tool("prometheus")?);
        let mut check = Command::new(programs.join("promtool"));
        let alerts = format!("{ROOT}/{ALERTS}");
        let checked = check.args(["check", "rules", "--lint-fatal"]).arg(&alerts).output().unwrap();
        assert!(checked.status.success(), "{checked:?}");

        let config = json!({
            "global": { "scrape_interval": INTERVAL, "evaluation_interval": INTERVAL },
            "rule_files": ["alerts.yaml"],
            "scrape_configs": jobs,
        });
        fs::write(dir.join("prometheus.yaml"), config.to_string()).unwrap();
        fs::write(dir.join("alerts.yaml"), shortened(&fs::read_to_string(alerts).unwrap())).unwrap();
        let (port, program) = (free_port(), programs.join("prometheus"));
        let listen = format!("--web.listen-address=127.0.0.1:{port}");
        let args = ["--config.file=prometheus.yaml", "--storage.tsdb.path=tsdb", &listen];
        let process = Process::start(&[], program.to_str().unwrap(), &args, dir, &dir.join("prometheus.log"));
        Some(Self { programs, dir: dir.to_owned(), port, process: process.unwrap() })
    }

    /// Makes it forget all nodes, as a mistake in its configuration would.
    pub(crate) fn drop_targets(&self) {
        let file = self.dir.join("prometheus.yaml");
        let mut config: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
        for job in config["scrape_configs"].as_array_mut().unwrap() {
            job["static_configs"] = json!([]);
        }
        fs::write(file, config.to_string()).unwrap();
        self.process.signal(Signal::HUP);
    }

    /// Returns the `data` of a path of its API.
    pub(crate) async fn get(&self, path: &str) -> Result<Value, String> {
        assert_eq!(self.process.exited(), None, "{:?}", fs::read_to_string(self.dir.join("prometheus.log")));
        let response = Http::at(self.port).get(format!("/api/v1/{path}")).attempt().await;
        match response.map_err(|failure| format!("{failure:?}"))? {
            starting if starting.status == 503 => Err(starting.text()),
            response => Ok(response.is(200).json()["data"].take()),
        }
    }

    /// Returns whether a query gives a number now.
    pub(crate) async fn has_data(&self, query: &str) -> Result<bool, String> {
        let data = self.get(&format!("query?query={}", utf8_percent_encode(query, NON_ALPHANUMERIC))).await?;
        let is_number =
            |series: &Value| series["value"][1].as_str().unwrap().parse().is_ok_and(f64::is_finite);
        Ok(data["result"].as_array().unwrap().iter().any(is_number))
    }

    /// Returns the complaints of `promtool check metrics`.
    pub(crate) fn lint(&self, metrics: &str) -> String {
        let file = self.dir.join("metrics.txt");
        fs::write(&file, metrics).unwrap();
        let mut check = Command::new(self.programs.join("promtool"));
        let checked = check.args(["check", "metrics"]).stdin(File::open(file).unwrap()).output().unwrap();
        String::from_utf8(checked.stderr).unwrap()
    }
}

/// Makes each `for` one evaluation, and rates go by seconds. Longer ranges only count events, which takes no
/// waiting, so they stay.
fn shortened(rules: &str) -> String {
    let rules = rules.replace("[5m]", "[5s]");
    Regex::new(r"for: \w+").unwrap().replace_all(&rules, format!("for: {INTERVAL}")).into_owned()
}
