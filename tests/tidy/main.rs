//! House rules of the tree that a machine can check. Each rule is a function from text to complaints, and has
//! a test of its own that shows it complaining.
//!
//! Rules that rustfmt, clippy and rustdoc check are not here.

#![allow(clippy::unwrap_used)]

mod circles;
mod code;
mod constants;
mod documents;
mod errors;
mod rules;
mod tuples;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use self::{
    circles::{circles, foreign_paths, module, module_circles, needed_paths},
    code::{before_tests, code, words},
    constants::{ambiguous_durations, wrong_bounds, wrong_order},
    documents::{dead_links, metrics, wrong_metrics},
};

/// The longest a comment line may be, characters.
const MAX_COMMENT: usize = 110;

/// Words that make a sentence hard to read: name the thing in their place.
const OLD_WORDS: [&str; 4] = ["whoever", "whom", "so many", "for so long"];

/// The source folders of the crates.
const CRATES: [&str; 6] =
    ["src", "crates/api/src", "crates/client/src", "crates/core/src", "crates/etcd/src", "raft-store/src"];

/// The files that declare their modules in layers, each with some of its modules, lowest first.
const LAYERED: [(&str, &[&str]); 5] = [
    ("crates/core/src/lib.rs", &["config", "ring", "coordinator"]),
    ("src/lib.rs", &["runtime", "cluster", "http", "node", "tools", "cli"]),
    ("src/runtime/mod.rs", &["clock", "tls", "backup"]),
    ("src/cluster/mod.rs", &["peer", "consensus", "rpc", "replica", "router"]),
    ("src/tools/mod.rs", &["launcher", "check"]),
];

/// Arrows between files that may close a circle, each with its reason; at most two.
const ALLOWED_ARROWS: &[(&str, &str)] = &[];

const _: () = assert!(ALLOWED_ARROWS.len() <= 2);

/// Arrows that may close a circle of modules, though of no files. This list must not grow.
const ALLOWED_MODULE_ARROWS: &[(&str, &str)] = &[
    // A shared state has a field from a folder, whose other files work on that state.
    ("src/cluster/consensus/group/", "src/cluster/consensus/election/"),
    ("src/cluster/consensus/group/", "src/cluster/consensus/replication/"),
    ("src/cluster/router/state.rs", "src/cluster/router/watch/"),
    ("src/http/input/", "src/http/server/"),
    ("src/node/roles.rs", "src/node/coordinator/"),
    ("src/node/roles.rs", "src/node/monitoring/"),
    ("src/node/roles.rs", "src/node/peers/"),
    ("src/node/state.rs", "src/node/events/"),
    ("src/node/state.rs", "src/node/peers/"),
    // The coordinator's role shares functions with other parts of the node.
    ("src/node/monitoring/", "src/node/coordinator/"),
    ("src/node/peers/", "src/node/coordinator/"),
    ("src/node/worker/", "src/node/coordinator/"),
    // These parts of one mechanism use a few of each other's types or functions.
    ("crates/core/src/config/file/", "crates/core/src/config/table.rs"),
    ("crates/core/src/coordinator/plan.rs", "crates/core/src/coordinator/scaling/"),
    ("crates/core/src/shard/", "crates/core/src/coordinator/"),
    ("crates/core/src/shard/cells.rs", "crates/core/src/shard/leases/"),
    ("crates/core/src/shard/consul/", "crates/core/src/shard/changes/"),
    ("raft-store/src/state/blobs/", "raft-store/src/state/engine.rs"),
];

/// The file that replaces the server's files.
const DURABLE_FILE: &str = "src/runtime/durable.rs";

/// The files that rotate logs, which need no sync.
const ROTATING_FILES: [&str; 2] = ["src/cli/log/mod.rs", "src/tools/launcher/spec.rs"];

/// Limits of layers that cannot see each other; the first of each pair is less than the second.
const ORDERED_LIMITS: [(&str, &str); 1] = [
    // The gateway waits for what the router learns after a request's deadline.
    ("REPLY_GRACE", "BACKEND_GRACE"),
];

