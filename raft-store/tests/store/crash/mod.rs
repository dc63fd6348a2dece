//! Kills a writing child process at a random moment, and checks the store that it leaves.
//!
//! The child writes for many groups and reports each step by one `write` to a pipe, which survives its death.
//! A line in upper case is written after the store has confirmed a step, one in lower case before the step
//! begins. The parent therefore knows what must be on disk, what may be there, and what must not.
//!
//! The content of an entry follows from its group, incarnation, term and index; the parent builds the
//! expected state from that alone. Counters in it reveal a command that was applied twice.
//!
//! `CRASH_SEED` repeats a run's choices (the moments of the kills depend on the machine), `CRASH_ROUNDS`
//! makes it longer. A SIGKILL cannot show the loss of the kernel's page cache: `operations.rs` tests that
//! syncs happen before callbacks.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;

use crate::common::starting_child;

mod node;
mod oracle;

const ROUNDS: u32 = 60;
/// Rounds per directory.
const ROUNDS_PER_DIR: u32 = 12;
/// Maximum number of lines after which a child is killed.
const LINES_MAX: u32 = 900;

#[test]
fn nothing_acknowledged_is_lost() {
    if std::env::var_os("CRASH_CHILD_DIR").is_some() {
        return node::run();
    }
    kill_writers(2 * ROUNDS_PER_DIR);
}

#[test]
#[ignore = "has the full size: .ci/test release"]
fn nothing_acknowledged_is_lost_in_many_rounds() {
    kill_writers(ROUNDS);
}

fn kill_writers(rounds: u32) {
    let number = |name: &str| std::env::var(name).ok().map(|value| value.parse::<u64>().unwrap());
    let seed = number("CRASH_SEED").unwrap_or_else(rand::random);
    let rounds = number("CRASH_ROUNDS").map_or(rounds, |rounds| rounds as u32);
    println!("CRASH_SEED={seed}");
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut tally = oracle::Tally::default();
    let mut round = 0;
    while round < rounds {
        let dir = TempDir::new().unwrap();
        let mut oracle = oracle::Oracle::default();
        for _ in 0..ROUNDS_PER_DIR.min(rounds - round) {
            round += 1;
            // Some children are killed while the store is opened or created.
            let lines = if rng.random_ratio(1, 8) { 0 } else { rng.random_range(1..LINES_MAX) };
            for line in live_and_die(dir.path(), rng.random(), lines) {
                oracle.hear(&line, &mut tally);
            }
            oracle.verify(dir.path(), &mut tally);
        }
    }
    println!("{rounds} kills: {tally:?}");
    // A run that has checked nothing must not pass.
    assert!(tally.entries_checked > 0 && tally.votes_checked > 0 && tally.cells_checked > 0);
    assert!(tally.durable_seqs_checked > 0);
    if rounds >= ROUNDS {
        assert!(tally.purges > 0 && tally.installs > 0 && tally.drops > 0 && tally.truncations > 0);
        assert!(tally.floors_checked > 0, "nothing was opened after a drop");
        assert!(tally.replayed > 0, "no state was behind its log");
    }
}

/// Starts a child, kills it after `lines` lines, and returns all lines that it wrote.
fn live_and_die(dir: &Path, seed: u64, lines: u32) -> Vec<String> {
    let starting = starting_child();
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "crash::nothing_acknowledged_is_lost", "--nocapture"])
        .env("CRASH_CHILD_DIR", dir)
        .env("CRASH_CHILD_SEED", seed.to_string())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .map(KillOnDrop)
        .unwrap();
    let mut heard = Vec::new();
    let mut output = BufReader::new(child.0.stdout.take().unwrap()).lines().map(Result::unwrap);
    let said = |line: &String| line.starts_with("@ ");
    // The child writes one line before it opens the store.
    heard.extend(output.by_ref().find(said));
    drop(starting);
    assert!(!heard.is_empty(), "the child ended before it began: {:?}", child.0.wait());
    while (heard.len() as u32) <= lines {
        match output.next() {
            Some(line) if said(&line) => heard.push(line),
            Some(_) => {}
            None => panic!("the child ended by itself: {:?}, {:?}", child.0.wait(), heard.last()),
        }
    }
    child.0.kill().unwrap();
    // Lines left in the pipe count as well. A line is complete, or was not written.
    heard.extend(output.filter(said));
    child.0.wait().unwrap();
    heard
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Writes one line to the parent.
fn say(line: std::fmt::Arguments<'_>) {
    let line = format!("@ {line}\n");
    std::io::stdout().lock().write_all(line.as_bytes()).unwrap();
}
