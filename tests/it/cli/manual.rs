//! The texts that explain the product: completions, man pages, `--help`, OpenAPI and metric help.

use std::{fs, process::Command};

use quoring::runtime::metrics::METRICS;
use serde_json::Value;

use crate::harness::{Cluster, QUORING, Workdir, finish, quoring, quoring_with_stdin, spawn_with};

#[test]
fn bash_completes_commands_options_and_their_values() {
    let script = r#"source <("$0" completions bash)
        tab() { COMP_WORDS=("$@") COMP_CWORD=$(($# - 1)); _quoring quoring "${@: -1}" "${@: -2:1}"; echo "${COMPREPLY[@]}"; }
        tab quoring imp; tab quoring import --row; tab quoring import --format e; tab quoring auth token rot"#;
    let ran = Command::new("bash").args(["-c", script, QUORING]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&ran.stdout), "import\n--row-column\netcd\nrotate\n", "{ran:?}");
}

#[tokio::test]
async fn commands_have_pages_with_options_and_examples() {
    let dir = Workdir::new("man");
    quoring(dir.path(), &["man", "man1"]).await.exits(0);
    let page = |name: &str| fs::read_to_string(dir.path().join(format!("man1/{name}.1"))).unwrap();
    assert_eq!(quoring(dir.path(), &["man"]).await.exits(0).stdout, page("quoring"));
    assert!(page("quoring-import").contains(".SH EXAMPLES\n.nf\n  quoring import cells.ndjson\n"));
    assert!(page("quoring-auth-token-create").contains("QUORING_SERVER"));
}

/// Words that a newcomer would not search for, each with the common word.
const UNCOMMON_WORDS: &[(&[&str], &str)] = &[
    (&["authority", "authorities"], "CA"),
    (&["processor", "processors"], "CPU"),
    (&["right", "rights"], "permission"),
    (&["head"], "headers"),
    (&["member", "members"], "JSON field, node or replica"),
    (&["increment"], "incremental backup"),
    (&["mend", "mends", "mended"], "fix"),
    (&["orders", "an order", "each order", "which order"], "admin action"),
];

/// Returns the summaries and descriptions of an OpenAPI document.
fn descriptions(value: &Value) -> Vec<String> {
    let own = ["summary", "description"].into_iter().filter_map(|field| value[field].as_str());
    let fields = value.as_object().into_iter().flat_map(|object| object.values());
    let inner = fields.chain(value.as_array().into_iter().flatten()).flat_map(descriptions);
    own.map(str::to_owned).chain(inner).collect()
}

#[tokio::test]
async fn all_help_uses_the_common_words() {
    let (dir, cluster) = (Workdir::new("words"), Cluster::shared().await);
    let mut texts = descriptions(&cluster.any().get("/openapi.json").await.is(200).json());
    assert!(texts.iter().any(|text| text == "Read a key"));
    texts.extend(METRICS.iter().map(|metric| metric.help.to_owned()));
    let shell = ["shell", "127.0.0.1", &cluster.any().port.to_string()];
    texts.push(quoring_with_stdin(dir.path(), &shell, b"HELP\n").await.exits(0).stdout);
    quoring(dir.path(), &["man", "man1"]).await.exits(0);
    let pages = fs::read_dir(dir.path().join("man1")).unwrap();
    texts.extend(pages.map(|page| fs::read_to_string(page.unwrap().path()).unwrap()));

    let mut complaints = Vec::new();
    for line in texts.iter().flat_map(|text| text.lines()) {
        // A name in quotes, such as the JSON field `rights`, does not match.
        let prose = format!(" {line} ").to_lowercase().replace(['.', ',', ';', '(', ')'], " ");
        let prose = prose.replace(": ", " ").replace("'s ", " ");
        // In these phrases, the words have their common meanings.
        let prose = prose.replace("the right number", "").replace("which orders the", "");
        for (words, common) in UNCOMMON_WORDS {
            let found = words.iter().filter(|word| prose.contains(&format!(" {word} ")));
            complaints.extend(found.map(|word| format!("write '{common}' for '{word}': {line}")));
        }
    }
    assert!(complaints.is_empty(), "{complaints:#?}");
}

#[tokio::test]
async fn help_is_grouped_and_wraps_all_but_its_examples() {
    let dir = Workdir::new("wrapping");
    let example = "\n  quoring backup verify s3://backups/monday --key-file backup.key\n";
    for (args, part) in [
        (&["--help"][..], "\nData commands:\n  get "),
        (&["--timeout", "1s", "help"], "\nSecurity commands:\n  auth "),
        (&["backup", "verify", "-h"], example),
        (&["help", "backup", "verify"], example),
        (&["get", "--help"], "\nConnection options:\n"),
    ] {
        let child = spawn_with(dir.path(), args, &[("COLUMNS", "60".to_owned())]);
        let help = finish(child, b"").await.exits(0).stdout;
        assert!(help.contains(part) && !help.contains(['\u{a0}', '\u{1b}']), "{help}");
        let (prose, _) = help.split_once("\nExample").unwrap();
        assert!(prose.lines().all(|line| line.chars().count() <= 60), "{help}");
    }
}
