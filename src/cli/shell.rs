//! `quoring shell`: runs commands one by one, from a terminal or a pipe.

mod complete;
mod execute;
mod list;
mod parse;
mod terminal;

use std::io::{self, BufRead as _, IsTerminal as _};

use clap::Args;

use self::{
    execute::{Next, execute},
    parse::parse,
};
use super::{
    data::{Connection, runtime},
    exit::{Failure, print_line},
    log,
};
use crate::{command::MAX_NAME_BYTES, config::Settings};

/// Maximum length of a line from a pipe, in bytes: a key and the largest value that a cluster can accept.
const MAX_LINE_BYTES: u64 = 34 << 20;

const _: () = assert!(MAX_LINE_BYTES > Settings::MAX_VALUE_BYTES + 3 * MAX_NAME_BYTES as u64);

/// Run commands on a cluster: GET, PUT, UPDATE, DELETE, LIST, JOIN, LEAVE, SPLIT, COORDINATORS,
/// STATUS, HELP, EXIT
///
/// Reads commands from stdin, one per line. From a pipe there are no prompts, and the exit code is 1 if
/// any command failed (a missing value is not a failure). At a terminal, LEAVE and COORDINATORS REMOVE
/// ask for confirmation, and Tab completes commands and names.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  quoring shell\n  quoring shell localhost 8001\n  printf 'PUT a hello\\nGET a\\n' | quoring shell --server http://127.0.0.1:8001"
)]
pub(super) struct Shell {
    /// The host of the node to connect to, instead of --server
    host: Option<String>,
    /// The node's port
    #[arg(default_value_t = 7001, value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,
    #[command(flatten)]
    connection: Connection,
}

impl Shell {
    pub(super) fn run(self) -> Result<(), Failure> {
        let connection = match &self.host {
            Some(host) => self.connection.with_node(host, self.port),
            None => self.connection,
        };
        let client = connection.client()?;
        let runtime = runtime()?;
        if io::stdin().is_terminal() {
            return terminal::run(&client, &runtime.into());
        }
        piped(|text| runtime.block_on(execute(&client, parse(text).map_err(Failure::Usage)?)))
    }
}

fn piped(execute: impl Fn(&str) -> Result<Next, Failure>) -> Result<(), Failure> {
    use io::Read as _;
    let mut failed = 0_u64;
    let mut stdin = io::stdin().lock();
    loop {
        let mut bytes = Vec::new();
        let read = stdin.by_ref().take(MAX_LINE_BYTES).read_until(b'\n', &mut bytes);
        read.map_err(|error| Failure::Failed(format!("cannot read stdin: {error}")))?;
        if bytes.is_empty() {
            break;
        }
        if bytes.len() as u64 == MAX_LINE_BYTES && bytes.last() != Some(&b'\n') {
            return Err(Failure::Failed(format!("a line is longer than {MAX_LINE_BYTES} bytes")));
        }
        let done = match std::str::from_utf8(&bytes) {
            Ok(line) => {
                let line = line.strip_suffix('\n').unwrap_or(line);
                execute(line.strip_suffix('\r').unwrap_or(line))
            }
            Err(_) => {
                Err(Failure::Usage("a line that is not UTF-8; quoring put KEY - takes any bytes".to_owned()))
            }
        };
        match done {
            Ok(Next::Line) => {}
            Ok(Next::Exit) => break,
            Err(Failure::NotFound(what)) => print_line(&what)?,
            Err(Failure::Closed) => return Err(Failure::Closed),
            Err(failure) => {
                failed += 1;
                log::report_failure(&failure);
            }
        }
    }
    if failed == 0 { Ok(()) } else { Err(Failure::Failed(format!("commands that failed: {failed}"))) }
}
