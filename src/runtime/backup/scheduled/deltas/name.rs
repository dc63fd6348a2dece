//! The names of deltas, which show their order without a key.

use std::fmt;

use quoring_api::{command::Timestamp, ids::PinId, time::rfc3339, units::parse_time_ms};

/// The deltas in one folder. One request lists that many in S3.
const DELTAS_PER_FOLDER: u64 = 1_000;

pub(super) const DELTA_SUFFIX: &str = ".delta";
pub(super) const FOLDER_PREFIX: &str = "deltas-";

/// The name of a delta: `NUMBER-TIME-CUT-BASE.delta`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DeltaName {
    /// One more than the last delta that its writer knew. Two leaders may give one number.
    pub(crate) number: u64,
    pub(crate) at: Timestamp,
    pub(crate) cut: PinId,
    /// The cut of that last delta, unless a gap lies between the two.
    pub(crate) base: Option<PinId>,
}

impl DeltaName {
    /// Reads the name of a delta's first file. It accepts only the exact form that a schedule writes.
    pub(crate) fn parse(file: &str) -> Option<Self> {
        Self::of_any_file(file).filter(|name| name.to_string() == file)
    }

    /// Reads the beginning of the name of any file of a delta.
    pub(super) fn of_any_file(file: &str) -> Option<Self> {
        let fields: Vec<_> = file.split_once(DELTA_SUFFIX)?.0.split('-').collect();
        let [number, time, cut, base] = fields[..] else { return None };
        let date = format!("{}-{}-{}", time.get(..4)?, time.get(4..6)?, time.get(6..11)?);
        let time = format!("{date}:{}:{}", time.get(11..13)?, time.get(13..)?);
        let pin = |digits| u64::from_str_radix(digits, 16).ok().map(PinId);
        Some(Self {
            number: number.parse().ok().filter(|number| *number < u64::MAX / 2)?,
            at: Timestamp(parse_time_ms(&time)?),
            cut: pin(cut)?,
            base: if base == "none" { None } else { Some(pin(base)?) },
        })
    }

    /// Splits the URL or path of a delta into its destination, the hash of its cluster, and its name.
    pub(crate) fn in_place(place: &str) -> Option<(&str, u32, Self)> {
        let parts: Vec<_> = place.rsplitn(4, '/').collect();
        let [file, _, folder, destination] = parts[..] else { return None };
        Some((destination, cluster_of_folder(folder)?, Self::parse(file)?))
    }

    /// Returns the URL of this delta in a destination.
    pub(crate) fn within(&self, destination: &str, cluster: u32) -> String {
        let destination = destination.strip_suffix('/').unwrap_or(destination);
        format!("{destination}/{}/{}/{self}", folder_of_cluster(cluster), folder_name(self.folder()))
    }

    pub(super) fn folder(&self) -> u64 {
        folder_of(self.number)
    }

    /// Returns the name of one of its files. The first one is written last.
    pub(super) fn file(&self, part: u64) -> String {
        if part == 0 { self.to_string() } else { format!("{self}.{part}.part") }
    }
}

impl fmt::Display for DeltaName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = rfc3339(self.at).replace(['-', ':'], "");
        let base = self.base.map_or("none".to_owned(), |base| format!("{:016x}", base.0));
        write!(f, "{:012}-{time}-{:016x}-{base}{DELTA_SUFFIX}", self.number, self.cut.0)
    }
}

pub(super) fn folder_of(number: u64) -> u64 {
    number / DELTAS_PER_FOLDER
}

pub(super) fn folder_name(folder: u64) -> String {
    format!("{folder:09}")
}

pub(super) fn folder_of_cluster(cluster: u32) -> String {
    format!("{FOLDER_PREFIX}{cluster:08x}")
}

pub(super) fn cluster_of_folder(folder: &str) -> Option<u32> {
    let cluster = u32::from_str_radix(folder.strip_prefix(FOLDER_PREFIX)?, 16).ok()?;
    (folder_of_cluster(cluster) == folder).then_some(cluster)
}
