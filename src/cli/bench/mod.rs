//! `quoring bench`: puts load on a running cluster, etcd, ZooKeeper or Consul, and reports the results.

mod args;
mod report;
#[cfg(test)]
mod tests;

use std::{
    env, fs,
    io::{self, IsTerminal as _, Write as _},
    path::Path,
    thread,
};

pub(super) use self::args::Bench;
use self::report::Report;
use super::exit::{Failure, print_line};
use crate::{
    runtime::key_files,
    tools::{
        bench::{self, BenchPlan, Processes, Progress, Target},
        launcher::{self, Launcher},
    },
};

impl Bench {
    pub(super) fn run(self) -> Result<(), Failure> {
        let cpus = thread::available_parallelism().map_or(1, usize::from);
        let plan = self.plan(cpus, env::var("QUORING_SERVER").ok())?;
        let unwritable = |path: &Path, error: io::Error| {
            Failure::Failed(format!("cannot write {}: {error}", path.display()))
        };
        if let Some(path) = &self.json {
            key_files::refuse(path).map_err(|error| unwritable(path, error))?;
        }
        let servers = self.processes(&plan)?;
        let shown = io::stderr().is_terminal();
        let mut on_progress = |progress: Progress<'_>| {
            if shown {
                // A closed stderr is no reason to stop.
                let _ = writeln!(io::stderr(), "{}", report::progress(&progress));
            }
        };
        let result = bench::run(&plan, &servers, &mut on_progress).map_err(Failure::Failed)?;
        let report = Report::new(&plan, result);
        if let Some(path) = &self.json {
            let mut json = serde_json::to_vec_pretty(&report).expect("texts and finite numbers");
            json.push(b'\n');
            fs::write(path, json).map_err(|error| unwritable(path, error))?;
        }
        print_line(&report.text())?;
        report.failure_reason().map_or(Ok(()), |why| Err(Failure::Failed(why)))
    }

    /// Returns the processes whose CPU time is measured: those given, or all nodes of the cluster.toml that
    /// describes the servers, if they run on this machine.
    fn processes(&self, plan: &BenchPlan) -> Result<Processes, Failure> {
        if !self.pids.is_empty() {
            let named = Processes::new(self.pids.clone());
            return match named.missing() {
                Some(pid) => Err(Failure::Usage(format!("--pids: {pid} is not a process on this machine"))),
                None => Ok(named),
            };
        }
        if plan.target != Target::Quoring || !self.config.exists() {
            return Ok(Processes::default());
        }
        // The file of `quoring serve` needs to list no nodes, and then it describes no processes.
        let config = launcher::read_node_config(&self.config)?;
        if config.coordinators.is_empty() && config.nodes.is_empty() {
            return Ok(Processes::default());
        }
        let program = env::current_exe()
            .map_err(|error| Failure::Failed(format!("cannot find the path of this program: {error}")))?;
        let nodes = Launcher::open(&self.config, program)?.nodes();
        let here = |host: &str| matches!(host, "127.0.0.1" | "localhost");
        let described = plan.servers.iter().all(|server| {
            server.host_port().rsplit_once(':').is_some_and(|(host, port)| {
                here(host) && nodes.iter().any(|node| node.port.to_string() == port)
            })
        });
        if !described {
            return Ok(Processes::default());
        }
        let mut pids = Vec::new();
        for node in &nodes {
            pids.extend(node.process()?.map(|process| process.pid()));
        }
        Ok(Processes::new(pids))
    }
}
