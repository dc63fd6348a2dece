//! Large values in RocksDB's blob files.
//!
//! A flush writes each large value to a blob file, and its key with a reference to a table. Compactions then
//! rewrite only the reference. A value that an older table or a received snapshot holds moves to a blob file
//! with its next compaction.
//!
//! RocksDB leaves four things to this module: how many bytes a range of keys has (`sample.rs`), when
//! overwritten values are looked for (`overwritten.rs`), when partly dead files are rewritten
//! (`relocation.rs`), and which file is damaged (`damage.rs`).

mod damage;
mod file;
pub(super) mod known;
mod listing;
mod overwritten;
pub(crate) mod relocation;
pub(super) mod sample;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::Arc;

use rocksdb::{ReadOptions, WriteBatch};
use rustix::io::Errno;

use self::{
    file::BlobFile,
    known::Survey,
    listing::Listed,
    relocation::Room,
    sample::{BlobSizes, FILE_POINTS, Sample},
};
use crate::{
    codec::keys::DataKey,
    corruption::{Corruption, Damage},
    error::StoreError,
    state::engine::Data,
};

/// The samples of all files are thinned to about this many points, but keep at least one for each file.
const MAX_POINTS: usize = 65_536;

/// The start of the names of the records that keep samples, and the first name after them. Without these
/// records, each start of the process would read a page of every large value.
const SAMPLE_RECORDS: [&str; 2] = ["blob.", "blob/"];

impl Data {
    /// See [`crate::Store::use_blob_files`].
    pub(crate) fn use_blob_files(&self) -> Result<(), StoreError> {
        let mut is_on = self.blobs.is_on.lock();
        if !*is_on && !self.staging.in_memory {
            let switched = self.db.set_options(&[("enable_blob_files", "true")]);
            switched.map_err(StoreError::data_engine("switch blob files on"))?;
            *is_on = true;
        }
        Ok(())
    }

    pub(super) fn has_blob_files(&self) -> Result<bool, StoreError> {
        listing::has_files(&self.db).map_err(StoreError::data_engine("list its files"))
    }

    fn blob_files(&self) -> Result<Vec<Listed>, StoreError> {
        listing::list(&self.db).map_err(StoreError::data_engine("list its files"))
    }

    /// Returns whether a table that lies within these keys, both included, refers to a blob file.
    pub(super) fn has_blobs_within(&self, from: &[u8], to: &[u8]) -> Result<bool, StoreError> {
        let linked: BTreeSet<u64> = self.blob_files()?.into_iter().flat_map(|file| file.tables).collect();
        let tables = self.db.live_files().map_err(StoreError::data_engine("list its files"))?;
        Ok(tables.iter().any(|table| {
            table.start_key.as_deref() >= Some(from)
                && table.end_key.as_deref() <= Some(to)
                && listing::table_number(&table.name).is_some_and(|number| linked.contains(&number))
        }))
    }

    /// Returns the sizes of ranges in the blob files, after sampling the files that are new. Blocks.
    pub(super) fn blob_sizes(&self) -> Result<Arc<BlobSizes>, StoreError> {
        let mut survey = self.blobs.survey.lock();
        let version = self.db.property_int_value("rocksdb.current-super-version-number").ok().flatten();
        if version.is_none() || survey.version != version {
            let files = self.blob_files()?;
            if survey.version.is_none() || survey.files != files {
                self.survey_blobs(&mut survey, files)?;
            }
            survey.version = version;
        }
        Ok(self.blobs.sizes.lock().clone())
    }

    fn survey_blobs(&self, survey: &mut Survey, files: Vec<Listed>) -> Result<(), StoreError> {
        let is_listed = |number: &u64| files.binary_search_by_key(number, |file| file.number).is_ok();
        let known = match survey.version {
            Some(_) => survey.samples.keys().copied().collect(),
            None => self.stored_samples()?,
        };
        let mut batch = WriteBatch::default();
        for gone in known.into_iter().filter(|number| !is_listed(number)) {
            survey.samples.remove(&gone);
            batch.delete(sample_key(gone));
        }
        let points = (MAX_POINTS / 2 / files.len().max(1)).clamp(1, FILE_POINTS);
        for file in &files {
            let mut sample = match survey.samples.remove(&file.number) {
                Some(sample) => sample,
                None => self.sample(file, &mut batch)?,
            };
            sample.thin(file.number, points);
            survey.samples.insert(file.number, sample);
        }
        let share = |file: &Listed| file.live_bytes() as f64 / file.bytes.max(1) as f64;
        let sampled = files.iter().filter_map(|file| {
            survey.samples.get(&file.number).map(|sample| (file.number, sample, share(file)))
        });
        let sizes = Arc::new(BlobSizes::of(sampled));
        *self.blobs.sizes.lock() = sizes;
        survey.files = files;
        // A store that has stopped writing still answers, and its next process takes the samples again.
        if !batch.is_empty() && self.health.check().is_ok() {
            self.write(batch)?;
        }
        Ok(())
    }

