//! Finds circles of files: files of one crate that need each other, directly or through others.
//!
//! A file needs another one if it names something that the other defines, outside of tests. A name that a
//! file passes on (`pub use`) counts as that of the file which defines it: a `mod.rs` that lists what its
//! folder offers needs none of it, unless it uses it itself. Calls of methods name no file, and do not count.
//!
//! A second rule takes each folder as a whole. If `a.rs` needs `b/x.rs`, and `b/y.rs` needs `a.rs`, then no
//! file is in a circle, but the modules `a` and `b` are.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::{
    Source,
    code::{code, is_test},
};

/// The modules from the root of the crate to a name, and the name.
type Path = Vec<String>;

/// What a file says of the names of its crate.
#[derive(Default)]
struct Names {
    /// The names that it imports or passes on, and where they are from; not those of its inner modules.
    imported: BTreeMap<String, Path>,
    /// The paths that it needs.
    needed: BTreeSet<Path>,
}

/// Splits a text into words, `::` and other characters.
fn tokens(mut code: &str) -> Vec<&str> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut tokens = Vec::new();
    loop {
        code = code.trim_start();
        let Some(first) = code.chars().next() else { return tokens };
        let length = match first {
            c if is_word(c) => code.find(|c: char| !is_word(c)).unwrap_or(code.len()),
            _ if code.starts_with("::") => 2,
            c => c.len_utf8(),
        };
        let (token, rest) = code.split_at(length);
        tokens.push(token);
        code = rest;
    }
}

/// Returns the tokens without the items that only tests have.
fn without_tests<'t>(tokens: &[&'t str]) -> Vec<&'t str> {
    const ONLY_IN_TESTS: [&str; 7] = ["#", "[", "cfg", "(", "test", ")", "]"];
    let mut kept = Vec::new();
    let mut rest = tokens;
    while let [first, others @ ..] = rest {
        rest = match rest.strip_prefix(&ONLY_IN_TESTS) {
            Some(item) => &item[item_length(item)..],
            None => {
                kept.push(*first);
                others
            }
        };
    }
    kept
}

/// Returns the length of the item that a text begins with: up to its `;` or `,`, or to the end of its block.
fn item_length(tokens: &[&str]) -> usize {
    let mut depth = 0;
    for (at, token) in tokens.iter().enumerate() {
        match *token {
            "(" | "[" | "{" => depth += 1,
            ")" | "]" | "}" if depth == 0 => return at,
            "}" if depth == 1 => return at + 1,
            ")" | "]" | "}" => depth -= 1,
            ";" | "," if depth == 0 => return at + 1,
            _ => {}
        }
    }
    tokens.len()
}

/// Reads a path, or a tree of paths, that begins at `at`, as seen from the module `from`. Adds the names that
/// it ends in, with their whole paths, and returns where it ends.
fn read_paths(tokens: &[&str], mut at: usize, from: &[String], found: &mut Vec<(String, Path)>) -> usize {
    let mut path = from.to_vec();
    loop {
        match tokens.get(at).copied().unwrap_or_default() {
            "{" => {
                at += 1;
                while tokens[at] != "}" {
                    at = if tokens[at] == "," { at + 1 } else { read_paths(tokens, at, &path, found) };
                }
                return at + 1;
            }
            "crate" => path.clear(),
            "super" => drop(path.pop()),
            "self" => {}
            name if name.starts_with(|c: char| c.is_alphabetic() || c == '_') => path.push(name.to_owned()),
            // All names of a module, or the types of a function.
            other => {
                found.push((String::new(), path));
                return at + usize::from(other == "*");
            }
        }
        at += 1;
        if tokens.get(at) == Some(&"::") {
            at += 1;
            continue;
        }
        let is_renamed = tokens.get(at) == Some(&"as");
        let name =
            if is_renamed { tokens[at + 1].to_owned() } else { path.last().cloned().unwrap_or_default() };
        found.push((name, path));
        return at + if is_renamed { 2 } else { 0 };
    }
}

