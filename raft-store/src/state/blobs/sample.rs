//! Samples of the keys in blob files, which say how many bytes those files hold in a range of keys.
//!
//! RocksDB's own estimate covers only tables, where a value in a blob file takes a few bytes. A sample
//! follows from its file alone, so it is right whether a flush or a compaction wrote the file, and writes pay
//! nothing for it. Nothing but estimates depends on a sample.

use std::io;

use bytes::{Buf as _, BufMut as _, Bytes};

use super::file::{BlobFile, HEADER_BYTES};

/// Number of points in the sample of a file, apart from rounding.
pub(super) const FILE_POINTS: usize = 64;

/// A record that stands for itself and its neighbours.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Point {
    pub(super) key: Bytes,
    /// The offset of the record in its file.
    pub(super) offset: u64,
    /// Size of the records that it stands for, in bytes.
    pub(super) bytes: u64,
}

/// The points of one file, in the order of their keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Sample(pub(super) Vec<Point>);

/// Picks items at equal distances in bytes.
struct Ruler {
    stride: u64,
    passed: u64,
}

impl Ruler {
    /// Each file begins at another place, or the points of all files would crowd at the same keys.
    fn new(number: u64, bytes: u64, points: usize) -> Ruler {
        let stride = (bytes / points as u64).max(1);
        Ruler { stride, passed: (number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 24) % stride }
    }

    /// Returns the bytes that the next item stands for, if it is picked.
    fn pick(&mut self, bytes: u64) -> Option<u64> {
        if bytes >= self.stride {
            return Some(bytes);
        }
        self.passed += bytes;
        self.passed = self.passed.checked_sub(self.stride)?;
        Some(self.stride)
    }
}

impl Sample {
    /// Reads the header of each record. `bytes` is the size of all records. Blocks.
    pub(super) fn of(file: &BlobFile, number: u64, bytes: u64) -> io::Result<Sample> {
        let (mut points, mut ruler) = (Vec::new(), Ruler::new(number, bytes, FILE_POINTS));
        let mut offset = HEADER_BYTES;
        while let Some(record) = file.record(offset)? {
            if let Some(bytes) = ruler.pick(record.bytes) {
                points.push(Point { key: file.key(&record)?.into(), offset, bytes });
            }
            offset += record.bytes;
        }
        Ok(Sample(points))
    }

    /// Reduces the sample to about `points`, if it has more than twice as many.
    pub(super) fn thin(&mut self, number: u64, points: usize) {
        if self.0.len() > 2 * points {
            let mut ruler = Ruler::new(!number, self.0.iter().map(|point| point.bytes).sum(), points);
            self.0
                .retain_mut(|point| ruler.pick(point.bytes).inspect(|bytes| point.bytes = *bytes).is_some());
            self.0.shrink_to_fit();
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut record = Vec::new();
        for Point { key, offset, bytes } in &self.0 {
            [*offset, *bytes, key.len() as u64].into_iter().for_each(|number| record.put_u64(number));
            record.put_slice(key);
        }
        record
    }

    pub(super) fn decode(mut record: &[u8]) -> Option<Sample> {
        let mut points = Vec::new();
        while !record.is_empty() {
            let [offset, bytes, key_bytes] = [(); 3].map(|()| record.try_get_u64().ok());
            let key = record.split_off(..usize::try_from(key_bytes?).ok()?)?;
            points.push(Point { key: Bytes::copy_from_slice(key), offset: offset?, bytes: bytes? });
        }
        Some(Sample(points))
    }
}

/// The samples of all files, merged.
#[derive(Default)]
pub(in crate::state) struct BlobSizes {
    /// Each point with the number of its file. `bytes` is the sum up to and with this point.
    points: Vec<(Point, u64)>,
}

impl BlobSizes {
    /// Takes each file's number, its sample, and the share of it that is not known to be dead.
    pub(super) fn of<'a>(files: impl Iterator<Item = (u64, &'a Sample, f64)>) -> BlobSizes {
        let mut points = Vec::new();
        for (number, sample, share) in files {
            let live = |point: &Point| Point { bytes: (point.bytes as f64 * share) as u64, ..point.clone() };
            points.extend(sample.0.iter().map(|point| (live(point), number)));
        }
        points.sort_by(|(a, _), (b, _)| a.key.cmp(&b.key));
        let mut sum = 0;
        for (point, _) in &mut points {
            sum += point.bytes;
            point.bytes = sum;
        }
        BlobSizes { points }
    }

    /// Returns the bytes that blob files have from `from` up to, but without, `to`.
    pub(in crate::state) fn between(&self, from: &[u8], to: &[u8]) -> u64 {
        let below = |key| self.before(key).last().map_or(0, |(point, _)| point.bytes);
        below(to).saturating_sub(below(from))
    }

    /// Returns this many keys, at equal distances in bytes.
    pub(in crate::state) fn spread(&self, count: u64) -> impl Iterator<Item = &[u8]> {
        let stride = self.points.last().map_or(0, |(point, _)| point.bytes / count);
        (0..count).filter_map(move |step| {
            let at = self.points.partition_point(|(point, _)| point.bytes <= step * stride + stride / 2);
            self.points.get(at).map(|(point, _)| &point.key[..])
        })
    }

    /// Returns the points with keys below `key`, each with the number of its file.
    pub(super) fn before(&self, key: &[u8]) -> &[(Point, u64)] {
        &self.points[..self.points.partition_point(|(point, _)| *point.key < *key)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::fixed_bytes::{check, parse};

    #[test]
    fn a_sample_has_fixed_bytes() {
        let sample = Sample(vec![Point { key: "key".into(), offset: 30, bytes: 258 }]);
        let text = "00*7 1e | 00*6 0102 | 00*7 03 'key'";
        check(&sample.encode(), text);
        assert_eq!(Sample::decode(&parse(text)), Some(sample));
        assert_eq!(Sample::decode(&parse(text)[..26]), None);
    }

    #[test]
    fn thin_samples_of_many_files_keep_the_sizes_of_ranges() {
        let sample = |number| {
            let point = |key: u8| Point { key: vec![key].into(), offset: 0, bytes: 1_000 };
            let mut sample = Sample((0..64).map(point).collect());
            sample.thin(number, 2);
            assert_eq!(sample.0.len(), 2);
            sample
        };
        let samples: Vec<_> = (0..1_000).map(sample).collect();
        let sizes = BlobSizes::of(samples.iter().map(|sample| (0, sample, 0.5)));
        for from in [0, 20, 60] {
            let bytes = sizes.between(&[from], &[from + 4]);
            assert!(bytes.abs_diff(2_000_000) < 300_000, "{bytes} from {from}");
        }
    }
}
