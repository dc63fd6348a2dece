//! Judges the setting `home_zones`, which may name a zone before its workers have joined.

use std::collections::BTreeSet;

use quoring_api::{bodies::diagnosis::Finding, text::typos::suggestion};

use super::layout::Layout;
use crate::{
    cluster::diagnosis::{kinds::HOME_UNKNOWN, words},
    runtime::shell::quote,
};

/// Returns a finding for each listed zone that no worker has.
pub(in crate::cluster::diagnosis) fn unknown(layout: &Layout<'_>) -> Vec<Finding> {
    let workers = &layout.nodes.map.workers;
    let known: BTreeSet<&str> = workers.keys().filter_map(|node| layout.zone(node)).collect();
    let hint = |home: &str| suggestion(home, known.iter().copied());
    let mut corrected: Vec<&str> = Vec::new();
    for home in layout.homes {
        let nearest = Some(hint(home)).filter(|hint| !hint.is_empty());
        let is_nearest = |zone: &&&str| nearest == Some(suggestion(home, [**zone]));
        let meant = known.get(home.as_str()).or_else(|| known.iter().find(is_nearest));
        corrected.extend(meant.filter(|zone| !corrected.contains(zone)));
    }
    let others = match known.is_empty() {
        true => "no worker has a zone".to_owned(),
        false => format!("the workers are in {}", words::list(&known)),
    };
    let finding = |home: &String| {
        let detail = format!(
            "home_zones lists {home}, but no worker has that zone, so no leader moves there; {others}"
        );
        let remedy = format!("start workers with --zone {}, or {}", quote(home), command(&corrected));
        HOME_UNKNOWN.finding(detail + &hint(home), remedy)
    };
    let unknown = layout.homes.iter().filter(|home| !workers.is_empty() && !known.contains(home.as_str()));
    unknown.map(finding).collect()
}

/// Returns the step that sets the home.
pub(super) fn command(homes: &[&str]) -> String {
    format!("run `quoring settings set {}`", quote(&format!("home_zones={}", serde_json::json!(homes))))
}
