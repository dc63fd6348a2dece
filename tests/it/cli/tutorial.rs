//! The commands of the README and of docs/guide/getting-started.md, run on the sample `cluster.toml`.
//!
//! In a `console` block, each line that starts with `$ ` is a command, and the lines below it are its output.
//! A command continues on the next line while a single quote is open.

use std::{env, fs, path::Path, process::Stdio};

use tokio::process::Command;

use super::down::Local;
use crate::{
    examples::fits,
    harness::{HEAL, Output, QUORING, eventually, finish, plain_curl},
};

const SAMPLE_PORTS: [&str; 6] = ["7001", "7002", "7003", "8001", "8002", "8003"];

/// Reads a file of the repository, with `ports` in place of the sample's ports.
fn read_with_ports(path: &str, ports: &[u16]) -> String {
    let text = fs::read_to_string(Path::new(crate::ROOT).join(path)).unwrap();
    // One pass, because a new port such as 27002 may contain a sample port.
    let replace = |piece: &str| match SAMPLE_PORTS.iter().zip(ports).find(|(old, _)| piece.starts_with(**old))
    {
        Some((old, new)) => piece.replace(old, &new.to_string()),
        None => piece.to_owned(),
    };
    text.split_inclusive(|c: char| !c.is_ascii_digit()).map(replace).collect()
}

async fn shell(local: &Local, line: &str) -> Output {
    let path = format!("{}:{}", Path::new(QUORING).parent().unwrap().display(), env::var("PATH").unwrap());
    let mut command = Command::new("sh");
    command.args(["-c", line]).current_dir(local.dir.path()).env_clear().env("PATH", path);
    command.env("QUORING_SERVER", format!("127.0.0.1:{}", local.ports[0])).envs(plain_curl());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    finish(command.kill_on_drop(true).spawn().unwrap(), b"").await
}

async fn sample_cluster(name: &str) -> Local {
    let local = Local::new(name, 3, 3).await;
    fs::write(local.dir.path().join("cluster.toml"), read_with_ports("cluster.toml", &local.ports)).unwrap();
    local
}

fn command_and_output(step: &str) -> (&str, &str) {
    let mut line_ends = step.match_indices('\n').map(|(at, _)| at);
    let end = line_ends.find(|at| step[..*at].matches('\'').count().is_multiple_of(2));
    step.split_at(end.unwrap_or(step.len()))
}

/// Runs the commands of a page, and checks their output.
async fn replay(local: &Local, path: &str, commands_min: usize) {
    let page = read_with_ports(path, &local.ports);
    let blocks = page.split("```").filter_map(|block| block.strip_prefix("console"));
    let steps: Vec<_> = blocks.flat_map(|block| block.split("\n$ ").skip(1)).collect();
    assert!(steps.len() >= commands_min, "only {} commands were found", steps.len());
    // The widths of a table's columns vary.
    let squeezed = |text: &str| text.split_whitespace().collect::<String>();
    for step in steps {
        let (line, expected) = command_and_output(step);
        let run = async || {
            let output = shell(local, line).await;
            let is_shown = output.code == Some(0) && fits(&squeezed(expected), &squeezed(&output.stdout));
            if is_shown { Ok(()) } else { Err(format!("{line}: {output:?}")) }
        };
        // The cluster takes a moment to report a killed node.
        if line == "quoring status" {
            eventually("the status is as shown", HEAL, run).await;
        } else {
            run().await.unwrap();
        }
    }
}

#[tokio::test]
async fn each_command_prints_what_the_tutorial_shows() {
    let local = sample_cluster("tutorial").await;
    replay(&local, "docs/guide/getting-started.md", 10).await;
    local.check_stopped().await;
}

#[tokio::test]
async fn each_command_prints_what_the_readme_shows() {
    let local = sample_cluster("readme").await;
    local.run(&["up", "--wait"]).await.exits(0);
    replay(&local, "README.md", 6).await;
    // The README has this command in a table, without its output.
    assert_eq!(shell(&local, "echo GET greeting | quoring shell").await.exits(0).stdout.trim(), "hello");
    local.down().await;
}
