//! Finds one zone under several spellings. Placement would take them for separate zones, and put a majority
//! of a shard into one place.

use std::collections::BTreeMap;

use quoring_api::bodies::diagnosis::Finding;

use super::layout::Layout;
use crate::cluster::diagnosis::{kinds::ZONES_ALIKE, words};

/// Returns a finding for each set of zones whose names differ only in case, spaces or separators.
pub(in crate::cluster::diagnosis) fn findings(layout: &Layout<'_>) -> Vec<Finding> {
    let mut spellings: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for name in layout.names() {
        let folded = name.trim().to_lowercase().replace([' ', '_'], "-");
        spellings.entry(folded).or_default().push(name);
    }
    let describe = |names: &Vec<&str>| {
        let detail = format!(
            "the zones {} differ only in their spelling, and count as separate zones; if they are one place, its \
             loss may stop shards",
            words::list(names.iter().map(|name| format!("{name:?}")))
        );
        ZONES_ALIKE.finding(detail, "restart their nodes with the same --zone, one at a time".to_owned())
    };
    spellings.values().filter(|names| names.len() > 1).map(describe).collect()
}
