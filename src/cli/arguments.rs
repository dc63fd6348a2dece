//! What the command line adds to clap's parsing: connection options before the command, and one-line errors
//! that suggest the nearest name.

use std::ffi::{OsStr, OsString};

use clap::{
    Arg, Args as _, Command,
    error::{ContextKind, ContextValue, ErrorKind},
};
use quoring_api::text::typos;

use super::data::Connection;

/// The words that users know from curl, etcdctl and the shell, each with its name here.
const FAMILIAR_NAMES: [(&str, &str); 5] = [
    ("--cacert", "--ca"),
    ("--endpoints", "--server"),
    ("ls", "list"),
    ("rm", "delete"),
    ("snapshot", "backup"),
];

/// Returns the connection options for the top level, where help and completion show them. They never get a
/// value there, because [`move_options_after_command`] hands them to the command.
pub(super) fn leading_options() -> Vec<Arg> {
    let connection = Connection::augment_args(Command::new("quoring"));
    let inert = |option: &Arg| option.clone().global(false).env(None).default_value(None).display_order(None);
    connection.get_arguments().map(inert).collect()
}

/// Turns `quoring --server URL get KEY` into `quoring get --server URL KEY`, so that each command keeps its
/// own defaults and rules. Arguments that name no command stay as they are, for clap to report.
pub(super) fn move_options_after_command(root: &Command, arguments: &mut [OsString]) -> Result<(), String> {
    let (mut leading, mut at) = (Vec::new(), 1);
    while let Some(word) = arguments.get(at)
        && let Some(option) = root.get_arguments().find(|option| names_option(word, option))
    {
        leading.push(option);
        let value_follows = option.get_action().takes_values() && !word.as_encoded_bytes().contains(&b'=');
        at += 1 + usize::from(value_follows);
    }
    let Some(command) = arguments.get(at).and_then(|word| root.find_subcommand(word)) else { return Ok(()) };
    leading.retain(|option| !option.is_global_set());
    for option in &leading {
        let (name, flag) = (command.get_name(), option.get_long().unwrap_or_default());
        if !command.get_arguments().any(|own| own.get_long() == Some(flag)) {
            return Err(format!("the command '{name}' takes no --{flag} (see quoring {name} --help)"));
        }
        // Lists of servers add up, so `--server live delete KEY --server test` would delete the live key.
        if arguments[at..].iter().take_while(|word| *word != "--").any(|word| names_option(word, option)) {
            return Err(format!("--{flag} is given both before and after '{name}'; give it only once"));
        }
    }
    if !leading.is_empty() {
        // clap checks each level alone, so `--cert` must land beside a `--key` that follows a subcommand.
        let (mut innermost, mut names) = (command, 1);
        while let Some(inner) = arguments.get(at + names).and_then(|word| innermost.find_subcommand(word)) {
            (innermost, names) = (inner, names + 1);
        }
        arguments[1..at + names].rotate_right(names);
    }
    Ok(())
}

/// Returns whether a word is the option's `--NAME` or `--NAME=VALUE`.
fn names_option(word: &OsStr, option: &Arg) -> bool {
    word.to_string_lossy().strip_prefix("--").is_some_and(|rest| rest.split('=').next() == option.get_long())
}

/// Returns the first paragraph of clap's error on one line, with a suggestion and the help that says more.
pub(super) fn describe_error(root: Command, arguments: &[OsString], error: &clap::Error) -> String {
    let message = &*error.to_string();
    let message = message.strip_prefix("error: ").unwrap_or(message);
    let first = message.split("\n\n").next().unwrap_or(message);
    let what = first.split_whitespace().collect::<Vec<_>>().join(" ");
    let usage = message.split_once("Usage: quoring ").map(|(_, usage)| usage);
    let command = usage.and_then(|usage| root.find_subcommand(usage.split_whitespace().next()?));
    let help = command.map_or("quoring --help".to_owned(), |command| format!("quoring {command} --help"));
    format!("{what}{} (see {help})", suggestion(root, arguments, error).unwrap_or_default())
}

/// Suggests a command, option or value. clap's own tips miss swapped letters in short names, such as `gte`.
fn suggestion(root: Command, arguments: &[OsString], error: &clap::Error) -> Option<String> {
    let (typed, names) = match (error.kind(), error.get(ContextKind::ValidValue)) {
        (ErrorKind::InvalidValue, Some(ContextValue::Strings(values))) => {
            (ContextKind::InvalidValue, values.clone())
        }
        (ErrorKind::InvalidSubcommand, _) => {
            let command = innermost_command(root, arguments)?;
            let names = command.get_subcommands().flat_map(Command::get_name_and_visible_aliases);
            (ContextKind::InvalidSubcommand, names.map(str::to_owned).collect())
        }
        (ErrorKind::UnknownArgument, _) => {
            let command = innermost_command(root, arguments)?;
            let names =
                command.get_arguments().filter(|option| !option.is_hide_set()).filter_map(Arg::get_long);
            (ContextKind::InvalidArg, names.map(|name| format!("--{name}")).collect())
        }
        _ => return None,
    };
    let typed = error.get(typed)?.to_string();
    let familiar =
        FAMILIAR_NAMES.iter().find(|(word, ours)| *word == typed && names.iter().any(|name| name == ours));
    if let Some((_, ours)) = familiar {
        return Some(format!("; did you mean '{ours}'?"));
    }
    Some(typos::suggestion(&typed, names.iter().map(String::as_str)))
}

/// Returns the last command that the arguments name before their error, with the options that it inherits.
fn innermost_command(root: Command, arguments: &[OsString]) -> Option<Command> {
    let mut root = root.ignore_errors(true);
    let parsed = root.try_get_matches_from_mut(arguments).ok()?;
    let (mut command, mut matches) = (&root, &parsed);
    while let Some((name, inner)) = matches.subcommand() {
        (command, matches) = (command.find_subcommand(name)?, inner);
    }
    Some(command.clone())
}
