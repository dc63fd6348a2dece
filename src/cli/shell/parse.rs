//! Parses one line of the shell, in either of its forms: `PUT key value`, `put:key:value`.
//!
//! A word may be quoted. A value is the unmodified rest of the line; only if all of it is quoted are the
//! quotes removed. The command determines how many names precede a value (`PUT`, `PUTCELL`), as the number
//! of words cannot.

use std::borrow::Cow;

use quoring_api::{
    ids::{GroupId, Position, WorkerId},
    text::{printable, typos},
};
use quoring_core::config::Address;

use super::help::commands;
use crate::cli::{coordinators::CoordinatorsCommand, data::updates::integer};

/// A parsed line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Command<'a> {
    Empty,
    /// One name, or three.
    Get(Vec<Cow<'a, str>>),
    Put {
        /// One name, or three.
        names: Vec<Cow<'a, str>>,
        value: Cow<'a, str>,
        must_exist: bool,
    },
    /// One name, or three.
    Delete(Vec<Cow<'a, str>>),
    DeleteRow {
        table: Cow<'a, str>,
        row: Cow<'a, str>,
    },
    /// Each update has one name or three, and its operand.
    Add(Vec<Cow<'a, str>>, i64),
    Append(Vec<Cow<'a, str>>, Cow<'a, str>),
    Patch(Vec<Cow<'a, str>>, Cow<'a, str>),
    Txn(Cow<'a, str>),
    List(Option<Cow<'a, str>>),
    Count(Option<Cow<'a, str>>),
    Join(Address),
    Leave(Option<WorkerId>),
    Coordinators(CoordinatorsCommand),
    Split(GroupId, Option<Position>),
    Status,
    Help,
    Exit,
}

/// Parses a line; the error says what would be correct.
pub(super) fn parse(line: &str) -> Result<Command<'_>, String> {
    let line = line.trim_start();
    let end = line.find(|c: char| c.is_whitespace() || c == ':').unwrap_or(line.len());
    let (word, rest) = line.split_at(end);
    let command = word.to_ascii_uppercase();
    match (rest.strip_prefix(':'), command.as_str()) {
        (Some(rest), _) => parse_colon_form(&command, rest),
        (None, "TXN") => parse_write(&command, &[], rest),
        (None, "PUT" | "SET" | "UPDATE" | "APPEND" | "PATCH") => parse_write(&command, &["KEY"], rest),
        (None, "PUTCELL" | "SETCELL" | "UPDATECELL" | "APPENDCELL" | "PATCHCELL") => {
            parse_write(&command, &["TABLE", "ROW", "COLUMN"], rest)
        }
        (None, _) => parse_words(&command, rest, word),
    }
}

/// Parses the form with colons: the key ends at the first colon, the value at the end of the line.
fn parse_colon_form<'a>(command: &str, rest: &'a str) -> Result<Command<'a>, String> {
    match command {
        "GET" => Ok(Command::Get(vec![rest.into()])),
        "DELETE" => Ok(Command::Delete(vec![rest.into()])),
        "PUT" | "SET" | "UPDATE" => match rest.split_once(':') {
            Some((key, value)) => Ok(Command::Put {
                names: vec![key.into()],
                value: value.into(),
                must_exist: command == "UPDATE",
            }),
            None => Err(format!("use {}:KEY:VALUE", command.to_lowercase())),
        },
        _ => {
            Err("the commands with colons are get:KEY, put:KEY:VALUE, update:KEY:VALUE and delete:KEY"
                .to_owned())
        }
    }
}

/// Parses a command with a value: as many names as `usage` has, then a space and the value.
fn parse_write<'a>(command: &str, usage: &[&str], mut rest: &'a str) -> Result<Command<'a>, String> {
    let mut names = Vec::new();
    while names.len() < usage.len()
        && let Some((name, after)) = next_word(rest)?
    {
        names.push(name);
        rest = after;
    }
    if names.len() < usage.len() || rest.is_empty() {
        return Err(match command {
            "TXN" => "use TXN JSON, all on one line".to_owned(),
            "PATCH" | "PATCHCELL" => format!("use {command} {} JSON", usage.join(" ")),
            _ => format!("use {command} {} VALUE; an empty value is ''", usage.join(" ")),
        });
    }
    let rest = rest.trim_start();
    let value = match quoted_len(rest) {
        Some(end) if rest[end..].trim_end().is_empty() => unquote(&rest[..end])?,
        _ => rest.into(),
    };
    Ok(match command {
        "TXN" => Command::Txn(value),
        "APPEND" | "APPENDCELL" => Command::Append(names, value),
        "PATCH" | "PATCHCELL" => Command::Patch(names, value),
        _ => Command::Put { names, value, must_exist: command.starts_with("UPDATE") },
    })
}

