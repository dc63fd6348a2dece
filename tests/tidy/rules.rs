//! Tests of the rules of `tidy.rs`: each complains where it should, and passes what it should.

use super::*;

fn texts(complaints: Vec<String>) -> String {
    complaints.join("; ")
}

#[test]
fn code_is_what_is_left_of_comments_and_texts() {
    let text = "a // b\n\"c // \\\" d\" e /* f\n g */ h '\"' i r#\"j \"k\" \"# l 'm b\"n\" '\\'' o br\"p\" q";
    assert_eq!(code(text), "a \n e \n h  i  l 'm b  o b q");
}

#[test]
fn a_file_may_only_look_down() {
    let layers = layers("//! pub mod no;\n\npub mod low;\npub mod same;\n\npub mod mid;\n\npub mod high;\n");
    let judge = |path: &str, text: &str| texts(layering(path, text, "src", &layers));
    assert_eq!(judge("src/mid/x.rs", "use crate::{low::A, mid, same}; // crate::high"), "");
    assert_eq!(judge("src/low.rs", "use crate::same;"), "");
    assert_eq!(
        judge("src/mid/x.rs", "use crate::{low, high::A};"),
        "src/mid/x.rs: mid uses high, which is not in its layer or below"
    );
    assert!(judge("src/low.rs", "crate::new::f()").contains("low uses new"));
    assert!(judge("src/new.rs", "").contains("new is in no layer"));
    let inner = |text: &str| texts(layering("src/a/low/x.rs", text, "src/a", &layers));
    assert_eq!(inner("use crate::{a::same::A, high::B};"), "");
    assert!(inner("use super::super::mid::A;").contains("low uses mid"));
}

#[test]
fn a_missing_header_is_found() {
    assert!(header("a", "//! What.\n").is_empty());
    assert_eq!(header("a", "use x;\n//! What.\n").len(), 1);
}

#[test]
fn wide_and_old_fashioned_comments_are_found() {
    let text =
        format!("// Whoever asks.\n/// {}\nlet whom = \"whoever\";\n// a whomp\n", "x".repeat(MAX_COMMENT));
    assert_eq!(
        texts(comments("a", &text)),
        "a:1: \"whoever\" in a comment; a:2: a comment of more than 110 characters"
    );
}

#[test]
fn unwraps_are_found_outside_tests_only() {
    let text =
        "fn a() { x.unwrap(); }\n// .unwrap()\n#[cfg(test)]\nmod tests {\n  fn b() { x.unwrap() }\n}\n";
    assert_eq!(texts(unwraps("src/a.rs", text)), "src/a.rs:1: unwrap() outside tests");
    assert!(unwraps("src/a/tests.rs", text).is_empty());
    let declared = "#[cfg(test)]\nmod tests;\nfn a() { x.unwrap() }\n";
    assert_eq!(unwraps("src/a.rs", declared).len(), 1);
}

#[test]
fn sleeps_and_leftovers_are_found() {
    assert_eq!(texts(sleeps("a", "\nthread::sleep(x)")), "a:2: a sleep instead of a condition");
    assert!(sleeps("a", "// sleep(x)\nf(\"sleep(\")").is_empty());
    assert_eq!(
        texts(leftovers("a", "fn f() { todo!() } // FIXME: x")),
        "a: todo! was left behind; a: FIXME was left behind"
    );
    assert!(leftovers("a", "\"todo!\" // PREFIXME").is_empty());
}

#[test]
fn other_layouts_are_found() {
    let judge = |paths: &[&str]| {
        let sources: Vec<_> = paths.iter().map(|path| Source::new(path, "")).collect();
        texts(layout(&sources, |folder| paths.iter().filter(|path| path.starts_with(folder)).count() - 1))
    };
    assert_eq!(judge(&["src/a/mod.rs", "src/a/tests.rs", "src/b.rs"]), "");
    assert_eq!(judge(&["src/a/mod.rs"]), "src/a/mod.rs: is alone in its folder");
    assert_eq!(judge(&["src/a.rs", "src/a/b.rs"]), "src/a.rs: stands beside its folder; call it mod.rs");
    assert!(judge(&["src/a_test.rs"]).contains("unit tests stand inline"));
}

#[test]
fn wall_clocks_are_found() {
    let text = "use std::time::SystemTime; // SystemTime";
    assert_eq!(texts(wall_clocks("src/a.rs", text)), "src/a.rs:1: SystemTime outside src/runtime/clock/");
    assert!(
        wall_clocks("src/runtime/clock/mod.rs", text).is_empty()
            && wall_clocks("src/tests.rs", text).is_empty()
    );
}

#[test]
fn choices_outside_a_seed_are_found() {
    let text = "fn f(map: HashMap<A, B>) { rand::random() } // Uuid::new_v4()";
    assert_eq!(unseeded("src/node/a.rs", text).len(), 2);
    assert!(
        texts(unseeded(HASHING_FILES[0], text)).starts_with("src/cluster/peer/links/mod.rs: rand::random")
    );
    assert!(unseeded(RANDOM_FILE, text).is_empty() && unseeded("a.rs", "random::value()").is_empty());
}

