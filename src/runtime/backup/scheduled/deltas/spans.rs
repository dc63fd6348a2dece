//! Lists the deltas of a destination as spans of time. It reads only names and sizes.

use quoring_api::{ids::PinId, time::rfc3339, units::parse_time_ms};
use quoring_core::coordinator::backups::chains::Name;
use serde::Serialize;

use super::{
    file::has_all_files,
    name::{DeltaName, cluster_of_folder},
    store::Deltas,
};
use crate::runtime::backup::{
    Destination, Error, Location,
    scheduled::listing::{Listed, State},
};

/// The longest usual time from the first backup of a schedule to its first delta, milliseconds.
const FIRST_DELTA_MS: u64 = 2_000;

/// Deltas that follow each other without a gap.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Span {
    /// The hash of the cluster's id, as in the names of folders.
    pub(crate) cluster: String,
    pub(crate) from: String,
    pub(crate) to: String,
    pub(crate) deltas: u64,
    pub(crate) bytes: u64,
    /// The longest time between two of the deltas. An outage of the cluster or the destination raises it.
    pub(crate) longest_pause_ms: u64,
    /// The time from which a restore can use the span: that of its first whole ordinary backup.
    pub(crate) restorable_since: Option<String>,
}

/// Returns the spans of all clusters, the oldest of each cluster first. The ordinary backups begin with the
/// oldest, too.
pub(crate) async fn spans(location: &Location, ordinary: &[Listed]) -> Result<Vec<Span>, Error> {
    let destination = Destination::open(location).await?;
    let mut clusters: Vec<u32> =
        destination.folders().await?.iter().filter_map(|it| cluster_of_folder(it)).collect();
    clusters.sort_unstable();
    let mut spans: Vec<Span> = Vec::new();
    for cluster in clusters {
        let deltas = Deltas::of(&destination, cluster);
        // These are the cuts of the last two numbers. One number may have several deltas.
        let mut recent: Vec<(u64, PinId)> = Vec::new();
        for folder in deltas.folders().await? {
            let sizes = deltas.sizes(folder).await?;
            for file in &sizes {
                if let Some(name) = DeltaName::parse(file.0).filter(|name| has_all_files(*name, &sizes)) {
                    recent.retain(|earlier| earlier.0 + 1 >= name.number);
                    if !recent.iter().any(|earlier| Some(earlier.1) == name.base) {
                        spans.push(Span {
                            cluster: format!("{cluster:08x}"),
                            from: rfc3339(name.at),
                            ..Span::default()
                        });
                    }
                    recent.push((name.number, name.cut));
                    if let Some(span) = spans.last_mut() {
                        let pause_ms =
                            parse_time_ms(&span.to).map_or(0, |last| name.at.0.saturating_sub(last));
                        span.longest_pause_ms = span.longest_pause_ms.max(pause_ms);
                        span.to = rfc3339(name.at);
                        span.deltas += 1;
                    }
                }
                if let Some(span) = spans.last_mut().filter(|_| DeltaName::of_any_file(file.0).is_some()) {
                    span.bytes += file.1;
                }
            }
        }
    }
    let mut previous: Option<(String, String)> = None;
    for span in &mut spans {
        // The first delta also follows a backup that was cut shortly before it, after the span before.
        let earlier = previous.replace((span.cluster.clone(), span.to.clone()));
        let after = earlier.filter(|earlier| earlier.0 == span.cluster).map(|earlier| earlier.1);
        let is_base = |backup: &&Listed| {
            let time = backup.time.as_ref();
            let is_near = time.and_then(|time| parse_time_ms(time)).map(|ms| ms + FIRST_DELTA_MS)
                >= parse_time_ms(&span.from);
            let is_own = backup.chain == State::Whole && backup.cluster.as_ref() == Some(&span.cluster);
            is_own
                && Name::parse(&backup.name).is_some()
                && is_near
                && time > after.as_ref()
                && time <= Some(&span.to)
        };
        span.restorable_since = ordinary.iter().find(is_base).and_then(|backup| backup.time.clone());
    }
    Ok(spans)
}
