//! Keeps one binding in a statement, so that a reader need not match names with values by their positions.

use std::collections::BTreeSet;

use crate::{Source, code::code, complain, each, rust_files};

/// The list of the files that are older than this rule, and break it.
const OLD_FILES: &str = "tests/tidy/tuples.txt";

/// What can stand before a binding or an assignment.
const BEFORE_BINDING: [&str; 7] = [" let", ";", "{", "}", "]", "=>", "|"];

/// Returns the code after the parentheses with which `code` begins.
fn after_parentheses(code: &str) -> Option<&str> {
    let inside = code.trim_start().strip_prefix('(')?;
    let mut open = 1;
    let end = inside.find(|c| {
        open += i32::from(c == '(') - i32::from(c == ')');
        open == 0
    })?;
    Some(inside[end + 1..].trim_start())
}

/// Returns the code after `(a, b) = (x, y)`, if `code` begins so. The names may have a type.
fn after_tuple_binding(code: &str) -> Option<&str> {
    let rest = after_parentheses(code)?;
    let rest = rest.strip_prefix(':').map_or(Some(rest), after_parentheses)?;
    after_parentheses(rest.strip_prefix('=')?)
}

/// Complains about statements that bind or assign several names from a tuple that is written out. A match,
/// as by `if let` or `let … else`, is no such statement.
fn tuple_bindings(path: &str, text: &str) -> Vec<String> {
    let code = format!("; {}", code(text));
    let bindings = code.match_indices('(').map(|(at, _)| code.split_at(at)).filter(|(before, rest)| {
        BEFORE_BINDING.iter().any(|end| before.trim_end().ends_with(end))
            && after_tuple_binding(rest).is_some_and(|after| after.starts_with([';', ',', '}']))
    });
    let lines = bindings.map(|(before, _)| before.matches('\n').count() + 1);
    lines.map(|line| format!("{path}:{line}: a tuple binding; give each name its own statement")).collect()
}

/// Applies the rule to all but the `old` files, and complains about those of them that no longer need to be
/// listed.
fn outside_old_files(sources: Vec<Source>, old: &str) -> Vec<String> {
    let mut unneeded: BTreeSet<_> = old.lines().filter(|line| !line.starts_with('#')).collect();
    let mut checked = sources;
    checked.retain(|it| tuple_bindings(&it.path, &it.text).is_empty() || !unneeded.remove(&*it.path));
    let mut wrong = each(&checked, tuple_bindings);
    wrong.extend(unneeded.iter().map(|path| format!("{OLD_FILES}: remove {path}, which needs no exception")));
    wrong
}

#[test]
fn new_files_have_one_binding_in_a_statement() {
    complain(outside_old_files(rust_files(), &Source::read(OLD_FILES).text));
}

#[test]
fn tuple_bindings_are_found() {
    for text in [
        "let (a, b) = (x, y);",
        "let (mut a, _, c): (u8, u8, Vec<u8>) = (f(x), \")\", g((y, z)));",
        "let (a, b) =\n    (x, y);",
        "let (a, b) = (\n    x,\n    y,\n);",
        "f();\n(self.a, *b) = (x, y);",
        "if x { (a, b) = (b, a) }",
        "match x { Some(y) => (a, b) = (x, y), None => {} }",
    ] {
        assert_eq!(tuple_bindings("a.rs", text).len(), 1, "{text}");
    }
    for text in [
        "let (a, b) = split(x, y);",
        "let (a, b) = (x, y).into();",
        "let pair: (u8, u8) = (x, y);",
        "*entry(a, b) = (x, y);",
        "if let (Some(a), Some(b)) = (x, y) { f() }",
        "let (Some(a), Some(b)) = (x, y) else { return };",
        "match x { (a, b) => (x, y), }",
        "{ (a, b) == (x, y) }",
        "// let (a, b) = (x, y);",
    ] {
        assert!(tuple_bindings("a.rs", text).is_empty(), "{text}");
    }
}

#[test]
fn only_listed_files_may_have_tuple_bindings_and_the_list_shrinks() {
    let binding = "\nf(); let (a, b) = (x, y);";
    let sources =
        vec![Source::new("old.rs", binding), Source::new("new.rs", binding), Source::new("fixed.rs", "")];
    assert_eq!(
        outside_old_files(sources, "# A remark.\nfixed.rs\ngone.rs\nold.rs\n"),
        [
            "new.rs:2: a tuple binding; give each name its own statement",
            "tests/tidy/tuples.txt: remove fixed.rs, which needs no exception",
            "tests/tidy/tuples.txt: remove gone.rs, which needs no exception",
        ]
    );
}
