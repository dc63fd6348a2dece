//! A position that is kept across a forced recovery. No history can be judged there, as writes may be undone.

use quoring::{
    cluster::router::watch::Rows,
    tools::check::watches::{Item, Start},
};

use super::{script::Script, watchers::Watcher};
use crate::{
    rng,
    world::{Failure, World},
};

pub(crate) struct Bookmark {
    seed: u64,
    watcher: Watcher,
}

impl Bookmark {
    /// Takes the present position of a table, in a healthy cluster.
    pub(crate) fn take(world: &mut World, seed: u64, table: &str) -> Result<Self, Failure> {
        let watcher = Watcher::new(rng(seed, "bookmark", 0), table, Rows::Prefix(String::new()), Start::Now);
        Self { seed, watcher }.sync(world)
    }

    /// Resumes from the position, in a healthy cluster. Returns whether the stream says `reset`.
    pub(crate) fn resume_finds_reset(self, world: &mut World) -> Result<bool, Failure> {
        Ok(self.sync(world)?.watcher.seen.items.iter().any(|(_, item)| *item == Item::Reset))
    }

    fn sync(mut self, world: &mut World) -> Result<Self, Failure> {
        let script = Script::new(rng(self.seed, "bookmark", 1), async move |caller| {
            caller.insist("a watcher is synced", async || self.watcher.sync(caller).await).await?;
            Ok(self)
        });
        script.finish(world)
    }
}