/// The folder in which the machine's clocks are read.
const CLOCK: &str = "src/runtime/clock/";

/// The folders whose code the simulation runs.
const SIMULATED: [&str; 4] = ["src/cluster", "src/node", "src/runtime/backup", "raft-store/src"];

/// The file that has the source of all their random choices.
const RANDOM_FILE: &str = "raft-store/src/random.rs";

/// What a seed does not decide: other random sources, and the order in a hash table.
const UNSEEDED: [&str; 6] = ["rand::random", "rand::rng", "rand::fill", "new_v4", "HashMap", "HashSet"];

/// The files with hash tables whose order reaches no other node.
const HASHING_FILES: [&str; 2] = ["src/cluster/peer/links/mod.rs", "raft-store/src/log/index.rs"];

/// Words that do not belong in a pure layer: waiting, time, chance, sharing, I/O.
const IMPURE: [&str; 16] = [
    "async",
    "await",
    "tokio",
    "futures_util",
    "Instant",
    "SystemTime",
    "rand",
    "Mutex",
    "RwLock",
    "AtomicU64",
    "tracing",
    "metrics",
    "openraft",
    "raft_store",
    "thread",
    "println",
];

/// The file in which every vote is given.
const VOTES_FILE: &str = "src/cluster/consensus/election/votes.rs";

/// The file that decides whether a node gives up state.
const CUSTODY_FILE: &str = "src/node/storage/custody.rs";

/// Calls that remove state, or set it aside.
const WAYS_TO_REMOVE: [&str; 5] =
    ["host.wipe(", "host.discard(", ".drop_group(", ".discard_state", "Store::delete_replaced_states"];

/// Calls of openraft that give a vote.
const WAYS_TO_VOTE: [&str; 4] =
    ["raft.vote(", ".trigger().elect(", "raft.handle_transfer_leader(", "raft.initialize("];

/// The folder that replicates bytes.
const CONSENSUS: &str = "src/cluster/consensus";

/// What gives those bytes a meaning. The test of layers keeps `replica` out.
const MEANINGS: [&str; 7] = [
    "quoring_core::shard",
    "quoring_core::coordinator",
    "quoring_core::ring",
    "quoring_core::auth",
    "quoring_api::command::Proposal",
    "quoring_api::command::Command",
    "quoring_api::command::Reply",
];

/// The file of a node that may start tasks without an owner. It starts one for each call of another node,
/// which ends by its deadline; a set would add a lock to each forwarded request.
const DISPATCH_FILE: &str = "src/node/dispatch.rs";

/// The crates that must be pure.
const PURE: [&str; 3] = ["crates/api/src", "crates/core/src", "crates/etcd/src"];

/// A source file: its path from the root, and its text.
struct Source {
    path: String,
    text: String,
}

impl Source {
    fn new(path: &str, text: &str) -> Self {
        Self { path: path.to_owned(), text: text.to_owned() }
    }

    /// Reads the file at a path from the root.
    fn read(path: &str) -> Self {
        Self::new(path, &fs::read_to_string(root().join(path)).unwrap())
    }
}

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

/// Returns every file below `dir` with this extension, in order.
fn files(dir: &str, extension: &str) -> Vec<Source> {
    let mut found = Vec::new();
    let mut dirs = vec![root().join(dir)];
    while let Some(dir) = dirs.pop() {
        let Ok(entries) = fs::read_dir(&dir) else { continue };
        for entry in entries {
            let path = entry.unwrap().path();
            if path.is_dir() {
                dirs.push(path);
            } else if path.extension().is_some_and(|found| found == extension) {
                let text = fs::read_to_string(&path).unwrap();
                let path = path.strip_prefix(root()).unwrap().to_str().unwrap().to_owned();
                found.push(Source { path, text });
            }
        }
    }
    found.sort_by(|a, b| a.path.cmp(&b.path));
    found
}

fn rust_files() -> Vec<Source> {
    ["src", "crates", "raft-store", "tests", "benches", "fuzz"]
        .into_iter()
        .flat_map(|dir| files(dir, "rs"))
        .collect()
}

