//! Completion in the shell: commands, and the names of keys, tables, rows, columns, workers and shards.
//!
//! Names come from the cluster at each tab, with the caller's token. A failure only means fewer candidates.

use std::{collections::BTreeSet, time::Duration};

use quoring_api::text::printable;
use quoring_client::{self as client, Client, ScanOptions};
use rustyline::completion::Pair;
use tokio::time::timeout;

use super::{help::commands, parse::next_word};

/// The longest that a tab blocks the keyboard.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(2);
/// The most candidates shown.
const MAX_COMPLETIONS: usize = 80;

/// What can stand at a place of a line.
#[derive(Debug, PartialEq, Eq)]
enum Wanted {
    Words(Vec<&'static str>),
    Keys,
    Tables,
    KeysAndTables,
    /// A key of `get:KEY`, which is never quoted.
    BareKeys,
    Rows(String),
    Columns(String, String),
    Workers,
    Shards,
    /// In a value, a tab is a character.
    Value,
}

/// Returns where the last word of `line` begins, and what can replace it.
pub(super) async fn complete(client: &Client, line: &str) -> (usize, Vec<Pair>) {
    let (wanted, typed) = wanted(line.rsplit('\n').next().unwrap_or(line));
    let pair = |display: &str, replacement: String| Pair { display: display.to_owned(), replacement };
    let prefix = match wanted {
        Wanted::Value => return (line.len(), vec![pair("", "\t".to_owned())]),
        Wanted::Words(_) => typed.to_ascii_uppercase(),
        Wanted::BareKeys => typed.to_owned(),
        _ => unquote(typed),
    };
    let mut found = Found { prefix, names: BTreeSet::new() };
    let is_late = timeout(COMPLETION_TIMEOUT, found.search(client, &wanted)).await.is_err();
    let candidate = |name: &String| {
        let is_plain = printable::name(name) == name.as_str();
        if wanted == Wanted::BareKeys {
            return is_plain.then(|| pair(name, name.clone()));
        }
        let has_quote = typed.starts_with(['"', '\'']) || name.starts_with('\'');
        let is_bare = is_plain && !has_quote && !name.contains(char::is_whitespace);
        let word = if is_bare { name.into() } else { printable::json(name) };
        Some(pair(&word, format!("{word} ")))
    };
    let mut candidates: Vec<_> = found.names.iter().take(MAX_COMPLETIONS).filter_map(candidate).collect();
    if is_late || found.is_full() {
        // The editor inserts what all candidates share. The missing ones may share only what was typed.
        candidates.push(pair("…", typed.to_owned()));
    }
    (line.len() - typed.len(), candidates)
}

/// Returns what the end of a line asks for, and the part of it that has been typed.
fn wanted(line: &str) -> (Wanted, &str) {
    if let Some((command, key)) = line.trim_start().split_once(':') {
        match &*command.to_ascii_uppercase() {
            "PUT" | "SET" | "UPDATE" if key.contains(':') => return (Wanted::Value, ""),
            "PUT" | "SET" | "UPDATE" | "GET" | "DELETE" => return (Wanted::BareKeys, key),
            _ => {}
        }
    }
    let (mut words, mut typed) = (Vec::new(), line.trim_start());
    while let Ok(Some((word, rest))) = next_word(typed)
        && !rest.is_empty()
    {
        words.push(word.into_owned());
        typed = rest.trim_start();
    }
    let Some((command, names)) = words.split_first() else { return (Wanted::Words(commands()), typed) };
    let command = command.to_ascii_uppercase();
    // All commands with a value take their names as these two do.
    let command = match &*command {
        "SET" | "UPDATE" | "APPEND" | "PATCH" => "PUT",
        "SETCELL" | "UPDATECELL" | "APPENDCELL" | "PATCHCELL" => "PUTCELL",
        other => other,
    };
    let wanted = match (command, names) {
        ("GET" | "DELETE" | "ADD", []) => Wanted::KeysAndTables,
        ("PUT", []) => Wanted::Keys,
        ("LIST" | "COUNT" | "PUTCELL" | "DELETEROW", []) => Wanted::Tables,
        ("GET" | "DELETE" | "ADD" | "PUTCELL" | "DELETEROW", [table]) => Wanted::Rows(table.clone()),
        ("GET" | "DELETE" | "ADD" | "PUTCELL", [table, row]) => Wanted::Columns(table.clone(), row.clone()),
        ("PUT" | "PUTCELL" | "TXN", _) => Wanted::Value,
        ("LEAVE", []) => Wanted::Workers,
        ("SPLIT", []) => Wanted::Shards,
        ("COORDINATORS", []) => Wanted::Words(vec!["ADD", "REMOVE"]),
        _ => Wanted::Words(Vec::new()),
    };
    (wanted, typed)
}

/// Returns the text of a word whose closing quote may be missing.
fn unquote(typed: &str) -> String {
    let closed = |quote: &str| Some(next_word(&format!("{typed}{quote}")).ok()??.0.into_owned());
    ["", "\"", "'"].into_iter().find_map(closed).unwrap_or_else(|| typed.to_owned())
}

/// The names with a prefix that have been found so far.
struct Found {
    prefix: String,
    names: BTreeSet<String>,
}

impl Found {
    fn add(&mut self, names: impl IntoIterator<Item = String>) {
        self.names.extend(names.into_iter().filter(|name| name.starts_with(&self.prefix)));
    }

