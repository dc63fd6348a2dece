//! Bootstraps a cluster for a restore. A file in `data_dir` marks it from before its first node starts, so
//! that a plain `up` after a crash does not found an empty cluster in its place.

use std::fs::{self, File};

use super::{Error, Launcher, node_dirs};

const RESTORE_FILE: &str = "restoring";

impl Launcher {
    /// Returns whether a restore has begun here, and not ended.
    pub fn is_restoring(&self) -> bool {
        self.config.data_dir.join(RESTORE_FILE).exists()
    }

    /// Makes the nodes await a restore. Fails if `data_dir` has a cluster that does not.
    pub async fn begin_restore(&self) -> Result<(), Error> {
        let _lock = self.lock_start(&|_| ()).await?;
        let dir = &self.config.data_dir;
        if self.is_restoring() {
            return Ok(());
        }
        if !node_dirs(dir).map_err(Error::io(format!("read {}", dir.display())))?.is_empty() {
            return Err(Error::Failed(format!(
                "{} holds a cluster already, and a restore creates a new one: use an empty data_dir, or put a \
                 table back with --into",
                dir.display()
            )));
        }
        // A port that is taken must leave no mark behind.
        self.partition_nodes()?;
        let marked = File::create(dir.join(RESTORE_FILE)).and_then(|_| File::open(dir)?.sync_all());
        marked.map_err(Error::io(format!("write to {}", dir.display())))
    }

    /// Removes the mark, once the cluster serves.
    pub fn end_restore(&self) -> Result<(), Error> {
        let path = self.config.data_dir.join(RESTORE_FILE);
        fs::remove_file(&path).map_err(Error::io(format!("remove {}", path.display())))
    }
}