/// Returns the sources of the program.
fn sources() -> Vec<Source> {
    CRATES.into_iter().flat_map(|dir| files(dir, "rs")).collect()
}

fn complain(complaints: Vec<String>) {
    assert!(complaints.is_empty(), "\n{}\n", complaints.join("\n"));
}

/// Returns the layers that a file declares with its groups of modules, lowest first.
fn layers(lib: &str) -> BTreeMap<String, usize> {
    let mut layers = BTreeMap::new();
    for (rank, group) in code(lib).split("\n\n").enumerate() {
        for line in group.lines() {
            if let Some(name) = line
                .trim_start_matches("pub ")
                .trim_start_matches("pub(crate) ")
                .strip_prefix("mod ")
                .and_then(|rest| rest.strip_suffix(';'))
            {
                layers.insert(name.to_owned(), rank);
            }
        }
    }
    layers
}

/// Complains if a file below `folder` uses a module of that folder which is in a higher layer than its own.
fn layering(path: &str, text: &str, folder: &str, layers: &BTreeMap<String, usize>) -> Vec<String> {
    let depth = module(&format!("{folder}/mod.rs")).len();
    let own = module(path);
    let Some(name) = own.get(depth).filter(|name| *name != "main") else { return Vec::new() };
    let Some(rank) = layers.get(name) else {
        return vec![format!("{path}: {name} is in no layer of {folder}")];
    };
    let needed = needed_paths(path, text);
    let siblings = needed.iter().filter(|needed| needed.starts_with(&own[..depth]));
    let used: BTreeSet<_> = siblings.filter_map(|needed| needed.get(depth)).collect();
    let wrong = used.into_iter().filter(|module| layers.get(*module).is_none_or(|other| other > rank));
    wrong.map(|module| format!("{path}: {name} uses {module}, which is not in its layer or below")).collect()
}

/// Complains about modules that are laid out otherwise than as `x.rs`, or as `x/mod.rs` with more files.
fn layout(sources: &[Source], others: impl Fn(&str) -> usize) -> Vec<String> {
    let mut wrong = Vec::new();
    for Source { path, .. } in sources {
        let folder = format!("{}/", path.trim_end_matches(".rs"));
        if sources.iter().any(|other| other.path.starts_with(&folder)) {
            wrong.push(format!("{path}: stands beside its folder; call it mod.rs"));
        }
        if path.strip_suffix("/mod.rs").is_some_and(|folder| others(folder) == 0) {
            wrong.push(format!("{path}: is alone in its folder"));
        }
        if path.ends_with("_test.rs") {
            wrong.push(format!("{path}: unit tests stand inline, or in a module called tests"));
        }
    }
    wrong
}

fn header(path: &str, text: &str) -> Vec<String> {
    if text.starts_with("//! ") {
        Vec::new()
    } else {
        vec![format!("{path}: does not begin with what it is for (//!)")]
    }
}

/// Complains about comments that are too wide, or not in plain words.
fn comments(path: &str, text: &str) -> Vec<String> {
    let mut wrong = Vec::new();
    for (line, comment) in text.lines().enumerate().filter(|(_, line)| line.trim_start().starts_with("//")) {
        let at = line + 1;
        if comment.chars().count() > MAX_COMMENT {
            wrong.push(format!("{path}:{at}: a comment of more than {MAX_COMMENT} characters"));
        }
        let lower = comment.to_lowercase();
        let found = OLD_WORDS.iter().filter(|word| {
            lower.match_indices(**word).any(|(start, _)| {
                let is_letter = |c: Option<char>| c.is_some_and(char::is_alphanumeric);
                !is_letter(lower[..start].chars().next_back())
                    && !is_letter(lower[start + word.len()..].chars().next())
            })
        });
        wrong.extend(found.map(|word| format!("{path}:{at}: \"{word}\" in a comment")));
    }
    wrong
}

fn unwraps(path: &str, text: &str) -> Vec<String> {
    let code = code(&before_tests(path, text));
    let lines = code.lines().enumerate().filter(|(_, line)| line.contains(".unwrap()"));
    lines.map(|(line, _)| format!("{path}:{}: unwrap() outside tests", line + 1)).collect()
}

