//! Mutation tests: for each bug of `tests/mutants/mutants.txt`, once put into the code, a test must fail.
//! Otherwise passing tests would prove nothing.
//!
//! ```sh
//! .ci/mutants             # all of them: builds and runs tests for each, which takes an hour
//! .ci/mutants NAME        # those with this in their name
//! ```

#![allow(clippy::unwrap_used)]

use std::{
    collections::BTreeMap,
    env, fs,
    io::{BufRead as _, BufReader},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Instant,
};

/// Timeout of a mutant's test, s. No test takes that long with a bug in it; one that does has found nothing.
const LONGEST_S: u64 = 900;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Mutant {
    name: String,
    test: Vec<String>,
    seeds: Option<u64>,
    /// What the output of the failed test must contain.
    says: String,
    patches: Vec<Patch>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Patch {
    stands: Vec<String>,
    put: Vec<String>,
}

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn mutants() -> Vec<Mutant> {
    parse(&fs::read_to_string(root().join("tests/mutants/mutants.txt")).unwrap())
}

fn parse(text: &str) -> Vec<Mutant> {
    let mut mutants: Vec<Mutant> = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(name) = line.strip_prefix("mutant ") {
            mutants.push(Mutant { name: name.into(), ..Mutant::default() });
            continue;
        }
        let mutant = mutants.last_mut().unwrap_or_else(|| panic!("before the first mutant: {line}"));
        if let Some(test) = line.strip_prefix("test ") {
            mutant.test = test.split_whitespace().map(str::to_owned).collect();
        } else if let Some(seeds) = line.strip_prefix("seeds ") {
            mutant.seeds = Some(seeds.parse().unwrap());
        } else if let Some(says) = line.strip_prefix("says ") {
            mutant.says = says.into();
        } else if let Some(stands) = line.strip_prefix('-') {
            if mutant.patches.last().is_none_or(|patch| !patch.put.is_empty()) {
                mutant.patches.push(Patch::default());
            }
            mutant.patches.last_mut().unwrap().stands.push(stands.into());
        } else if let (Some(put), Some(patch)) = (line.strip_prefix('+'), mutant.patches.last_mut()) {
            patch.put.push(put.into());
        } else {
            panic!("not understood: {line}");
        }
    }
    mutants
}

/// Reads the files below a directory, with their texts.
fn sources(dir: &Path, into: &mut BTreeMap<PathBuf, String>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            sources(&path, into);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            into.insert(path, text);
        }
    }
}

fn all_sources(root: &Path) -> BTreeMap<PathBuf, String> {
    let mut found = BTreeMap::new();
    for dir in ["src", "crates", "raft-store/src"] {
        sources(&root.join(dir), &mut found);
    }
    found
}

/// Returns the files that a mutant changes, with their new texts, or the reason why a patch does not apply.
fn patched(
    mutant: &Mutant,
    sources: &BTreeMap<PathBuf, String>,
) -> Result<BTreeMap<PathBuf, String>, String> {
    let mut changed = BTreeMap::new();
    for patch in &mutant.patches {
        let stands = patch.stands.join("\n");
        let found: Vec<_> =
            sources.iter().flat_map(|(path, text)| text.matches(&stands).map(move |_| path)).collect();
        let (&[path], false) = (&found[..], stands.trim().is_empty()) else {
            let name = &mutant.name;
            return Err(format!(
                "{name}: what is to be replaced stands in {found:?}, and not once:\n{stands}"
            ));
        };
        let text: &mut String = changed.entry(path.clone()).or_insert_with(|| sources[path].clone());
        *text = text.replace(&stands, &patch.put.join("\n"));
    }
    Ok(changed)
}

#[test]
fn every_mutant_has_its_place() {
    let (mutants, sources) = (mutants(), all_sources(&root()));
    let wrong: Vec<String> = mutants.iter().filter_map(|mutant| patched(mutant, &sources).err()).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
    for mutant in &mutants {
        assert!(!mutant.test.is_empty() && !mutant.patches.is_empty(), "{mutant:?}");
        assert!(mutant.patches.iter().all(|patch| patch.put != patch.stands), "{mutant:?}");
        assert_eq!(mutants.iter().filter(|other| other.name == mutant.name).count(), 1, "{}", mutant.name);
    }
}

#[test]
fn a_text_that_stands_nowhere_or_twice_is_told() {
    let sources = BTreeMap::from([(PathBuf::from("a"), "once twice twice".to_owned())]);
    let of = |text: &str| parse(&format!("mutant m\ntest t\nseeds 3\n-{text}\n+x\n")).remove(0);
    assert_eq!(patched(&of("once"), &sources).unwrap()[Path::new("a")], "x twice twice");
    assert_eq!(patched(&of("once\n+y\n-twice twice"), &sources).unwrap()[Path::new("a")], "y x");
    assert!(patched(&of("twice"), &sources).is_err() && patched(&of("never"), &sources).is_err());
    assert_eq!(of("once").seeds, Some(3));
}