/// Reads which names a file needs. `module` is its own path.
fn read(module: &[String], text: &str) -> Names {
    let code = code(text);
    let tokens = without_tests(&tokens(&code));
    let declared = tokens.windows(3).filter(|item| item[0] == "mod" && item[2] == ";");
    let children: BTreeSet<&str> = declared.map(|item| item[1]).collect();
    let mut names = Names::default();
    let (mut passed_on, mut mentioned) = (Vec::new(), BTreeSet::new());
    // The module at this place, and for each open brace whether it is that of a module.
    let (mut here, mut braces) = (module.to_vec(), Vec::new());
    let mut at = 0;
    while let Some(token) = tokens.get(at).copied() {
        let before = |back: usize| at.checked_sub(back).map_or("", |at| tokens[at]);
        let after = tokens.get(at + 1).copied().unwrap_or_default();
        let is_child = here == module && children.contains(token);
        // A tree of another crate's paths may name modules that this file has, too.
        if before(1) == "use" && after == "::" && !is_child && !["crate", "super", "self"].contains(&token) {
            at = read_paths(&tokens, at, &here, &mut Vec::new());
            continue;
        }
        let is_visibility = before(2) == "(" && before(1) == "in";
        if (["crate", "super", "self"].contains(&token) || is_child)
            && after == "::"
            && before(1) != "::"
            && !is_visibility
        {
            let is_import = before(1) == "use";
            let is_passed_on = is_import && ["pub", ")"].contains(&before(2));
            let mut found = Vec::new();
            at = read_paths(&tokens, at, &here, &mut found);
            if is_import && braces.is_empty() {
                names.imported.extend(found.iter().cloned());
            }
            if is_passed_on {
                passed_on.extend(found);
            } else {
                names.needed.extend(found.into_iter().map(|(_, path)| path));
            }
            continue;
        }
        match token {
            "{" => {
                let is_module = before(2) == "mod";
                if is_module {
                    here.push(before(1).to_owned());
                }
                braces.push(is_module);
            }
            "}" => {
                let was_module = braces.pop() == Some(true);
                if was_module {
                    here.pop();
                }
            }
            // A type, or a call of a function.
            name if (name.starts_with(char::is_uppercase) || after == "(")
                && !["::", ".", "fn"].contains(&before(1)) =>
            {
                mentioned.insert(name);
            }
            _ => {}
        }
        at += 1;
    }
    let used = passed_on.into_iter().filter(|(name, _)| mentioned.contains(&**name));
    names.needed.extend(used.map(|(_, path)| path));
    names
}

/// Returns the path of the module that a file is: `a` for `src/a.rs` and `src/a/mod.rs`, none for
/// `src/lib.rs`.
pub(crate) fn module(path: &str) -> Path {
    let (_, inner) = path.split_once("src/").expect("the sources of a crate");
    let mut module: Path = inner.trim_end_matches(".rs").split('/').map(str::to_owned).collect();
    module.pop_if(|last| ["mod", "lib"].contains(&&**last));
    module
}

/// Returns the paths within its crate that a file names or passes on, outside of tests.
pub(crate) fn needed_paths(path: &str, text: &str) -> BTreeSet<Path> {
    let Names { imported, needed } = if is_test(path) { Names::default() } else { read(&module(path), text) };
    // A live module may keep the released path of an adapter by a re-export, but may not call the adapter.
    let imported = imported.into_values().filter(|path| path.first().is_none_or(|first| first != "released"));
    needed.into_iter().chain(imported).collect()
}

/// Returns the paths into these other crates that a text names.
pub(crate) fn foreign_paths(text: &str, crates: &[&str]) -> BTreeSet<Path> {
    let code = code(text);
    let (tokens, mut found) = (tokens(&code), Vec::new());
    for at in (0..tokens.len()).filter(|at| crates.contains(&tokens[*at])) {
        read_paths(&tokens, at, &[], &mut found);
    }
    found.into_iter().map(|(_, path)| path).collect()
}