/// Returns the quote with which a name or the value of a line begins, if none closes it, and whether that is
/// the last argument.
pub(super) fn open_quote(line: &str) -> Option<(char, bool)> {
    let (command, mut rest) = line.trim_start().split_once(char::is_whitespace)?;
    // Later quotes are a part of the value.
    let arguments = match command.to_ascii_uppercase().as_str() {
        _ if command.contains(':') => 0,
        "TXN" => 1,
        "PUT" | "SET" | "UPDATE" | "APPEND" | "PATCH" => 2,
        _ => 4,
    };
    for argument in 1..=arguments {
        rest = rest.trim_start();
        if rest.starts_with(['"', '\'']) && quoted_len(rest).is_none() {
            return rest.chars().next().map(|quote| (quote, argument == arguments));
        }
        (_, rest) = next_word(rest).ok()??;
    }
    None
}

/// Returns whether a command follows a byte order mark outside quotes. A script without a last line end gives
/// that when another one is appended.
pub(super) fn is_joined(line: &str) -> bool {
    let is_command = |text| parse(text).is_ok_and(|command| command != Command::Empty);
    let pieces = line.match_indices('\u{feff}').zip(line.split('\u{feff}').skip(1));
    let joint = pieces.filter(|(_, rest)| is_command(rest)).map(|((at, _), _)| at).next();
    joint.is_some_and(|at| open_quote(&line[..at]).is_none())
}

/// Returns the next word, without its quotes, and the rest of the line.
pub(super) fn next_word(text: &str) -> Result<Option<(Cow<'_, str>, &str)>, String> {
    let text = text.trim_start();
    if text.is_empty() {
        return Ok(None);
    }
    if !text.starts_with(['"', '\'']) {
        let (word, rest) = text.split_at(text.find(char::is_whitespace).unwrap_or(text.len()));
        return Ok(Some((word.into(), rest)));
    }
    match quoted_len(text).map(|end| text.split_at(end)) {
        Some((word, rest)) if rest.is_empty() || rest.starts_with(char::is_whitespace) => {
            Ok(Some((unquote(word)?, rest)))
        }
        _ => Err("a name that begins with a quote must end with one, followed by a space".to_owned()),
    }
}

/// Returns the length of the quoted text at the start of `text`, quotes included.
pub(super) fn quoted_len(text: &str) -> Option<usize> {
    let quote = text.chars().next().filter(|c| matches!(c, '"' | '\''))?;
    let mut is_escaped = false;
    for (at, c) in text.char_indices().skip(1) {
        match c {
            _ if is_escaped => is_escaped = false,
            '\\' if quote == '"' => is_escaped = true,
            _ if c == quote => return Some(at + 1),
            _ => {}
        }
    }
    None
}

/// Returns the text between quotes: unchanged in '…', with JSON escapes in "…".
fn unquote(quoted: &str) -> Result<Cow<'_, str>, String> {
    if quoted.starts_with('\'') || !quoted.contains('\\') {
        return Ok(quoted[1..quoted.len() - 1].into());
    }
    // JSON strings contain no raw control characters such as tabs, but a line may.
    serde_json::from_str(&printable::line(quoted)).map(Cow::Owned).map_err(|_| {
        format!("{quoted}: a backslash in \"…\" begins an escape of JSON, such as \\n; in '…' it is itself")
    })
}

