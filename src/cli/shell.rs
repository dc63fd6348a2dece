//! `quoring shell`: runs commands one by one, from a terminal or a pipe.

mod complete;
mod execute;
mod list;
mod parse;
mod terminal;

use std::io::{self, BufReader, IsTerminal as _};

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
use crate::{
    command::MAX_NAME_BYTES,
    config::Settings,
    text::{Decoder, Lines, Unreadable, printable::shortened},
};

/// Maximum length of a line from a pipe, in bytes: a key and the largest value that a cluster can accept.
const MAX_LINE_BYTES: usize = 34 << 20;

const _: () = assert!(MAX_LINE_BYTES as u64 > Settings::MAX_VALUE_BYTES + 3 * MAX_NAME_BYTES as u64);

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
        piped(|text| {
            runtime.block_on(execute(&client, parse(text).map_err(|why| Failure::Usage(shortened(&why)))?))
        })
    }
}

/// Appends the rest of a line that a CR has ended between the quotes of its value, where a CR is data.
fn complete_quoted_value(lines: &mut Lines<impl io::BufRead>, line: &mut Vec<u8>) -> io::Result<()> {
    let Some(quote) = str::from_utf8(line).ok().and_then(parse::open_quote) else { return Ok(()) };
    let mut rest = Vec::new();
    if !lines.is_after_lone_return()? {
        return Ok(());
    }
    while line.len() <= MAX_LINE_BYTES && lines.is_after_lone_return()? && lines.read(&mut rest)? {
        line.push(b'\r');
        line.extend(&rest);
        if rest.trim_ascii_end().ends_with(&[quote]) {
            return Ok(());
        }
    }
    Err(io::Error::other("a value begins with a quote, and a CR follows before any closing quote"))
}

fn piped(execute: impl Fn(&str) -> Result<Next, Failure>) -> Result<(), Failure> {
    let unreadable = |error| Failure::Failed(format!("cannot read stdin: {error}"));
    let stdin = Decoder::new(io::stdin().lock()).map_err(unreadable)?;
    let (mut lines, mut line, mut failed) =
        (Lines::new(BufReader::new(stdin), MAX_LINE_BYTES), Vec::new(), 0_u64);
    while lines.read(&mut line).map_err(unreadable)? {
        complete_quoted_value(&mut lines, &mut line).map_err(unreadable)?;
        let done = match str::from_utf8(&line) {
            Ok(line) => execute(line),
            Err(_) => {
                Err(Failure::Usage(format!("{}; quoring put KEY - takes any bytes", Unreadable::NotUtf8)))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_return_ends_a_line_unless_it_is_between_the_quotes_of_a_value() {
        let split = |script: &str| {
            let (mut lines, mut line, mut all) = (Lines::new(script.as_bytes(), 99), Vec::new(), Vec::new());
            while lines.read(&mut line)? {
                complete_quoted_value(&mut lines, &mut line)?;
                all.push(String::from_utf8(line.clone()).unwrap());
            }
            io::Result::Ok(all)
        };
        assert_eq!(split("PUT a 'x\ry\rz'\rPUT b \"1\"\r").unwrap(), ["PUT a 'x\ry\rz'", "PUT b \"1\""]);
        assert_eq!(split("PUT a 'tis\r\nPUT b 'tis\r").unwrap(), ["PUT a 'tis", "PUT b 'tis"]);
        assert!(split("PUT a \"x\rDELETE b\n").unwrap_err().to_string().contains("closing quote"));
    }
}
