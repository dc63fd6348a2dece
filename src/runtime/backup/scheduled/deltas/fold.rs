//! Folds deltas onto an ordinary backup, so that every reader of backups sees the last delta's cut.
//!
//! The changes are sorted in memory, and written as further layers of the backup, the *runs*. Those lie in a
//! temporary directory, under a random key that only this process has.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use quoring_api::{
    command::Timestamp,
    ids::{KeyRange, Position},
};
use quoring_core::{
    config::SettingsDocument,
    shard::{import, keys},
};
use tempfile::TempDir;

use super::{
    file::{Delta, Piece, blame},
    name::DeltaName,
    store::Deltas,
};
use crate::runtime::{
    authenticator::random,
    backup::{
        Backup, Error, Head, Key, Location, Section, Sink, Writer, error::damaged, layer::Layer,
        reader::Folded,
    },
};

/// The changes that are sorted in memory, bytes.
pub(super) const RUN_BYTES: usize = if cfg!(test) { 4 << 10 } else { 64 << 20 };

/// The memory of a change beyond its key and value, bytes.
const CHANGE_BYTES: usize = 128;

/// The number of runs at which they are merged into one. A reader holds some MiB of each.
const MAX_RUNS: usize = 8;

/// The most idempotency records of deltas that a fold keeps, bytes. The oldest go first, as in a shard.
const MAX_FOLDED_ANSWERS_BYTES: usize = 256 << 20;

/// Returns the backup with the changes of these deltas, which must follow it in this order.
pub(crate) async fn fold(
    base: Backup,
    deltas: &Deltas,
    names: &[DeltaName],
    key: Option<&Key>,
) -> Result<Backup, Error> {
    let Some(last) = names.last() else { return Ok(base) };
    let directory = tempfile::Builder::new().prefix("quoring-restore-").tempdir();
    let directory =
        directory.map_err(|error| Error::Storage(format!("create a directory in TMPDIR: {error}")))?;
    let mut folder = Folder {
        head: base.manifest().head.clone(),
        sections: base.manifest().sections.clone(),
        settings: base.settings(),
        base,
        directory,
        key: Key::new(&random::<32>()),
        runs: Vec::new(),
        written: 0,
        changes: BTreeMap::new(),
        changes_bytes: 0,
        answers: VecDeque::new(),
        answers_bytes: 0,
    };
    let mut cut = folder.base.cut();
    let mut fingerprint = 0;
    let mut bytes = 0;
    for name in names {
        let mut delta = deltas.open(*name, key).await?;
        if !delta.summary.follows.contains(&cut) || delta.summary.cluster != folder.head.cluster {
            return Err(blame(*name, damaged("it does not follow the backup before it")));
        }
        Box::pin(folder.add(&mut delta, last.at)).await?;
        cut = name.cut;
        fingerprint = delta.fingerprint;
        bytes += delta.bytes_read();
    }
    Box::pin(folder.write_run(true)).await?;
    let Folder { base, mut runs, settings, directory, .. } = folder;
    runs[0].settings = settings;
    runs[0].fingerprint = fingerprint;
    let folded = Folded { place: deltas.place_of(*last)?, bytes, runs: runs.len(), _directory: directory };
    Ok(base.under(runs, Arc::new(folded)))
}

struct Folder {
    base: Backup,
    head: Head,
    /// The sections of the base, with the highest version so far.
    sections: Vec<Section>,
    settings: SettingsDocument,
    directory: TempDir,
    key: Key,
    /// The newest comes first.
    runs: Vec<Layer>,
    written: usize,
    /// The cells by the start of their section, and by their key.
    changes: BTreeMap<(Position, Bytes), Bytes>,
    changes_bytes: usize,
    /// The idempotency records with their ages at the last delta, the oldest first.
    answers: VecDeque<(KeyRange, Vec<u8>, Bytes)>,
    answers_bytes: usize,
}

impl Folder {
    async fn add(&mut self, delta: &mut Delta, end: Timestamp) -> Result<(), Error> {
        let summary = delta.summary.clone();
        if let Some(facts) = &summary.facts {
            self.head = facts.0.clone();
            self.settings = serde_json::from_str(&facts.1).map_err(damaged)?;
        }
        self.head.id = delta.name().to_string();
        self.head.at = summary.at;
        self.sections.iter_mut().for_each(|section| section.version = section.version.max(summary.version));
        while let Some(piece) = delta.next().await? {
            let arc = if let Piece::Answers(arc, _) = piece { Some(arc) } else { None };
            for pair in piece.pairs()? {
                match arc {
                    Some(arc) => self.add_answer(arc, &pair.0, &pair.1, end.0.saturating_sub(summary.at.0)),
                    None => self.add_change(pair.0, pair.1)?,
                }
            }
            if self.changes_bytes >= RUN_BYTES {
                Box::pin(self.write_run(false)).await?;
            }
        }
        Ok(())
    }

