//! Takes incremental backups all the time. An increment repeats no cell that its inventory calls unchanged,
//! so an error stays in the chain until the cell is written again. The counts of each backup show a wrong
//! name.

use std::path::Path;

use bytes::Bytes;
use quoring::runtime::backup::{Backup, Location};
use quoring_core::coordinator::backups::BackupRequest;

use super::{
    requests::spawn_on,
    scenario::violation,
    world::{Failure, World},
};

const BACKUP_INTERVAL_MS: u64 = 700;

/// A job whose node has died is taken over, and blocks further ones until then.
const SETTLE_MS: u64 = 90_000;

pub(crate) struct Increments {
    dir: tempfile::TempDir,
    /// The times at which increments were asked for, which are their names.
    asked: Vec<u64>,
}

impl Increments {
    pub(crate) fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap(), asked: Vec::new() }
    }

    fn is_complete(&self, name: u64) -> bool {
        self.dir.path().join(format!("{name}/complete")).exists()
    }

    fn ask(&mut self, world: &World, is_increment: bool) -> u64 {
        let url = |name: &u64| format!("file://{}/{name}", self.dir.path().display());
        let incremental_of =
            self.asked.iter().rfind(|name| is_increment && self.is_complete(**name)).map(url);
        let request =
            BackupRequest { to: url(&world.now), incremental_of, key_file: None, bytes_per_second: None };
        if let Some(place) = world.nodes.iter().position(|node| node.is_up()) {
            drop(spawn_on(
                world,
                place,
                |node, deadline| async move { node.back_up(request, deadline).await },
            ));
        }
        self.asked.extend(is_increment.then_some(world.now));
        world.now
    }

    pub(crate) fn step(&mut self, world: &World) {
        if world.now.is_multiple_of(BACKUP_INTERVAL_MS) {
            self.ask(world, true);
        }
    }

    fn cells(&self, name: u64) -> Option<Vec<(Bytes, Bytes)>> {
        self.is_complete(name).then(|| verified_cells(&self.dir.path().join(name.to_string())))
    }

    /// Verifies all increments, and returns their number once the newest equals a full backup. Cells may
    /// expire between the two, so it tries several times.
    pub(crate) fn finish(mut self, world: &mut World) -> Result<usize, Failure> {
        let deadline = world.now + SETTLE_MS;
        while world.now < deadline {
            let mut take = |is_increment| {
                let name = self.ask(world, is_increment);
                world.ticks(2 * BACKUP_INTERVAL_MS).map(|()| self.cells(name))
            };
            if let Some(chain) = take(true)?
                && take(false)? == Some(chain)
            {
                return Ok(self.asked.iter().filter_map(|name| self.cells(*name)).count());
            }
        }
        Err(violation("no chain of increments equals a full backup"))
    }
}

/// Reads on another thread, outside the simulated time.
fn verified_cells(path: &Path) -> Vec<(Bytes, Bytes)> {
    let read = async {
        let (mut backup, mut cells) =
            (Backup::open(&Location::Path(path.into()), None).await.unwrap(), Vec::new());
        backup.verify(|_| ()).await.unwrap();
        for section in backup.manifest().sections.clone() {
            backup.seek_cells(section.key_range).await.unwrap();
            while let Some(cell) = backup.next().await.unwrap() {
                cells.push(cell);
            }
        }
        cells
    };
    let run = || tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(read);
    std::thread::scope(|scope| scope.spawn(run).join().unwrap())
}