fn parse_words<'a>(command: &str, mut rest: &'a str, typed: &str) -> Result<Command<'a>, String> {
    let mut arguments = Vec::new();
    // No command has this many.
    while arguments.len() < 5
        && let Some((word, after)) = next_word(rest)?
    {
        arguments.push(word);
        rest = after;
    }
    match (command, &arguments[..]) {
        ("", _) => Ok(Command::Empty),
        ("GET", [_] | [_, _, _]) => Ok(Command::Get(arguments)),
        ("GET", _) => Err("use GET KEY, or GET TABLE ROW COLUMN".to_owned()),
        ("DELETE", [_] | [_, _, _]) => Ok(Command::Delete(arguments)),
        ("DELETE", [_, _]) => Err("use DELETE TABLE ROW COLUMN, or DELETEROW for a whole row".to_owned()),
        ("DELETE", _) => Err("use DELETE KEY, or DELETE TABLE ROW COLUMN".to_owned()),
        ("DELETEROW", [table, row]) => Ok(Command::DeleteRow { table: table.clone(), row: row.clone() }),
        ("DELETEROW", _) => Err("use DELETEROW TABLE ROW".to_owned()),
        ("ADD", [names @ .., by]) if matches!(names.len(), 1 | 3) => {
            Ok(Command::Add(names.to_vec(), integer(by)?))
        }
        ("ADD", _) => Err("use ADD KEY NUMBER, or ADD TABLE ROW COLUMN NUMBER".to_owned()),
        ("COUNT", [] | [_]) => Ok(Command::Count(arguments.pop())),
        ("COUNT", _) => Err("use COUNT, or COUNT TABLE".to_owned()),
        ("LIST", [] | [_]) => Ok(Command::List(arguments.pop())),
        ("LIST", _) => Err("use LIST, or LIST TABLE".to_owned()),
        ("JOIN", [addr]) => addr.parse().map(Command::Join).map_err(|error| format!("'{addr}': {error}")),
        ("JOIN", _) => Err("use JOIN HOST:PORT".to_owned()),
        ("LEAVE", []) => Ok(Command::Leave(None)),
        ("LEAVE", [id]) => {
            id.parse().map(|id| Command::Leave(Some(id))).map_err(|error| format!("'{id}': {error}"))
        }
        ("LEAVE", _) => Err("use LEAVE, or LEAVE ID".to_owned()),
        ("COORDINATORS", []) => Ok(Command::Coordinators(CoordinatorsCommand::List)),
        ("COORDINATORS", [verb, which]) => coordinators(&verb.to_ascii_uppercase(), which),
        ("COORDINATORS", _) => Err(COORDINATORS.to_owned()),
        ("SPLIT", [shard]) => Ok(Command::Split(shard_id(shard)?, None)),
        ("SPLIT", [shard, at]) => {
            let at = at.parse().map_err(|error| format!("'{at}': {error}"))?;
            Ok(Command::Split(shard_id(shard)?, Some(at)))
        }
        ("SPLIT", _) => Err("use SPLIT SHARD, or SPLIT SHARD POSITION".to_owned()),
        ("STATUS", []) => Ok(Command::Status),
        ("HELP" | "?", _) => Ok(Command::Help),
        ("EXIT" | "QUIT", []) => Ok(Command::Exit),
        ("STATUS" | "EXIT" | "QUIT", _) => Err(format!("{command} takes no arguments")),
        _ => Err(format!(
            "'{typed}' is not a command; HELP lists them{}",
            typos::suggestion(typed, commands())
        )),
    }
}

const COORDINATORS: &str = "use COORDINATORS, COORDINATORS ADD HOST:PORT, or COORDINATORS REMOVE ID";

fn coordinators<'a>(verb: &str, which: &str) -> Result<Command<'a>, String> {
    let command = match verb {
        "ADD" => {
            CoordinatorsCommand::Add { addr: which.parse().map_err(|error| format!("'{which}': {error}"))? }
        }
        "REMOVE" => CoordinatorsCommand::Remove { which: which.to_owned() },
        _ => return Err(COORDINATORS.to_owned()),
    };
    Ok(Command::Coordinators(command))
}