fn sleeps(path: &str, text: &str) -> Vec<String> {
    let code = code(text);
    let called = words(&code).filter(|(line, word)| {
        *word == "sleep" && code.lines().nth(line - 1).is_some_and(|line| line.contains("sleep("))
    });
    called.map(|(line, _)| format!("{path}:{line}: a sleep instead of a condition")).collect()
}

fn leftovers(path: &str, text: &str) -> Vec<String> {
    let code = code(text);
    let macros = ["todo!", "dbg!", "unimplemented!"].into_iter().filter(|word| code.contains(word));
    let notes =
        ["FIXME", "XXX", "TODO"].into_iter().filter(|word| words(text).any(|(_, found)| found == *word));
    macros.chain(notes).map(|word| format!("{path}: {word} was left behind")).collect()
}

fn purity(path: &str, text: &str) -> Vec<String> {
    let code = code(&before_tests(path, text));
    let impure = words(&code).filter(|(_, word)| IMPURE.contains(word));
    impure.map(|(line, word)| format!("{path}:{line}: {word} in a pure layer")).collect()
}

/// Complains about `String` as an error, in a `Result` and as the error type of a trait: it cannot be told
/// from any other text.
fn text_errors(path: &str, text: &str) -> Vec<String> {
    let code = code(&before_tests(path, text));
    let is_text = |rest: &str| {
        let mut open = 1;
        let end = rest.find(|c: char| {
            open += i32::from(c == '<') - i32::from(c == '>');
            open == 0
        });
        let arguments = rest[..end.unwrap_or(0)].trim_end().trim_end_matches(',');
        arguments.rsplit_once(',').is_some_and(|(_, error)| error.trim() == "String")
    };
    let results = code.match_indices("Result<").filter(|(at, found)| is_text(&code[at + found.len()..]));
    let types = ["type Err = String;", "type Error = String;"];
    let found = results.chain(types.into_iter().flat_map(|declared| code.match_indices(declared)));
    let line = |at: usize| code[..at].matches('\n').count() + 1;
    found.map(|(at, _)| format!("{path}:{}: a String as an error in a pure layer", line(at))).collect()
}

/// Complains about other ways to read the wall clock than those of [`CLOCK`], which a simulation replaces.
fn wall_clocks(path: &str, text: &str) -> Vec<String> {
    // The client cannot use the server's clock, and runs in no simulation.
    if path.starts_with(CLOCK) || path == "crates/client/src/births.rs" {
        return Vec::new();
    }
    let code = code(&before_tests(path, text));
    let read = words(&code).filter(|(_, word)| *word == "SystemTime");
    read.map(|(line, _)| format!("{path}:{line}: SystemTime outside {CLOCK}")).collect()
}

/// Complains about what would keep a seed of the simulation from repeating its run.
fn unseeded(path: &str, text: &str) -> Vec<String> {
    let code = code(&before_tests(path, text));
    let is_allowed = |way: &str| path == RANDOM_FILE || (way == "HashMap" && HASHING_FILES.contains(&path));
    let found = UNSEEDED.into_iter().filter(|way| code.contains(way) && !is_allowed(way));
    found.map(|way| format!("{path}: {way} is outside a seed; use raft_store::random, or a B-tree")).collect()
}

/// Complains about openraft's ways to give a vote, to oneself too, outside [`VOTES_FILE`]. A wiped replica is
/// the same voter as before only if every vote goes through that file, which checks the log floor.
fn votes(path: &str, text: &str) -> Vec<String> {
    if path == VOTES_FILE {
        return Vec::new();
    }
    let code: String = code(&before_tests(path, text)).split_whitespace().collect();
    let is_there = |way: &&&str| code.contains(**way);
    WAYS_TO_VOTE.iter().filter(is_there).map(|way| format!("{path}: `{way}` outside {VOTES_FILE}")).collect()
}