#[test]
fn votes_given_elsewhere_are_found() {
    let text = "fn f() { group\n.raft.trigger()\n    .elect(false); } // raft.vote(x)";
    assert_eq!(
        texts(votes("src/cluster/consensus/election/heartbeat.rs", text)),
        "src/cluster/consensus/election/heartbeat.rs: `.trigger().elect(` outside src/cluster/consensus/election/votes.rs"
    );
    assert!(votes(VOTES_FILE, text).is_empty());
    assert!(votes("src/a.rs", "fn f() { group.vote(x); group.start_election() }").is_empty());
}

#[test]
fn meanings_in_consensus_are_found() {
    let judge = |text: &str| texts(meanings("a.rs", text));
    assert_eq!(
        judge("use quoring_core::{quorum, shard::Shard};"),
        "a.rs: uses quoring_core::shard::Shard, but replicates only bytes"
    );
    for text in [
        "use quoring_api::{command::{Reply as R, Timestamp}, ids};",
        "use quoring_api::command;",
        "use quoring_core::*;",
        "fn f(map: quoring_core::ring::map::ClusterMap) {}",
    ] {
        assert_eq!(meanings("a.rs", text).len(), 1, "{text}");
    }
    assert_eq!(judge("use quoring_api::command::Timestamp; use peer::Reply; // quoring_core::auth"), "");
    let layers = layers(&Source::read("src/cluster/mod.rs").text);
    let upward =
        layering("src/cluster/consensus/a.rs", "use crate::cluster::replica::A;", "src/cluster", &layers);
    assert!(texts(upward).contains("consensus uses replica"));
}

#[test]
fn tasks_without_an_owner_are_found() {
    for text in
        ["fn f() { tokio::spawn(run()); }", "fn f() { task::spawn(run()); }", "use tokio::{spawn, time};"]
    {
        assert_eq!(
            texts(bare_tasks("a.rs", text)),
            "a.rs: a task without an owner; start it in a set of `Tasks`"
        );
        assert!(bare_tasks(DISPATCH_FILE, text).is_empty());
    }
    assert!(bare_tasks("a.rs", "fn f() { tasks.spawn(a, b); tokio::task::spawn_blocking(c); }").is_empty());
}

#[test]
fn renames_are_found() {
    let text = "fn f() { std::fs::rename(a, b) }";
    assert_eq!(texts(renames("a.rs", text)), "a.rs: renames a file; use src/runtime/durable.rs");
    assert!(renames(DURABLE_FILE, text).is_empty() && renames("a.rs", "durable::rename(a, b)").is_empty());
}

#[test]
fn impurity_is_found() {
    let found = texts(purity("a.rs", "// tokio\nasync fn f(x: std::time::Instant) { grand(\"rand\") }"));
    assert_eq!(found, "a.rs:2: async in a pure layer; a.rs:2: Instant in a pure layer");
    assert!(purity("a.rs", "fn f() {}\n#[cfg(test)]\nmod tests {\n use rand::x;\n}").is_empty());
}

#[test]
fn texts_as_errors_are_found() {
    let text =
        "fn a() -> Result<Vec<A>, String>;\nfn b() -> Result<\n    A,\n    String,\n>;\ntype Err = String;";
    let found = [1, 2, 6].map(|line| format!("a.rs:{line}: a String as an error in a pure layer"));
    assert_eq!(text_errors("a.rs", text), found);
    let good = "Result<String, E> Result<Map<A, String>, E> Result<Map<A, String>> Result<A, Vec<String>>";
    assert!(text_errors("a.rs", good).is_empty() && text_errors("tests.rs", text).is_empty());
}

#[test]
fn dead_links_are_found() {
    let read = |path: &Path| (path == Path::new("docs/b.md")).then(|| "# The `x`, then y\n".to_owned());
    let judge = |text: &str| texts(dead_links("docs/a.md", text, read));
    assert_eq!(judge("[b](b.md) [y](b.md#the-x-then-y) [z](https://c) `[c](d)`\n```\n[e](f)\n```\n"), "");
    assert_eq!(judge("[`b`](c.md)"), "docs/a.md: the link to c.md leads nowhere");
    assert_eq!(judge("[b](b.md#y)"), "docs/a.md: the link to b.md#y leads to no heading");
}

#[test]
fn own_versions_are_found() {
    let good =
        "[workspace.dependencies]\na = \"1\"\n[dependencies]\na.workspace = true\nb = { path = \"b\" }\n";
    assert!(own_versions("a", good).is_empty());
    let bad = own_versions("a", "[dev-dependencies]\na = \"1\"\n[package]\nversion = \"1\"\n");
    assert_eq!(texts(bad), "a: a version outside the workspace's table: a = \"1\"");
}
