//! The file that says how far a job has come: a line of JSON for each step, of which the last whole one
//! counts. It is never replaced, so its lock keeps a second process away.

use std::{
    fs::{self, File, TryLockError},
    io::{self, BufReader, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use quoring_api::text::Lines;
use quoring_client::Target;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::error::Error;

/// The longest line of a checkpoint, bytes. It names the servers and tables of one command line.
const MAX_CHECKPOINT_LINE_BYTES: usize = 16 << 20;

/// Tells clusters apart: by their id or, for a caller that cannot read it, by their addresses.
#[derive(Clone, Serialize, Deserialize)]
struct Identity {
    id: Option<String>,
    servers: Vec<String>,
}

impl Identity {
    async fn of(target: &Target) -> Self {
        let client = target.client();
        let id = client.cluster().await.ok().map(|status| status.cluster.to_string());
        Self { id, servers: client.servers().iter().map(ToString::to_string).collect() }
    }

    fn is(&self, other: &Self) -> bool {
        match (&self.id, &other.id) {
            (Some(own), Some(other)) => own == other,
            _ => self.servers.iter().any(|server| other.servers.contains(server)),
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Record<T> {
    cluster: Identity,
    position: T,
}

pub(super) struct Checkpoint {
    path: PathBuf,
    file: File,
    cluster: Identity,
}

impl Checkpoint {
    /// Opens or creates a checkpoint, and returns the position that was saved last.
    pub(super) async fn open<T: DeserializeOwned>(
        path: &Path,
        target: &Target,
    ) -> Result<(Self, Option<T>), Error> {
        let cluster = Identity::of(target).await;
        let (file, last) = read::<Record<T>>(path).map_err(Error::checkpoint(path))?;
        let checkpoint = Self { path: path.to_owned(), file, cluster };
        match last {
            Some(last) if !last.cluster.is(&checkpoint.cluster) => {
                Err(checkpoint.other_job("another cluster"))
            }
            last => Ok((checkpoint, last.map(|record| record.position))),
        }
    }

    pub(super) fn save(&self, position: &impl Serialize) -> Result<(), Error> {
        let record = Record { cluster: self.cluster.clone(), position };
        // The line break comes first: it ends a line that a crash has torn.
        let line = format!("\n{}", serde_json::to_string(&record).expect("texts and numbers"));
        let saved = (&self.file).write_all(line.as_bytes()).and_then(|()| self.file.sync_data());
        saved.map_err(Error::checkpoint(&self.path))
    }

    pub(super) fn remove(&self) -> Result<(), Error> {
        fs::remove_file(&self.path).map_err(Error::checkpoint(&self.path))
    }

    pub(super) fn other_job(&self, difference: &'static str) -> Error {
        Error::OtherJob(self.path.clone(), difference)
    }
}

fn read<T: DeserializeOwned>(path: &Path) -> io::Result<(File, Option<T>)> {
    let file = File::options().read(true).append(true).create(true).mode(0o600).open(path)?;
    file.try_lock().map_err(|error| match error {
        TryLockError::WouldBlock => io::Error::other("another import or export is using it"),
        TryLockError::Error(error) => error,
    })?;
    // The file is removed in the end, so it must not be anything else.
    let (metadata, foreign) = (file.metadata()?, || io::Error::other("it exists, and holds something else"));
    if !metadata.is_file() {
        return Err(foreign());
    }
    let mut last = None;
    let (mut lines, mut line) = (Lines::new(BufReader::new(&file), MAX_CHECKPOINT_LINE_BYTES), Vec::new());
    while lines.read(&mut line)? {
        last = serde_json::from_slice(&line).ok().or(last);
    }
    if last.is_none() && metadata.len() > 0 { Err(foreign()) } else { Ok((file, last)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_whole_line_counts_for_one_process() {
        let dir = tempfile::tempdir().unwrap();
        let (own, foreign) = (dir.path().join("own"), dir.path().join("foreign"));
        fs::write(&own, "\n[1]\n[2\n[3]\n[4").unwrap();
        let (_locked, last) = read::<[u8; 1]>(&own).unwrap();
        assert_eq!(last, Some([3]));
        assert!(read::<[u8; 1]>(&own).unwrap_err().to_string().contains("is using it"));
        fs::write(&foreign, "a letter").unwrap();
        assert!(read::<[u8; 1]>(&foreign).unwrap_err().to_string().contains("something else"));
    }

    #[test]
    fn a_new_cluster_at_the_old_address_is_another_one() {
        let at = |id: Option<&str>, server: &str| Identity {
            id: id.map(Into::into),
            servers: vec![server.into()],
        };
        assert!(at(Some("1"), "a").is(&at(Some("1"), "b")) && at(Some("1"), "a").is(&at(None, "a")));
        assert!(!at(Some("1"), "a").is(&at(Some("2"), "a")) && !at(None, "a").is(&at(None, "b")));
    }
}
