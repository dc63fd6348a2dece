//! A throw-away cluster, in a directory of its own and on free ports.

use std::{
    env,
    fs::{self, DirBuilder},
    io,
    net::{Ipv4Addr, TcpListener},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use super::watchdog::Watchdog;
use crate::tools::launcher::{Error, Launcher};

/// Heartbeats are frequent, so that the page soon shows a dead worker. The temporary directory may be small.
const SETTINGS: &str = "[cluster]\nname = \"demo\"\nping_interval = \"500ms\"\ninactive_after = \"2s\"\n\
    disk_reserve = \"64MiB\"\n";

/// The files of a cluster of three coordinators and three workers. Its nodes and its files end with this
/// process at the latest.
#[derive(Debug)]
pub struct Temporary {
    /// Starts the nodes.
    pub launcher: Launcher,
    dir: PathBuf,
    _watchdog: Watchdog,
}

impl Temporary {
    /// Writes the `cluster.toml` of nodes that run `program`.
    pub fn create(program: PathBuf) -> Result<Self, Error> {
        let dir = env::temp_dir().join(format!("quoring-demo-{:08x}", rand::random::<u32>()));
        let doing = format!("create {} (TMPDIR chooses the place)", dir.display());
        DirBuilder::new().mode(0o700).create(&dir).map_err(Error::io(doing))?;
        Self::fill(&dir, program).inspect_err(|_| drop(fs::remove_dir_all(&dir)))
    }

    fn fill(dir: &Path, program: PathBuf) -> Result<Self, Error> {
        let path = dir.join("cluster.toml");
        let text = configuration().map_err(Error::io("find free ports"))?;
        fs::write(&path, text).map_err(Error::io(format!("write {}", path.display())))?;
        // A node that was just started has no pid file at the first `down`. Without its directory, it exits.
        let script = r#""$1" down --config "$2"; "$1" down --config "$2"; rm -rf -- "$3""#;
        let watchdog = Watchdog::start(script, &[program.as_ref(), path.as_ref(), dir.as_ref()]);
        let _watchdog = watchdog.map_err(Error::io("start sh"))?;
        Ok(Self { launcher: Launcher::open(&path, program)?, dir: dir.to_owned(), _watchdog })
    }

    /// Returns the directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Ends the nodes, and removes the directory.
    pub async fn remove(self) -> Result<(), Error> {
        self.launcher.down(&|_| {}).await?;
        fs::remove_dir_all(&self.dir).map_err(Error::io(format!("remove {}", self.dir.display())))
    }
}

fn configuration() -> io::Result<String> {
    // All listeners stay open until the end, so that their ports differ.
    let (mut text, mut listeners) = (SETTINGS.to_owned(), Vec::new());
    for role in ["coordinator", "worker"].repeat(3) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        text += &format!("[[{role}]]\nport = {}\n", listener.local_addr()?.port());
        listeners.push(listener);
    }
    Ok(text)
}