    /// Returns the sample of a file, and adds it to `batch` unless it is stored. RocksDB never gives the
    /// number of a listed file to another one, so a stored sample is of this file.
    fn sample(&self, listed: &Listed, batch: &mut WriteBatch) -> Result<Sample, StoreError> {
        let Listed { number, bytes, .. } = *listed;
        let stored = self.db.get_pinned(sample_key(number)).map_err(|error| self.read_error(error))?;
        let stored = stored.and_then(|record| Sample::decode(&record));
        // RocksDB opens a store without looking at its blob files, so each is opened here once.
        let read = BlobFile::open(self.db.path(), number).and_then(|file| match stored {
            Some(sample) => Ok(sample),
            None => Sample::of(&file, number, bytes).inspect(|sample| {
                batch.put(sample_key(number), sample.encode());
            }),
        });
        let error = match read {
            Ok(sample) => return Ok(sample),
            Err(error) => error,
        };
        let name = file::name(number);
        let what = match error.kind() {
            ErrorKind::NotFound => format!("{name} is missing"),
            ErrorKind::InvalidData => format!("a header or the footer of {name} is wrong"),
            _ if matches!(Errno::from_io_error(&error), Some(Errno::IO | Errno::UCLEAN)) => {
                format!("{name}: {error}")
            }
            _ => return Err(StoreError::file("read", &self.db.path().join(name))(error)),
        };
        // A compaction may have deleted the file since it was listed.
        if self.blob_files()?.iter().any(|file| file.number == number) {
            self.check_corruption(StoreError::StateCorrupted(Corruption::new(Damage::State, what)));
        }
        Ok(Sample::default())
    }

    /// Returns the numbers of the files whose samples are stored.
    fn stored_samples(&self) -> Result<Vec<u64>, StoreError> {
        let [from, to] = SAMPLE_RECORDS.map(|name| DataKey::Meta(name).encode());
        let mut read = ReadOptions::default();
        read.set_iterate_upper_bound(to);
        let (mut records, mut numbers) = (self.db.raw_iterator_opt(read), Vec::new());
        records.seek(from);
        while let Some(DataKey::Meta(name)) = records.key().and_then(DataKey::decode) {
            numbers.extend(name.strip_prefix(SAMPLE_RECORDS[0]).and_then(|rest| rest.parse::<u64>().ok()));
            records.next();
        }
        records.status().map_err(|error| self.read_error(error))?;
        Ok(numbers)
    }

    /// Compacts the tables whose values may hide older ones, if that is due. Returns whether it was. Blocks.
    pub(super) fn find_overwritten_blobs(&self, is_full: bool) -> Result<bool, StoreError> {
        let mut settled_bytes = self.blobs.settled_bytes.lock();
        let live_bytes = |files: &[Listed]| files.iter().map(Listed::live_bytes).sum::<u64>();
        self.blob_sizes()?;
        let files = self.blobs.survey.lock().files.clone();
        *settled_bytes = live_bytes(&files).min(*settled_bytes);
        let tables = self.db.live_files().map_err(StoreError::data_engine("list its files"))?;
        let due = overwritten::due_tables(tables, &files, *settled_bytes, is_full);
        if due.is_empty() {
            return Ok(false);
        }
        let goes_on = |_: &_| self.health.check().is_ok() && !self.health.has_bad_state();
        // Tables of level 0 overlap, so the compaction of one has often taken the others along.
        let is_left = |table: &rocksdb::LiveFile| {
            table.level > 0
                || self.db.live_files().is_ok_and(|live| live.iter().any(|other| other.name == table.name))
        };
        let mut compacted = due.into_iter().take_while(goes_on).filter(is_left).peekable();
        let has_begun = compacted.peek().is_some();
        compacted.for_each(|table| self.db.compact_range(table.start_key, table.end_key));
        *settled_bytes = live_bytes(&self.blob_files()?);
        Ok(has_begun)
    }

    /// Frees some blob files that are partly dead, if that is due. Returns whether it was. Blocks.
    pub(super) fn relocate_blobs(&self, room: Room) -> Result<bool, StoreError> {
        let _one = self.blobs.relocating.lock();
        self.blob_sizes()?;
        let files = self.blobs.survey.lock().files.clone();
        let failed = || StoreError::data_engine("move large values");
        let goes_on = || self.health.check().is_ok() && !self.health.has_bad_state();
        let Some(last) = relocation::plan(&self.db, &files, room).map_err(failed())?.filter(|_| goes_on())
        else {
            return Ok(false);
        };
        relocation::run(&self.db, last, goes_on).map_err(failed())?;
        Ok(true)
    }

    /// Adds the name of the damaged blob file to a corruption that a read has met at `key` or soon after it.
    pub(super) fn name_blob_file(&self, corruption: &mut Corruption, key: &[u8]) {
        if !corruption.is_in_unnamed_blob_file() {
            return;
        }
        let Some(_searching) = self.blobs.searching.try_lock() else { return };
        let (files, sizes) = (self.blob_files().unwrap_or_default(), self.blobs.sizes.lock().clone());
        if let Some(number) = damage::find(self.db.path(), &files, &sizes, key) {
            *corruption =
                Corruption::new(Damage::State, format!("{} in {}", corruption.what, file::name(number)));
        }
    }
}

fn sample_key(number: u64) -> Vec<u8> {
    DataKey::Meta(&format!("{}{number}", SAMPLE_RECORDS[0])).encode()
}
