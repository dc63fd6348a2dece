//! Keeps a single node out of the directory of a whole cluster: `./data` is the default of both.

use std::path::Path;

use crate::{cli::exit::Failure, tools::launcher};

/// Refuses to begin a node in the `data_dir` of `quoring up`. It would be another cluster, and an empty one.
/// A node that is there already goes on, with a warning.
pub(super) fn check(dir: &Path) -> Result<(), Failure> {
    let nodes = launcher::node_dirs(dir).unwrap_or_default();
    let Some(node) = nodes.iter().find(|node| has_store(node)) else { return Ok(()) };
    let what = format!("{} holds the nodes of another cluster, such as {}", dir.display(), node.display());
    if !has_store(dir) {
        return Err(Failure::Failed(format!(
            "{what}: start those with quoring up, or give this node a directory of its own"
        )));
    }
    tracing::warn!("{what}; this node does not serve their data");
    Ok(())
}

fn has_store(dir: &Path) -> bool {
    dir.join("LOCK").exists()
}