/// Returns the file that defines what a path names.
fn definition<'s>(path: &[String], files: &BTreeMap<Path, (&'s str, Names)>) -> &'s str {
    let known = (0..=path.len()).rev().find(|length| files.contains_key(&path[..*length]));
    let known = known.expect("the root of a crate is a file");
    let (file, names) = &files[&path[..known]];
    match path.get(known).and_then(|name| names.imported.get(name)) {
        Some(origin) => definition(&[&origin[..], &path[known + 1..]].concat(), files),
        None => file,
    }
}

/// For each file, the files that it needs, each with one of the names that it takes from there.
type Needs<'s> = BTreeMap<&'s str, BTreeMap<&'s str, String>>;

/// Returns the shortest circle through a file, if there is one, from its first file by name.
fn shortest_circle<'s>(needs: &Needs<'s>, start: &'s str) -> Option<Vec<&'s str>> {
    let mut ways = VecDeque::from([vec![start]]);
    let mut seen = BTreeSet::new();
    while let Some(mut way) = ways.pop_front() {
        for next in needs.get(way[way.len() - 1]).into_iter().flat_map(BTreeMap::keys).copied() {
            if next == start {
                let first = (0..way.len()).min_by_key(|at| way[*at]).unwrap_or_default();
                way.rotate_left(first);
                return Some(way);
            }
            if seen.insert(next) {
                ways.push_back([&*way, &[next]].concat());
            }
        }
    }
    None
}

/// Complains about circles among the files of a crate. A circle through an arrow of `allowed`, from one file
/// to another, is none.
pub(crate) fn circles(sources: &[Source], allowed: &[(&str, &str)]) -> Vec<String> {
    circles_in(&needs_of_files(sources, allowed))
}

/// Does the same for the files and folders that share a folder, and complains about each arrow of `allowed`
/// that closes no circle.
pub(crate) fn module_circles(sources: &[Source], allowed: &[(&str, &str)]) -> Vec<String> {
    let files = needs_of_files(sources, &[]);
    let circles_with = |restored: Option<(&str, &str)>| {
        let mut needs = Needs::new();
        for (file, others) in &files {
            for (other, name) in others {
                let (from, to) = (sibling(file, other), sibling(other, file));
                if restored == Some((from, to)) || !allowed.contains(&(from, to)) {
                    needs.entry(from).or_default().insert(to, name.clone());
                }
            }
        }
        circles_in(&needs)
    };
    let stale = allowed.iter().filter(|arrow| circles_with(Some(**arrow)).is_empty());
    stale
        .map(|(from, to)| format!("{from} → {to} is allowed, but closes no circle"))
        .chain(circles_with(None))
        .collect()
}

/// Returns the outermost folder that has `file` but not `other`, or else the file itself.
fn sibling<'s>(file: &'s str, other: &str) -> &'s str {
    let mut folders = file.match_indices('/').map(|(at, _)| &file[..=at]);
    folders.find(|folder| !other.starts_with(folder)).unwrap_or(file)
}

fn needs_of_files<'s>(sources: &'s [Source], allowed: &[(&str, &str)]) -> Needs<'s> {
    let mut files = BTreeMap::new();
    for Source { path, text } in sources.iter().filter(|source| !is_test(&source.path)) {
        let module = module(path);
        let names = read(&module, text);
        files.insert(module, (&**path, names));
    }
    let mut needs = Needs::new();
    for (file, names) in files.values() {
        let needed = names.needed.iter().map(|path| (definition(path, &files), path));
        let others = needed.filter(|(other, _)| other != file && !allowed.contains(&(*file, *other)));
        let name = |path: &Path| path.last().cloned().unwrap_or_default();
        needs.insert(*file, others.map(|(other, path)| (other, name(path))).collect());
    }
    needs
}

fn circles_in(needs: &Needs<'_>) -> Vec<String> {
    let circles: BTreeSet<_> = needs.keys().filter_map(|file| shortest_circle(needs, file)).collect();
    let line = |circle: &Vec<&str>| {
        let next = circle.iter().cycle().skip(1);
        let arrows = circle.iter().zip(next).map(|(file, next)| format!(" → {next} ({})", needs[file][next]));
        format!("a circle: {}{}", circle[0], arrows.collect::<String>())
    };
    circles.iter().map(line).collect()
}

