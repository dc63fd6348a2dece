//! `quoring completions` and `quoring man`.

use std::{fs, process::Command};

use crate::harness::{QUORING, Workdir, quoring};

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