    fn add_change(&mut self, key: Bytes, value: Bytes) -> Result<(), Error> {
        let position = keys::read_cell(&key).map_err(damaged)?.position;
        let section = self.sections.partition_point(|section| section.key_range.start <= position) - 1;
        self.changes_bytes += key.len() + value.len() + CHANGE_BYTES;
        self.changes.insert((self.sections[section].key_range.start, key), value);
        Ok(())
    }

    fn add_answer(&mut self, arc: KeyRange, key: &[u8], record: &[u8], passed_ms: u64) {
        let Some(key) = import::aged_answer(key, passed_ms) else { return };
        self.answers_bytes += record.len() + CHANGE_BYTES;
        self.answers.push_back((arc, key, Bytes::copy_from_slice(record)));
        while self.answers_bytes > MAX_FOLDED_ANSWERS_BYTES
            && let Some(oldest) = self.answers.pop_front()
        {
            self.answers_bytes -= oldest.2.len() + CHANGE_BYTES;
        }
    }

    /// Returns the idempotency records of a section at the last delta.
    async fn answers_of(&mut self, section: &Section) -> Result<Vec<(Vec<u8>, Bytes)>, Error> {
        let passed_ms = self.head.at.0.saturating_sub(self.base.manifest().head.at.0);
        let mut answers = Vec::new();
        self.base.seek_answers(section).await?;
        while let Some(pair) = self.base.next().await? {
            answers.extend(import::aged_answer(&pair.0, passed_ms).map(|key| (key, pair.1)));
        }
        let arc = section.key_range;
        let own = self.answers.iter().filter(|it| it.0.contains(arc.start) || arc.contains(it.0.start));
        answers.extend(own.map(|it| (it.1.clone(), it.2.clone())));
        // The records of different shards may have equal keys, which a section cannot have.
        import::renumber_answers(&mut answers);
        Ok(answers)
    }

    async fn writer(&mut self) -> Result<(Writer, Location), Error> {
        self.written += 1;
        let place = Location::Path(self.directory.path().join(self.written.to_string()));
        let sink = Sink::create(&place).await?;
        Ok((Writer::under(self.base.partitioner(), sink, self.head.clone(), Some(&self.key), None)?, place))
    }

    /// Writes the changes in memory as a run. The last run also has all idempotency records.
    async fn write_run(&mut self, is_last: bool) -> Result<(), Error> {
        if self.runs.len() >= MAX_RUNS {
            Box::pin(self.merge_runs()).await?;
        }
        let mut run = self.writer().await?;
        let mut changes = std::mem::take(&mut self.changes).into_iter().peekable();
        self.changes_bytes = 0;
        for section in self.sections.clone() {
            let answers = if is_last { self.answers_of(&section).await? } else { Vec::new() };
            run.0.begin_run(&section, answers).await?;
            while let Some(change) = changes.next_if(|change| change.0.0 == section.key_range.start) {
                run.0.push_cell(&change.0.1, &change.1).await?;
            }
        }
        run.0.finish().await?;
        self.runs.insert(0, Layer::open(&run.1, Some(&self.key)).await?);
        Ok(())
    }

    async fn merge_runs(&mut self) -> Result<(), Error> {
        let mut run = self.writer().await?;
        let mut merged = Backup::of_changes(std::mem::take(&mut self.runs));
        for section in &self.sections {
            run.0.begin_run(section, Vec::new()).await?;
            merged.seek_cells(section.key_range).await?;
            while let Some(change) = merged.next().await? {
                run.0.push_cell(&change.0, &change.1).await?;
            }
        }
        run.0.finish().await?;
        for layer in merged.chain() {
            if let Location::Path(path) = layer.0 {
                // The whole directory goes in the end.
                let _ = tokio::fs::remove_dir_all(path).await;
            }
        }
        self.runs.push(Layer::open(&run.1, Some(&self.key)).await?);
        Ok(())
    }
}