    fn is_full(&self) -> bool {
        self.names.len() > MAX_COMPLETIONS
    }

    async fn search(&mut self, client: &Client, wanted: &Wanted) -> Result<(), client::Error> {
        if matches!(wanted, Wanted::Tables | Wanted::KeysAndTables) {
            self.add(client.tables().await.unwrap_or_default());
        }
        let mut page = ScanOptions {
            prefix: Some(self.prefix.clone()),
            limit: Some(MAX_COMPLETIONS as u32 + 1),
            names_only: true,
            ..ScanOptions::default()
        };
        loop {
            let (names, next): (Vec<String>, _) = match wanted {
                Wanted::Tables | Wanted::Value => return Ok(()),
                Wanted::Words(words) => (words.iter().map(ToString::to_string).collect(), None),
                Wanted::Workers => (
                    client.cluster().await?.workers.iter().map(|worker| worker.id.to_string()).collect(),
                    None,
                ),
                Wanted::Shards => {
                    (client.cluster().await?.shards.iter().map(|shard| shard.id.to_string()).collect(), None)
                }
                Wanted::Keys | Wanted::BareKeys | Wanted::KeysAndTables => {
                    let found = client.keys(&page).await?;
                    (found.keys.into_iter().map(|entry| entry.key).collect(), found.next)
                }
                Wanted::Rows(table) => {
                    let found = client.rows(table, &page).await?;
                    (found.rows.into_iter().map(|row| row.row).collect(), found.next)
                }
                Wanted::Columns(table, row) => {
                    // Nodes do not select columns by prefix, so small pages would save nothing.
                    page.limit = None;
                    let found = client.columns(table, row, &page).await?;
                    (found.columns.into_keys().collect(), found.next)
                }
            };
            self.add(names);
            if next.is_none() || self.is_full() {
                return Ok(());
            }
            page.cursor = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::parse::parse, *};

    #[test]
    fn the_place_in_the_line_decides_what_is_completed() {
        for (line, expected, prefix) in [
            (" st", Wanted::Words(commands()), "st"),
            ("get ", Wanted::KeysAndTables, ""),
            ("PUT user:é", Wanted::Keys, "user:é"),
            ("LIST 'my t", Wanted::Tables, "my t"),
            ("GET 'my t' \"a\\n", Wanted::Rows("my t".into()), "a\n"),
            ("PUTCELL t r \"c\"", Wanted::Columns("t".into(), "r".into()), "c"),
            ("PUTCELL t r c ", Wanted::Value, ""),
            ("add t r", Wanted::Rows("t".into()), "r"),
            ("patch co", Wanted::Keys, "co"),
            ("APPENDCELL t r ", Wanted::Columns("t".into(), "r".into()), ""),
            ("TXN {", Wanted::Value, "{"),
            ("get:a:b", Wanted::BareKeys, "a:b"),
            ("put:a:b", Wanted::Value, ""),
            ("GET t r c ", Wanted::Words(Vec::new()), ""),
        ] {
            let (found, typed) = wanted(line);
            assert_eq!((found, &*unquote(typed)), (expected, prefix), "{line}");
        }
    }

    #[test]
    fn every_offered_command_exists() {
        assert!(commands().contains(&"EXIT"));
        for command in commands() {
            assert!(!parse(command).is_err_and(|why| why.contains("not a command")), "{command}");
        }
    }
}