#[test]
fn a_circle_through_two_files_of_a_folder_is_found() {
    let sources = [
        ("src/lib.rs", "mod a;\nmod b;"),
        ("src/a.rs", "use crate::b::X;"),
        ("src/b/mod.rs", "mod x;\nmod y;\npub use x::X;"),
        ("src/b/x.rs", "pub struct X;"),
        ("src/b/y.rs", "use crate::a::A;"),
    ]
    .map(|(path, text)| Source::new(path, text));
    assert!(circles(&sources, &[]).is_empty());
    assert_eq!(module_circles(&sources, &[]), ["a circle: src/a.rs → src/b/ (X) → src/a.rs (A)"]);
    let allowed = [("src/a.rs", "src/b/")];
    assert!(module_circles(&sources, &allowed).is_empty());
    assert_eq!(
        module_circles(&sources[..4], &allowed),
        ["src/a.rs → src/b/ is allowed, but closes no circle"]
    );
}

#[test]
fn circles_are_found_and_nothing_else() {
    let judge = |files: &[(&str, &str)], allowed: &[(&str, &str)]| {
        let mut sources = vec![Source::new("src/lib.rs", "pub mod a;\npub mod b;")];
        sources.extend(files.iter().map(|(path, text)| Source::new(path, text)));
        circles(&sources, allowed).join("; ")
    };
    let back = ("src/b.rs", "pub struct B; impl B { fn f() { crate::a::x::f() } }");
    let direct = [("src/a/mod.rs", "pub mod x;"), ("src/a/x.rs", "use crate::{a, b::{self, B}};"), back];
    assert_eq!(judge(&direct, &[]), "a circle: src/a/x.rs → src/b.rs (B) → src/a/x.rs (f)");
    assert_eq!(judge(&direct, &[("src/b.rs", "src/a/x.rs")]), "");

    // `X` is passed on by `a`, so that `b` needs `a::x`.
    let through = [("src/a/mod.rs", "mod x;\npub use x::X;"), ("src/a/x.rs", "use crate::b::B;")];
    let file = ("src/b.rs", "use crate::a::X;");
    assert_eq!(
        judge(&[through[0], through[1], file], &[]),
        "a circle: src/a/x.rs → src/b.rs (B) → src/a/x.rs (X)"
    );

    // Another crate's module is not the child of the same name.
    let foreign = ("src/a/mod.rs", "mod x;\npub use other::{x::X, Y};");
    assert_eq!(judge(&[foreign, ("src/a/x.rs", "use super::Y;")], &[]), "");

    // A folder's `mod.rs` lists what the folder offers, and has a type for all of it.
    let child = ("src/a/x.rs", "use super::{Ground, y::Y};\npub(in crate::b) struct X;");
    let sibling =
        ("src/a/y.rs", "pub struct Y;\n#[cfg(test)]\nfn f() { super::x::f() }\n#[cfg(test)]\nmod tests {}");
    let ground = ("src/a/mod.rs", "mod x;\nmod y;\npub use self::{x::X, y::Y as Z};\npub struct Ground;");
    assert_eq!(judge(&[ground, child, sibling], &[]), "");
    let roof = ("src/a/mod.rs", "mod x;\nmod y;\npub use self::x::X;\npub struct Ground(X);");
    assert_eq!(
        judge(&[roof, child, sibling], &[]),
        "a circle: src/a/mod.rs → src/a/x.rs (X) → src/a/mod.rs (Ground)"
    );

    // `super` in a module within a file is that file.
    let inner = ("src/a/x.rs", "struct S;\nmod inner { use super::S; fn f() {} }\nfn g() { super::y::f() }");
    assert_eq!(judge(&[("src/a/mod.rs", "mod x;\nmod y;\nfn f() { x::g() }"), inner, sibling], &[]), "");
}
