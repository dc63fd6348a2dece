//! Keeps decisions away from the texts of errors, which anybody may reword.
//!
//! The rule knows no types. It recognizes the text of an error by the names that this code gives it.

use crate::{Source, code::before_tests, complain, each, files, sources};

/// The files that read the texts of released nodes or of a library, which offer no type.
const TEXT_READERS: [&str; 7] = [
    "src/cluster/error_text.rs",
    "src/tools/import_export/input/record.rs",
    "crates/client/src/tls/error_text.rs",
    "raft-store/src/corruption.rs",
    "clients/js/src/failures.js",
    "clients/python/src/quoring/_failures.py",
    "clients/python/src/quoring/_threads.py",
];

const NAMES: [&str; 10] =
    ["cause", "detail", "error", "failure", "message", "reason", "refusal", "warning", "what", "why"];

/// Calls that turn an error into text, or one text into another.
const CONVERSIONS: [&str; 6] = [".to_string()", ".as_str()", ".to_lowercase()", ".trim()", "()", ")"];

/// Searches in Rust, Python and JavaScript, in lower case.
const SEARCHES: [&str; 11] = [
    ".contains(",
    ".starts_with(",
    ".ends_with(",
    ".strip_prefix(",
    ".strip_suffix(",
    ".find(\"",
    ".startswith(",
    ".endswith(",
    ".includes(",
    ".indexof(",
    ".match(",
];

/// Returns whether the code that follows `name` examines it as a text.
fn examines(name: &str, mut rest: &str) -> bool {
    let mut is_text = name != "error";
    while let Some(after) = CONVERSIONS.iter().find_map(|call| rest.trim_start().strip_prefix(call)) {
        (rest, is_text) = (after, true);
    }
    let rest = rest.trim_start().lines().next().unwrap_or_default();
    let Some(other) = rest.strip_prefix("==").or(rest.strip_prefix("!=")) else {
        // Cutting off a label that may be absent decides nothing.
        let only_trims = rest.contains(&format!(".unwrap_or({name})"));
        return !only_trims && SEARCHES.iter().any(|search| rest.to_lowercase().starts_with(search));
    };
    let other = other.trim_start_matches(['=', ' ']);
    other.starts_with('"') || (is_text && other.chars().take(2).all(char::is_uppercase))
}

fn examined_texts(path: &str, text: &str) -> Vec<String> {
    let text = before_tests(path, text);
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let names = NAMES.iter().flat_map(|name| text.match_indices(name));
    let examined = names.filter(|(at, name)| {
        let (before, rest) = (&text[..*at], &text[at + name.len()..]);
        !before.ends_with(is_word) && (before.ends_with(" in str(") || examines(name, rest))
    });
    let line = |at: usize| text[..at].matches('\n').count() + 1;
    examined
        .map(|(at, name)| format!("{path}:{}: decides by the text of `{name}`; give it a type", line(at)))
        .collect()
}

#[test]
fn errors_are_told_apart_by_type() {
    let all =
        [sources(), files("clients/python/src", "py"), files("clients/js/src", "js"), files("src", "js")];
    let others: Vec<_> = all.into_iter().flatten().filter(|it| !TEXT_READERS.contains(&&*it.path)).collect();
    complain(each(&others, examined_texts));
    for path in TEXT_READERS {
        assert!(!examined_texts(path, &Source::read(path).text).is_empty(), "{path} needs no exception");
    }
}

#[test]
fn examined_texts_are_found() {
    for text in [
        "Err(why) if why.contains(words)",
        "error\n    .to_string()\n    .starts_with(x)",
        "why == TOO_MANY",
        "it.detail != \"x\"",
        "if \"x\" not in str(error):",
        "str(error).endswith(x)",
        "error.message.includes(x)",
        "cause.message === \"x\"",
    ] {
        assert_eq!(examined_texts("src/a.rs", text).len(), 1, "{text}");
        assert!(examined_texts("src/tests.rs", text).is_empty());
    }
    for text in [
        "error.kind() == X",
        "error == NO_NODE",
        "detail == Detail::Count",
        "errors.contains(x)",
        "message.strip_prefix(x).unwrap_or(message)",
    ] {
        assert!(examined_texts("src/a.rs", text).is_empty(), "{text}");
    }
}