/// Complains if a file names one of [`MEANINGS`], something in it, or a module around it.
fn meanings(path: &str, text: &str) -> Vec<String> {
    let named = foreign_paths(&before_tests(path, text), &["quoring_api", "quoring_core"]);
    let leads_to_one = |named: &Vec<String>| {
        MEANINGS.iter().any(|meaning| meaning.split("::").zip(named).all(|(a, b)| a == b))
    };
    let wrong = named.into_iter().filter(leads_to_one);
    wrong.map(|named| format!("{path}: uses {}, but replicates only bytes", named.join("::"))).collect()
}

/// Complains about tokio's function `spawn`, called or imported, outside [`DISPATCH_FILE`].
fn bare_tasks(path: &str, text: &str) -> Vec<String> {
    let named = foreign_paths(&before_tests(path, text), &["tokio"]);
    let code = code(&before_tests(path, text));
    let is_bare = code.contains("::spawn(") || named.iter().flatten().any(|name| name == "spawn");
    let complaint = format!("{path}: a task without an owner; start it in a set of `Tasks`");
    (is_bare && path != DISPATCH_FILE).then_some(complaint).into_iter().collect()
}

/// Complains about a rename outside [`DURABLE_FILE`], because its syncs are easily forgotten.
fn renames(path: &str, text: &str) -> Vec<String> {
    let is_allowed = path == DURABLE_FILE || ROTATING_FILES.contains(&path);
    let renames = code(&before_tests(path, text)).contains("fs::rename");
    Vec::from_iter((renames && !is_allowed).then(|| format!("{path}: renames a file; use {DURABLE_FILE}")))
}

/// Complains about dependencies of a member's Cargo.toml that are not inherited from the workspace.
fn own_versions(path: &str, text: &str) -> Vec<String> {
    let mut section = "";
    let mut own = Vec::new();
    for line in text.lines() {
        if line.starts_with('[') {
            section = line;
        } else if section.ends_with("dependencies]")
            && section != "[workspace.dependencies]"
            && line.contains('=')
            && !line.contains("workspace = true")
            && !line.contains("path = ")
        {
            own.push(format!("{path}: a version outside the workspace's table: {line}"));
        }
    }
    own
}

fn each(sources: &[Source], rule: impl Fn(&str, &str) -> Vec<String>) -> Vec<String> {
    sources.iter().flat_map(|source| rule(&source.path, &source.text)).collect()
}

#[test]
fn layers_are_kept() {
    for (file, order) in LAYERED {
        let layers = layers(&Source::read(file).text);
        assert!(order.iter().map(|name| layers[*name]).is_sorted_by(|a, b| a < b), "{file}: {order:?}");
        let (folder, _) = file.rsplit_once('/').unwrap();
        complain(each(&files(folder, "rs"), |path, text| layering(path, text, folder, &layers)));
    }
}

#[test]
fn files_say_what_they_are_for() {
    let sources = rust_files();
    assert!(sources.len() > 20, "the sources were not found");
    complain([each(&sources, header), each(&sources, comments)].concat());
}

#[test]
fn modules_have_one_layout_and_their_files_have_an_order() {
    let others = |folder: &str| fs::read_dir(root().join(folder)).unwrap().count() - 1;
    let mut wrong = Vec::new();
    for dir in CRATES {
        let files = files(dir, "rs");
        let allowed: Vec<_> =
            ALLOWED_MODULE_ARROWS.iter().copied().filter(|(from, _)| from.starts_with(dir)).collect();
        wrong.extend(module_circles(&files, &allowed));
        wrong.extend([layout(&files, others), circles(&files, ALLOWED_ARROWS)].concat());
    }
    complain(wrong);
}

#[test]
fn nothing_is_left_behind() {
    // This file and the tests of the rule name what it looks for.
    let own = ["tests/tidy/main.rs", "tests/tidy/rules.rs"];
    let sources: Vec<_> = rust_files().into_iter().filter(|source| !own.contains(&&*source.path)).collect();
    complain(each(&sources, leftovers));
}

