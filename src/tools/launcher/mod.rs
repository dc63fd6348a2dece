//! Runs the nodes of a `cluster.toml` as processes on this machine: starts, watches, stops and queries them.
//!
//! Each node is a process of this same binary, with a directory of its own under `data_dir` that holds its
//! log and its pid file. Nodes have no owner: every `up`, `down` or `status` on the same `cluster.toml` finds
//! them by their pid files (`process`).
//!
//! Not here: what a node does (`node`), and how results are shown (`cli`).

mod bootstrap;
mod cache;
mod drills;
mod error;
mod membership;
mod migration;
mod process;
mod restore;
mod spec;
mod start;
mod status;
mod stop;
mod supervise;
mod tls;

use std::{
    fs::{File, TryLockError},
    io::{self, Read as _, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

use quoring_client::{self as client, Client};
use quoring_core::config::{Config, ExtendedConfig};

use crate::runtime::tasks::spawn_blocking;

pub(crate) use self::cache::default_memory;
pub use self::{
    drills::Temporary,
    error::Error,
    migration::Migration,
    process::{PID_FILE_FLAG, PidFile, Process},
    spec::{MAX_LOG_BYTES, NodeRole, Spec, node_dirs},
    start::{Started, UpOptions},
    status::{Health, NodeStatus, Status},
    supervise::Ended,
};

/// Interval between checks of a state that can only be polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Shows the user one line about the progress.
pub type Report<'a> = &'a (dyn Fn(&str) + Sync);

/// Reads a `cluster.toml`.
pub(crate) fn read_config(path: &Path) -> Result<ExtendedConfig, Error> {
    Ok(fit_memory(ExtendedConfig::parse(path, &read(path)?)?))
}

/// Reads a `cluster.toml` that gives one node its settings, and so needs to list no nodes.
pub(crate) fn read_node_config(path: &Path) -> Result<ExtendedConfig, Error> {
    Ok(fit_memory(ExtendedConfig::parse_for_node(path, &read(path)?)?))
}

/// Gives each node of a file its share of this machine's memory, for the sizes that the file leaves open.
fn fit_memory(mut config: ExtendedConfig) -> ExtendedConfig {
    let shares = default_memory(config.coordinators.len() + config.workers.len() + config.nodes.len());
    let sizes = &mut config.released.memory;
    for (key, size, share) in [
        ("cache", &mut sizes.cache_bytes, shares.cache_bytes),
        ("memtables", &mut sizes.memtables_bytes, shares.memtables_bytes),
        ("queues", &mut sizes.queues_bytes, shares.queues_bytes),
    ] {
        if !config.chosen.contains(&key) {
            *size = share;
        }
    }
    config
}

fn read(path: &Path) -> Result<String, Error> {
    /// The largest `cluster.toml`, bytes: five times what the most nodes need. Parsed, it may take
    /// several hundred times its size.
    const MAX_CONFIG_BYTES: usize = 256 << 10;
    let text = quoring_api::text::read(path, MAX_CONFIG_BYTES);
    text.map(|text| text.to_string())
        .map_err(|source| Error::ConfigUnreadable { path: path.to_owned(), source })
}

/// The nodes of one `cluster.toml`.
#[derive(Debug, Clone)]
pub struct Launcher {
    /// The path of `cluster.toml` as the user gave it, for messages.
    display_path: PathBuf,
    /// The absolute path, for the nodes.
    path: PathBuf,
    /// The parsed file. Its `data_dir` is absolute, because pid files are identified by their paths.
    config: ExtendedConfig,
    /// The ports of the coordinators that bootstrap the cluster.
    initial_coordinators: Vec<u16>,
    /// The binary that runs nodes.
    program: PathBuf,
    /// What a client needs if the nodes use TLS.
    tls_client: Option<rustls::ClientConfig>,
}

impl Launcher {
    /// Reads the `cluster.toml` at `path`. Its nodes run `program`.
    pub fn open(path: &Path, program: PathBuf) -> Result<Launcher, Error> {
        let mut config = read_config(path)?;
        let absolute = |path: &Path| {
            std::path::absolute(path).map_err(Error::io(format!("find the full path of {}", path.display())))
        };
        config.data_dir = absolute(&config.data_dir)?;
        if let Some(secret) = &mut config.secret {
            secret.file = absolute(&secret.file)?;
        }
        let initial_coordinators = bootstrap::initial_coordinators(&config)?;
        config.tls = config.tls.take().or_else(|| tls::existing(&config.data_dir));
        // Nodes say what is wrong with their files when they start, and `down` does without.
        let tls_client = config.tls.as_ref().and_then(|tls| tls::client(tls).ok());
        Ok(Launcher {
            display_path: path.to_owned(),
            path: absolute(path)?,
            config,
            initial_coordinators,
            program,
            tls_client,
        })
    }

    /// Returns a client of a node of the file.
    pub fn client(&self, spec: &Spec, timeout: Duration) -> Client {
        let options = client::Options { timeout, tls: self.tls_client.clone(), ..client::Options::default() };
        Client::new(vec![spec.server()], &options).with_token(spec.local_token().as_ref())
    }

    /// Makes the nodes use TLS: by the settings in `cluster.toml` or, without any, by certificates made now.
    pub fn use_tls(&mut self) -> Result<(), Error> {
        if self.config.tls.is_some() {
            return Ok(());
        }
        for spec in self.nodes() {
            if let Some(process) = spec.process()? {
                return Err(Error::Failed(format!(
                    "{spec} runs without TLS, as process {}; stop the nodes first, with `quoring down`",
                    process.pid()
                )));
            }
        }
        let tls = tls::make(&self.config.data_dir, &self.config.settings.name)?;
        self.tls_client = Some(tls::client(&tls)?);
        self.config.tls = Some(tls);
        Ok(())
    }

    /// Returns the content of `cluster.toml`.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns every node of the file, coordinators first.
    pub fn nodes(&self) -> Vec<Spec> {
        let mut specs = Spec::all(&self.config, &self.initial_coordinators, &self.path, cpus());
        if self.is_restoring() {
            specs.iter_mut().for_each(|spec| spec.args.insert(1, "--restore".into()));
        }
        specs
    }

    /// Records what the cluster was bootstrapped with at the first start. Later, returns a warning for each
    /// difference from it.
    fn bootstrap_warnings(&self) -> Result<Vec<String>, Error> {
        bootstrap::warnings(&self.config, &self.initial_coordinators, &self.display_path)
    }

    /// Takes the lock for starting nodes, so that two `up`s never start one node twice. Waits if another `up`
    /// holds it.
    async fn lock_start(&self, report: Report<'_>) -> Result<File, Error> {
        let path = self.config.data_dir.join("start.lock");
        let doing = format!("lock {}", path.display());
        raft_store::create_dir_durably(&self.config.data_dir)
            .map_err(Error::io(format!("create the directory {}", self.config.data_dir.display())))?;
        let file = File::options().create(true).truncate(false).write(true).open(&path);
        let file = file.map_err(Error::io(&*doing))?;
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => {
                report("another quoring up is starting nodes here; waiting for it to finish");
            }
            Err(TryLockError::Error(error)) => return Err(Error::io(doing)(error)),
        }
        let locked = spawn_blocking(move || file.lock().map(|()| file)).await;
        locked.map_err(io::Error::other).and_then(|locked| locked).map_err(Error::io(doing))
    }

    fn supervisor_path(&self) -> PathBuf {
        self.config.data_dir.join("up.lock")
    }

    /// Makes this process the supervisor, which `down` stops before the nodes so that it does not restart
    /// them. Returns `None` if there is a supervisor already. The role lasts as long as the file is held.
    fn become_supervisor(&self) -> Result<Option<File>, Error> {
        let path = self.supervisor_path();
        let keep = || -> io::Result<Option<File>> {
            let mut file = File::options().create(true).truncate(false).write(true).open(&path)?;
            match file.try_lock() {
                Ok(()) => {}
                Err(TryLockError::WouldBlock) => return Ok(None),
                Err(TryLockError::Error(error)) => return Err(error),
            }
            file.set_len(0)?;
            writeln!(file, "{}", std::process::id())?;
            Ok(Some(file))
        };
        keep().map_err(Error::io(format!("lock {}", path.display())))
    }

    /// Returns the `up` that supervises these nodes, if there is one.
    fn supervisor(&self) -> Result<Option<Process>, Error> {
        let path = self.supervisor_path();
        let find = || -> io::Result<Option<Process>> {
            let mut file = match File::open(&path) {
                Ok(file) => file,
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                Err(error) => return Err(error),
            };
            let mut text = String::new();
            file.read_to_string(&mut text)?;
            let pid = process::parse_pid(&text);
            let Some(process) = pid.map(Process::open).transpose()?.flatten() else { return Ok(None) };
            // The file is still locked after the process was opened, so that process is the one that holds
            // the lock.
            match file.try_lock_shared() {
                Err(TryLockError::WouldBlock) => Ok(Some(process)),
                Ok(()) => Ok(None),
                Err(TryLockError::Error(error)) => Err(error),
            }
        };
        find().map_err(Error::io(format!("read {}", path.display())))
    }
}

/// Returns the number of CPUs of this machine, or 1 if it is unknown.
pub(crate) fn cpus() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

#[cfg(not(test))]
#[doc(hidden)]
pub use crate::released::settings::{load, load_for_node};

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_cache_that_the_file_sets_is_kept() {
        let cache = |setting: &str| {
            let text = format!("[cluster]\n{setting}\n[[coordinator]]\nport = 1\n[[worker]]\nport = 2");
            fit_memory(ExtendedConfig::parse(Path::new(""), &text).unwrap()).memory.cache_bytes
        };
        assert_eq!([cache("cache = \"256MiB\""), cache("")], [256 << 20, default_memory(2).cache_bytes]);
    }

    #[test]
    fn the_lock_names_who_watches() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cluster.toml");
        fs::write(&path, "[[coordinator]]\nport = 1\n").unwrap();
        fs::create_dir(dir.path().join("data")).unwrap();
        let launcher = Launcher::open(&path, "quoring".into()).unwrap();
        let _kept = launcher.become_supervisor().unwrap().expect("nobody else watches");
        let pid = std::process::id();
        assert_eq!(fs::read_to_string(dir.path().join("data/up.lock")).unwrap(), format!("{pid}\n"));
        assert_eq!(launcher.supervisor().unwrap().expect("it runs").pid(), pid);
    }
}
