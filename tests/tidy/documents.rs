//! Rules for the documents: links lead somewhere, metrics are those of the program, and the users' pages use
//! the words that readers search for.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use super::{Source, complain, each, files};

/// Words that no reader searches for, each group with the common term.
const UNCOMMON_WORDS: [(&[&str], &str); 5] = [
    (&["authority", "authorities"], "CA"),
    (&["increment", "increments"], "incremental backup"),
    (&["mend", "mends", "mended", "mending"], "fix"),
    (&["processor", "processors"], "CPU"),
    (&["rights"], "permissions"),
];

/// The page and the section whose table gives the commit of each release.
const RELEASE_TABLE: (&str, &str) = ("docs/operations/upgrading.md", "Releases");

/// The commit in examples of `quoring --version`.
const SAMPLE_COMMIT: &str = "abc1234";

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

/// Complains about metrics whose kind is not as the text of `docs/reference/metrics.md` says, and about
/// names that one of the two does not have.
pub(crate) fn wrong_metrics(text: &str, metrics: &[(&str, &str)]) -> Vec<String> {
    let histograms = text.split("\n#").find(|part| part.starts_with("# Histograms")).unwrap_or_default();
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

/// Complains about [`UNCOMMON_WORDS`] outside code and link targets, where released names may have them.
fn uncommon_words(path: &str, text: &str) -> Vec<String> {
    let prose: Vec<_> = text.split("```").step_by(2).flat_map(|block| block.split('`').step_by(2)).collect();
    let prose = links(text).iter().fold(prose.join(" "), |prose, to| prose.replace(&format!("]({to})"), " "));
    let prose = prose.to_lowercase();
    let (mut found, mut previous) = (Vec::new(), "");
    for word in prose.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()) {
        if let Some((_, common)) = UNCOMMON_WORDS.iter().find(|(words, _)| words.contains(&word))
            && (previous, *common) != ("certificate", "CA")
        {
            found.push(format!("{path}: write '{common}' in '{previous} {word}'"));
        }
        previous = word;
    }
    found
}

/// Complains about abbreviated commit hashes outside the [`RELEASE_TABLE`].
fn commit_hashes(path: &str, text: &str) -> Vec<String> {
    let is_hash = |word: &&str| {
        word.len() == SAMPLE_COMMIT.len()
            && *word != SAMPLE_COMMIT
            && word.chars().all(|c| c.is_ascii_hexdigit())
            && word.contains(char::is_numeric)
            && word.contains(char::is_lowercase)
    };
    text.split("\n## ")
        .filter(|section| (path, section.lines().next().unwrap_or_default()) != RELEASE_TABLE)
        .flat_map(|section| section.split(|c: char| !c.is_alphanumeric()))
        .filter(is_hash)
        .map(|hash| format!("{path}: name the release instead of the commit {hash}"))
        .collect()
}

#[test]
fn user_pages_use_common_words_and_release_names() {
    let mut pages = files("docs", "md");
    pages.retain(|page| !page.path.starts_with("docs/internals/"));
    pages.extend(["README.md", "CHANGELOG.md", "SECURITY.md"].map(Source::read));
    pages.extend(
        ["clients/js", "clients/python", "crates/client"]
            .map(|dir| Source::read(&format!("{dir}/README.md"))),
    );
    complain([each(&pages, uncommon_words), each(&pages, commit_hashes)].concat());
}

#[test]
fn uncommon_words_and_commit_hashes_are_found() {
    let allowed = "We recommend a certificate\nauthority, [`rights`](b.md#rights).\n```sh\nincrement\n```";
    assert!(uncommon_words("a.md", allowed).is_empty());
    assert_eq!(uncommon_words("a.md", "See [Rights](b.md)."), ["a.md: write 'permissions' in 'see rights'"]);

    let page = "8388608 defaced abc1234\n## Releases\n`6a42cda`\n## From dc6ca39";
    assert_eq!(commit_hashes("a.md", page).len(), 2);
    assert_eq!(
        commit_hashes(RELEASE_TABLE.0, page),
        ["docs/operations/upgrading.md: name the release instead of the commit dc6ca39"]
    );
}

#[test]
fn metrics_of_another_kind_or_name_are_found() {
    let metrics = metrics(
        "Gauge NO = \"no\"\ntable! {\n    Counter A = \"quoring_a_total\"\n        \"Help.\";\n\n    \
         Gauge B = \"quoring_b\"\n        \"Help.\";\n    Histogram C = \"quoring_c\"\n        \"Help.\";\n}\n",
    );
    assert!(wrong_metrics("`quoring_a_total`, `quoring_b`\n## Histograms\n`quoring_c`", &metrics).is_empty());
    assert_eq!(
        wrong_metrics("`quoring_a_total` `quoring_c` `quoring_d`", &metrics),
        [
            "quoring_b is not documented",
            "quoring_c is a Histogram, not a Gauge",
            "quoring_d is documented, and there is no such metric"
        ]
    );
}