#[test]
fn limits_agree_with_each_other_and_with_the_documents() {
    let sources = sources();
    let limits = Source::read("docs/reference/limits.md").text;
    let names = Source::read("src/runtime/metrics/names.rs").text;
    complain(
        [
            ambiguous_durations(&sources),
            wrong_order(&ORDERED_LIMITS, &sources),
            wrong_bounds(&limits, &sources),
            wrong_metrics(&Source::read("docs/reference/metrics.md").text, &metrics(&names)),
        ]
        .concat(),
    );
}

#[test]
fn sources_do_not_unwrap_or_read_the_clock_and_tests_do_not_sleep() {
    let sources = sources();
    let tests: Vec<_> = ["tests", "crates/client/tests", "crates/core/tests", "raft-store/tests"]
        .into_iter()
        .flat_map(|dir| files(dir, "rs"))
        .collect();
    complain([each(&sources, unwraps), each(&sources, wall_clocks), each(&tests, sleeps)].concat());
}

#[test]
fn simulated_code_draws_only_from_its_seed() {
    for dir in SIMULATED {
        complain(each(&files(dir, "rs"), unseeded));
    }
}

#[test]
fn every_vote_is_given_in_one_file() {
    let sources = files("src", "rs");
    let file = sources.iter().find(|source| source.path == VOTES_FILE).expect("it is there");
    let code: String = file.text.split_whitespace().collect();
    assert!(
        WAYS_TO_VOTE.iter().all(|way| code.contains(way)),
        "openraft is asked otherwise by now: {WAYS_TO_VOTE:?}"
    );
    complain(each(&sources, votes));
}

#[test]
fn every_removal_of_state_is_decided_in_one_file() {
    let sources = files("src/node", "rs");
    for way in WAYS_TO_REMOVE {
        let has_way =
            |source: &&Source| code(&source.text).split_whitespace().collect::<String>().contains(way);
        let paths: Vec<&str> = sources.iter().filter(has_way).map(|source| source.path.as_str()).collect();
        assert_eq!(paths, [CUSTODY_FILE], "{way}");
    }
}

#[test]
fn files_are_replaced_in_one_place() {
    complain(each(&files("src", "rs"), renames));
}

#[test]
fn consensus_replicates_only_bytes() {
    let sources = files(CONSENSUS, "rs");
    assert!(sources.len() > 20, "the sources were not found");
    complain(each(&sources, meanings));
}

#[test]
fn the_tasks_of_a_node_have_an_owner() {
    complain(each(&files("src/node", "rs"), bare_tasks));
}

#[test]
fn pure_layers_are_pure() {
    let pure: Vec<_> = PURE.into_iter().flat_map(|dir| files(dir, "rs")).collect();
    assert!(pure.len() > 20, "the sources were not found");
    let mut impure = each(&pure, purity);
    // The last release converts openraft's log ids, which are plain data. Only the core may implement that.
    impure.retain(|why| {
        !(why.starts_with("crates/core/src/coordinator/released.rs") && why.contains(": openraft "))
    });
    complain([impure, each(&pure, text_errors)].concat());
}

#[test]
fn links_lead_somewhere() {
    let read = |path: &Path| {
        let path = root().join(path);
        // Folders and pictures have no text.
        path.exists().then(|| fs::read_to_string(&path).unwrap_or_default())
    };
    let mut documents = files("docs", "md");
    for name in ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md", "benches/README.md"] {
        documents.push(Source::read(name));
    }
    complain(each(&documents, |path, text| dead_links(path, text, read)));
}

#[test]
fn the_licence_is_there_and_versions_are_the_workspaces() {
    for (name, phrase) in
        [("LICENSE-MIT", "Permission is hereby granted"), ("LICENSE-APACHE", "Version 2.0, January 2004")]
    {
        let text = fs::read_to_string(root().join(name)).unwrap();
        assert!(text.contains(phrase), "{name} is not the licence it should be");
    }
    let manifests = CRATES.map(|dir| Source::read(&format!("{}Cargo.toml", dir.trim_end_matches("src"))));
    assert!(manifests[0].text.contains("license = \"MIT OR Apache-2.0\""));
    complain(each(&manifests, own_versions));
}