fn shard_id(text: &str) -> Result<GroupId, String> {
    text.parse().map(GroupId).map_err(|_| format!("'{text}': a shard is a number; STATUS lists them"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put<'a>(key: &'a str, value: &'a str, must_exist: bool) -> Result<Command<'a>, String> {
        Ok(Command::Put { names: vec![key.into()], value: value.into(), must_exist })
    }

    fn cell<'a>(value: &'a str, must_exist: bool) -> Result<Command<'a>, String> {
        let names = ["users", "alice", "name"].map(Cow::from).to_vec();
        Ok(Command::Put { names, value: value.into(), must_exist })
    }

    #[test]
    fn every_command_is_understood() {
        for (line, expected) in [
            ("", Ok(Command::Empty)),
            ("  \t", Ok(Command::Empty)),
            ("get k", Ok(Command::Get(vec!["k".into()]))),
            ("  GET  t r c ", Ok(Command::Get(["t", "r", "c"].map(Cow::from).to_vec()))),
            ("Delete k", Ok(Command::Delete(vec!["k".into()]))),
            ("deleterow t r", Ok(Command::DeleteRow { table: "t".into(), row: "r".into() })),
            ("PUT k v", put("k", "v", false)),
            ("SET k  a b  c ", put("k", "a b  c ", false)),
            ("PUT k ", put("k", "", false)),
            ("UPDATE k a:b", put("k", "a:b", true)),
            ("PUT a:b c", put("a:b", "c", false)),
            ("add k -5", Ok(Command::Add(vec!["k".into()], -5))),
            ("ADD t r c +5", Ok(Command::Add(["t", "r", "c"].map(Cow::from).to_vec(), 5))),
            ("APPEND k ' a b'", Ok(Command::Append(vec!["k".into()], " a b".into()))),
            (
                "PATCHCELL t r c {\"a\": 1}",
                Ok(Command::Patch(["t", "r", "c"].map(Cow::from).to_vec(), "{\"a\": 1}".into())),
            ),
            ("txn {\"if\": []}", Ok(Command::Txn("{\"if\": []}".into()))),
            ("COUNT t", Ok(Command::Count(Some("t".into())))),
            ("LIST", Ok(Command::List(None))),
            ("list t", Ok(Command::List(Some("t".into())))),
            ("JOIN h:1", Ok(Command::Join("h:1".parse().unwrap()))),
            ("LEAVE", Ok(Command::Leave(None))),
            ("leave abcde", Ok(Command::Leave(Some("abcde".parse().unwrap())))),
            ("COORDINATORS", Ok(Command::Coordinators(CoordinatorsCommand::List))),
            (
                "coordinators add h:1",
                Ok(Command::Coordinators(CoordinatorsCommand::Add { addr: "h:1".parse().unwrap() })),
            ),
            (
                "Coordinators remove 4",
                Ok(Command::Coordinators(CoordinatorsCommand::Remove { which: "4".to_owned() })),
            ),
            ("SPLIT 3", Ok(Command::Split(GroupId(3), None))),
            ("split 3 00000000000000ff", Ok(Command::Split(GroupId(3), Some(Position(255))))),
            ("status", Ok(Command::Status)),
            ("help", Ok(Command::Help)),
            ("EXIT", Ok(Command::Exit)),
            ("quit", Ok(Command::Exit)),
        ] {
            assert_eq!(parse(line), expected, "{line}");
        }
    }

    #[test]
    fn a_value_is_the_rest_of_the_line() {
        for (line, expected) in [
            ("PUT greeting hello big world", put("greeting", "hello big world", false)),
            ("PUT users alice name Alice", put("users", "alice name Alice", false)),
            ("PUTCELL users alice name Alice", cell("Alice", false)),
            ("setcell users alice 'name' Alice B. ", cell("Alice B. ", false)),
            ("UPDATECELL users alice name ''", cell("", true)),
            ("PUT k a\tb\t", put("k", "a\tb\t", false)),
            // Quotes are removed only if they enclose the whole value.
            ("PUT k \"\"", put("k", "", false)),
            ("PUT k  ' a  b ' ", put("k", " a  b ", false)),
            ("PUT k \"a\\n\\\"b\\\" \\u00e9\"", put("k", "a\n\"b\" é", false)),
            ("PUT k \"a\tb\\t\"", put("k", "a\tb\t", false)),
            ("PUT k 'C:\\new'", put("k", "C:\\new", false)),
            ("PUT k '\"a\"'", put("k", "\"a\"", false)),
            ("PUT k \"a\" and \"b\"", put("k", "\"a\" and \"b\"", false)),
            ("PUT k {\"a\": \"b\"}", put("k", "{\"a\": \"b\"}", false)),
            ("PUT k 'tis the season", put("k", "'tis the season", false)),
        ] {
            assert_eq!(parse(line), expected, "{line}");
        }
    }

    #[test]
    fn names_may_be_in_quotes() {
        for (line, names) in [
            ("GET \"my key\"", &["my key"][..]),
            ("GET 'my table'  \"a\\nb\" o'neil", &["my table", "a\nb", "o'neil"]),
            ("GET ''", &[""]),
        ] {
            let names = names.iter().copied().map(Cow::from).collect();
            assert_eq!(parse(line), Ok(Command::Get(names)), "{line}");
        }
        assert_eq!(parse("PUT \"my key\" a b"), put("my key", "a b", false));
        assert_eq!(parse("LIST 'my table'"), Ok(Command::List(Some("my table".into()))));
        // Names can be typed as LIST shows them.
        let name = "\"a\u{9b}\n\u{202e}";
        assert_eq!(parse(&format!("GET {}", printable::name(name))), Ok(Command::Get(vec![name.into()])));
    }

    #[test]
    fn colon_form_takes_the_rest_as_the_value() {
        for (line, expected) in [
            ("get:k", Ok(Command::Get(vec!["k".into()]))),
            ("GET:a b:c", Ok(Command::Get(vec!["a b:c".into()]))),
            ("delete:k", Ok(Command::Delete(vec!["k".into()]))),
            ("put:key:a:b", put("key", "a:b", false)),
            ("set:k: v ", put("k", " v ", false)),
            ("update:k:", put("k", "", true)),
        ] {
            assert_eq!(parse(line), expected, "{line}");
        }
    }

    #[test]
    fn errors_show_the_correct_usage() {
        for (line, error) in [
            ("PUT", "use PUT KEY VALUE; an empty value is ''"),
            ("update k", "use UPDATE KEY VALUE; an empty value is ''"),
            ("PUTCELL t r c", "use PUTCELL TABLE ROW COLUMN VALUE; an empty value is ''"),
            ("GET 'tis", "a name that begins with a quote must end with one, followed by a space"),
            ("PUT \"a\"b c", "a name that begins with a quote must end with one, followed by a space"),
            (
                "PUT k \"C:\\path\"",
                "\"C:\\path\": a backslash in \"…\" begins an escape of JSON, such as \\n; in '…' it is itself",
            ),
            ("put:k", "use put:KEY:VALUE"),
            ("GET", "use GET KEY, or GET TABLE ROW COLUMN"),
            ("GET t r", "use GET KEY, or GET TABLE ROW COLUMN"),
            ("DELETE a b c d", "use DELETE KEY, or DELETE TABLE ROW COLUMN"),
            ("ADD t r c 1 2", "use ADD KEY NUMBER, or ADD TABLE ROW COLUMN NUMBER"),
            ("ADD k 1.5", "not a decimal integer of 64 bits, such as 5 or -5: '1.5'"),
            ("TXN", "use TXN JSON, all on one line"),
            ("LIST a b", "use LIST, or LIST TABLE"),
            ("JOIN", "use JOIN HOST:PORT"),
            ("JOIN 8001", "'8001': must be HOST:PORT, such as 127.0.0.1:7001"),
            ("LEAVE ä", "'ä': a worker id is 1 to 64 characters of A-Z a-z 0-9 . _ -"),
            ("COORDINATORS ADD 8001", "'8001': must be HOST:PORT, such as 127.0.0.1:7001"),
            (
                "COORDINATORS DROP 1",
                "use COORDINATORS, COORDINATORS ADD HOST:PORT, or COORDINATORS REMOVE ID",
            ),
            ("SPLIT", "use SPLIT SHARD, or SPLIT SHARD POSITION"),
            ("SPLIT x", "'x': a shard is a number; STATUS lists them"),
            ("SPLIT 3 ff", "'ff': a position of the ring is 16 hex digits, such as 8000000000000000"),
            ("EXIT now", "EXIT takes no arguments"),
            ("gte k", "'gte' is not a command; HELP lists them; did you mean 'GET'?"),
            ("FETCH k", "'FETCH' is not a command; HELP lists them"),
            (
                "join:h:1",
                "the commands with colons are get:KEY, put:KEY:VALUE, update:KEY:VALUE and delete:KEY",
            ),
        ] {
            assert_eq!(parse(line), Err(error.to_owned()), "{line}");
        }
    }
}
