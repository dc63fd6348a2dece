//! Preloaded libraries that replace libc's calls in one node's process (ld.so(8), `LD_PRELOAD`), so that only
//! that process is affected: no root is needed, and nothing is left behind.

use std::{
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// Compiles the library `name` in `dir`, with the C compiler that Quoring is built with.
pub(super) fn compile(dir: &Path, name: &str, source: &str) -> PathBuf {
    fs::create_dir_all(dir).unwrap();
    let file = dir.join(name).with_extension("c");
    fs::write(&file, source).unwrap();
    let library = file.with_extension("so");
    let mut cc = Command::new("cc");
    cc.args(["-shared", "-fPIC", "-O1", "-Wall", "-Werror", "-o"]).arg(&library).arg(&file).arg("-ldl");
    let made = cc.output().expect("a C compiler is there");
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    library
}

/// Returns the command prefix that starts a process with the library and the files that control it.
pub(super) fn command_prefix(library: &Path, files: &[(&str, &Path)]) -> Vec<OsString> {
    let set = |(name, path): (&str, &Path)| {
        let mut set = OsString::from(name);
        set.push("=");
        set.push(path);
        set
    };
    // An earlier prefix may have named another library.
    let shell = ["sh", "-c", r#"exec env "LD_PRELOAD=$LD_PRELOAD $0" "$@""#].map(OsString::from);
    shell.into_iter().chain([library.into()]).chain(files.iter().copied().map(set)).collect()
}

/// Returns the command prefix that gives a process the slow resolver of `names.c`.
pub(crate) fn with_slow_names(dir: &Path) -> Vec<OsString> {
    command_prefix(&compile(dir, "names", include_str!("names.c")), &[])
}
