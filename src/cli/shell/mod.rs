//! `quoring shell`: runs commands one by one, from a terminal or a pipe.

mod complete;
mod execute;
mod help;
mod list;
mod parse;
mod terminal;

use std::io::{self, BufReader, IsTerminal as _};

use clap::Args;
use quoring_api::{
    command::MAX_NAME_BYTES,
    text::{Decoder, Lines, Unreadable, printable::shortened},
};
use quoring_core::config::Settings;

use self::{
    execute::{Next, execute},
    parse::parse,
};
use super::{
    data::{Connection, runtime},
    exit::{Failure, print_line},
    hints, log,
};

/// Maximum length of a line from a pipe, in bytes: a key and the largest value that a cluster can accept.
const MAX_LINE_BYTES: usize = 34 << 20;

const _: () = assert!(MAX_LINE_BYTES as u64 > Settings::MAX_VALUE_BYTES + 3 * MAX_NAME_BYTES as u64);

/// Run commands interactively, or from a script
///
/// The shell reads one command per line from stdin: GET, PUT, UPDATE, DELETE, ADD, APPEND, PATCH, TXN, LIST,
/// COUNT, JOIN, LEAVE, SPLIT, COORDINATORS, STATUS, HELP or EXIT.
///
/// At a terminal, Tab completes commands and names, and LEAVE and COORDINATORS REMOVE ask for confirmation.
/// With a pipe, the shell shows no prompts, and exits with 1 if any command failed. A missing value is not a
/// failure.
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
            Some(host) => {
                hints::set_option("server", &format!("{host}:{}", self.port));
                self.connection.with_node(host, self.port)
            }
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

/// Appends the rest of a line that a CR has ended between quotes, where a CR is data.
fn complete_quotes(lines: &mut Lines<impl io::BufRead>, line: &mut Vec<u8>) -> io::Result<()> {
    let unclosed =
        || io::Error::other("a name or value begins with a quote, and a CR follows before its end");
    let mut rest = Vec::new();
    while let Some((quote, is_last)) = parse::open_quote(&String::from_utf8_lossy(line))
        && lines.is_after_lone_return()?
    {
        loop {
            if line.len() > MAX_LINE_BYTES
                || !lines.is_after_lone_return()?
                || !lines.read_with_marks(&mut rest)?
            {
                return Err(unclosed());
            }
            line.push(b'\r');
            line.extend(&rest);
            let quoted = format!("{quote}{}", String::from_utf8_lossy(&rest));
            let may_follow = |after: &str| match is_last {
                true => after.trim().is_empty(),
                false => after.chars().next().is_none_or(char::is_whitespace),
            };
            match parse::quoted_len(&quoted) {
                // That quote belongs to a later command.
                Some(end) if !may_follow(&quoted[end..]) => return Err(unclosed()),
                Some(_) => break,
                None => {}
            }
        }
    }
    Ok(())
}

fn piped(execute: impl Fn(&str) -> Result<Next, Failure>) -> Result<(), Failure> {
    let unreadable = |error| Failure::Failed(format!("cannot read stdin: {error}"));
    let stdin = Decoder::new(io::stdin().lock()).map_err(unreadable)?;
    let (mut lines, mut line, mut failed) =
        (Lines::new(BufReader::new(stdin), MAX_LINE_BYTES), Vec::new(), 0_u64);
    while lines.read(&mut line).map_err(unreadable)? {
        complete_quotes(&mut lines, &mut line).map_err(unreadable)?;
        let done = match str::from_utf8(&line) {
            Ok(line) if parse::is_joined(line) => Err(Failure::Usage(
                "a byte order mark shows that a script was appended here without a line end; if the mark is \
                 data, quote its name or value"
                    .to_owned(),
            )),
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
                // The shell goes on, and has one exit code for all its commands.
                let _ = log::report_failure(&failure);
            }
        }
    }
    if failed == 0 { Ok(()) } else { Err(Failure::Failed(format!("commands that failed: {failed}"))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_return_ends_a_line_unless_it_is_between_quotes() {
        let split = |script: &str| {
            let (mut lines, mut line, mut all) = (Lines::new(script.as_bytes(), 99), Vec::new(), Vec::new());
            while lines.read(&mut line)? {
                complete_quotes(&mut lines, &mut line)?;
                all.push(String::from_utf8(line.clone()).unwrap());
            }
            io::Result::Ok(all)
        };
        assert_eq!(split("PUT a 'x\ry\rz'\rPUT b \"1\"\r").unwrap(), ["PUT a 'x\ry\rz'", "PUT b \"1\""]);
        assert_eq!(split("PUT a 'tis\r\nPUT b 'tis\r").unwrap(), ["PUT a 'tis", "PUT b 'tis"]);
        for one in ["PUT a \"x\\\"\r\\\"\rDELETE a\rz\"", "PUT 'i\rj' 1", "PUT a 'x\r\u{feff}y'"] {
            assert_eq!(split(one).unwrap(), [one]);
        }
        assert_eq!(split("PUT q \"\\\"\"\rput:e: 'tis\rPUT r x 'y\rGET r").unwrap().len(), 4);
        for unclosed in
            ["PUT a \"x\rDELETE b\n", "PUT b 'tis\rPUT d 'x'\r", "PUT a 'tis\rPUT b the dogs' bowl\r"]
        {
            assert!(split(unclosed).unwrap_err().to_string().contains("a CR follows"));
        }
    }

    #[test]
    fn no_part_of_a_value_in_another_encoding_becomes_a_command() {
        let script = b"PUT a 'Zo\xeb\rDELETE b\rx'";
        let (mut lines, mut line) = (Lines::new(&script[..], 99), Vec::new());
        assert!(lines.read(&mut line).unwrap());
        complete_quotes(&mut lines, &mut line).unwrap();
        assert_eq!(line, script);
    }

    #[test]
    fn scripts_that_were_joined_without_a_line_end_are_recognized() {
        for joined in ["PUT a 1\u{feff}PUT b '2'", "put:a:1\u{feff}get:a", "DELETE a\u{feff}PUT b 2"] {
            assert!(parse::is_joined(joined), "{joined}");
        }
        for data in ["PUT a '1\u{feff}PUT b 2'", "PUT a \u{feff}text", "PUT a 1\u{feff}"] {
            assert!(!parse::is_joined(data), "{data}");
        }
    }
}
