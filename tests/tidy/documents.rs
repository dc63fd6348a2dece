//! Rules for the documents: links lead somewhere, and metrics are those of the program.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

/// Returns the targets of a Markdown text's links, without those in code.
fn links(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (number, block) in text.split("```").enumerate() {
        if number % 2 == 1 {
            continue;
        }
        for (number, part) in block.split('`').enumerate() {
            // A link's text may be code; its target is not.
            let rest = if number % 2 == 0 { part } else { continue };
            found.extend(
                rest.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(to, _)| to.to_owned()),
            );
        }
    }
    found
}

/// Returns the anchors of a Markdown text's headings, as GitHub names them.
fn anchors(text: &str) -> BTreeSet<String> {
    let headings = text.lines().filter(|line| line.starts_with('#'));
    let kept = |c: &char| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_');
    headings
        .map(|line| line.trim_start_matches('#').trim().to_lowercase())
        .map(|title| title.chars().filter(kept).map(|c| if c == ' ' { '-' } else { c }).collect())
        .collect()
}

/// Complains about links to missing files or anchors. `read` returns the text of a file by its path from the
/// root, an empty one for a folder.
pub(crate) fn dead_links(path: &str, text: &str, read: impl Fn(&Path) -> Option<String>) -> Vec<String> {
    let mut dead = Vec::new();
    for link in links(text) {
        if link.contains("://") || link.starts_with("mailto:") {
            continue;
        }
        let (file, anchor) =
            link.split_once('#').map_or((&*link, None), |(file, anchor)| (file, Some(anchor)));
        let target =
            if file.is_empty() { PathBuf::from(path) } else { Path::new(path).parent().unwrap().join(file) };
        match read(&target) {
            None => dead.push(format!("{path}: the link to {link} leads nowhere")),
            Some(text) if anchor.is_some_and(|anchor| !anchors(&text).contains(anchor)) => {
                dead.push(format!("{path}: the link to {link} leads to no heading"));
            }
            Some(_) => {}
        }
    }
    dead
}

/// Returns the kind and the name of each row of the table in `src/runtime/metrics/names.rs`. It is read as
/// text, so that these rules need no build of the server.
pub(crate) fn metrics(source: &str) -> Vec<(&str, &str)> {
    let table = source.split_once("\ntable! {\n").map_or("", |(_, table)| table);
    let rows = table.lines().map(str::trim).filter(|line| line.starts_with(char::is_alphabetic));
    rows.filter_map(|row| Some((row.split(' ').next()?, row.split('"').nth(1)?))).collect()
}

/// Complains about metrics whose kind is not as the text of `docs/operations/monitoring.md` says, and about
/// names that one of the two does not have.
pub(crate) fn wrong_metrics(text: &str, metrics: &[(&str, &str)]) -> Vec<String> {
    let histograms = text.split("\n#").find(|part| part.starts_with("## Histograms")).unwrap_or_default();
    let mut wrong = Vec::new();
    for (kind, name) in metrics {
        let documented = if name.ends_with("_total") {
            "Counter"
        } else if histograms.contains(&format!("`{name}`")) {
            "Histogram"
        } else {
            "Gauge"
        };
        if *kind != documented {
            wrong.push(format!("{name} is a {kind}, not a {documented}"));
        }
        if !text.contains(&format!("`{name}`")) {
            wrong.push(format!("{name} is not documented"));
        }
    }
    let named = text.split('`').filter(|name| name.starts_with("quoring_"));
    let unknown = named.filter(|name| metrics.iter().all(|(_, known)| known != name));
    wrong.extend(unknown.map(|name| format!("{name} is documented, and there is no such metric")));
    wrong
}

#[test]
fn metrics_of_another_kind_or_name_are_found() {
    let metrics = metrics(
        "Gauge NO = \"no\"\ntable! {\n    Counter A = \"quoring_a_total\"\n        \"Help.\";\n\n    \
         Gauge B = \"quoring_b\"\n        \"Help.\";\n    Histogram C = \"quoring_c\"\n        \"Help.\";\n}\n",
    );
    assert!(
        wrong_metrics("`quoring_a_total`, `quoring_b`\n### Histograms\n`quoring_c`", &metrics).is_empty()
    );
    assert_eq!(
        wrong_metrics("`quoring_a_total` `quoring_c` `quoring_d`", &metrics),
        [
            "quoring_b is not documented",
            "quoring_c is a Histogram, not a Gauge",
            "quoring_d is documented, and there is no such metric"
        ]
    );
}
