//! What `/proc` tells of this process and its descendants (proc_pid_stat(5)).

use std::{collections::HashMap, fs, path::Path, process};

use rustix::process::{Pid, getpid};

/// The place of the parent in a process's `stat`, counted from its state.
const PARENT_FIELD: usize = 1;

fn read_field(process: &str, field: usize) -> Option<Pid> {
    parse_field(&String::from_utf8_lossy(&fs::read(format!("/proc/{process}/stat")).ok()?), field)
}

fn parse_field(stat: &str, field: usize) -> Option<Pid> {
    // The name before the state may have spaces and brackets.
    parse_pid(stat.rsplit_once(')')?.1.split_whitespace().nth(field)?)
}

fn parse_pid(text: &str) -> Option<Pid> {
    text.parse::<i32>().ok().filter(|number| *number > 0).and_then(Pid::from_raw)
}

/// Returns the descendants of this process, without the `spared` ones and theirs.
pub(super) fn descendants(spared: &[Pid]) -> Vec<Pid> {
    // The numbers in the `/proc` of another namespace would name other processes.
    let own_number = process::id().to_string();
    if !fs::read_link("/proc/self").is_ok_and(|link| link == Path::new(&own_number)) {
        return Vec::new();
    }
    let mut children = HashMap::<Pid, Vec<Pid>>::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some(pid) = parse_pid(&name).filter(|pid| !spared.contains(pid)) else { continue };
        if let Some(parent) = read_field(&name, PARENT_FIELD) {
            children.entry(parent).or_default().push(pid);
        }
    }
    let (mut found, mut parents) = (Vec::new(), vec![getpid()]);
    while let Some(parent) = parents.pop() {
        let next = children.remove(&parent).unwrap_or_default();
        found.extend_from_slice(&next);
        parents.extend(next);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_pass_for_a_parent() {
        let stat = "70 (a) S 1 (b) S 60 50 40 0 -1 4194304";
        assert_eq!(parse_field(stat, PARENT_FIELD), Pid::from_raw(60));
    }
}