/// Copies the files that git tracks or would add.
fn copy_tree(to: &Path) {
    let listed = Command::new("git")
        .args(["ls-files", "-z", "-co", "--exclude-standard"])
        .current_dir(root())
        .output();
    let listed = listed.unwrap();
    assert!(listed.status.success(), "{listed:?}");
    for name in String::from_utf8(listed.stdout).unwrap().split_terminator('\0') {
        let (from, to) = (root().join(name), to.join(name));
        // The file is deleted, and git does not know it yet.
        let Ok(bytes) = fs::read(from) else { continue };
        // An unchanged file keeps its timestamp, so that cargo does not rebuild it.
        if fs::read(&to).is_ok_and(|there| there == bytes) {
            continue;
        }
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        fs::write(to, bytes).unwrap();
    }
}

fn cargo(tree: &Path, mutant: &Mutant, last: &[&str]) -> Command {
    let mut command = Command::new("timeout");
    // Each bug needs a build of its own, which would take longer to optimise than its test runs.
    command.arg(LONGEST_S.to_string()).args(["cargo", "test", "--locked", "--profile", "dev"]);
    command.args(&mutant.test).args(last);
    command.current_dir(tree).env("CARGO_TARGET_DIR", tree.join("target"));
    if let Some(seeds) = mutant.seeds {
        command.env("SIM_SEEDS", seeds.to_string());
    }
    command
}

fn is_failure(line: &str) -> bool {
    line.ends_with("... FAILED")
}

/// Returns what the tests print. The first failure ends them, unless the mutant needs their messages, which
/// come last.
fn run_tests(mut command: Command, needs_messages: bool) -> String {
    let mut tests = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut shown = String::new();
    for line in BufReader::new(tests.stdout.take().unwrap()).split(b'\n') {
        let line = String::from_utf8_lossy(&line.unwrap()).into_owned();
        shown += &line;
        shown.push('\n');
        if is_failure(&line) && !needs_messages {
            // `timeout` passes this signal on to all that it has started, which SIGKILL would leave running.
            Command::new("sh").args(["-c", "kill $0", &tests.id().to_string()]).status().unwrap();
            break;
        }
    }
    tests.wait().unwrap();
    shown
}

#[test]
fn the_first_failure_ends_the_tests_unless_their_messages_are_needed() {
    let tests = |rest: &str| {
        let mut command = Command::new("timeout");
        command.args(["60", "sh", "-c", &format!("echo 'test a ... FAILED'; {rest}; echo message")]);
        command
    };
    assert_eq!(run_tests(tests("sleep 30"), false), "test a ... FAILED\n");
    assert_eq!(run_tests(tests("true"), true), "test a ... FAILED\nmessage\n");
}

/// Applies a mutant, runs its test, and reverts it. `Ok` says how it was found.
fn try_out(mutant: &Mutant, tree: &Path) -> Result<String, String> {
    let sources = all_sources(tree);
    let changed = patched(mutant, &sources)?;
    changed.iter().for_each(|(path, text)| fs::write(path, text).unwrap());
    let built = cargo(tree, mutant, &["--no-run"]).output().unwrap();
    let shown = run_tests(cargo(tree, mutant, &[]), !mutant.says.is_empty());
    changed.keys().for_each(|path| fs::write(path, &sources[path]).unwrap());
    if !built.status.success() {
        return Err(format!("does not build:\n{}", String::from_utf8_lossy(&built.stderr)));
    }
    let failed: Vec<&str> = shown.lines().filter(|line| is_failure(line)).collect();
    if failed.is_empty() || !shown.contains(&mutant.says) {
        return Err(format!("not found: {shown}"));
    }
    Ok(failed.join(", "))
}

/// `MUTANT` selects the mutants whose names contain it.
#[test]
#[ignore = "takes an hour: .ci/mutants"]
fn every_mutant_is_found() {
    let wanted = env::var("MUTANT").unwrap_or_default();
    let tree = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("mutants");
    copy_tree(&tree);
    let mut not_found = Vec::new();
    let chosen: Vec<Mutant> = mutants().into_iter().filter(|mutant| mutant.name.contains(&wanted)).collect();
    assert!(!chosen.is_empty(), "no mutant is called {wanted:?}");
    for mutant in &chosen {
        let began = Instant::now();
        let verdict = try_out(mutant, &tree);
        let took = began.elapsed().as_secs();
        match verdict {
            Ok(how) => println!("found  {} ({took} s): {how}", mutant.name),
            Err(why) => {
                println!("MISSED {} ({took} s): {why}", mutant.name);
                not_found.push(mutant.name.as_str());
            }
        }
    }
    println!("{} of {} found", chosen.len() - not_found.len(), chosen.len());
    assert!(not_found.is_empty(), "not found: {}", not_found.join(", "));
}
